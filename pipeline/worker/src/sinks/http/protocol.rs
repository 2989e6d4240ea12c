//! The requests and responses of Firehose's HTTP contract, version 1.0.

use std::io::{self, BufWriter, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use flate2::write::GzEncoder;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::batch::Row;

pub const RECORDS_MAX: usize = 10_000;
pub const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A GUID made from the rows' ids. Their data is left out, because a transform may change it between attempts.
pub fn request_id(uid: &str, rows: &[Row]) -> String {
    let mut hash = Sha256::new_with_prefix(uid);
    for row in rows {
        hash.update(format!(" {}", row.id));
    }
    let hash = hash.finalize();
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| HEXLOWER.encode(&hash[group])).join("-")
}

pub fn request_body(id: &str, timestamp_ms: u64, records: &[Bytes], gzip: bool) -> Vec<u8> {
    let mut body = Vec::new();
    let written = if gzip {
        let encoder = GzEncoder::new(&mut body, flate2::Compression::fast());
        write_json(BufWriter::new(encoder), id, timestamp_ms, records)
    } else {
        write_json(&mut body, id, timestamp_ms, records)
    };
    written.expect("writing to memory cannot fail");
    body
}

fn write_json(mut output: impl Write, id: &str, timestamp_ms: u64, records: &[Bytes]) -> io::Result<()> {
    write!(output, r#"{{"requestId":"{id}","timestamp":{timestamp_ms},"records":["#)?;
    for (index, record) in records.iter().enumerate() {
        let separator = if index == 0 { "" } else { "," };
        write!(output, r#"{separator}{{"data":"{}"}}"#, BASE64_STANDARD.encode(record))?;
    }
    output.write_all(b"]}")
}

/// Why a response with status 200 does not acknowledge the request `id`. A proxy's login page has that status too.
pub fn violation(id: &str, content_type: &str, body: &[u8]) -> Option<&'static str> {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.eq_ignore_ascii_case("application/json") {
        return Some("its Content-Type is not application/json");
    }
    let Ok(response) = serde_json::from_slice::<Value>(body) else { return Some("its body is not JSON") };
    if response["requestId"] != id {
        return Some("its requestId is not that of the request");
    }
    // An example in Firehose's guide has the timestamp in quotes.
    let timestamp = &response["timestamp"];
    let valid = timestamp.is_number() || timestamp.as_str().is_some_and(|text| text.parse::<u64>().is_ok());
    (!valid).then_some("it has no numeric timestamp")
}

/// Nothing else in a body is repeated to users: an error page may echo the records.
pub fn error_message(body: &[u8]) -> Option<String> {
    serde_json::from_slice::<Value>(body).ok()?["errorMessage"].as_str().map(str::to_owned)
}
