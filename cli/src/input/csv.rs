//! A JSON object per row of a CSV file, with the header's names in the header's order.
//!
//! Invariant: without `--schema`, every value stays the text that it was. `007`, `1,5` and `01/02/2026` are strings, because only their author knows
//! what they mean. A row that does not fit the header is an error.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Cursor, Read};

use braid_stream::limits::RECORD_BYTES_CEILING;
use csv::{ErrorKind, Reader, ReaderBuilder, StringRecord};
use serde::Serializer;

use super::{NOT_UTF_8, Row, Sink, Text, TextOptions, malformed, too_long, unreadable};
use crate::exit::Failure;

pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";

/// As many as a spreadsheet has.
const COLUMNS_MAX: usize = 16_384;

const HINT: &str = "The first line must be the header. --skip-lines N skips a title; --delimiter names the separator.";

pub fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !matches!(byte, b'"' | b'\r' | b'\n') => Ok(*byte),
        _ => Err("expected one ASCII character other than a quote, or tab".into()),
    }
}

/// Returns the delimiter, unless the input is empty.
pub(super) fn read(text: Text<'_>, options: &TextOptions, sink: Sink<'_, Row>) -> Result<Option<u8>, Failure> {
    // With this line feed, only an unclosed quote makes a row reach the end of the input.
    let mut feed = Feed::new(Box::new(text.chain(&b"\n"[..])), 1);
    let mut delimiter = options.delimiter;
    let header = loop {
        let is_skipped = feed.line <= options.skip_lines.unwrap_or(0);
        let line = feed.next_line(!is_skipped).map_err(|e| feed.failure(&e))?;
        match line[..] {
            [] => return Ok(None),
            _ if is_skipped || line.trim_ascii().is_empty() => {}
            // Excel's way to name the delimiter.
            [b's', b'e', b'p', b'=', named, b'\r' | b'\n'] => delimiter = delimiter.or(Some(named)),
            _ => break line,
        }
    };
    let delimiter = delimiter.map_or_else(|| detect_delimiter(&header), Ok).map_err(|why| feed.malformed(&why))?;
    let feed = Feed::new(Box::new(Cursor::new(header).chain(feed.text)), feed.row_line);
    let mut reader = ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(feed);

    let Some(header) = next_row(&mut reader)? else { return Ok(None) };
    let names = column_names(&header).map_err(|why| reader.get_ref().malformed(&why).hint(HINT))?;
    // In `a, b, c` the space belongs to the delimiter.
    let is_padded = header.iter().skip(1).all(|name| name.starts_with(' '));
    let mut typing = options.typing(&names, delimiter).map_err(|why| reader.get_ref().malformed(&why))?;
    for position in 1.. {
        let Some(row) = next_row(&mut reader)? else { break };
        let mut data = to_json(&names, &row, is_padded).map_err(|why| reader.get_ref().malformed(&why).hint(HINT))?;
        if let Some(typing) = &mut typing {
            let typed = typing.next_csv_row(&String::from_utf8_lossy(&data));
            data = typed.map_err(|refusal| reader.get_ref().malformed(&refusal.reason).hint(refusal.hint))?.into();
        }
        sink(Row { position, line: reader.get_ref().row_line, data })?;
    }
    Ok(Some(delimiter))
}

/// The most frequent delimiter outside quotes.
fn detect_delimiter(header: &[u8]) -> Result<u8, String> {
    let unquoted = || header.split(|&byte| byte == b'"').step_by(2).flatten();
    let mut counts = DELIMITERS.map(|delimiter| (unquoted().filter(|&&byte| byte == delimiter).count(), delimiter));
    counts.sort_unstable();
    match counts {
        [.., (0, _)] => Ok(b','),
        [.., (fewer, _), (most, delimiter)] if fewer < most => Ok(delimiter),
        [.., (_, one), (_, other)] => Err(format!(
            "the header has both {:?} and {:?}: choose with --delimiter",
            char::from(one),
            char::from(other)
        )),
    }
}

/// The next row that has a value.
fn next_row(reader: &mut Reader<Feed<'_>>) -> Result<Option<StringRecord>, Failure> {
    let mut row = StringRecord::new();
    while row.iter().all(|value| value.trim().is_empty()) {
        reader.get_mut().row_bytes = 0;
        let result = reader.read_record(&mut row);
        let feed = reader.get_ref();
        match result.as_ref().map_err(csv::Error::kind) {
            Ok(false) => return Ok(None),
            Ok(true) if feed.has_ended => return Err(feed.malformed("a quote is never closed")),
            Ok(true) => {}
            Err(ErrorKind::Io(error)) => return Err(feed.failure(error)),
            Err(_) => return Err(feed.malformed(NOT_UTF_8)),
        }
    }
    Ok(Some(row))
}

/// Spreadsheets add empty columns without a name. Those at the end are dropped.
fn column_names(header: &StringRecord) -> Result<Vec<&str>, String> {
    if header.len() > COLUMNS_MAX {
        return Err(format!("the header has {} columns, and the limit is {COLUMNS_MAX}", header.len()));
    }
    let mut names: Vec<&str> = header.iter().map(str::trim).collect();
    while names.pop_if(|name| name.is_empty()).is_some() {}
    let mut seen = BTreeSet::new();
    match names.iter().find(|name| !name.is_empty() && !seen.insert(**name)) {
        Some(name) => Err(format!("the header has the column {name:?} twice")),
        None => Ok(names),
    }
}

fn to_json(names: &[&str], row: &StringRecord, is_padded: bool) -> Result<Vec<u8>, String> {
    if row.len() < names.len() {
        return Err(format!("the row has only {} of the header's {} fields", row.len(), names.len()));
    }
    let mut fields = Vec::with_capacity(names.len());
    for (index, value) in row.iter().enumerate() {
        let value = match value.strip_prefix(' ').filter(|_| is_padded && index > 0) {
            Some(rest) if rest.starts_with('"') => {
                return Err(format!("field {} has a space before its quote", index + 1));
            }
            rest => rest.unwrap_or(value),
        };
        match names.get(index).copied().unwrap_or_default() {
            "" if value.trim().is_empty() => {}
            // Only the first column may have no name: data frames write their index there.
            "" if index > 0 => return Err(format!("field {} has a value, but no name in the header", index + 1)),
            name => fields.push((name, value)),
        }
    }
    let mut data = Vec::new();
    serde_json::Serializer::new(&mut data).collect_map(fields).expect("strings always serialize");
    Ok(data)
}

/// Gives the parser one line at a time, so that the line number and the size of the current row are exact.
struct Feed<'a> {
    text: Text<'a>,
    /// The number of the line that is read next.
    line: u64,
    after_cr: bool,
    /// Where the current row starts, and its size so far. Setting the size to 0 starts a row.
    row_line: u64,
    row_bytes: u64,
    has_ended: bool,
}

impl<'a> Feed<'a> {
    fn new(text: Text<'a>, line: u64) -> Feed<'a> {
        Feed { text, line, after_cr: false, row_line: line, row_bytes: 0, has_ended: false }
    }

    /// Reads up to the next CR or LF; with `has_quotes`, up to one outside quotes.
    fn next_line(&mut self, has_quotes: bool) -> io::Result<Vec<u8>> {
        let (mut line, mut byte, mut is_quoted) = (Vec::new(), [0], false);
        self.row_bytes = 0;
        while self.read(&mut byte)? > 0 {
            // A quote inside a field, as in `width 5"`, opens nothing.
            let may_open = line.last().is_none_or(|last| DELIMITERS.contains(last) || *last == b'"');
            is_quoted ^= has_quotes && byte[0] == b'"' && (is_quoted || may_open);
            line.push(byte[0]);
            if !is_quoted && is_line_break(&byte[0]) {
                break;
            }
        }
        Ok(line)
    }

    fn malformed(&self, why: &str) -> Failure {
        malformed(format_args!("line {}", self.row_line), why)
    }

    fn failure(&self, error: &io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::FileTooLarge => {
                too_long(format_args!("the row that starts in line {}", self.row_line)).hint("Is a quote not closed?")
            }
            _ => unreadable(self.line, error),
        }
    }
}

impl Read for Feed<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let buffer = self.text.fill_buf()?;
        let Some(part) = buffer[..buffer.len().min(out.len())].split_inclusive(is_line_break).next() else {
            self.has_ended = true;
            return Ok(0);
        };
        let length = part.len();
        out[..length].copy_from_slice(part);
        if self.row_bytes == 0 {
            self.row_line = self.line;
        }
        if self.row_bytes > 0 || !is_line_break(&part[0]) {
            self.row_bytes += length as u64;
        }
        self.line += u64::from(is_line_break(&part[length - 1]) && !(self.after_cr && part == b"\n"));
        self.after_cr = part.ends_with(b"\r");
        self.text.consume(length);
        if self.row_bytes > RECORD_BYTES_CEILING { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(length) }
    }
}

fn is_line_break(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}
