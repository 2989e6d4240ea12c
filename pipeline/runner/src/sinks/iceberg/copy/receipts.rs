//! The receipts of a batch's tables. A lease has no room for hundreds, so they are in an *index* file, whose key is the receipt.
//!
//! Each table's sink sees leases that have only its own receipts, and commits them like any other table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use braid_pipeline::TableName;
use prost::Message;

use crate::batch::BatchId;
use crate::context::Context;
use crate::runner::DATA;
use crate::sinks::files::store::{IfExists, Store, concurrently};
use crate::sinks::{Leases, ShardProgress};
use crate::stall::Stall;

pub type Index = BTreeMap<TableName, Vec<u8>>;

/// A stored format.
#[derive(Message)]
struct IndexFile {
    #[prost(message, repeated, tag = "1")]
    tables: Vec<Entry>,
}

#[derive(Message)]
struct Entry {
    #[prost(string, tag = "1")]
    schema: String,
    #[prost(string, tag = "2")]
    table: String,
    #[prost(bytes = "vec", tag = "3")]
    receipt: Vec<u8>,
}

pub struct Receipts {
    store: Arc<Store>,
    /// Its files are named `PASS_BATCH_NONCE`.
    folder: String,
    pass: u32,
    pub leases: Arc<dyn Leases>,
    /// The indexes that the leases named when they were last read. An index never changes.
    known: Mutex<BTreeMap<Vec<u8>, Arc<Index>>>,
}

/// The leases as one table sees them.
pub struct TableLeases {
    pub receipts: Arc<Receipts>,
    pub name: TableName,
}

impl Receipts {
    pub fn new(context: &Context, store: Arc<Store>, leases: Arc<dyn Leases>) -> Receipts {
        let folder = format!("_braid/{}/batches", context.uid);
        Receipts { store, folder, pass: context.pass, leases, known: Mutex::default() }
    }

    /// Returns the batch's receipt.
    pub async fn write(&self, batch: BatchId, index: &Index) -> Result<Vec<u8>, Stall> {
        let entry = |(name, receipt): (&TableName, &Vec<u8>)| Entry {
            schema: name.schema.clone(),
            table: name.table.clone(),
            receipt: receipt.clone(),
        };
        let file = IndexFile { tables: index.iter().map(entry).collect() }.encode_to_vec();
        let name = format!("{}_{batch}_{:016x}", self.pass, braid_env::random::u64());
        self.store.put_atomically(&self.key(&name), file.into(), IfExists::Replace).await?;
        Ok(name.into_bytes())
    }

    /// `None` if the index is gone.
    pub async fn read(&self, receipt: &[u8]) -> Result<Option<Arc<Index>>, Stall> {
        if let Some(index) = self.known.lock().expect("no holder panics").get(receipt) {
            return Ok(Some(index.clone()));
        }
        let Some(file) = self.store.get(&self.key(&String::from_utf8_lossy(receipt))).await? else { return Ok(None) };
        let file = IndexFile::decode(file).map_err(|error| Stall::caused_by("a batch's index is corrupt", &error))?;
        let entries =
            file.tables.into_iter().map(|Entry { schema, table, receipt }| (TableName { schema, table }, receipt));
        Ok(Some(Arc::new(entries.collect())))
    }

    /// Deletes the indexes of batches that are no longer pending. A batch is pending before its index exists, so list first.
    pub async fn sweep(&self) -> Result<(), Stall> {
        let mut names = self.store.list(&self.folder, "").await?;
        if names.is_empty() {
            return Ok(());
        }
        let mut pending = BTreeSet::new();
        for ShardProgress { replay, progress, .. } in self.leases.read().await? {
            let batch = progress.pending.map(|batch| BatchId::from_pending(&batch, replay, self.pass)).transpose()?;
            pending.extend(batch.map(|id| id.to_string()));
        }
        names.retain(|name| {
            let mut parts = name.split('_');
            // The leases say nothing about a later pass.
            let is_known = parts.next().and_then(|pass| pass.parse::<u32>().ok()).is_some_and(|pass| pass <= self.pass);
            is_known && parts.next().is_some_and(|batch| !pending.contains(batch))
        });
        concurrently(names, |name| async move { self.store.delete(&self.key(&name)).await }).await.map(drop)
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.folder)
    }
}

#[async_trait]
impl Leases for TableLeases {
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
        let mut shards = self.receipts.leases.read().await?;
        let mut named = BTreeMap::new();
        for shard in &mut shards {
            // The claim may be about another table.
            shard.progress.loaded = None;
            let Some(decision) = shard.progress.pending.as_mut().and_then(|batch| batch.decision.as_mut()) else {
                continue;
            };
            let Some(receipt) = decision.receipts.remove(DATA) else { continue };
            let Some(index) = self.receipts.read(&receipt).await? else { continue };
            decision.receipts.extend(index.get(&self.name).map(|own| (DATA.to_owned(), own.clone())));
            named.insert(receipt, index);
        }
        *self.receipts.known.lock().expect("no holder panics") = named;
        Ok(shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_has_golden_bytes() {
        let index = IndexFile { tables: vec![Entry { schema: "s".into(), table: "t".into(), receipt: vec![7] }] };
        assert_eq!(index.encode_to_vec(), b"\n\x09\n\x01s\x12\x01t\x1a\x01\x07");
    }
}
