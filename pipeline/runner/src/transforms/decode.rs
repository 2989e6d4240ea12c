//! Applies a stream's declared schema. A value that does not fit fails its row, which can then be replayed.

use braid_pipeline::{Delivery, Files, Format};
use braid_schema::{Decoder, Row, Schema, Target, freeze};
use bytes::Bytes;

use crate::stall::Stall;

pub fn decoder(spec: &Delivery) -> Result<Option<Decoder>, Stall> {
    spec.declared.as_ref().map(|declared| Decoder::new(&declared.parse()?, Target::Json).map_err(Stall)).transpose()
}

/// `None` for a header line.
pub fn part(decoder: &Decoder, part: &[u8]) -> Result<Option<Bytes>, String> {
    Ok(decoder.row(part)?.map(Row::whole).transpose()?.map(Bytes::from))
}

/// Gives Parquet files the declared columns, unless a transform decides what the rows have.
pub fn typed_files(spec: &Delivery, files: &Files) -> Result<Files, Stall> {
    let keeps_columns = files.format() == Format::Parquet && spec.jq.is_empty() && spec.transform.is_none();
    let Some(decoder) = decoder(spec)?.filter(|_| keeps_columns) else { return Ok(files.clone()) };
    let schema = freeze::overlay(Schema::parse_optional(&files.schema).map_err(Stall)?, decoder.schema().clone());
    Ok(Files { schema: schema.to_string(), ..files.clone() })
}
