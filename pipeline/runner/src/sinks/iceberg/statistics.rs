//! Describes a Parquet file for a manifest. Readers skip files by these bounds, so one that is unknown is left out.

use std::collections::HashMap;

use bytes::Bytes;
use iceberg::spec::{
    DataContentType, DataFileBuilder, DataFileFormat, Datum, ManifestEntry, ManifestStatus, PrimitiveType, Schema,
    Struct,
};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaDataReader};

use crate::stall::Stall;

/// As in Iceberg's default, only the first columns have statistics, which are most of a manifest.
const COLUMNS_MAX: usize = 100;

/// `schema` is the one that the file was written with.
pub fn describe(file: &Bytes, path: String, schema: &Schema, partition: Struct) -> Result<ManifestEntry, Stall> {
    let footer = ParquetMetaDataReader::new().parse_and_finish(file)?;
    let rows = footer.file_metadata().num_rows().cast_unsigned();
    let (mut values, mut nulls, mut lower, mut upper) =
        (HashMap::new(), HashMap::new(), HashMap::new(), HashMap::new());
    let columns = footer.file_metadata().schema_descr().columns().iter().enumerate();
    for (index, column) in columns.filter(|(_, column)| column.max_rep_level() == 0).take(COLUMNS_MAX) {
        let (id, chunks) = (
            column.self_type().get_basic_info().id(),
            Vec::from_iter(footer.row_groups().iter().map(|group| group.column(index))),
        );
        values.insert(id, rows);
        nulls.extend(chunks.iter().map(|chunk| null_count(chunk)).sum::<Option<u64>>().map(|count| (id, count)));
        if let Some((least, greatest)) =
            schema.field_by_id(id).and_then(|field| bounds(&chunks, field.field_type.as_primitive_type()?))
        {
            lower.insert(id, least);
            upper.insert(id, greatest);
        }
    }
    let described = DataFileBuilder::default()
        .content(DataContentType::Data)
        .file_format(DataFileFormat::Parquet)
        .file_path(path)
        .file_size_in_bytes(file.len() as u64)
        .partition(partition)
        .record_count(rows)
        .value_counts(values)
        .null_value_counts(nulls)
        .lower_bounds(lower)
        .upper_bounds(upper)
        .build();
    Ok(ManifestEntry::builder()
        .status(ManifestStatus::Added)
        .data_file(described.expect("all required fields are set"))
        .build())
}

fn null_count(chunk: &ColumnChunkMetaData) -> Option<u64> {
    chunk.statistics()?.null_count_opt()
}

/// Both formats encode a single value in the same way. The writer has cut long strings, so that they still are bounds.
fn bounds(chunks: &[&ColumnChunkMetaData], data_type: &PrimitiveType) -> Option<(Datum, Datum)> {
    let mut all = Vec::new();
    for chunk in chunks.iter().filter(|chunk| null_count(chunk) != Some(chunk.num_values().cast_unsigned())) {
        for bytes in [chunk.statistics()?.min_bytes_opt(), chunk.statistics()?.max_bytes_opt()] {
            all.push(Datum::try_from_bytes(bytes?, data_type.clone()).ok()?);
        }
    }
    if all.iter().any(Datum::is_nan) {
        return None;
    }
    all.sort_by(|left, right| left.partial_cmp(right).expect("they have one type"));
    all.first().cloned().zip(all.pop())
}
