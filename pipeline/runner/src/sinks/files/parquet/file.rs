//! Writes one Parquet file in memory.

use std::sync::Arc;

use braid_pipeline::Compression;
use braid_schema::{Field, Scalar, Schema, Type};
use parquet::basic::{Compression as Codec, LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{Type as Node, TypePtr};

use super::Plan;
use super::column::decimal_bytes;
use super::rules::Rules;
use super::shred::{Misfit, Shredder};
use crate::sinks::files::{Encoded, Reasons, Record};

/// The column buffers of one row group. Each core holds one at a time.
const ROW_GROUP_BYTES: usize = 16 << 20;
/// A column whose distinct values exceed this gains little from a dictionary, and hashing them is slow.
const DICTIONARY_BYTES_MAX: usize = 128 << 10;

pub enum Outcome {
    Encoded(Encoded),
    UnknownField,
}

pub fn root(schema: &Schema, rules: &Rules) -> Result<TypePtr> {
    let written = schema.fields.iter().filter(|field| rules.writes(field));
    Node::group_type_builder("schema").with_fields(nodes(written)?).build().map(Arc::new)
}

/// `root` has the structure and the physical types of the plan's [`root`].
pub fn write(
    root: TypePtr,
    plan: &Plan,
    rules: &Rules,
    records: &[Record],
    compression: Compression,
) -> Result<Outcome> {
    let mut file = SerializedFileWriter::new(Vec::new(), root, Arc::new(properties(compression)))?;
    let mut shredder = Shredder::new(&plan.schema, rules);
    let mut rejected = Reasons::new();
    for (index, data) in records {
        match plan.rejected.get(index).map_or_else(|| shredder.push(data), |reason| Err(reason.clone().into())) {
            Ok(()) if shredder.bytes() >= ROW_GROUP_BYTES => write_row_group(&mut shredder, &mut file)?,
            Ok(()) => {}
            Err(Misfit::Invalid(reason)) => rejected.push((*index, reason)),
            Err(Misfit::UnknownField) => return Ok(Outcome::UnknownField),
        }
    }
    if !shredder.is_empty() {
        write_row_group(&mut shredder, &mut file)?;
    }
    let file = if rejected.len() < records.len() { Some(file.into_inner()?.into()) } else { None };
    Ok(Outcome::Encoded(Encoded { file, rejected }))
}

fn write_row_group(shredder: &mut Shredder, file: &mut SerializedFileWriter<Vec<u8>>) -> Result<()> {
    let mut group = file.next_row_group()?;
    for column in shredder.take_columns() {
        let mut writer = group.next_column()?.expect("both follow the schema");
        column.write(writer.untyped())?;
        writer.close()?;
    }
    group.close().map(drop)
}

pub fn properties(compression: Compression) -> WriterProperties {
    let codec = match compression {
        Compression::None => Codec::UNCOMPRESSED,
        Compression::Gzip => Codec::GZIP(Default::default()),
        Compression::Zstd => Codec::ZSTD(Default::default()),
        Compression::Snappy => Codec::SNAPPY,
    };
    WriterProperties::builder().set_compression(codec).set_dictionary_page_size_limit(DICTIONARY_BYTES_MAX).build()
}

fn nodes<'a>(fields: impl IntoIterator<Item = &'a Field>) -> Result<Vec<TypePtr>> {
    fields.into_iter().map(|field| node(&field.name, &field.data_type)).collect()
}

fn node(name: &str, data_type: &Type) -> Result<TypePtr> {
    let group = Node::group_type_builder(name).with_repetition(Repetition::OPTIONAL);
    let node = match data_type {
        Type::Struct(fields) => group.with_fields(nodes(fields)?).build(),
        Type::Array(element) => {
            let list = Node::group_type_builder("list").with_repetition(Repetition::REPEATED);
            let list = list.with_fields(vec![node("element", element)?]).build()?;
            group.with_logical_type(Some(LogicalType::List)).with_fields(vec![Arc::new(list)]).build()
        }
        Type::Map(element) => {
            let key = Node::primitive_type_builder("key", Physical::BYTE_ARRAY).with_repetition(Repetition::REQUIRED);
            let key = key.with_logical_type(Some(LogicalType::String)).build()?;
            let entry = Node::group_type_builder("key_value").with_repetition(Repetition::REPEATED);
            let entry = entry.with_fields(vec![Arc::new(key), node("value", element)?]).build()?;
            group.with_logical_type(Some(LogicalType::Map)).with_fields(vec![Arc::new(entry)]).build()
        }
        Type::Scalar(scalar) => {
            let (physical, logical) = representation(*scalar);
            let mut leaf = Node::primitive_type_builder(name, physical).with_repetition(Repetition::OPTIONAL);
            if let Scalar::Decimal { precision, scale } = *scalar {
                leaf = leaf
                    .with_length(decimal_bytes(precision) as i32)
                    .with_precision(precision.into())
                    .with_scale(scale.into());
            }
            leaf.with_logical_type(logical).build()
        }
    };
    node.map(Arc::new)
}

fn representation(scalar: Scalar) -> (Physical, Option<LogicalType>) {
    match scalar {
        Scalar::Boolean => (Physical::BOOLEAN, None),
        Scalar::Int => (Physical::INT32, None),
        Scalar::Bigint => (Physical::INT64, None),
        Scalar::Double => (Physical::DOUBLE, None),
        Scalar::String => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Scalar::Json | Scalar::Null => (Physical::BYTE_ARRAY, Some(LogicalType::Json)),
        Scalar::Decimal { precision, scale } => (
            Physical::FIXED_LEN_BYTE_ARRAY,
            Some(LogicalType::Decimal { precision: precision.into(), scale: scale.into() }),
        ),
        Scalar::Date => (Physical::INT32, Some(LogicalType::Date)),
        Scalar::Timestamp => {
            (Physical::INT64, Some(LogicalType::Timestamp { is_adjusted_to_u_t_c: true, unit: TimeUnit::MICROS }))
        }
    }
}
