//! Splits records that hold several: Firehose's RecordDeAggregation, or what a stream's schema says.

use braid_pipeline::Delivery;
use braid_schema::Decoder;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::decode;
use crate::batch::{Row, RowId};
use crate::stall::Stall;

pub enum Splitter {
    /// An empty one splits between JSON values.
    Delimiter(Vec<u8>),
    Declared(Box<Decoder>),
}

impl Splitter {
    pub fn new(spec: &Delivery) -> Result<Option<Splitter>, Stall> {
        let declared = decode::decoder(spec)?.filter(Decoder::splits).map(|decoder| Splitter::Declared(decoder.into()));
        Ok(declared.or(spec.split.clone().map(Splitter::Delimiter)))
    }

    pub fn apply(&self, rows: &[Row]) -> Vec<Row> {
        let mut result = Vec::new();
        for aggregate in rows.chunk_by(|a, b| a.id.sequence_number == b.id.sequence_number) {
            let parts = aggregate.iter().flat_map(|row| self.parts(&row.data).into_iter().map(move |part| (row, part)));
            for ((row, data), sub_sequence) in parts.zip(0..) {
                result.push(Row { id: RowId { sub_sequence, ..row.id }, source: data.clone(), data, ..row.clone() });
            }
        }
        result
    }

    /// The number of a record's parts, at least 1, and the bytes that they take beside it.
    pub fn measure(&self, data: &[u8]) -> (u64, u64) {
        match self {
            Splitter::Delimiter(delimiter) => (parts(data, delimiter).len() as u64, 0),
            Splitter::Declared(decoder) => {
                let parts = decoder.parts(data);
                (parts.len().max(1) as u64, parts.iter().map(|part| part.len() as u64).sum())
            }
        }
    }

    /// What can't be split stays in one piece, for the next step to judge.
    pub fn parts(&self, data: &Bytes) -> Vec<Bytes> {
        match self {
            Splitter::Delimiter(delimiter) => {
                parts(data, delimiter).into_iter().map(|part| data.slice_ref(part)).collect()
            }
            Splitter::Declared(decoder) => {
                decoder.parts(data).into_iter().map(|part| part.into_owned().into()).collect()
            }
        }
    }
}

fn parts<'a>(data: &'a [u8], delimiter: &[u8]) -> Vec<&'a [u8]> {
    let (mut parts, mut rest) = (Vec::new(), data);
    if delimiter.is_empty() {
        let mut values = serde_json::Deserializer::from_slice(data).into_iter::<&RawValue>();
        while let Some(Ok(value)) = values.next() {
            parts.push(value.get().as_bytes());
            rest = data[values.byte_offset()..].trim_ascii();
        }
    } else {
        while let Some(end) = rest.windows(delimiter.len()).position(|window| window == delimiter) {
            parts.extend((end > 0).then_some(&rest[..end]));
            rest = &rest[end + delimiter.len()..];
        }
    }
    if !rest.is_empty() || parts.is_empty() {
        parts.push(rest);
    }
    parts
}
