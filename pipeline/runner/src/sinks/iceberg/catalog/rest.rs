//! A table in a catalog that speaks Iceberg's REST protocol.
//!
//! The catalog can't redirect the worker: the addresses and credentials in its responses are not used.

use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::Iceberg;
use http::StatusCode;
use iceberg::spec::{MAIN_BRANCH, TableMetadata, TableMetadataBuildResult};
use iceberg::{TableRequirement, TableUpdate};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::{Catalog, Stored, Table};
use crate::context::Context;
use crate::sinks::CatalogServer;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');

pub struct Rest {
    client: Arc<Client>,
    namespace: Vec<String>,
    name: String,
}

/// The tables of a delivery share it.
pub struct Client {
    server: Box<dyn CatalogServer>,
    warehouse: String,
    /// The path of the namespaces, with the prefix that the server asks for.
    namespaces: OnceCell<String>,
}

#[async_trait]
impl Catalog for Rest {
    async fn check(&self) -> Result<(), Stall> {
        self.client.namespaces().await.map(drop)
    }

    async fn load(&self) -> Result<Option<Stored>, Stall> {
        let response = self.client.call(&self.table().await?, None, &[StatusCode::NOT_FOUND]).await?;
        Ok(response.map(|mut response| Stored {
            metadata: response.get_mut("metadata").map(Value::take).unwrap_or_default(),
            version: None,
        }))
    }

    async fn create(&self, metadata: &TableMetadata) -> Result<(), Stall> {
        let mut properties = metadata.properties().clone();
        properties.insert("format-version".into(), "2".into());
        let table = json!({
            "name": self.name,
            "location": metadata.location(),
            "schema": **metadata.current_schema(),
            "partition-spec": **metadata.default_partition_spec(),
            "properties": properties,
        });
        // Polaris creates a namespace only within one that exists.
        for depth in 1..=self.namespace.len() {
            let namespace = json!({ "namespace": self.namespace[..depth] });
            // A user who may create only tables is refused here even if the namespace exists.
            let expected = [StatusCode::CONFLICT, StatusCode::FORBIDDEN];
            self.client.call(self.client.namespaces().await?, Some(namespace), &expected).await?;
        }
        self.client.call(&self.tables().await?, Some(table), &[StatusCode::CONFLICT]).await.map(drop)
    }

    async fn commit(&self, Table { metadata, .. }: &Table, update: TableMetadataBuildResult) -> Result<(), Stall> {
        let requirements = [
            TableRequirement::UuidMatch { uuid: metadata.uuid() },
            TableRequirement::RefSnapshotIdMatch {
                r#ref: MAIN_BRANCH.into(),
                snapshot_id: metadata.current_snapshot_id(),
            },
            TableRequirement::CurrentSchemaIdMatch { current_schema_id: metadata.current_schema_id() },
            TableRequirement::LastAssignedFieldIdMatch { last_assigned_field_id: metadata.last_column_id() },
            TableRequirement::DefaultSpecIdMatch { default_spec_id: metadata.default_partition_spec_id() },
        ];
        let identifier = json!({ "namespace": self.namespace, "name": self.name });
        let updates = Vec::from_iter(update.changes.into_iter().flat_map(|change| split_removal(metadata, change)));
        let request = json!({ "identifier": identifier, "requirements": requirements, "updates": updates });
        self.client.call(&self.table().await?, Some(request), &[StatusCode::CONFLICT]).await.map(drop)
    }
}

impl Rest {
    /// `table` has dots between its namespaces and its name.
    pub fn new(client: Arc<Client>, table: &str) -> Rest {
        let (namespace, name) = table.rsplit_once('.').unwrap_or_default();
        Rest { client, namespace: namespace.split('.').map(str::to_owned).collect(), name: name.to_owned() }
    }

    async fn tables(&self) -> Result<String, Stall> {
        Ok(format!("{}/{}/tables", self.client.namespaces().await?, encode(&self.namespace.join("\u{1f}"))))
    }

    async fn table(&self) -> Result<String, Stall> {
        Ok(format!("{}/{}", self.tables().await?, encode(&self.name)))
    }
}

impl Client {
    pub fn new(context: &Context, spec: &Iceberg) -> Result<Client, Stall> {
        Ok(Client {
            server: context.worker.open_catalog(spec, &context.secrets)?,
            warehouse: spec.warehouse.clone(),
            namespaces: OnceCell::new(),
        })
    }

    async fn namespaces(&self) -> Result<&String, Stall> {
        let ask = || async {
            let query = if self.warehouse.is_empty() {
                String::new()
            } else {
                format!("?warehouse={}", encode(&self.warehouse))
            };
            let config = self.call(&format!("config{query}"), None, &[]).await?.unwrap_or_default();
            let prefix = config["overrides"]["prefix"].as_str().or(config["defaults"]["prefix"].as_str());
            Ok(format!("{}/namespaces", prefix.unwrap_or_default()).trim_start_matches('/').to_owned())
        };
        self.namespaces.get_or_try_init(ask).await
    }

    /// A POST if there is a body. `None` for one of the `expected` errors.
    async fn call(&self, path: &str, body: Option<Value>, expected: &[StatusCode]) -> Result<Option<Value>, Stall> {
        let (status, json) = self.server.call(path, body).await?;
        if status.is_success() || expected.contains(&status) {
            return Ok(status.is_success().then_some(json));
        }
        Err(Stall(format!(
            "{} responded with {status}: {}",
            self.server.description(),
            excerpt(json["error"]["message"].as_str().unwrap_or("no reason given"))
        )))
    }
}

/// Older catalogs of Iceberg Java refuse several ids in one `remove-snapshots`.
fn split_removal(metadata: &TableMetadata, change: TableUpdate) -> Vec<TableUpdate> {
    let TableUpdate::RemoveSnapshots { mut snapshot_ids } = change else { return vec![change] };
    snapshot_ids.sort_by_key(|id| metadata.snapshot_by_id(*id).map(|snapshot| snapshot.sequence_number()));
    snapshot_ids.into_iter().map(|id| TableUpdate::RemoveSnapshots { snapshot_ids: vec![id] }).collect()
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
