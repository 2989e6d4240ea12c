//! Deletes those of the delivery's files that nothing needs.
//!
//! Invariant: no clock decides whether a file is an orphan. Its name says which commit may add it, and these steps show that this
//! commit is past: list the files, read the leases, load the table. Other writers' files are never removed.

use std::collections::{BTreeMap, BTreeSet};

use iceberg::spec::ManifestContentType;

use super::IcebergSink;
use super::catalog::Table;
use super::storage::{DATA, FileName, METADATA, Purpose, base_name};
use crate::batch::BatchId;
use crate::sinks::files::store::concurrently;
use crate::stall::Stall;

impl IcebergSink {
    pub(super) async fn delete_orphans(&self, earlier: &Table) -> Result<(), Stall> {
        let (store, mut orphans) = (&self.storage.store, BTreeMap::new());
        let mut directories = BTreeSet::new();
        for name in [DATA, METADATA] {
            directories.extend([format!("{}/{name}", earlier.metadata.location()), earlier.directory(name)]);
        }
        for directory in &directories {
            let key = self.storage.key(directory)?;
            orphans.extend(store.list(key, &FileName::prefix(earlier)).await?.into_iter().map(|name| (name, key)));
        }
        let (shards, mut pending) = (self.leases.read().await?, BTreeSet::new());
        for shard in &shards {
            let batch = shard
                .progress
                .pending
                .as_ref()
                .map(|batch| BatchId::from_pending(batch, shard.replay, self.context.pass));
            pending.extend(batch.transpose()?.map(|id| id.to_string()));
        }
        let Some(table) = self.load_checked(&shards).await? else { return Ok(()) };
        orphans.retain(|name, _| match FileName::parse(&table, name).map(|name| name.purpose) {
            // The leases say nothing about another pass. Its workers are fenced once the table has a later one.
            Some(Purpose::Batch { pass, id }) => {
                !pending.contains(&id) && (pass == self.context.pass || pass < table.positions.pass)
            }
            Some(Purpose::Snapshot(number)) => number <= table.metadata.last_sequence_number(),
            Some(Purpose::Compaction(number)) => number <= table.positions.compactions,
            None => false,
        });
        let mut seen = BTreeSet::new();
        // The library has them in a hash map.
        let mut snapshots = Vec::from_iter(table.metadata.snapshots());
        snapshots.sort_by_key(|snapshot| snapshot.sequence_number());
        for snapshot in snapshots {
            orphans.remove(base_name(snapshot.manifest_list()));
            for manifest in self.storage.manifests(Some(snapshot)).await? {
                orphans.remove(base_name(&manifest.manifest_path));
                if manifest.content == ManifestContentType::Data && seen.insert(manifest.manifest_path.clone()) {
                    self.storage
                        .entries(&manifest)
                        .await?
                        .entries
                        .iter()
                        .for_each(|entry| _ = orphans.remove(base_name(entry.file_path())));
                }
            }
        }
        let keys = Vec::from_iter(orphans.into_iter().map(|(name, directory)| format!("{directory}/{name}")));
        concurrently(0..keys.len(), |index| store.delete(&keys[index])).await.map(drop)
    }
}
