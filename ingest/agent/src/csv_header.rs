//! Compares a CSV file's header with `customFieldNames` and `delimiter`. Columns are read by position, so a file that contradicts them
//! would become valid JSON with wrong values.

use crate::convert::columns;
use crate::split::trim;

/// What spreadsheets and exports use.
pub const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A title may push the header this many lines beyond `skipHeaderLines`.
const TITLE_LINES_MAX: usize = 5;

/// Looks at the complete lines at the file's `start`. Names in the header that the flow doesn't have are no mistake: it may rename them.
pub fn check(start: &[u8], skipped: usize, names: &[String], delimiter: char) -> Result<(), String> {
    let lines = start.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
    let lines: Vec<_> = lines.take(skipped + TITLE_LINES_MAX).map(|line| String::from_utf8_lossy(trim(line))).collect();
    let names: Vec<String> = names.iter().map(|name| normalize(name)).collect();
    let split = |line: &str, delimiter| -> Vec<String> {
        columns(line, delimiter).unwrap_or_default().iter().map(|column| normalize(column)).collect()
    };
    let named = |cells: &[String]| names.iter().filter(|name| !name.is_empty() && cells.contains(name)).count();
    let refuse = |index: usize, why: String| {
        Err(format!(
            "its header (line {}) {why}: correct the flow or the file, or set CSVTOJSON's \"checkHeader\" to false",
            index + 1
        ))
    };
    let has_fitting_header = lines.iter().take(skipped).any(|line| split(line, delimiter).len() >= names.len());
    for (index, line) in lines.iter().enumerate() {
        // A row of data may happen to have one of the names.
        let names_min = if index < skipped { 1 } else { 2 };
        let cells = split(line, delimiter);
        for other in DELIMITERS.into_iter().filter(|other| *other != delimiter && names.len() > 1) {
            let others = split(line, other);
            let has_names = others.len() > 1 && named(&others) >= names_min && named(&others) > named(&cells);
            let has_width = index + 1 == skipped && !has_fitting_header && others.len() == names.len();
            if has_names && (index >= skipped || !has_fitting_header || named(&others) > 1) || has_width {
                return refuse(index, format!("has the delimiter {other:?}, not {delimiter:?}"));
            }
        }
        // A title is not as wide as the table.
        let is_header = named(&cells) >= 2 || index + 1 == skipped && cells.len() >= names.len();
        let mut moved =
            names.iter().enumerate().filter(|(at, name)| is_header && !name.is_empty() && cells.get(*at) != Some(name));
        if let Some((at, found)) = moved.find_map(|(at, name)| Some((at, cells.iter().position(|cell| cell == name)?)))
        {
            return refuse(
                index,
                format!("has {:?} in column {}, and customFieldNames in column {}", names[at], found + 1, at + 1),
            );
        }
    }
    Ok(())
}

/// `Field Name` is `field_name`.
fn normalize(name: &str) -> String {
    name.chars().filter(|character| character.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_with_another_delimiter_or_order_is_refused() {
        let names = ["time", "field_name", "temp"].map(String::from);
        for (text, skipped, expected) in [
            ("time,field_name,temp\n1,a,2\n", 1, ""),
            ("\u{feff}\"Time\", Field Name ,°C,more\r\n", 1, ""),
            ("Zeit,Feld,Grad\ntemp,a,2\n", 1, ""),
            ("Report; time; 2026\ntime,field_name,temp\n", 2, ""),
            ("temp,a,2\n", 0, ""),
            ("temp,field_name,ti", 1, ""),
            ("time;field_name;temp\n1;a;2,5\n", 1, "(line 1) has the delimiter ';', not ','"),
            ("Zeit\tFeld\tGrad\n", 1, "has the delimiter '\\t'"),
            ("\"time\";\"field_name\";\"temp\"\n", 0, "has the delimiter ';'"),
            ("temp,field_name,time\n", 1, "has \"time\" in column 3, and customFieldNames in column 1"),
            ("Title\n\nid,Time,Field name,Temp\n", 1, "(line 3) has \"time\" in column 2"),
            ("time,temp\n", 0, "has \"temp\" in column 2"),
        ] {
            let error = check(text.as_bytes(), skipped, &names, ',').err().unwrap_or_default();
            assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{text:?}: {error}");
        }
    }
}
