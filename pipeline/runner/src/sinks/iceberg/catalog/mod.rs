//! Finds a table's current metadata, and replaces it by compare-and-set.
//!
//! The library's catalogs are not used: they apply a commit again after a conflict, so it can have no precondition.

mod files;
mod rest;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::Iceberg;
use iceberg::spec::{FormatVersion, MAIN_BRANCH, TableMetadata, TableMetadataBuildResult, TableMetadataBuilder};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use super::positions::Positions;
use super::storage::{DATA, METADATA, Storage};
use crate::context::Context;
use crate::stall::Stall;

const DELETE_OLD_METADATA: &str = "write.metadata.delete-after-commit.enabled";

/// No outcome of a change is reported, because none could be trusted: a lost response and a retry look like a conflict. Load the
/// table again to see it.
#[async_trait]
pub trait Catalog: Send + Sync {
    async fn check(&self) -> Result<(), Stall>;

    async fn load(&self) -> Result<Option<Stored>, Stall>;

    /// Does nothing if the table exists.
    async fn create(&self, metadata: &TableMetadata) -> Result<(), Stall>;

    /// Does nothing if the table's snapshot, schema or partitioning is no longer that of `base`.
    async fn commit(&self, base: &Table, update: TableMetadataBuildResult) -> Result<(), Stall>;
}

pub struct Stored {
    pub metadata: Value,
    /// The number of its file, if there is no catalog server.
    pub version: Option<u64>,
}

/// One state of a table.
pub struct Table {
    pub metadata: TableMetadata,
    version: Option<u64>,
    /// The snapshots that a branch or a tag names.
    pub referenced: BTreeSet<i64>,
    pub branches: Vec<Reference>,
    /// Where the table's properties put [`DATA`] and [`METADATA`], if the delivery may write there.
    directories: BTreeMap<&'static str, String>,
    /// Differs between tables, and between the deliveries that write one.
    pub writer_id: u64,
    pub positions: Positions,
}

/// A branch or a tag. The library keeps its own private.
#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Reference {
    pub snapshot_id: i64,
    r#type: String,
    pub min_snapshots_to_keep: Option<u64>,
    pub max_snapshot_age_ms: Option<u64>,
}

/// Finds the tables of one delivery.
pub enum Catalogs {
    /// It is set once the store has passed its check.
    Files(Arc<OnceCell<()>>),
    Rest(Arc<rest::Client>),
}

impl Catalogs {
    pub fn new(context: &Context, spec: &Iceberg) -> Result<Catalogs, Stall> {
        if spec.catalog.is_empty() {
            Ok(Catalogs::Files(Arc::default()))
        } else {
            Ok(Catalogs::Rest(Arc::new(rest::Client::new(context, spec)?)))
        }
    }

    /// A server knows the table by its name, and otherwise it is in the storage's folder.
    pub fn table(&self, name: &str, storage: &Storage) -> Box<dyn Catalog> {
        match self {
            Catalogs::Files(probed) => Box::new(files::MetadataFiles::new(storage.clone(), probed.clone())),
            Catalogs::Rest(client) => Box::new(rest::Rest::new(client.clone(), name)),
        }
    }
}

/// Those of a new table. Each metadata file lists all snapshots, so keeping them all would take quadratic space.
pub fn initial_properties() -> HashMap<String, String> {
    [(DELETE_OLD_METADATA, "true"), ("write.metadata.previous-versions-max", "30")]
        .map(|(key, value)| (key.into(), value.into()))
        .into()
}

impl Table {
    pub fn new(Stored { metadata, version }: Stored, context: &Context, storage: &Storage) -> Result<Table, Stall> {
        let references = Option::<BTreeMap<String, Reference>>::deserialize(&metadata["refs"]).map_err(malformed)?;
        let mut references = references.unwrap_or_default();
        if let Some(snapshot_id) = metadata["current-snapshot-id"].as_i64() {
            references.entry(MAIN_BRANCH.into()).or_insert(Reference { snapshot_id, ..Reference::default() });
        }
        let referenced = references.values().map(|reference| reference.snapshot_id).collect();
        let branches = references.into_values().filter(|reference| reference.r#type != "tag").collect();
        let metadata: TableMetadata = serde_json::from_value(metadata).map_err(malformed)?;
        if metadata.format_version() != FormatVersion::V2 {
            return Err(Stall(format!(
                "the table has Iceberg's format {}, and Braid writes only v2",
                metadata.format_version()
            )));
        }
        storage.key(metadata.location()).map_err(|Stall(reason)| {
            Stall(format!("{reason}: create the delivery again, with a --to that contains the table's location"))
        })?;
        let directory = |name| {
            let path = metadata.properties().get(&directory_property(name))?.trim_end_matches('/');
            storage
                .key(path)
                .is_ok_and(|key| key.split('/').all(|part| !matches!(part, "" | "..")))
                .then(|| (name, path.to_owned()))
        };
        let directories = [DATA, METADATA].into_iter().filter_map(directory).collect();
        let (positions, writer_id) =
            (Positions::read(&metadata, context)?, hash(&format!("{} {}", context.uid, metadata.uuid())));
        Ok(Table { metadata, version, referenced, branches, directories, writer_id, positions })
    }

    /// The location of new files. `name` is [`DATA`] or [`METADATA`].
    pub fn directory(&self, name: &str) -> String {
        self.directories.get(name).cloned().unwrap_or_else(|| format!("{}/{name}", self.metadata.location()))
    }

    /// The properties that name a directory outside of the delivery's URL.
    pub fn unusable_directories(&self) -> Vec<String> {
        let unset = [DATA, METADATA].into_iter().filter(|name| !self.directories.contains_key(name));
        unset.map(directory_property).filter(|key| self.metadata.properties().contains_key(key)).collect()
    }

    /// Begins its next state.
    pub fn update(&self) -> TableMetadataBuilder {
        let file = self.version.map(|version| format!("{}/{}", self.metadata.location(), files::key(version)));
        self.metadata.clone().into_builder(file)
    }
}

/// Part of a stored format: the names of a table's files have it.
pub fn hash(name: &str) -> u64 {
    u64::from_be_bytes(*Sha256::digest(name).first_chunk().expect("a hash has 32 bytes"))
}

fn directory_property(name: &str) -> String {
    format!("write.{name}.path")
}

fn malformed(error: serde_json::Error) -> Stall {
    Stall::caused_by("the table's metadata is malformed", &error)
}
