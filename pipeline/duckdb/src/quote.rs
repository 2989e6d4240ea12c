//! Puts untrusted text into SQL, and untrusted SQL into a script.
//!
//! Two parsers read a script. DuckDB's shell comes first, and it does not respect quotes: a line that begins with byte 3
//! discards the pending statement, and the next line may then be `.shell`. So SQL that holds a user's text passes the
//! shell as hex digits, through [`subquery`] or [`create_view`].

use data_encoding::HEXLOWER;

/// A quoted name, for SQL that goes through [`subquery`]. SQL cannot spell NUL in a name, so it becomes U+FFFD.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\"").replace('\0', "\u{fffd}"))
}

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

pub(crate) fn encoded(text: &str) -> String {
    format!("decode(unhex('{}'))", HEXLOWER.encode(text.as_bytes()))
}
