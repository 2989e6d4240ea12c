//! Writes a batch's rows to Parquet files in the table's directory, after giving the table the columns that they need.
//!
//! Invariant: a column is committed before a file uses its id.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_pipeline::Loaded;
use iceberg::spec::{
    self, FormatVersion, ManifestEntry, SortOrder, Struct, TableMetadataBuilder, UnboundPartitionSpec,
};
use parquet::schema::types::TypePtr;
use prost::Message;

use super::catalog::{Table, initial_properties};
use super::events::{self, Adapted};
use super::partition::{self, Partitioner};
use super::positions::{check_claim, check_history, claim};
use super::publish::Receipt;
use super::settings::Settings;
use super::storage::{DATA, Entries, FileName, METADATA, Purpose};
use super::{COMMIT_ATTEMPTS_MAX, IcebergSink, STEP, contended, schema, statistics};
use crate::batch::{Batch, Rejection};
use crate::sinks::files::parquet::file::{self, Outcome};
use crate::sinks::files::parquet::{Plan, infer};
use crate::sinks::files::store::concurrently;
use crate::sinks::files::{Encoded, Reasons, Record};
use crate::sinks::{Prepared, Recovered, Transaction};
use crate::stall::Stall;

#[derive(Default)]
pub struct Written {
    pub files: Vec<ManifestEntry>,
    pub rejected: Reasons,
}

/// What the files of one attempt share.
struct Layout {
    settings: Arc<Settings>,
    table: Arc<Table>,
    name: FileName,
    plan: Plan,
    root: TypePtr,
}

impl IcebergSink {
    pub(super) async fn stage(
        &self,
        batch: &Batch,
        claimed: Option<Loaded>,
    ) -> Result<(Prepared, Option<Loaded>), Stall> {
        let id = batch.id;
        let mut refused = BTreeMap::new();
        let check = |table: Option<&Table>| {
            check_claim(table, id.pass, &id.shard(), claimed)
                .and(table.map_or(Ok(()), |table| check_history(table, id.pass)))
        };
        let mut table = match self.cached().filter(|table| check(Some(table)).is_ok()) {
            None => self.load().await?,
            cached => cached,
        };
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            check(table.as_deref())?;
            // A cluster that was restored from a backup sends rows again, in batches with other bounds.
            let position = table.as_ref().and_then(|table| table.positions.get(id));
            let rows = batch
                .rows
                .iter()
                .enumerate()
                .filter(|(index, row)| Some(row.offset) > position && !refused.contains_key(index));
            let records = rows.map(|(index, row)| (index, row.data.clone())).collect();
            let Adapted { settings, records, filtered } = self.adapt(table.clone(), records).await?;
            let written = match &table {
                _ if records.is_empty() => Some(Written::default()),
                Some(table) => self.write(&settings, table, purpose(batch), records.clone()).await?,
                None => None,
            };
            if let Some(mut written) = written {
                written.rejected.extend(refused);
                let (prepared, loaded) = self.conclude(batch, table.as_deref(), written).await?;
                return Ok((Prepared { filtered, ..prepared }, loaded));
            }
            let _turn = self.evolving.lock().await;
            let shape = |table: &Option<Arc<Table>>| table.as_ref().map(|table| table.metadata.current_schema_id());
            // If another shard has changed the schema meanwhile, it has probably added the same fields.
            if shape(&table) == shape(&self.cached()) {
                refused.extend(self.evolve(settings, records).await?);
            }
            table = self.load().await?;
        }
        Err(contended())
    }

    async fn adapt(&self, table: Option<Arc<Table>>, records: Arc<[Record]>) -> Result<Adapted, Stall> {
        let settings = self.settings.clone();
        if settings.trusts_definitions && records.iter().any(|(_, data)| events::may_be_event(data)) {
            self.context.worker.compute(move || events::adapt(&settings, table.as_deref(), &records)).await
        } else {
            Ok(Adapted { settings, records, filtered: 0 })
        }
    }

    pub(super) async fn conclude(
        &self,
        batch: &Batch,
        table: Option<&Table>,
        Written { files, rejected }: Written,
    ) -> Result<(Prepared, Option<Loaded>), Stall> {
        let id = batch.id;
        let mut prepared = Prepared { rejected: reject(batch, rejected), ..Prepared::default() };
        let Some(table) = table.filter(|_| !files.is_empty()) else { return Ok((prepared, None)) };
        let manifest = FileName::new(table, purpose(batch)).path(table, METADATA);
        self.storage.write_manifest(manifest.clone(), None, Entries::new(table, files)).await?;
        let sink = self.this.upgrade().expect("the caller has the sink");
        let publish = async move { require_published(sink.publish(id).await?) };
        let oldest_arrival_ms = batch.rows.iter().map(|row| row.arrival_ms).min().unwrap_or_default();
        let receipt = Receipt { manifest, position: table.positions.get(id), oldest_arrival_ms }.encode_to_vec();
        prepared.transaction = Some(Transaction { receipt, publish: Box::pin(publish) });
        Ok((prepared, Some(claim(table, id))))
    }

    /// `None` if the table lacks a column, or is not as the spec asks.
    pub(super) async fn write(
        &self,
        settings: &Arc<Settings>,
        table: &Arc<Table>,
        purpose: Purpose,
        records: Arc<[Record]>,
    ) -> Result<Option<Written>, Stall> {
        let columns = settings.columns(Some(table))?;
        let stored = table.metadata.current_schema();
        if !matches!(settings.changes(table, &columns), Ok(None)) {
            return Ok(None);
        }
        let partitioner = Partitioner::new(stored, table.metadata.default_partition_spec(), settings.rules.dialect)?;
        let (partitions, rejected) = self.context.worker.compute(move || partitioner.split(&records)).await;
        let root = schema::annotate(&*file::root(&columns, &settings.rules)?, None, stored.as_struct().fields())?;
        let plan = Plan { schema: columns.into(), rejected: Arc::default() };
        let name = FileName::new(table, purpose);
        let layout = Arc::new(Layout { settings: settings.clone(), table: table.clone(), name, plan, root });
        let mut all = Written { files: Vec::new(), rejected };
        for written in
            concurrently(partitions, |(partition, records)| self.write_file(layout.clone(), partition, records)).await?
        {
            let Some(Written { files, rejected }) = written else { return Ok(None) };
            all.files.extend(files);
            all.rejected.extend(rejected);
        }
        Ok(Some(all))
    }

    async fn write_file(
        &self,
        layout: Arc<Layout>,
        partition: Struct,
        records: Vec<Record>,
    ) -> Result<Option<Written>, Stall> {
        let _buffer = self.buffers.acquire().await.expect("never closed");
        let (table, path, settings) =
            (layout.table.clone(), layout.name.path(&layout.table, DATA), layout.settings.clone());
        let encode =
            move || file::write(layout.root.clone(), &layout.plan, &settings.rules, &records, settings.compression);
        let Outcome::Encoded(Encoded { file, rejected }) = self.context.worker.compute(encode).await? else {
            return Ok(None);
        };
        let Some(file) = file else { return Ok(Some(Written { files: Vec::new(), rejected })) };
        self.storage.write(&path, file.clone()).await?;
        Ok(Some(Written {
            files: vec![statistics::describe(&file, path, table.metadata.current_schema(), partition)?],
            rejected,
        }))
    }

    /// Tries once to create the table or to change it, for these records. Returns those that fit no possible schema.
    async fn evolve(&self, settings: Arc<Settings>, records: Arc<[Record]>) -> Result<BTreeMap<usize, String>, Stall> {
        let table = self.load_checked(&self.leases.read().await?).await?;
        let columns = settings.columns(table.as_deref())?;
        // A given column that the table can't take is no record's fault.
        partition::check_types(&settings.partition_by, &settings.schema(&columns, table.as_deref())?)?;
        let infer = {
            let settings = settings.clone();
            let table = table.clone();
            let records = records.clone();
            move || {
                let check = |columns: &_| settings.check_proposal(columns, table.as_deref());
                infer::extend(columns, &settings.rules, &Vec::from_iter(&*records), &check)
            }
        };
        let Plan { schema: columns, rejected } = self.context.worker.compute(infer).await;
        match table {
            _ if rejected.len() == records.len() => {}
            None => {
                let schema = settings.schema(&columns, None)?;
                match partition::spec(&settings.partition_by, &schema, None) {
                    Ok(partitions) => self.create(schema, partitions).await?,
                    // To wait would hold up the later records, which may have the field.
                    Err(Stall(reason)) => {
                        let reject = |(index, _): &Record| (*index, rejected.get(index).unwrap_or(&reason).clone());
                        return Ok(records.iter().map(reject).collect());
                    }
                }
            }
            Some(inferred_for) => {
                // Appends go on during the inference, and would make every attempt fail.
                let _turn = self.committing.lock().await;
                let current = self
                    .load()
                    .await?
                    .filter(|table| table.metadata.current_schema() == inferred_for.metadata.current_schema());
                if let Some(table) = current
                    && let Some(update) = settings.changes(&table, &columns)?
                {
                    self.catalog.commit(&table, update).await?;
                }
            }
        }
        Ok(Arc::unwrap_or_clone(rejected))
    }

    /// Does nothing if the table exists.
    pub(super) async fn create(&self, schema: spec::Schema, partitions: UnboundPartitionSpec) -> Result<(), Stall> {
        let table = TableMetadataBuilder::new(
            schema,
            partitions,
            SortOrder::unsorted_order(),
            self.storage.table_location(),
            FormatVersion::V2,
            initial_properties(),
        )?;
        let table = table.assign_uuid(random_uuid().parse().expect("it has 32 hex digits"));
        self.catalog.create(&table.build()?.metadata).await
    }
}

/// Version 4. The library's own depends on the system's clock, and on the others that this process has made.
fn random_uuid() -> String {
    let high = braid_env::random::u64() & !0xf000 | 0x4000;
    let low = braid_env::random::u64() >> 2 | 1 << 63;
    format!("{high:016x}{low:016x}")
}

pub fn reject(batch: &Batch, mut reasons: Reasons) -> Vec<Rejection> {
    reasons.sort();
    reasons.into_iter().map(|(index, reason)| batch.rows[index].reject(STEP, "Iceberg.MalformedData", reason)).collect()
}

pub fn require_published(outcome: Recovered) -> Result<(), Stall> {
    match outcome {
        Recovered::Published => Ok(()),
        Recovered::Lost => Err(Stall("a batch's files are gone, or its table has gone back".into())),
    }
}

pub fn purpose(batch: &Batch) -> Purpose {
    Purpose::Batch { pass: batch.id.pass, id: batch.id.to_string() }
}
