//! A database copy: one typed table of changes for each table of a source.
//!
//! Each table has its own [`IcebergSink`], with its own positions. A batch is published once all its tables have it. If only some
//! do, the next attempt leaves out the rows that their positions cover.
//!
//! | | |
//! |---|---|
//! | `changes`, `names` | events to flat rows; where their tables are |
//! | `plan` | what a table must become, by `layout` and `progress` |
//! | `table` | carries a plan out |
//! | `receipts` | the receipts of many tables in one lease |

mod changes;
mod layout;
mod maintenance;
mod names;
mod plan;
mod progress;
mod receipts;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use async_trait::async_trait;
use braid_pipeline::{Delivery, Files, Iceberg, Loaded, TableName};
use tokio::sync::Semaphore;

use self::changes::{Change, OWN_COLUMNS, Sorted};
pub use self::progress::CopyProgress;
use self::receipts::{Index, Receipts, TableLeases};
use self::table::CopiedTable;
use super::catalog::{Catalogs, hash};
use super::gathering::Gathering;
use super::positions::check_claim;
use super::prepare::{reject, require_published};
use super::settings::Settings;
use super::storage::Storage;
use super::{IcebergSink, Site};
use crate::batch::{Attempt, Batch, BatchId};
use crate::context::Context;
use crate::sinks::files::parquet::dialect::Dialect;
use crate::sinks::files::store::{IfExists, concurrently};
use crate::sinks::{Claim, Continuation, Leases, Prepared, Recovered, Sink, Transaction, source_in_events};
use crate::stall::Stall;

/// Tables in progress for all shards. Each has its metadata, its rows and an encoded file in memory.
const TABLES_AT_ONCE: usize = 8;

pub struct IcebergCopy {
    this: Weak<IcebergCopy>,
    context: Context,
    /// The source's name.
    source: String,
    spec: Iceberg,
    settings: Arc<Settings>,
    storage: Storage,
    catalogs: Catalogs,
    receipts: Arc<Receipts>,
    gathering: Gathering,
    /// A *registry* has a file for each, so that the maintenance finds idle tables after a restart.
    tables: Mutex<BTreeMap<TableName, Arc<CopiedTable>>>,
    has_read_registry: AtomicBool,
    turns: Semaphore,
}

#[async_trait]
impl Sink for IcebergCopy {
    async fn check(&self) -> Result<(), Stall> {
        self.storage.check(&self.context.uid).await?;
        self.catalogs.table(&self.spec.table, &self.storage).check().await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        Ok(self.stage(batch).await?.0)
    }

    async fn prepare_after(&self, batch: &Batch, claim: Option<Claim>) -> Result<Continuation, Stall> {
        if let Some(Claim::Stored(claimed)) = claim {
            self.check_claim(batch.id, claimed).await?;
        }
        self.stage(batch).await.map(|(prepared, loaded)| Continuation::Prepared(prepared, loaded))
    }

    async fn recover(&self, batch: BatchId, _attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let Some(receipt) = receipt else { return Ok(Recovered::Lost) };
        match self.receipts.read(receipt).await? {
            Some(index) => self.publish(batch, &index).await,
            None => Ok(Recovered::Lost),
        }
    }

    async fn sweep(&self, _leases: &dyn Leases) -> Result<(), Stall> {
        self.receipts.sweep().await
    }
}

impl IcebergCopy {
    /// Does no network I/O.
    pub fn open(context: &Context, spec: &Delivery, leases: Arc<dyn Leases>) -> Result<Arc<IcebergCopy>, Stall> {
        let (files, tables) = spec.iceberg().expect("the caller has chosen this sink by it");
        let mut settings = Settings::new(&context.uid, &Files { schema: OWN_COLUMNS.into(), ..files.clone() }, tables)?;
        settings.rules.dialect = Dialect::Postgres;
        let storage = Storage::open(context, files)?;
        let catalogs = Catalogs::new(context, tables)?;
        Ok(Arc::new_cyclic(|this| IcebergCopy {
            this: this.clone(),
            context: context.clone(),
            source: source_in_events(spec.copy.as_ref().expect("the caller has chosen this sink by it")),
            spec: tables.clone(),
            settings: Arc::new(settings),
            receipts: Arc::new(Receipts::new(context, storage.store.clone(), leases)),
            storage,
            catalogs,
            gathering: Gathering::new(spec.interval_ms()),
            tables: Mutex::default(),
            has_read_registry: false.into(),
            turns: Semaphore::new(TABLES_AT_ONCE),
        }))
    }

    /// Of each table, as this worker has last seen it. `None` until it has read the registry.
    pub fn progress(&self) -> Option<BTreeMap<TableName, CopyProgress>> {
        let progress = |(name, table): (TableName, Arc<CopiedTable>)| (name, table.progress().unwrap_or_default());
        self.has_read_registry.load(Ordering::Relaxed).then(|| self.known_tables().into_iter().map(progress).collect())
    }

    /// Whether the table has an event of this pass, from any worker.
    pub async fn has_table(&self, name: &TableName) -> Result<bool, Stall> {
        let table = self.table(name);
        let has_event = || table.progress().is_some_and(|progress| progress.generation > 0);
        if !has_event() {
            let _turn = self.turns.acquire().await.expect("never closed");
            table.load().await.map_err(|stall| naming(name, stall))?;
        }
        Ok(has_event())
    }

    /// Marks these generations as complete, or as missed. Call it after all shards have passed the records that the stream had
    /// when [`progress`](IcebergCopy::progress) returned them.
    pub async fn conclude(&self, awaited: BTreeMap<TableName, CopyProgress>) -> Result<(), Stall> {
        let conclude = |(name, progress): (TableName, CopyProgress)| async move {
            let _turn = self.turns.acquire().await.expect("never closed");
            Ok(self.table(&name).conclude(&progress).await.map_err(|stall| naming(&name, stall)))
        };
        // One table's error must not hold up the others.
        concurrently(awaited, conclude).await?.into_iter().collect()
    }

    /// A lease has room for one claim, so it is about one of the batch's tables. Its `first_offset` has that table's [`id`].
    async fn stage(&self, batch: &Batch) -> Result<(Prepared, Option<Loaded>), Stall> {
        let source = self.source.clone();
        let rows = batch.rows.clone();
        let Sorted { tables, rejected, filtered } =
            self.context.worker.compute(move || changes::sort(&source, &rows)).await;
        let mut all = Prepared { rejected: reject(batch, rejected), filtered, transaction: None };
        let mut index = Index::new();
        let mut claim = None;
        let prepare = |(name, changes)| async move { Ok((self.prepare_table(batch, &name, changes).await?, name)) };
        for ((prepared, loaded), name) in concurrently(tables, prepare).await? {
            claim = claim.or(loaded.map(|loaded| Loaded { first_offset: id(&name), ..loaded }));
            all.rejected.extend(prepared.rejected);
            all.filtered += prepared.filtered;
            index.extend(prepared.transaction.map(|transaction| (name, transaction.receipt)));
        }
        all.rejected.sort_by_key(|rejection| (rejection.row.offset, rejection.row.id));
        if !index.is_empty() {
            let batch = batch.id;
            let receipt = self.receipts.write(batch, &index).await?;
            let copy = self.this.upgrade().expect("the caller has the sink");
            let publish = async move { require_published(copy.publish(batch, &index).await?) };
            all.transaction = Some(Transaction { receipt, publish: Box::pin(publish) });
        }
        Ok((all, claim))
    }

    /// Notices that the whole location was restored from a backup. A table that was dropped stops alone, for lack of its snapshot.
    async fn check_claim(&self, batch: BatchId, claim: Loaded) -> Result<(), Stall> {
        if claim.table != u64::from(batch.pass) {
            return Ok(());
        }
        let find = || self.known_tables().into_iter().find(|(name, _)| id(name) == claim.first_offset);
        if find().is_none() {
            self.discover().await?;
        }
        let Some((name, table)) = find() else {
            return check_claim(None, batch.pass, &batch.shard(), Some(claim));
        };
        let _turn = self.turns.acquire().await.expect("never closed");
        let checked = table.load().await.and_then(|loaded| match loaded {
            Some(loaded) if loaded.writer_id == claim.database => {
                check_claim(Some(&loaded), batch.pass, &batch.shard(), Some(claim))
            }
            _ => Ok(()),
        });
        checked.map_err(|stall| naming(&name, stall))
    }

    async fn prepare_table(
        &self,
        batch: &Batch,
        name: &TableName,
        changes: Vec<Change>,
    ) -> Result<(Prepared, Option<Loaded>), Stall> {
        let _turn = self.turns.acquire().await.expect("never closed");
        let table = self.table(name);
        // The table may be created next, and must be in the registry by then.
        if table.progress().is_none() {
            let key = format!("{}/{:016x}", self.registry(), id(name));
            let content = serde_json::to_vec(&(&name.schema, &name.table)).expect("both are strings");
            self.storage.store.put_atomically(&key, content.into(), IfExists::Replace).await?;
        }
        table.prepare(batch, changes).await.map_err(|stall| naming(name, stall))
    }

    /// Settles every table even if one has lost its part. Otherwise a frozen worker could still commit the others, after the next
    /// attempt has failed one of their rows.
    async fn publish(&self, batch: BatchId, index: &Index) -> Result<Recovered, Stall> {
        self.gathering.wait(&*self.receipts.leases).await?;
        let publish = |name: TableName| async move {
            let _turn = self.turns.acquire().await.expect("never closed");
            self.table(&name).sink.publish(batch).await.map_err(|stall| naming(&name, stall))
        };
        let outcomes = concurrently(Vec::from_iter(index.keys().cloned()), publish).await?;
        Ok(if outcomes.contains(&Recovered::Lost) { Recovered::Lost } else { Recovered::Published })
    }

    /// Opens the tables that other workers have registered.
    async fn discover(&self) -> Result<(), Stall> {
        let known = BTreeSet::from_iter(self.known_tables().keys().map(id));
        let registry = self.registry();
        for file in self.storage.store.list(&registry, "").await? {
            if u64::from_str_radix(&file, 16).ok().is_none_or(|id| known.contains(&id)) {
                continue;
            }
            let Some(content) = self.storage.store.get(&format!("{registry}/{file}")).await? else { continue };
            let (schema, table) = serde_json::from_slice(&content)
                .map_err(|error| Stall::caused_by(format!("{registry}/{file} is malformed"), &error))?;
            self.table(&TableName { schema, table });
        }
        self.has_read_registry.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn table(&self, name: &TableName) -> Arc<CopiedTable> {
        let open = || {
            let storage = Storage { folder: names::folder(name), ..self.storage.clone() };
            let catalog = self.catalogs.table(&names::in_catalog(&self.spec.table, name), &storage);
            let leases = Arc::new(TableLeases { receipts: self.receipts.clone(), name: name.clone() });
            let site = Site { storage, catalog, leases };
            Arc::new(CopiedTable::new(IcebergSink::new(&self.context, &self.spec, self.settings.clone(), site, None)))
        };
        self.tables.lock().expect("no holder panics").entry(name.clone()).or_insert_with(open).clone()
    }

    fn known_tables(&self) -> BTreeMap<TableName, Arc<CopiedTable>> {
        self.tables.lock().expect("no holder panics").clone()
    }

    fn registry(&self) -> String {
        format!("_braid/{}/tables", self.context.uid)
    }
}

/// A stored format. It names the table's file in the registry, which has the schema's and the table's name as a JSON array.
fn id(name: &TableName) -> u64 {
    hash(&names::folder(name))
}

fn naming(name: &TableName, Stall(reason): Stall) -> Stall {
    Stall(format!("{name}: {reason}"))
}
