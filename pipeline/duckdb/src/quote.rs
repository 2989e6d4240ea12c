//! Puts untrusted text into SQL, and untrusted SQL into a script.
//!
//! Two parsers read a script. DuckDB's shell comes first, and it does not respect quotes: a line that begins with byte 3
//! discards the pending statement, and the next line may then be `.shell`. So SQL that holds a user's text passes the
//! shell as hex digits, through [`subquery`] or [`create_view`].

use std::io;
use std::path::Path;

use braid_schema::ReferenceTable;
use braid_schema::sql::identifier;
use data_encoding::HEXLOWER;

/// A constant expression of type `VARCHAR`, on one line. Text without control characters becomes a plain literal.
pub fn literal(text: &str) -> String {
    if text.contains(char::is_control) { encoded(text) } else { format!("'{}'", text.replace('\'', "''")) }
}

/// A table expression, for use after `FROM`, that runs a query.
///
/// DuckDB refuses anything but one `SELECT` there. The query sees the session's tables and views, and the script's
/// common table expressions.
pub fn subquery(query: &str) -> String {
    format!("query({})", encoded(query))
}

/// A statement that makes a query the view of a stream. A stream's name has only letters, digits, `_`, `.` and `-`.
pub fn create_view(stream: &str, query: &str) -> String {
    format!("CREATE OR REPLACE VIEW {} AS FROM {}", identifier(stream), subquery(query))
}

/// Writes a reference table into `directory`, and returns the statement that loads it. It is named like a stream.
pub fn create_reference(name: &str, table: &ReferenceTable, directory: &Path) -> io::Result<String> {
    let path = directory.join("reference.json");
    std::fs::write(&path, &table.lines)?;
    let columns = table
        .schema
        .fields
        .iter()
        .map(|field| format!("{}: {}", literal(&field.name), literal(&field.data_type.sql())));
    let (path, columns) = (literal(&path.to_string_lossy()), Vec::from_iter(columns).join(", "));
    let rows = format!("FROM read_ndjson({path}, columns = {{{columns}}}, records = true, hive_partitioning = false)");
    Ok(format!("CREATE OR REPLACE TABLE {} AS FROM {}", identifier(name), subquery(&rows)))
}

pub(crate) fn encoded(text: &str) -> String {
    format!("decode(unhex('{}'))", HEXLOWER.encode(text.as_bytes()))
}
