//! Protobuf is tested against Google's encoder, in python/tests/schemas.

mod evolution;
mod formats;
mod spellings;
mod values;

use braid_schema::{Declaration, Decoder, Target};
use serde_json::Value;

fn declaration(json: Value) -> Declaration {
    Declaration::parse(json.to_string().as_bytes()).unwrap()
}

/// A row that fails is its reason.
fn rows(declared: Value, record: impl AsRef<[u8]>) -> Vec<String> {
    let decoder = Decoder::new(&declaration(declared), Target::Json).unwrap();
    let rows = decoder.parts(record.as_ref()).into_iter().filter_map(|part| decoder.row(&part).transpose());
    rows.map(|row| row.and_then(|row| row.whole()).unwrap_or_else(|reason| reason)).collect()
}
