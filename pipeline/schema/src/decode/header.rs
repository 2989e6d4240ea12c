//! Recognizes a CSV header that contradicts the declared order of the columns.
//!
//! A declaration assigns values by position, so the lines under such a header would swap their values.

use super::{delimited, envelope};
use crate::Field;
use crate::widen::position;

/// Fails if the first line of `data` names the columns, but not at their declared positions.
pub fn check_order(data: &[u8], delimiter: u8, columns: &[Field]) -> Result<(), String> {
    if !starts_with_name(data, delimiter, columns) {
        return Ok(());
    }
    let first_line = delimited::lines(data, delimiter).first().copied().unwrap_or_default();
    let Ok(mut names) = envelope::text(first_line).and_then(|line| delimited::values(line, delimiter)) else {
        return Ok(());
    };
    while names.pop_if(|name| name.trim().is_empty()).is_some() {}
    let found_at = |column: &Field| names.iter().position(|name| column.name.eq_ignore_ascii_case(name.trim()));
    let named =
        Vec::from_iter(columns.iter().enumerate().filter_map(|(index, column)| Some((index, found_at(column)?))));
    let is_header = named.len() > 1 && (named.len() == names.len() || named.len() == columns.len());
    match named.into_iter().find(|(declared, found)| declared != found) {
        Some((declared, found)) if is_header => Err(format!(
            "a header has {:?} as column {}, but the schema has it as column {}: the lines under it would swap values",
            columns[declared].name,
            found + 1,
            declared + 1
        )),
        _ => Ok(()),
    }
}

/// Whether one of the first two values is a column's name. This spares nearly all lines a second parse.
fn starts_with_name(data: &[u8], delimiter: u8, columns: &[Field]) -> bool {
    let values = data.trim_ascii_start().split(|byte| *byte == delimiter || b"\r\n".contains(byte));
    let mut texts = values.take(2).filter_map(|value| envelope::text(value).ok());
    texts.any(|text| position(columns, text.trim().trim_matches('"')).is_some())
}
