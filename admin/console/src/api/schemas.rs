//! Streams' declared schemas, and reference tables. The SQL page shows a table's rows.

use braid_client::{Document, Documents};
use braid_env::time::unix_ms;
use braid_schema::{Declaration, ReferenceTable, Schema};
use serde::Serialize;
use ts_rs::TS;

use super::extract::{Named, Query, User};
use super::{Json, Reply};
use crate::error::{ApiError, Cause};

#[derive(Serialize, TS)]
pub struct StoredSchema {
    version: u64,
    stored_ms: u64,
    /// Names and types.
    columns: Vec<(String, String)>,
    /// A stream's whole declaration, as JSON text.
    declaration: Option<String>,
}

pub async fn list(User(client): User) -> Reply<Vec<String>> {
    Ok(Json(client.schemas().list().await?))
}

pub async fn list_references(User(client): User) -> Reply<Vec<String>> {
    Ok(Json(client.references().list().await?))
}

pub async fn describe(User(client): User, Query(Named { name }): Query<Named>) -> Reply<StoredSchema> {
    let found = fetch(&client.schemas(), "schema", &name).await?;
    let declaration = Declaration::parse(&found.body).map_err(ApiError::invalid)?;
    let schema = Schema::parse_optional(&declaration.columns).map_err(ApiError::invalid)?;
    Ok(Json(StoredSchema::new(&found, schema, Some(declaration.to_json()))))
}

pub async fn describe_reference(User(client): User, Query(Named { name }): Query<Named>) -> Reply<StoredSchema> {
    let found = fetch(&client.references(), "reference table", &name).await?;
    let schema = ReferenceTable::decode_schema(&found.body).map_err(ApiError::invalid)?;
    Ok(Json(StoredSchema::new(&found, schema, None)))
}

async fn fetch(documents: &Documents, what: &str, name: &str) -> Result<Document, ApiError> {
    documents.get(name).await?.ok_or_else(|| ApiError::new(Cause::NotFound, format!("there is no {what} {name}")))
}

impl StoredSchema {
    fn new(document: &Document, schema: Schema, declaration: Option<String>) -> StoredSchema {
        let columns = schema.fields.into_iter().map(|field| (field.name, field.data_type.to_string())).collect();
        StoredSchema { version: document.version, stored_ms: unix_ms(document.created), columns, declaration }
    }
}
