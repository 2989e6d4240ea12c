//! Commits the decided batches of all shards at once. Any worker may, and needs no lease for it.
//!
//! 1. Load the table.
//! 2. Read the receipts that the leases have now.
//! 3. Keep those that continue the table's positions.
//! 4. Commit their files and their positions, if the table is still as in step 1.
//!
//! A worker that freezes before step 2 sees no outdated receipt, and one that freezes after it fails step 4. After a conflict or an
//! unknown outcome, the positions say whether a batch is committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_env::time::wall_ms;
use prost::Message;

use super::catalog::Table;
use super::positions::{Positions, check_claim, check_history};
use super::storage::{Entries, FileName};
use super::{COMMIT_ATTEMPTS_MAX, IcebergSink, ShardProgress, contended};
use crate::batch::BatchId;
use crate::runner::DATA;
use crate::sinks::Recovered;
use crate::sinks::files::store::concurrently;
use crate::stall::Stall;

/// Another tool's clean-up may have taken the files of an older batch for orphans.
const TRUSTED_MS: u64 = 60_000;

/// A stored format.
#[derive(Message)]
pub struct Receipt {
    /// The path of a manifest with the batch's files.
    #[prost(string, tag = "1")]
    pub manifest: String,
    /// The shard's position in the table, after which the files have all rows.
    #[prost(uint64, optional, tag = "2")]
    pub position: Option<u64>,
    #[prost(uint64, tag = "3")]
    pub oldest_arrival_ms: u64,
}

struct Decided {
    id: BatchId,
    manifest: String,
    files: Entries,
    oldest_arrival_ms: u64,
}

impl IcebergSink {
    pub(super) async fn publish(&self, batch: BatchId) -> Result<Recovered, Stall> {
        let has_batch = |table: Option<Arc<Table>>| table.is_some_and(|table| table.positions.has(batch));
        self.gathering.wait(&*self.leases).await?;
        let _turn = self.committing.lock().await;
        if has_batch(self.cached()) {
            return Ok(Recovered::Published);
        }
        let mut table = self.load().await?;
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let Some(base) = table else { return Ok(Recovered::Lost) };
            if base.positions.has(batch) {
                return Ok(Recovered::Published);
            }
            check_history(&base, self.context.pass)?;
            let shards = self.leases.read().await?;
            let decided = Vec::from_iter(
                concurrently(0..shards.len(), |index| self.decided(&base, &shards[index])).await?.into_iter().flatten(),
            );
            if decided.iter().all(|other| other.id != batch) {
                // Another worker may just have committed it, and removed its manifest.
                return Ok(if has_batch(self.load().await?) { Recovered::Published } else { Recovered::Lost });
            }
            let positions = self.advance(&base, &shards, &decided).to_properties(&self.context);
            let oldest_arrival_ms = decided.iter().map(|batch| batch.oldest_arrival_ms).min();
            let (mut manifests, files): (Vec<_>, _) =
                decided.into_iter().map(|Decided { id, manifest, files, .. }| ((id, manifest), files)).unzip();
            self.commit_snapshot(&base, positions, files, &BTreeSet::new(), oldest_arrival_ms).await?;
            table = self.load().await?;
            manifests.retain(|(id, _)| table.as_ref().is_some_and(|table| table.positions.has(*id)));
            concurrently(
                manifests,
                |(_, path)| async move { self.storage.store.delete(self.storage.key(&path)?).await },
            )
            .await?;
        }
        Err(contended())
    }

    /// Loads the table, and fails unless it has all that these shards claim.
    pub(super) async fn load_checked(&self, shards: &[ShardProgress]) -> Result<Option<Arc<Table>>, Stall> {
        let (table, pass) = (self.load().await?, self.context.pass);
        table.as_deref().map_or(Ok(()), |table| check_history(table, pass))?;
        for ShardProgress { replay, index, progress, .. } in shards {
            check_claim(table.as_deref(), pass, &BatchId::shard_prefix(*replay, pass, *index), progress.loaded)?;
        }
        Ok(table)
    }

    /// The shard's batch, if it can be committed to this state of the table.
    async fn decided(&self, table: &Table, shard: &ShardProgress) -> Result<Option<Decided>, Stall> {
        let Some(pending) = &shard.progress.pending else { return Ok(None) };
        let Some(receipt) = pending.decision.as_ref().and_then(|decision| decision.receipts.get(DATA)) else {
            return Ok(None);
        };
        let Receipt { manifest, position, oldest_arrival_ms } =
            Receipt::decode(&receipt[..]).map_err(|error| Stall::caused_by("a batch's receipt is corrupt", &error))?;
        let (id, store) = (BatchId::from_pending(pending, shard.replay, self.context.pass)?, &self.storage.store);
        if table.positions.get(id) != position || FileName::parse(table, &manifest).is_none() {
            return Ok(None);
        }
        let Some(avro) = store.get(self.storage.key(&manifest)?).await? else { return Ok(None) };
        let files = Entries::parse(&avro)?;
        // A table that has gone back may lack the columns or the partitions, and give their ids to others.
        let is_known = table.metadata.schema_by_id(files.schema.schema_id()) == Some(&files.schema)
            && table.metadata.partition_spec_by_id(files.spec.spec_id()).is_some();
        if wall_ms() > pending.begun_ms + TRUSTED_MS {
            for entry in &files.entries {
                if !store.exists(self.storage.key(entry.file_path())?).await? {
                    return Ok(None);
                }
            }
        }
        Ok(is_known.then_some(Decided { id, manifest, files, oldest_arrival_ms }))
    }

    /// Also forgets the shards that retention has removed, and earlier passes.
    fn advance(&self, table: &Table, shards: &[ShardProgress], decided: &[Decided]) -> Positions {
        let (pass, stream, sequence_number) =
            (self.context.pass, self.context.source_arn.clone(), table.metadata.next_sequence_number());
        let mut positions = Positions { stream, pass, sequence_number, ..table.positions.clone() };
        let leased =
            BTreeSet::from_iter(shards.iter().map(|shard| BatchId::shard_prefix(shard.replay, pass, shard.index)));
        positions.shards.retain(|name, _| leased.contains(name.trim_end_matches(char::is_numeric)));
        positions.shards.extend(decided.iter().map(|batch| (batch.id.shard(), batch.id.last.offset.0)));
        positions
    }
}
