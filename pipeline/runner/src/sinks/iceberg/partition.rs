//! Makes a table's partition spec, and finds each record's partition. Pure.

use std::borrow::Cow;

use braid_pipeline::PartitionField;
use braid_schema::{Scalar, json};
use iceberg::spec::{
    Datum, Literal, PartitionSpec, PrimitiveLiteral, Schema, Struct, StructType, TableMetadata, Transform, Type,
    UnboundPartitionField, UnboundPartitionSpec,
};
use iceberg::transform::{BoxedTransformFunction, create_transform_function};
use indexmap::IndexMap;

use super::schema::{is_json, to_scalar};
use crate::sinks::files::parquet::dialect::Dialect;
use crate::sinks::files::{Reasons, Record};
use crate::stall::Stall;

/// Every manifest and manifest list repeats it.
const VALUE_BYTES_MAX: usize = 1_024;
const HOUR_US: i64 = 3_600_000_000;
/// Partition fields have ids from 1000.
const NO_PARTITION_ID: i32 = 999;

type Members<'a> = [(Cow<'a, str>, &'a str)];

pub struct Partitioner {
    sources: Vec<Source>,
    /// The columns that must not be null. Files don't enforce that.
    required: Vec<String>,
    dialect: Dialect,
}

struct Source {
    /// Empty for a field that is always null.
    path: Vec<String>,
    scalar: Scalar,
    transform: Transform,
    function: BoxedTransformFunction,
}

/// The spec for `--partition-by`. A field that the table has had before keeps its id and its name.
pub fn spec(
    wanted: &[PartitionField],
    schema: &Schema,
    table: Option<&TableMetadata>,
) -> Result<UnboundPartitionSpec, Stall> {
    let (mut fields, mut last_id) = (Vec::new(), table.map_or(NO_PARTITION_ID, TableMetadata::last_partition_id));
    for PartitionField { transform, column } in wanted {
        let missing = || {
            Stall(format!(
                "--partition-by: no record has had a value for {column:?}: correct it, or give its type with --schema"
            ))
        };
        let (source_id, transform) = (schema.field_by_name(column).ok_or_else(missing)?.id, transform.parse()?);
        Source::new(schema, source_id, transform)?;
        let mut earlier =
            table.into_iter().flat_map(TableMetadata::partition_specs_iter).flat_map(|spec| spec.fields());
        fields.push(match earlier.find(|field| (field.source_id, field.transform) == (source_id, transform)) {
            Some(field) => field.clone().into_unbound(),
            None => {
                last_id += 1;
                UnboundPartitionField {
                    source_id,
                    field_id: Some(last_id),
                    name: field_name(schema, column, transform, last_id),
                    transform,
                }
            }
        });
    }
    Ok(UnboundPartitionSpec::builder().add_partition_fields(fields)?.build())
}

/// Passes over the fields that have no column yet.
pub fn check_types(wanted: &[PartitionField], schema: &Schema) -> Result<(), Stall> {
    let typed = wanted.iter().filter(|field| schema.field_by_name(&field.column).is_some());
    spec(&Vec::from_iter(typed.cloned()), schema, None).map(drop)
}

/// It must be valid in Avro, and be no other column's name.
fn field_name(schema: &Schema, column: &str, transform: Transform, id: i32) -> String {
    let is_identity = transform == Transform::Identity;
    let name = if is_identity {
        column.to_owned()
    } else {
        format!("{column}_{}", transform.to_string().replace('[', "_").replace(']', ""))
    };
    let is_valid = !name.starts_with(|first: char| first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid && (is_identity || schema.field_by_name(&name).is_none()) { name } else { format!("partition_{id}") }
}

impl Partitioner {
    pub fn new(schema: &Schema, spec: &PartitionSpec, dialect: Dialect) -> Result<Partitioner, Stall> {
        Ok(Partitioner {
            dialect,
            sources: spec
                .fields()
                .iter()
                .map(|field| Source::new(schema, field.source_id, field.transform))
                .collect::<Result<_, _>>()?,
            required: schema
                .as_struct()
                .fields()
                .iter()
                .filter(|field| field.required)
                .map(|field| field.name.clone())
                .collect(),
        })
    }

    /// Also returns the records that have no partition.
    pub fn split(&self, records: &[Record]) -> (IndexMap<Struct, Vec<Record>>, Reasons) {
        let mut partitions = IndexMap::<_, Vec<_>>::new();
        let mut rejected = Reasons::new();
        if self.sources.is_empty() && self.required.is_empty() {
            return ([(Struct::empty(), records.to_vec())].into(), rejected);
        }
        for record in records {
            match self.of_record(&record.1) {
                Ok(partition) => partitions.entry(partition).or_default().push(record.clone()),
                Err(reason) => rejected.push((record.0, reason)),
            }
        }
        (partitions, rejected)
    }

    fn of_record(&self, data: &[u8]) -> Result<Struct, String> {
        let record = json::utf8(data)?;
        if let Ok(members) = json::members(record) {
            return self.of_document(&members);
        }
        let mut partitions = json::documents(record)?
            .into_iter()
            .map(|document| self.of_document(&json::members(document)?))
            .collect::<Result<Vec<_>, _>>()?;
        partitions.dedup();
        let only = partitions.pop().filter(|_| partitions.is_empty());
        only.ok_or_else(|| "the record's JSON documents belong to different partitions: only a delivery with --split-json separates them".into())
    }

    fn of_document(&self, members: &Members) -> Result<Struct, String> {
        if let Some(name) = self.required.iter().find(|name| value(members, std::slice::from_ref(name)).is_none()) {
            return Err(format!("the table requires a value for {name:?}"));
        }
        let of_source = |source: &Source| {
            let partition = value(members, &source.path).map(|json| source.apply(json, self.dialect)).transpose();
            partition.map_err(|found| {
                format!(
                    "the partition field {} has the type {}, but its value is {found}",
                    source.path.join("."),
                    source.scalar
                )
            })
        };
        self.sources.iter().map(of_source).collect()
    }
}

impl Source {
    fn new(schema: &Schema, id: i32, transform: Transform) -> Result<Source, Stall> {
        let function = create_transform_function(&transform)?;
        let Some(field) = schema.field_by_id(id).filter(|_| transform != Transform::Void) else {
            return Ok(Source { path: Vec::new(), scalar: Scalar::Null, transform, function });
        };
        let scalar = field
            .field_type
            .as_primitive_type()
            .and_then(to_scalar)
            .filter(|scalar| !matches!(scalar, Scalar::Double | Scalar::Decimal { .. }));
        match (path(schema.as_struct(), id), scalar, transform.result_type(&field.field_type)) {
            (Some(path), Some(scalar), Ok(_)) if !is_json(field) => Ok(Source { path, scalar, transform, function }),
            _ => Err(Stall(format!(
                "Braid can't partition by {transform} of the column {:?}, whose type is {}: remove that partition field",
                field.name, field.field_type
            ))),
        }
    }

    /// The error describes a value that does not fit.
    fn apply(&self, json: &str, dialect: Dialect) -> Result<Literal, &'static str> {
        let number = || dialect.convert(self.scalar, json, false);
        let datum = match (self.scalar, self.transform) {
            // The library rounds some times before 1970 up.
            (Scalar::Timestamp, Transform::Day) => return Ok(Literal::date(number()?.div_euclid(24 * HOUR_US) as i32)),
            (Scalar::Timestamp, Transform::Hour) => {
                return i32::try_from(number()?.div_euclid(HOUR_US)).map(Literal::int).or(Err("out of range"));
            }
            // It would panic on an overflow.
            (Scalar::Int | Scalar::Bigint, Transform::Truncate(width)) => {
                let truncated = number()?.checked_sub(number()?.rem_euclid(width.max(1).into())).ok_or("too small")?;
                return if self.scalar == Scalar::Int {
                    i32::try_from(truncated).map(Literal::int).or(Err("too small"))
                } else {
                    Ok(Literal::long(truncated))
                };
            }
            (Scalar::Boolean, _) => Datum::bool(number()? != 0),
            (Scalar::Int, _) => Datum::int(number()? as i32),
            (Scalar::Bigint, _) => Datum::long(number()?),
            (Scalar::Date, _) => Datum::date(number()? as i32),
            (Scalar::Timestamp, _) => Datum::timestamptz_micros(number()?),
            _ => Datum::string(json::string(json).ok_or("no string")?),
        };
        match self.function.transform_literal(&datum).ok().flatten().map(Literal::from).ok_or("out of range")? {
            Literal::Primitive(PrimitiveLiteral::String(text)) if text.len() > VALUE_BYTES_MAX => {
                Err("longer than 1,024 bytes")
            }
            partition => Ok(partition),
        }
    }
}

/// The names from the row down to a field. `None` if it is in a list or a map.
fn path(fields: &StructType, id: i32) -> Option<Vec<String>> {
    fields.fields().iter().find_map(|field| match &*field.field_type {
        _ if field.id == id => Some(vec![field.name.clone()]),
        Type::Struct(members) => Some([vec![field.name.clone()], path(members, id)?].concat()),
        _ => None,
    })
}

/// `None` for null.
fn value<'a>(members: &Members<'a>, path: &[String]) -> Option<&'a str> {
    let (first, rest) = path.split_first()?;
    let (_, json) = members.iter().find(|(name, json)| name == first && *json != "null")?;
    if rest.is_empty() { Some(json) } else { value(&json::members(json).ok()?, rest) }
}
