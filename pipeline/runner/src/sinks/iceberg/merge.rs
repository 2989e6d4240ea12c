//! Merges Parquet files of one schema, column by column: values and levels are copied, and encoded again. Pure.

use std::sync::Arc;

use braid_pipeline::Compression;
use bytes::Bytes;
use parquet::column::reader::{ColumnReader, get_typed_column_reader};
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::DataType;
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;

use crate::sinks::files::parquet::file::properties;

/// Few, because a row may have megabytes.
const ROWS_AT_ONCE: usize = 64;

/// The result has one row group.
pub fn merge(files: Vec<Bytes>, compression: Compression) -> Result<Bytes> {
    let output = Vec::with_capacity(files.iter().map(Bytes::len).sum());
    let inputs = files.into_iter().map(SerializedFileReader::new).collect::<Result<Vec<_>>>()?;
    let schema = inputs[0].metadata().file_metadata().schema_descr_ptr();
    if inputs.iter().any(|input| input.metadata().file_metadata().schema() != schema.root_schema()) {
        return Err(ParquetError::General("the files to merge differ in their columns".into()));
    }
    let groups = inputs
        .iter()
        .flat_map(|input| (0..input.num_row_groups()).map(|index| input.get_row_group(index)))
        .collect::<Result<Vec<_>>>()?;
    let mut file = SerializedFileWriter::new(output, schema.root_schema_ptr(), Arc::new(properties(compression)))?;
    let mut merged = file.next_row_group()?;
    for index in 0..schema.num_columns() {
        let mut column = merged.next_column()?.expect("both follow the schema");
        for group in &groups {
            let reader = group.get_column_reader(index)?;
            match column.untyped() {
                ColumnWriter::BoolColumnWriter(writer) => copy(reader, writer)?,
                ColumnWriter::Int32ColumnWriter(writer) => copy(reader, writer)?,
                ColumnWriter::Int64ColumnWriter(writer) => copy(reader, writer)?,
                ColumnWriter::DoubleColumnWriter(writer) => copy(reader, writer)?,
                ColumnWriter::ByteArrayColumnWriter(writer) => copy(reader, writer)?,
                ColumnWriter::FixedLenByteArrayColumnWriter(writer) => copy(reader, writer)?,
                _ => return Err(ParquetError::General("a file to merge has a type that Braid does not write".into())),
            }
        }
        column.close()?;
    }
    merged.close()?;
    file.into_inner().map(Bytes::from)
}

fn copy<T: DataType>(reader: ColumnReader, writer: &mut ColumnWriterImpl<'_, T>) -> Result<()> {
    let mut reader = get_typed_column_reader::<T>(reader);
    let (mut values, mut definitions, mut repetitions) = (Vec::new(), Vec::new(), Vec::new());
    while reader.read_records(ROWS_AT_ONCE, Some(&mut definitions), Some(&mut repetitions), &mut values)?.0 > 0 {
        writer.write_batch(&values, Some(&definitions), Some(&repetitions[..]).filter(|levels| !levels.is_empty()))?;
        values.clear();
        definitions.clear();
        repetitions.clear();
    }
    Ok(())
}
