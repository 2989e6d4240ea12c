//! Reads the names of a CSV file's columns, and its delimiter, from its header (`useHeader`). Pure.
//!
//! The layout is a function of the file's start. So the checkpoint doesn't store it, and a copy or an archive has the same one.

use std::collections::BTreeMap;

use braid_env::text::BOM;

use crate::convert::{Columns, columns};
use crate::csv_header::DELIMITERS;
use crate::split::{ends_in_quotes, trim};
use crate::tail::START_BYTES;

/// A spreadsheet's limit.
const COLUMNS_MAX: usize = 16_384;

/// More lines with one value are a table of one column, and not a title.
const TITLE_LINES_MAX: usize = 5;

const NO_HEADER: &str = "it has no header with two or more columns: set CSVTOJSON's \"delimiter\", skipHeaderLines for a long \
                         title, or \"checkHeader\" to false for a single column";

#[derive(Copy, Clone)]
pub struct HeaderOptions {
    pub delimiter: Option<char>,
    /// Without checks, the first line that is not blank is the header.
    pub checks: bool,
}

pub struct Layout {
    pub columns: Columns,
    /// Where the header ends.
    pub rows_offset: u64,
}

/// A row, as one delimiter divides it.
struct Row<'a> {
    delimiter: char,
    /// Trimmed, and without the empty ones at the end.
    cells: Vec<String>,
    /// With those.
    width: usize,
    rest: &'a [u8],
}

impl Layout {
    /// `None`: the header is not complete yet. `has_ended`: the last line of the file needs no line feed.
    pub fn read(
        start: &[u8],
        has_ended: bool,
        skipped_lines: u32,
        mut options: HeaderOptions,
    ) -> Result<Option<Layout>, String> {
        let has_ended = has_ended && start.len() < START_BYTES;
        let (mut offset, mut titles) = (start.iter().take_while(|byte| **byte == 0).count(), 0);
        for (index, line) in start[offset..].split_inclusive(|byte| *byte == b'\n').enumerate() {
            let rest = &start[offset..];
            offset += line.len();
            if titles > TITLE_LINES_MAX || !line.ends_with(b"\n") && !has_ended {
                break;
            }
            let is_blank =
                trim(line).iter().all(|byte| b" \"".contains(byte) || DELIMITERS.contains(&char::from(*byte)));
            if index < skipped_lines as usize || is_blank {
                continue;
            }
            // Excel's way to declare the delimiter.
            if let Some(&[declared]) = trim(line).strip_prefix(b"sep=") {
                options.delimiter.get_or_insert(declared.into());
                continue;
            }
            let refuse = |why| format!("its header (line {}) {why}", index + 1);
            let Some(header) = find_header(rest, has_ended, options).map_err(refuse)? else {
                titles += 1;
                continue;
            };
            check(&header, has_ended, options).map_err(refuse)?;
            let columns = Columns::new(unique_names(&header.cells), header.delimiter);
            return Ok(Some(Layout { columns, rows_offset: (start.len() - header.rest.len()) as u64 }));
        }
        if titles > 0 {
            Err(NO_HEADER.into())
        } else if start.len() >= START_BYTES {
            Err(format!("it has no complete header in its first {START_BYTES} bytes"))
        } else if has_ended {
            Ok(Some(Layout { columns: Columns::new(Vec::new(), ','), rows_offset: start.len() as u64 }))
        } else {
            Ok(None)
        }
    }
}

/// The row at the start of `bytes`, with the right delimiter. `None`: it is a title.
fn find_header(bytes: &[u8], has_ended: bool, options: HeaderOptions) -> Result<Option<Row<'_>>, String> {
    let read = |delimiter| Row::read(bytes, delimiter, has_ended);
    let mut rows: Vec<Row> = DELIMITERS.into_iter().filter_map(read).collect();
    if let Some(given) = options.delimiter {
        let own = read(given);
        let other = rows.iter().find(|row| row.is_divided());
        if let Some(other) = other.filter(|_| options.checks && own.as_ref().is_none_or(|own| own.width == 1)) {
            return Err(format!(
                "has the delimiter {:?}, not {given:?}: correct or remove CSVTOJSON's \"delimiter\"",
                other.delimiter
            ));
        }
        rows = own.into_iter().collect();
    }
    // A delimiter that the file doesn't use would pass a header with broken quotes off as a title.
    let is_broken =
        |row: &Row| row.width == 1 && row.cells.iter().any(|cell| cell.contains('"') && cell.contains(DELIMITERS));
    if rows.iter().all(is_broken) {
        return Err("has broken quotes: correct it, or pass over it with skipHeaderLines".into());
    }
    if !rows.iter().any(Row::is_divided) {
        return Ok(rows.into_iter().next().filter(|_| !options.checks));
    }
    rows.retain(Row::is_divided);
    if let [first, second, ..] = &rows[..] {
        let (first, second) = (first.delimiter, second.delimiter);
        rows.retain(|row| row.next(has_ended).is_some_and(|next| next.width == row.width));
        if rows.len() != 1 {
            return Err(format!("may have the delimiter {first:?} or {second:?}: set CSVTOJSON's \"delimiter\""));
        }
    }
    Ok(rows.pop())
}

fn check(header: &Row, has_ended: bool, options: HeaderOptions) -> Result<(), String> {
    if header.cells.len() > COLUMNS_MAX {
        return Err(format!("has more than {COLUMNS_MAX} columns"));
    }
    if header.cells.iter().any(|cell| cell.contains(char::REPLACEMENT_CHARACTER)) {
        return Err("is not UTF-8: save the file as \"CSV UTF-8\"".into());
    }
    if !options.checks {
        return Ok(());
    }
    let is_value = |cell: &&String| {
        cell.trim_start_matches(['-', '+']).starts_with(|first: char| first.is_ascii_digit())
            && cell.bytes().all(|byte| byte.is_ascii_digit() || b"+-.,:/ TZ".contains(&byte))
    };
    let doubt = if let Some(value) = header.cells.iter().find(is_value) {
        format!("looks like data, because of {value:?}")
    } else {
        match header.next(has_ended) {
            Some(next) if next.cells.len() > header.cells.len() || next.width == 1 => {
                format!("has {} columns, and the next row {}", header.cells.len(), next.cells.len())
            }
            _ => return Ok(()),
        }
    };
    Err(format!(
        "{doubt}: set skipHeaderLines to the number of lines above the header, or CSVTOJSON's \"checkHeader\" to false"
    ))
}

/// A JSON object would lose the columns with a repeated name.
fn unique_names(cells: &[String]) -> Vec<String> {
    let mut uses: BTreeMap<String, usize> = cells.iter().map(|cell| (cell.clone(), 0)).collect();
    let name = |(index, cell): (usize, &String)| {
        let count = uses.entry(cell.clone()).or_default();
        *count += 1;
        if *count == 1 && !cell.is_empty() {
            return cell.clone();
        }
        let mut name = format!("{}_{}", if cell.is_empty() { "column" } else { cell }, index + 1);
        while uses.contains_key(&name) {
            name.push('_');
        }
        name
    };
    cells.iter().enumerate().map(name).collect()
}

impl<'a> Row<'a> {
    /// `None`: it is incomplete, or its quotes are broken.
    fn read(bytes: &'a [u8], delimiter: char, has_ended: bool) -> Option<Row<'a>> {
        let bytes = bytes.strip_prefix(BOM).unwrap_or(bytes);
        let (mut length, mut is_quoted) = (0, false);
        bytes.split_inclusive(|byte| *byte == b'\n').find(|line| {
            length += line.len();
            is_quoted = ends_in_quotes(line, delimiter, is_quoted);
            !is_quoted && (has_ended || line.ends_with(b"\n"))
        })?;
        let text = String::from_utf8_lossy(trim(&bytes[..length])).replace("\r\n", "\n");
        let mut cells: Vec<String> = columns(&text, delimiter).ok()?.iter().map(|cell| cell.trim().into()).collect();
        let width = cells.len();
        while cells.pop_if(|cell| cell.is_empty()).is_some() {}
        Some(Row { delimiter, cells, width, rest: &bytes[length..] })
    }

    /// The next row that is not empty.
    fn next(&self, has_ended: bool) -> Option<Row<'a>> {
        let after = |row: &Row<'a>| Row::read(row.rest, self.delimiter, has_ended);
        std::iter::successors(after(self), after).find(|row| !row.cells.is_empty())
    }

    /// A title has only its first cell.
    fn is_divided(&self) -> bool {
        self.cells.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: HeaderOptions = HeaderOptions { delimiter: None, checks: true };

    /// The names, joined by the delimiter, then `>` and the rows.
    fn read(text: &[u8], skipped_lines: u32, options: HeaderOptions) -> Result<Option<String>, String> {
        Ok(Layout::read(text, false, skipped_lines, options)?.map(|Layout { columns, rows_offset }| {
            let rows = String::from_utf8_lossy(&text[rows_offset as usize..]);
            format!("{}>{rows}", columns.names.join(&columns.delimiter.to_string()))
        }))
    }

    #[test]
    fn a_header_is_found_and_no_prefix_of_the_file_has_another() {
        for (text, expected) in [
            ("a,b\n1,2\n", "a,b>1,2\n"),
            ("\u{feff}\"a, x\"; b ;;\r\n1,5;2\r\n", "a, x;b>1,5;2\r\n"),
            ("Report\t\t\n\t\t\n\na\tb\n", "a\tb>"),
            ("\u{feff}sep=:\r\na:b,c\n", "a:b,c>"),
            ("a|\"b\r\nc\"\n", "a|b\nc>"),
            ("id;temp, °C;site\n1;2;x\n", "id;temp, °C;site>1;2;x\n"),
            (",a,a,a_3,T1\n", "column_1,a,a_3_,a_3,T1>"),
        ] {
            assert_eq!(read(text.as_bytes(), 0, DEFAULT), Ok(Some(expected.into())), "{text:?}");
            for early in (0..text.len()).filter_map(|end| read(&text.as_bytes()[..end], 0, DEFAULT).ok()?) {
                assert!(expected.starts_with(&early), "{text:?}: {early}");
            }
        }
        let unchecked = HeaderOptions { checks: false, ..DEFAULT };
        assert_eq!(read(b"x,y\nland,2026\n", 1, unchecked), Ok(Some("land,2026>".into())));
        assert_eq!(read(b"a\nb\n", 0, unchecked), Ok(Some("a>b\n".into())));
    }

    #[test]
    fn a_doubtful_header_is_refused() {
        let (wide, long) = ("a,".repeat(COLUMNS_MAX) + "a\n", vec![b'a'; START_BYTES]);
        for (text, delimiter, expected) in [
            (&b"north,-2.5\n"[..], None, "(line 1) looks like data"),
            (b"\nReport, north\na,b,c\n", None, "(line 2) has 2 columns, and the next row 3"),
            (b"Report, north\na;b\n", None, "has 2 columns, and the next row 1"),
            (b"a;b, c\n1;2,5\n", None, "may have the delimiter ',' or ';'"),
            (b"a;b\n", Some(','), "has the delimiter ';', not ','"),
            (b"a,\"b\nx,y\n", None, "has broken quotes"),
            (b"a,\xb0C\n", None, "is not UTF-8"),
            (b"a\nb\n", None, "no header with two or more columns"),
            (wide.as_bytes(), None, "more than 16384 columns"),
            (&long, None, "in its first 262144 bytes"),
        ] {
            let error = read(text, 0, HeaderOptions { delimiter, ..DEFAULT }).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }
}
