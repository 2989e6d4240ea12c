//! Splits records that hold several: Firehose's RecordDeAggregation.

use serde_json::value::RawValue;

use crate::batch::{Row, RowId};

/// An empty `delimiter` splits between JSON values. What can't be split stays in one piece, for the next step to judge.
pub fn apply(rows: &[Row], delimiter: &[u8]) -> Vec<Row> {
    let mut result = Vec::new();
    for aggregate in rows.chunk_by(|a, b| a.id.sequence_number == b.id.sequence_number) {
        let parts =
            aggregate.iter().flat_map(|row| parts(&row.data, delimiter).into_iter().map(move |part| (row, part)));
        for ((row, part), sub_sequence) in parts.zip(0..) {
            let data = row.data.slice_ref(part);
            result.push(Row { id: RowId { sub_sequence, ..row.id }, source: data.clone(), data, ..row.clone() });
        }
    }
    result
}

pub fn parts<'a>(data: &'a [u8], delimiter: &[u8]) -> Vec<&'a [u8]> {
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
