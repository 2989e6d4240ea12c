//! A reference table, which SQL joins with streams. Stored as gzip of a declaration's line, and a line of JSON for each row.

use std::io::{BufRead, BufReader, Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use crate::{DECLARATION_BYTES_MAX, Declaration, Decoder, Schema, Target};

/// Unpacked. Every query that joins it has a copy.
pub const REFERENCE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReferenceTable {
    pub schema: Schema,
    /// JSON objects, for DuckDB.
    pub lines: String,
}

impl ReferenceTable {
    /// Fails for an object that does not fit the schema.
    pub fn new<'a>(schema: Schema, objects: impl Iterator<Item = &'a str>) -> Result<ReferenceTable, String> {
        let (decoder, mut lines) = (Decoder::new(&declaration(&schema), Target::Duckdb)?, String::new());
        for (object, number) in objects.zip(1..) {
            let row = decoder.row(object.as_bytes()).and_then(|row| row.unwrap_or_default().whole());
            lines.extend([&row.map_err(|reason| format!("row {number}: {reason}"))?.replace(['\r', '\n'], " "), "\n"]);
        }
        Ok(ReferenceTable { schema, lines })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        write!(encoder, "{}\n{}", declaration(&self.schema).to_json(), self.lines)
            .and_then(|()| encoder.finish())
            .expect("a vector grows")
    }

    /// Checks every row.
    pub fn decode(bytes: &[u8]) -> Result<ReferenceTable, String> {
        let mut text = String::new();
        let read = GzDecoder::new(bytes).take(REFERENCE_BYTES_MAX as u64 + 1).read_to_string(&mut text);
        if read.map_err(|error| format!("this is no reference table: {error}"))? > REFERENCE_BYTES_MAX {
            return Err(format!("a reference table has at most {} MiB as JSON", REFERENCE_BYTES_MAX >> 20));
        }
        ReferenceTable::new(ReferenceTable::decode_schema(bytes)?, text.lines().skip(1))
    }

    /// Unpacks only the first line.
    pub fn decode_schema(bytes: &[u8]) -> Result<Schema, String> {
        let mut lines = BufReader::new(GzDecoder::new(bytes).take(DECLARATION_BYTES_MAX as u64 + 1)).lines();
        let first = lines.next().transpose().map_err(|error| format!("this is no reference table: {error}"))?;
        Schema::parse(&Declaration::parse(first.unwrap_or_default().as_bytes())?.columns)
    }
}

fn declaration(schema: &Schema) -> Declaration {
    Declaration { columns: schema.to_string(), ..Declaration::default() }
}
