//! Puts untrusted text into a script.

use data_encoding::HEXLOWER;

/// A quoted name. SQL cannot spell NUL in a name, so it becomes U+FFFD.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\"").replace('\0', "\u{fffd}"))
}

/// A constant expression of type `VARCHAR`, on one line. Text without control characters becomes a plain literal.
pub fn literal(text: &str) -> String {
    if text.contains(char::is_control) {
        format!("decode(unhex('{}'))", HEXLOWER.encode(text.as_bytes()))
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}

/// A table expression, for use after `FROM`, that runs a user's query.
///
/// The shell sees only a string, so the text cannot be a dot command or end the statement. DuckDB refuses anything but
/// one `SELECT` there. The query sees the session's tables and views, and the script's common table expressions.
pub fn subquery(query: &str) -> String {
    format!("query({})", literal(query))
}
