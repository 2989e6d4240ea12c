//! What a delivery asks of its table's columns, partitions and files, and the commit that makes the table so. Pure.
//!
//! Invariant: `--partition-by` is applied once for each value that it takes. Other engines may change the partitions afterwards.

use std::collections::BTreeSet;

use braid_pipeline::{Compression, Files, Iceberg, PartitionField};
use braid_schema::{Field, Scalar, Schema, Type, freeze};
use iceberg::spec::{self, PartitionSpec, TableMetadata, TableMetadataBuildResult, TableMetadataBuilder};

use super::catalog::Table;
use super::{partition, schema};
use crate::sinks::files::parquet::rules::Rules;
use crate::sinks::files::parquet::{compression, parse};
use crate::stall::Stall;

#[derive(Clone)]
pub struct Settings {
    pub given: Schema,
    /// The dotted paths of the given timestamps that have no time zone.
    pub zoneless: BTreeSet<String>,
    pub partition_by: Vec<PartitionField>,
    /// The table's property with the last `partition_by` that the delivery has applied. A stored format.
    applied_property: String,
    pub rules: Rules,
    pub compression: Compression,
    /// The records are as their producer wrote them, so a source's definition describes their values.
    pub trusts_definitions: bool,
}

impl Settings {
    pub fn new(uid: &str, files: &Files, table: &Iceberg) -> Result<Settings, Stall> {
        let given = parse(&files.schema)?;
        let partition_by = table.partition_by.iter().map(|text| PartitionField::parse(text));
        Ok(Settings {
            rules: Rules::new(files, &given, &[]),
            given,
            zoneless: BTreeSet::new(),
            partition_by: partition_by.collect::<Result<_, _>>()?,
            applied_property: format!("braid.partition-by.{uid}"),
            compression: compression(files),
            trusts_definitions: false,
        })
    }

    /// The table's columns, and the given ones.
    pub fn typed_columns(&self, table: Option<&Table>) -> Result<Schema, Stall> {
        let unfit = |reason| Stall(format!("the table's schema: {reason}"));
        let stored = table.map(|Table { metadata, .. }| schema::from_table(metadata.current_schema(), metadata));
        let mut columns = stored.transpose().map_err(unfit)?.unwrap_or_default();
        schema::reconcile(&mut columns.fields, &self.given.fields).map_err(unfit)?;
        Ok(columns)
    }

    /// The typed columns, and a timestamp for each partition by time whose column has no type yet.
    pub fn columns(&self, table: Option<&Table>) -> Result<Schema, Stall> {
        let mut columns = self.typed_columns(table)?;
        for PartitionField { column, .. } in self.partition_by.iter().filter(|field| field.is_by_time()) {
            let nest = |inner: Vec<Field>, name: &str| {
                let data_type = if inner.is_empty() { Type::Scalar(Scalar::Timestamp) } else { Type::Struct(inner) };
                vec![Field { name: name.into(), data_type }]
            };
            columns = freeze::overlay(columns, Schema { fields: column.rsplit('.').fold(Vec::new(), nest) });
        }
        Ok(columns)
    }

    /// The schema that the table, or a new one, has with these columns.
    pub fn schema(&self, columns: &Schema, table: Option<&Table>) -> iceberg::Result<spec::Schema> {
        let old = table.map(|table| &**table.metadata.current_schema());
        schema::to_table(columns, old, table.map_or(0, |table| table.metadata.last_column_id()), &self.zoneless)
    }

    /// The commit that gives the table these columns and the spec's partitions. `None` if it has them.
    pub fn changes(&self, table: &Table, columns: &Schema) -> Result<Option<TableMetadataBuildResult>, Stall> {
        let metadata = &table.metadata;
        let schema = self.schema(columns, Some(table))?;
        let partitions = if self.partition_by.is_empty() || self.has_applied_partitions(metadata) {
            None
        } else {
            Some(partition::spec(&self.partition_by, &schema, Some(metadata))?)
        };
        let partitions = partitions.filter(|wanted| !is_same(wanted, metadata.default_partition_spec()));
        if partitions.is_none() && schema.as_struct() == metadata.current_schema().as_struct() {
            return Ok(None);
        }
        let mut update = set_schema(table, schema)?;
        if let Some(wanted) = partitions {
            // Catalogs of Iceberg Java refuse to add a spec that the table has had.
            let known = metadata.partition_specs_iter().filter(|known| is_same(&wanted, known));
            update = match known.map(|known| known.spec_id()).min() {
                Some(id) => update.set_default_partition_spec(id)?,
                None => update.add_default_partition_spec(wanted)?,
            };
            update = update.set_properties([(self.applied_property.clone(), self.partition_text())].into())?;
        }
        Ok(Some(update.build()?))
    }

    /// The property to set if the table has the spec's partitions, and does not say so yet.
    pub fn confirm_partitions(&self, metadata: &TableMetadata) -> Option<(String, String)> {
        if self.partition_by.is_empty() || self.has_applied_partitions(metadata) {
            return None;
        }
        let wanted = partition::spec(&self.partition_by, metadata.current_schema(), Some(metadata)).ok()?;
        is_same(&wanted, metadata.default_partition_spec())
            .then(|| (self.applied_property.clone(), self.partition_text()))
    }

    /// Iceberg confuses a column `a.b` with the member `b` of `a`, and a column with a partition field of its name.
    /// A new table must not get a type that its partitions can't use.
    pub fn check_proposal(&self, columns: &Schema, table: Option<&Table>) -> Result<(), String> {
        columns.check()?;
        let schema = self.schema(columns, table).map_err(|error| error.message().to_owned())?;
        match table {
            Some(table) => check_new_names(&schema, &table.metadata),
            None => partition::check_types(&self.partition_by, &schema).map_err(|Stall(reason)| reason),
        }
    }

    fn has_applied_partitions(&self, metadata: &TableMetadata) -> bool {
        metadata.properties().get(&self.applied_property) == Some(&self.partition_text())
    }

    fn partition_text(&self) -> String {
        let fields = self.partition_by.iter().map(|field| format!("{}({})", field.transform, field.column));
        Vec::from_iter(fields).join(",")
    }
}

/// Begins the table's next state, with this schema.
pub fn set_schema(table: &Table, schema: spec::Schema) -> iceberg::Result<TableMetadataBuilder> {
    let is_same = |known: &spec::Schema| {
        let identifiers = |schema: &spec::Schema| BTreeSet::from_iter(schema.identifier_field_ids());
        known.as_struct() == schema.as_struct() && identifiers(known) == identifiers(&schema)
    };
    if is_same(table.metadata.current_schema()) {
        return Ok(table.update());
    }
    // Catalogs of Iceberg Java refuse to add a schema that the table has had.
    match table.metadata.schemas_iter().filter(|known| is_same(known)).map(|known| known.schema_id()).min() {
        Some(id) => table.update().set_current_schema(id),
        None => table.update().add_current_schema(schema),
    }
}

/// Fails if a new column has the name of a partition field.
pub fn check_new_names(schema: &spec::Schema, metadata: &TableMetadata) -> Result<(), String> {
    let is_new =
        |name: &str| schema.field_by_name(name).is_some() && metadata.current_schema().field_by_name(name).is_none();
    let taken = metadata.partition_specs_iter().flat_map(|spec| spec.fields()).find(|field| is_new(&field.name));
    taken.map_or(Ok(()), |field| Err(format!("{} is the name of a partition field", field.name)))
}

fn is_same(wanted: &spec::UnboundPartitionSpec, known: &PartitionSpec) -> bool {
    let known = known.fields().iter().map(|field| (field.source_id, field.transform));
    wanted.fields().iter().map(|field| (field.source_id, field.transform)).eq(known)
}
