//! A table without a catalog server, in the layout of Iceberg's Hadoop catalog: a commit creates `metadata/vN.metadata.json`.
//!
//! Invariant: the highest N is current. A frozen worker may create a lower one again after it was removed, which changes nothing.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use iceberg::spec::{TableMetadata, TableMetadataBuildResult};
use serde_json::Value;
use tokio::sync::OnceCell;

use super::{Catalog, DELETE_OLD_METADATA, Stored, Table, malformed};
use crate::sinks::files::store::IfExists;
use crate::sinks::iceberg::storage::{METADATA, Storage};
use crate::sinks::iceberg::{COMMIT_ATTEMPTS_MAX, contended};
use crate::stall::Stall;

/// Readers find the current version here.
const HINT: &str = "metadata/version-hint.text";
const PROBE: &str = "_braid/conditional-put";
const EXTENSION: &str = "metadata.json";

pub struct MetadataFiles {
    storage: Storage,
    /// The tables of a delivery share it.
    probed: Arc<OnceCell<()>>,
}

pub fn key(version: u64) -> String {
    format!("{METADATA}/v{version}.{EXTENSION}")
}

#[async_trait]
impl Catalog for MetadataFiles {
    /// Some S3 servers accept the condition of a put, and ignore it.
    async fn check(&self) -> Result<(), Stall> {
        let create = || self.storage.store.put_atomically(PROBE, Bytes::from("probe"), IfExists::Fail);
        let probe = || async {
            if create().await? && create().await? {
                return Err(Stall(
                    "the S3 server ignores If-None-Match, so commits could overwrite each other: use --catalog".into(),
                ));
            }
            Ok(())
        };
        self.probed.get_or_try_init(probe).await.copied()
    }

    /// Also finishes the last commit, whose writer may have died.
    async fn load(&self) -> Result<Option<Stored>, Stall> {
        let Storage { store, folder, .. } = &self.storage;
        let hint_key = format!("{folder}{HINT}");
        let directory = format!("{folder}{METADATA}");
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            // Before the listing, so that a hint which differs from it is an old one.
            let hint = store.get(&hint_key).await?;
            let names = store.list(&directory, "v").await?;
            let complete = names.iter().filter(|name| name.ends_with(EXTENSION));
            let Some(version) = complete.filter_map(|name| number(name)).max() else { return Ok(None) };
            if hint.as_deref().map(<[u8]>::trim_ascii) != Some(version.to_string().as_bytes()) {
                // This may overtake a newer hint, so look again.
                store.put_atomically(&hint_key, version.to_string().into(), IfExists::Replace).await?;
                continue;
            }
            let current = format!("{folder}{}", key(version));
            let json = store.get(&current).await?.ok_or_else(|| Stall(format!("{current} is gone, or compressed")))?;
            let metadata: Value = serde_json::from_slice(&json).map_err(malformed)?;
            if metadata["properties"][DELETE_OLD_METADATA] == "true" {
                let oldest = version.saturating_sub(metadata["metadata-log"].as_array().map_or(0, Vec::len) as u64);
                for name in &names {
                    if number(name).is_some_and(|number| number < oldest) {
                        store.delete(&format!("{directory}/{name}")).await?;
                    }
                }
            }
            return Ok(Some(Stored { metadata, version: Some(version) }));
        }
        Err(contended())
    }

    async fn create(&self, metadata: &TableMetadata) -> Result<(), Stall> {
        let names = self.storage.store.list(&format!("{}{METADATA}", self.storage.folder), "").await?;
        if names.iter().any(|name| name.contains(EXTENSION) && number(name).is_none()) {
            return Err(Stall("a catalog manages the table at this URL: create the delivery with --catalog".into()));
        }
        self.put(1, metadata).await
    }

    async fn commit(&self, base: &Table, update: TableMetadataBuildResult) -> Result<(), Stall> {
        self.put(base.version.expect("this catalog has loaded it") + 1, &update.metadata).await
    }
}

impl MetadataFiles {
    pub fn new(storage: Storage, probed: Arc<OnceCell<()>>) -> MetadataFiles {
        MetadataFiles { storage, probed }
    }

    async fn put(&self, version: u64, metadata: &TableMetadata) -> Result<(), Stall> {
        self.check().await?;
        let json = serde_json::to_vec(metadata).map_err(malformed)?;
        let key = format!("{}{}", self.storage.folder, key(version));
        self.storage.store.put_atomically(&key, json.into(), IfExists::Fail).await.map(drop)
    }
}

fn number(name: &str) -> Option<u64> {
    name.strip_prefix('v')?.split_once('.')?.0.parse().ok()
}
