//! Builds the SQL that spells a key in `braid_versions`, so that equal values share one version. Pure.
//!
//! The server parses each value, so `1` and `"1"` are the same, as are two forms of a UUID. This file does not look into
//! composite types, or into arrays of intervals or ranges.

use crate::sinks::postgres::table::Column;
use crate::sinks::postgres::value::Kind;

/// Matches a JSON string, or a fraction with trailing zeros. Its groups have what stays.
const TRAILING_ZEROS: &str = r#"$re$("(?:[^"\\]|\\.)*")|(\.\d*[1-9])0+\M|\.0+\M$re$"#;

/// The spellings under which a key may be stored: today's, and then that of release 0.2.0 if it can differ.
/// `values` has each column of the key with the SQL of its value.
pub fn spellings(values: &[(&Column, String)]) -> Vec<String> {
    let spell = |normalize: fn(&Column, &str) -> String| {
        let elements = Vec::from_iter(values.iter().map(|(column, value)| normalize(column, value)));
        format!("jsonb_build_array({})::text COLLATE \"default\"", elements.join(", "))
    };
    let mut spellings = vec![spell(normalize), spell(normalize_as_released)];
    spellings.dedup();
    spellings
}

fn normalize(column: &Column, value: &str) -> String {
    let trim_zeros = |text: String| format!(r"regexp_replace({text}, {TRAILING_ZEROS}, $re$\1\2$re$, 'g')");
    match (column.base_type_name.as_str(), column.is_array) {
        ("jsonb", _) | ("numeric", true) => format!("{}::jsonb", trim_zeros(format!("to_jsonb({value})::text"))),
        ("numrange" | "nummultirange", false) => trim_zeros(format!("{value}::text")),
        ("interval", false) => format!("justify_interval({value})"),
        ("bpchar", true) => format!("{value}::text[]"),
        (_, true) if column.is_citext() => format!("lower({value}::text)::text[]"),
        _ => normalize_as_released(column, value),
    }
}

/// A stored format.
fn normalize_as_released(column: &Column, value: &str) -> String {
    match column.base_type_name.as_str() {
        _ if column.is_array => value.to_owned(),
        _ if matches!(column.kind, Kind::Timestamp { zoned: true, .. }) => format!("{value} AT TIME ZONE 'UTC'"),
        "numeric" => format!("trim_scale({value})"),
        "bpchar" => format!("{value}::text"),
        _ if column.is_citext() => format!("lower({value}::text)"),
        _ => value.to_owned(),
    }
}
