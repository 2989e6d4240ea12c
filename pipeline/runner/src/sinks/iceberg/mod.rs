//! An Iceberg table. Each commit holds the shards' new positions, so the table itself knows what it has (ADR 34).
//!
//! ```text
//! prepare   add columns ─▶ write Parquet files, which no snapshot names yet ─▶ list them in a manifest: the receipt
//! publish   load the table ─▶ read the receipts of all shards from their leases ─▶ commit those that the table lacks
//! ```
//! | | |
//! |---|---|
//! | `prepare` | rows to files, by `settings`, `schema` and `partition`; `statistics` describes a file |
//! | `events` | the types and values of a source's change events |
//! | `publish` | the commit protocol, over `gathering`, `positions` and `snapshot` |
//! | `copy` | a database copy: one such table for each table of a source |
//! | `maintenance` | `compaction`, which uses `merge`; `expiry`; and `cleanup` |
//! | `catalog`, `storage` | where the current metadata is; the names and formats of files |

mod catalog;
mod cleanup;
mod compaction;
mod copy;
mod events;
mod expiry;
mod gathering;
mod maintenance;
mod merge;
mod partition;
mod positions;
mod prepare;
mod publish;
mod schema;
mod settings;
mod snapshot;
mod statistics;
mod storage;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, Weak};

use async_trait::async_trait;
use braid_pipeline::{Delivery, Files, Iceberg};
use tokio::sync::Semaphore;

use self::catalog::{Catalog, Catalogs, Table};
pub use self::copy::{CopyProgress, IcebergCopy};
use self::gathering::Gathering;
use self::settings::Settings;
use self::storage::Storage;
use super::files::store::SINK_CALLS_MAX;
use super::{Claim, Continuation, Leases, Prepared, Recovered, ShardProgress, Sink};
use crate::batch::{Attempt, Batch, BatchId};
use crate::context::Context;
use crate::stall::Stall;

/// The error output type of rejected rows.
pub const STEP: &str = "iceberg-failed";
/// Each lost race means that another writer has committed.
const COMMIT_ATTEMPTS_MAX: usize = 20;

pub struct IcebergSink {
    this: Weak<IcebergSink>,
    context: Context,
    settings: Arc<Settings>,
    keep_snapshots_ms: u64,
    storage: Storage,
    catalog: Box<dyn Catalog>,
    leases: Arc<dyn Leases>,
    /// As it was last loaded. `None` in a database copy, whose tables' metadata could fill the memory.
    cached: Option<Mutex<Option<Arc<Table>>>>,
    gathering: Gathering,
    /// Saves races that this worker would lose against itself.
    committing: tokio::sync::Mutex<()>,
    /// Shards meet a new field at about the same time. One infers its type while the others wait.
    evolving: tokio::sync::Mutex<()>,
    /// Permits: one for each encoded file in memory.
    buffers: Semaphore,
}

/// Where a table's files, its metadata and its receipts are.
struct Site {
    storage: Storage,
    catalog: Box<dyn Catalog>,
    leases: Arc<dyn Leases>,
}

/// `files` is the delivery's destination, with its declared columns. Does no network I/O.
pub fn open(
    context: &Context,
    spec: &Delivery,
    files: &Files,
    leases: Arc<dyn Leases>,
) -> Result<Arc<IcebergSink>, Stall> {
    let table = files.iceberg.as_deref().expect("the caller has chosen this sink by it");
    let storage = Storage::open(context, files)?;
    let catalog = Catalogs::new(context, table)?.table(&table.table, &storage);
    let mut settings = Settings::new(&context.uid, files, table)?;
    settings.trusts_definitions = spec.jq.is_empty() && spec.transform.is_none();
    let site = Site { storage, catalog, leases };
    Ok(IcebergSink::new(context, table, Arc::new(settings), site, Some(spec.interval_ms())))
}

#[async_trait]
impl Sink for IcebergSink {
    async fn check(&self) -> Result<(), Stall> {
        self.storage.check(&self.context.uid).await?;
        self.catalog.check().await?;
        self.settings.columns(self.load().await?.as_deref()).map(drop)
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        Ok(self.stage(batch, None).await?.0)
    }

    async fn prepare_after(&self, batch: &Batch, claim: Option<Claim>) -> Result<Continuation, Stall> {
        let claimed = if let Some(Claim::Stored(loaded)) = claim { Some(loaded) } else { None };
        self.stage(batch, claimed).await.map(|(prepared, loaded)| Continuation::Prepared(prepared, loaded))
    }

    /// The clean-up finds the files of other attempts.
    async fn recover(&self, batch: BatchId, _attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        if receipt.is_some() { self.publish(batch).await } else { Ok(Recovered::Lost) }
    }
}

impl IcebergSink {
    /// `interval_ms` is `None` for a table of a database copy, which gathers the shards' batches for all its tables.
    fn new(
        context: &Context,
        spec: &Iceberg,
        settings: Arc<Settings>,
        Site { storage, catalog, leases }: Site,
        interval_ms: Option<u64>,
    ) -> Arc<IcebergSink> {
        Arc::new_cyclic(|this| IcebergSink {
            this: this.clone(),
            context: context.clone(),
            settings,
            keep_snapshots_ms: spec.keep_snapshots_ms(),
            storage,
            catalog,
            leases,
            cached: interval_ms.is_some().then(Mutex::default),
            gathering: Gathering::new(interval_ms.unwrap_or(0)),
            committing: Default::default(),
            evolving: Default::default(),
            buffers: Semaphore::new(SINK_CALLS_MAX),
        })
    }

    /// `None` if the table does not exist.
    async fn load(&self) -> Result<Option<Arc<Table>>, Stall> {
        let table = self
            .catalog
            .load()
            .await?
            .map(|stored| Table::new(stored, &self.context, &self.storage))
            .transpose()?
            .map(Arc::new);
        if let Some(cached) = &self.cached {
            cached.lock().expect("no holder panics").clone_from(&table);
        }
        Ok(table)
    }

    fn cached(&self) -> Option<Arc<Table>> {
        self.cached.as_ref()?.lock().expect("no holder panics").clone()
    }
}

fn contended() -> Stall {
    Stall("can't commit to the table: other writers keep changing it".into())
}

impl From<iceberg::Error> for Stall {
    fn from(error: iceberg::Error) -> Stall {
        Stall(format!("Iceberg: {error}"))
    }
}

impl From<parquet::errors::ParquetError> for Stall {
    fn from(error: parquet::errors::ParquetError) -> Stall {
        Stall(error.to_string())
    }
}
