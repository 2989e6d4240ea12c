//! One table of a copy: migrates it, stages its part of a batch, and marks its generations as complete.
//!
//! Invariant: the layout and the progress change only together with the schema or with a snapshot. A catalog server has no
//! condition on properties, so a commit of those alone could overwrite another worker's.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use braid_env::time::wall_ms;
use braid_pipeline::Loaded;
use braid_pipeline::change::Phase;
use jiff::Timestamp;

use super::changes::{self, Change};
use super::plan::{Converted, Plan};
use super::progress::CopyProgress;
use crate::batch::Batch;
use crate::sinks::Prepared;
use crate::sinks::files::Record;
use crate::sinks::iceberg::catalog::Table;
use crate::sinks::iceberg::positions::{Positions, check_history};
use crate::sinks::iceberg::prepare::{Written, purpose};
use crate::sinks::iceberg::settings::set_schema;
use crate::sinks::iceberg::snapshot::Removed;
use crate::sinks::iceberg::storage::{Entries, Purpose};
use crate::sinks::iceberg::{COMMIT_ATTEMPTS_MAX, IcebergSink, contended, partition};
use crate::stall::Stall;

pub struct CopiedTable {
    pub sink: Arc<IcebergSink>,
    /// As it was last loaded. `None` before that, or if the table does not exist.
    progress: Mutex<Option<CopyProgress>>,
}

impl CopiedTable {
    pub fn new(sink: Arc<IcebergSink>) -> CopiedTable {
        CopiedTable { sink, progress: Mutex::default() }
    }

    pub fn progress(&self) -> Option<CopyProgress> {
        self.progress.lock().expect("no holder panics").clone()
    }

    /// Fails if the table has lost commits.
    pub async fn load(&self) -> Result<Option<Arc<Table>>, Stall> {
        let context = &self.sink.context;
        let table = self.sink.load().await?;
        table.as_deref().map_or(Ok(()), |table| check_history(table, context.pass))?;
        let progress = table.as_deref().map(|table| CopyProgress::read(table, context)).transpose()?;
        *self.progress.lock().expect("no holder panics") = progress;
        Ok(table)
    }

    pub async fn prepare(&self, batch: &Batch, changes: Vec<Change>) -> Result<(Prepared, Option<Loaded>), Stall> {
        let Some((table, plan)) = self.migrate(&changes).await? else {
            return Ok((Prepared { filtered: changes.len() as u64, ..Prepared::default() }, None));
        };
        let position = table.positions.get(batch.id);
        let Converted { records, rejected, filtered } =
            self.sink.context.worker.compute(move || plan.convert(&changes, position)).await;
        let mut written =
            if records.is_empty() { Written::default() } else { self.write(&table, purpose(batch), records).await? };
        written.rejected.extend(rejected);
        let (prepared, loaded) = self.sink.conclude(batch, Some(&table), written).await?;
        Ok((Prepared { filtered, ..prepared }, loaded))
    }

    /// Call it after all shards have passed the records that the stream had when the table's progress was `awaited`.
    pub async fn conclude(&self, awaited: &CopyProgress) -> Result<(), Stall> {
        let context = &self.sink.context;
        let _turn = self.sink.committing.lock().await;
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let Some(table) = self.load().await? else { return Ok(()) };
            let mut progress = CopyProgress::read(&table, context)?;
            if progress.generation != awaited.generation || !progress.awaits_barrier() {
                return Ok(());
            }
            if !progress.has_beginning {
                progress.is_missed = true;
                self.commit(&table, [progress.to_property(context)].into(), Vec::new()).await?;
            } else if !self.restore_settings(&table).await? {
                progress.is_complete = true;
                self.commit_completion(&table, &progress).await?;
            }
        }
        Err(contended())
    }

    /// Returns the table once it can take the changes. `None` if it is not worth creating, since the source has dropped its own.
    async fn migrate(&self, changes: &[Change]) -> Result<Option<(Arc<Table>, Plan)>, Stall> {
        let IcebergSink { context, settings, catalog, .. } = &*self.sink;
        let _turn = self.sink.committing.lock().await;
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let Some(table) = self.load().await? else {
                if changes.iter().all(|change| change.version.tracked.phase == Phase::Dropped) {
                    return Ok(None);
                }
                // A catalog renumbers a new table's fields, so the source's columns come with the next commit.
                let schema = settings.schema(&settings.given, None)?;
                let partitions = partition::spec(&settings.partition_by, &schema, None)?;
                self.sink.create(schema, partitions).await?;
                continue;
            };
            if self.restore_settings(&table).await? {
                continue;
            }
            let mut plan = Plan::new(&table, context, &settings.given, changes)?;
            let properties = HashMap::from_iter(plan.properties.drain(..));
            match plan.schema.take() {
                Some(schema) => {
                    catalog.commit(&table, set_schema(&table, schema)?.set_properties(properties)?.build()?).await?;
                }
                None if !properties.is_empty() => self.commit(&table, properties, Vec::new()).await?,
                None => return Ok(Some((table, plan))),
            }
        }
        Err(contended())
    }

    /// Tries to give the table the copy's own columns and the spec's partitions. Returns `false` if it has them.
    async fn restore_settings(&self, table: &Table) -> Result<bool, Stall> {
        let settings = &self.sink.settings;
        let Some(update) = settings.changes(table, &settings.columns(Some(table))?)? else { return Ok(false) };
        self.sink.catalog.commit(table, update).await.map(|()| true)
    }

    async fn commit_completion(&self, table: &Arc<Table>, progress: &CopyProgress) -> Result<(), Stall> {
        let context = &self.sink.context;
        let sequence_number = table.metadata.next_sequence_number();
        let now = Timestamp::from_millisecond(wall_ms().cast_signed()).expect("the clock is within the calendar");
        let record = (0, changes::completion(progress.generation, now).into());
        let Written { files, rejected } = self.write(table, Purpose::Snapshot(sequence_number), vec![record]).await?;
        if let Some((_, reason)) = rejected.first() {
            return Err(Stall(format!("can't mark the snapshot as complete: {reason}")));
        }
        // So that a rollback of this commit is noticed too.
        let mut properties = Positions { sequence_number, ..table.positions.clone() }.to_properties(context);
        properties.extend([progress.to_property(context)]);
        self.commit(table, properties, vec![Entries::new(table, files)]).await
    }

    async fn write(&self, table: &Arc<Table>, purpose: Purpose, records: Vec<Record>) -> Result<Written, Stall> {
        let written = self.sink.write(&self.sink.settings, table, purpose, records.into()).await?;
        written.ok_or_else(|| Stall("the table lacks one of the copy's columns".into()))
    }

    async fn commit(
        &self,
        table: &Table,
        properties: HashMap<String, String>,
        files: Vec<Entries>,
    ) -> Result<(), Stall> {
        self.sink.commit_snapshot(table, properties, files, &Removed::new(), None).await
    }
}
