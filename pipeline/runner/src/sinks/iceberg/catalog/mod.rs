//! Finds a table's current metadata, and replaces it by compare-and-set.
//!
//! The library's catalogs are not used: they apply a commit again after a conflict, so it can have no precondition.

mod files;
mod rest;

use std::collections::{BTreeSet, HashMap};

use async_trait::async_trait;
use braid_pipeline::Iceberg;
use iceberg::spec::{FormatVersion, TableMetadata, TableMetadataBuildResult, TableMetadataBuilder};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::positions::Positions;
use super::storage::Storage;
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
    /// Differs between tables, and between the deliveries that write one.
    pub writer_id: u64,
    pub positions: Positions,
}

pub fn open(context: &Context, spec: &Iceberg, storage: &Storage) -> Result<Box<dyn Catalog>, Stall> {
    Ok(if spec.catalog.is_empty() {
        Box::new(files::MetadataFiles::new(storage.clone()))
    } else {
        Box::new(rest::Rest::new(context, spec)?)
    })
}

/// Those of a new table. Each metadata file lists all snapshots, so keeping them all would take quadratic space.
pub fn initial_properties() -> HashMap<String, String> {
    [(DELETE_OLD_METADATA, "true"), ("write.metadata.previous-versions-max", "30")]
        .map(|(key, value)| (key.into(), value.into()))
        .into()
}

impl Table {
    pub fn new(Stored { metadata, version }: Stored, context: &Context, storage: &Storage) -> Result<Table, Stall> {
        let references = metadata["refs"].as_object().into_iter().flat_map(|references| references.values());
        let referenced = references
            .map(|reference| &reference["snapshot-id"])
            .chain([&metadata["current-snapshot-id"]])
            .filter_map(Value::as_i64)
            .collect();
        let metadata: TableMetadata = serde_json::from_value(metadata).map_err(malformed)?;
        if metadata.format_version() != FormatVersion::V2 {
            return Err(Stall(format!(
                "the table has Iceberg's format {}, and Braid writes only v2",
                metadata.format_version()
            )));
        }
        storage.key(metadata.location())?;
        let (positions, writer_id) =
            (Positions::read(&metadata, context)?, hash(&format!("{} {}", context.uid, metadata.uuid())));
        Ok(Table { metadata, version, referenced, writer_id, positions })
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

fn malformed(error: serde_json::Error) -> Stall {
    Stall::caused_by("the table's metadata is malformed", &error)
}
