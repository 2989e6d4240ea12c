//! Spells a source table's name for paths and catalogs. A stored format. Pure.
//!
//! Engines disagree on whether `%` in a path is an escape, so `-` takes its place: `my table` becomes `my-20table`.

use std::fmt::Write;

use braid_pipeline::TableName;

/// The limit of file systems.
const PART_BYTES_MAX: usize = 255;

/// With a final slash.
pub fn folder(name: &TableName) -> String {
    format!("{}/{}/", escape_schema(&name.schema), escape(&name.table))
}

pub fn in_catalog(namespace: &str, name: &TableName) -> String {
    format!("{namespace}.{}.{}", escape_schema(&name.schema), escape(&name.table))
}

/// Anyone who may write the stream can make up a name.
pub fn check(name: &TableName) -> Result<(), String> {
    let is_valid = |part: &str| (1..=PART_BYTES_MAX / 3).contains(&part.len());
    if is_valid(&name.schema) && is_valid(&name.table) {
        Ok(())
    } else {
        Err(format!("the names of a schema and of a table must have 1 to {} bytes", PART_BYTES_MAX / 3))
    }
}

/// The folder `_braid` has the delivery's own files.
fn escape_schema(schema: &str) -> String {
    match schema.strip_prefix('_') {
        Some(rest) => format!("-5f{}", escape(rest)),
        None => escape(schema),
    }
}

fn escape(part: &str) -> String {
    let mut escaped = String::new();
    for byte in part.bytes() {
        if byte.is_ascii_alphanumeric() || byte == b'_' {
            escaped.push(byte.into());
        } else {
            write!(escaped, "-{byte:02x}").expect("a string takes any text");
        }
    }
    escaped
}
