//! Writes a batch's rows to Parquet files in the table's directory, after giving the table the columns that they need.
//!
//! Invariant: a column is committed before a file uses its id.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_pipeline::{Compression, Files, Iceberg, Loaded, PartitionField};
use braid_schema::{Field, Scalar, Schema, Type, freeze};
use iceberg::spec::{FormatVersion, ManifestEntry, SortOrder, Struct, TableMetadataBuildResult, TableMetadataBuilder};
use parquet::schema::types::TypePtr;
use prost::Message;

use super::catalog::{Table, initial_properties};
use super::partition::{self, Partitioner};
use super::positions::{check_claim, check_history, claim};
use super::publish::Receipt;
use super::storage::{DATA, Entries, FileName, METADATA, Purpose};
use super::{COMMIT_ATTEMPTS_MAX, IcebergSink, STEP, contended, schema, statistics};
use crate::batch::Batch;
use crate::sinks::files::parquet::file::{self, Outcome};
use crate::sinks::files::parquet::rules::Rules;
use crate::sinks::files::parquet::{Plan, compression, infer, parse};
use crate::sinks::files::store::concurrently;
use crate::sinks::files::{Encoded, Reasons, Record};
use crate::sinks::{Prepared, Recovered, Transaction};
use crate::stall::Stall;

/// What the spec says about the table's columns and files.
pub struct Settings {
    given: Schema,
    partition_by: Vec<PartitionField>,
    rules: Rules,
    pub compression: Compression,
}

#[derive(Default)]
struct Written {
    files: Vec<ManifestEntry>,
    rejected: Reasons,
}

/// What the files of one attempt share.
struct Layout {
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
        let (id, mut refused) = (batch.id, BTreeMap::new());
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
            let records: Arc<[Record]> = rows.map(|(index, row)| (index, row.data.clone())).collect();
            let written = match &table {
                _ if records.is_empty() => Some(Written::default()),
                Some(table) => self.write(table, purpose(batch), records.clone()).await?,
                None => None,
            };
            if let Some(mut written) = written {
                written.rejected.extend(refused);
                return self.conclude(batch, table.as_deref(), written).await;
            }
            let _turn = self.evolving.lock().await;
            let shape = |table: &Option<Arc<Table>>| table.as_ref().map(|table| table.metadata.current_schema_id());
            // If another shard has changed the schema meanwhile, it has probably added the same fields.
            if shape(&table) == shape(&self.cached()) {
                refused.extend(self.evolve(records).await?);
            }
            table = self.load().await?;
        }
        Err(contended())
    }

    async fn conclude(
        &self,
        batch: &Batch,
        table: Option<&Table>,
        Written { files, mut rejected }: Written,
    ) -> Result<(Prepared, Option<Loaded>), Stall> {
        rejected.sort();
        let rejected =
            rejected.into_iter().map(|(index, reason)| batch.rows[index].reject(STEP, "Iceberg.MalformedData", reason));
        let (id, mut prepared) = (batch.id, Prepared { rejected: rejected.collect(), ..Prepared::default() });
        let Some(table) = table.filter(|_| !files.is_empty()) else { return Ok((prepared, None)) };
        let manifest = FileName::new(table, purpose(batch)).path(table, METADATA);
        let content = Entries {
            schema: table.metadata.current_schema().clone(),
            spec: (**table.metadata.default_partition_spec()).clone(),
            entries: files,
        };
        self.storage.write_manifest(manifest.clone(), None, content).await?;
        let sink = self.this.upgrade().expect("the caller has the sink");
        let publish = async move {
            let is_published = sink.publish(id).await? == Recovered::Published;
            if is_published {
                Ok(())
            } else {
                Err(Stall("a batch's files are gone, or its table has gone back".into()))
            }
        };
        let oldest_arrival_ms = batch.rows.iter().map(|row| row.arrival_ms).min().unwrap_or_default();
        let receipt = Receipt { manifest, position: table.positions.get(id), oldest_arrival_ms }.encode_to_vec();
        prepared.transaction = Some(Transaction { receipt, publish: Box::pin(publish) });
        Ok((prepared, Some(claim(table, id))))
    }

    /// `None` if the table lacks a column, or is not as the spec asks.
    async fn write(
        &self,
        table: &Arc<Table>,
        purpose: Purpose,
        records: Arc<[Record]>,
    ) -> Result<Option<Written>, Stall> {
        let (columns, stored) = (self.settings.columns(Some(table))?, table.metadata.current_schema());
        if !matches!(self.settings.changes(table, &columns), Ok(None)) {
            return Ok(None);
        }
        let partitioner = Partitioner::new(stored, table.metadata.default_partition_spec())?;
        let (partitions, rejected) = self.context.worker.compute(move || partitioner.split(&records)).await;
        let root = schema::annotate(&*file::root(&columns, &self.settings.rules)?, None, stored.as_struct().fields())?;
        let plan = Plan { schema: columns.into(), rejected: Arc::default() };
        let layout = Arc::new(Layout { table: table.clone(), name: FileName::new(table, purpose), plan, root });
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
            (layout.table.clone(), layout.name.path(&layout.table, DATA), self.settings.clone());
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
    async fn evolve(&self, records: Arc<[Record]>) -> Result<BTreeMap<usize, String>, Stall> {
        let table = self.load_checked(&self.leases.read().await?).await?;
        let (columns, settings, base, all) =
            (self.settings.columns(table.as_deref())?, self.settings.clone(), table.clone(), records.clone());
        partition::check_types(&settings.partition_by, &schema::to_table(&columns, None, 0)?)?;
        let infer = move || {
            infer::extend(columns, &settings.rules, &Vec::from_iter(&*records), &|columns| {
                check_proposal(columns, &settings.partition_by, base.as_deref())
            })
        };
        let Plan { schema: columns, rejected } = self.context.worker.compute(infer).await;
        match table {
            _ if rejected.len() == all.len() => {}
            None => {
                let schema = schema::to_table(&columns, None, 0)?;
                let spec = match partition::spec(&self.settings.partition_by, &schema, None) {
                    Ok(spec) => spec,
                    // To wait would hold up the later records, which may have the field.
                    Err(Stall(reason)) => {
                        let reject = |(index, _): &Record| (*index, rejected.get(index).unwrap_or(&reason).clone());
                        return Ok(all.iter().map(reject).collect());
                    }
                };
                let table = TableMetadataBuilder::new(
                    schema,
                    spec,
                    SortOrder::unsorted_order(),
                    self.storage.location.clone(),
                    FormatVersion::V2,
                    initial_properties(),
                )?;
                let table = table.assign_uuid(random_uuid().parse().expect("it has 32 hex digits"));
                self.catalog.create(&table.build()?.metadata).await?;
            }
            Some(inferred_for) => {
                // Appends go on during the inference, and would make every attempt fail.
                let _turn = self.committing.lock().await;
                let current = self
                    .load()
                    .await?
                    .filter(|table| table.metadata.current_schema() == inferred_for.metadata.current_schema());
                if let Some(table) = current
                    && let Some(update) = self.settings.changes(&table, &columns)?
                {
                    self.catalog.commit(&table, update).await?;
                }
            }
        }
        Ok(Arc::unwrap_or_clone(rejected))
    }
}

impl Settings {
    pub fn new(files: &Files, table: &Iceberg) -> Result<Settings, Stall> {
        let (given, partition_by) =
            (parse(&files.schema)?, table.partition_by.iter().map(|text| PartitionField::parse(text)));
        Ok(Settings {
            rules: Rules::new(files, &given, &[]),
            given,
            partition_by: partition_by.collect::<Result<_, _>>()?,
            compression: compression(files),
        })
    }

    /// The table's columns, the given ones, and a timestamp for each partition by time whose column has no type yet.
    pub fn columns(&self, table: Option<&Table>) -> Result<Schema, Stall> {
        let unfit = |reason| Stall(format!("the table's schema: {reason}"));
        let mut columns = table
            .map(|table| schema::from_table(table.metadata.current_schema()))
            .transpose()
            .map_err(unfit)?
            .unwrap_or_default();
        schema::reconcile(&mut columns.fields, &self.given.fields).map_err(unfit)?;
        for PartitionField { column, .. } in self.partition_by.iter().filter(|field| field.is_by_time()) {
            let nest = |inner: Vec<Field>, name: &str| {
                vec![Field {
                    name: name.into(),
                    data_type: if inner.is_empty() { Type::Scalar(Scalar::Timestamp) } else { Type::Struct(inner) },
                }]
            };
            columns = freeze::overlay(columns, Schema { fields: column.rsplit('.').fold(Vec::new(), nest) });
        }
        Ok(columns)
    }

    /// The commit that gives the table these columns and the spec's partitions. `None` if it has them.
    fn changes(&self, table: &Table, columns: &Schema) -> Result<Option<TableMetadataBuildResult>, Stall> {
        let (metadata, current) = (&table.metadata, table.metadata.default_partition_spec().fields());
        let schema = schema::to_table(columns, Some(metadata.current_schema()), metadata.last_column_id())?;
        let spec = partition::spec(&self.partition_by, &schema, Some(metadata))?;
        let is_current = spec
            .fields()
            .iter()
            .map(|field| (field.source_id, field.transform))
            .eq(current.iter().map(|field| (field.source_id, field.transform)));
        let mut update = (schema.as_struct() != metadata.current_schema().as_struct())
            .then(|| table.update().add_current_schema(schema))
            .transpose()?;
        if !is_current && !self.partition_by.is_empty() {
            update = Some(update.unwrap_or_else(|| table.update()).add_default_partition_spec(spec)?);
        }
        Ok(update.map(TableMetadataBuilder::build).transpose()?)
    }
}

/// Iceberg confuses a column `a.b` with the member `b` of `a`, and a column with a partition field of its name.
/// A new table must not get a type that its partitions can't use.
fn check_proposal(columns: &Schema, partition_by: &[PartitionField], table: Option<&Table>) -> Result<(), String> {
    columns.check()?;
    let schema = schema::to_table(columns, None, 0).map_err(|error| error.message().to_owned())?;
    let Some(Table { metadata, .. }) = table else {
        return partition::check_types(partition_by, &schema).map_err(|Stall(reason)| reason);
    };
    let is_new =
        |name: &str| schema.field_by_name(name).is_some() && metadata.current_schema().field_by_name(name).is_none();
    let taken = metadata.partition_specs_iter().flat_map(|spec| spec.fields()).find(|field| is_new(&field.name));
    taken.map_or(Ok(()), |field| Err(format!("{} is the name of a partition field", field.name)))
}

/// Version 4. The library's own depends on the system's clock, and on the others that this process has made.
fn random_uuid() -> String {
    let high = braid_env::random::u64() & !0xf000 | 0x4000;
    let low = braid_env::random::u64() >> 2 | 1 << 63;
    format!("{high:016x}{low:016x}")
}

fn purpose(batch: &Batch) -> Purpose {
    Purpose::Batch { pass: batch.id.pass, id: batch.id.to_string() }
}
