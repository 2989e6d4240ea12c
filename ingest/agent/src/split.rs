//! Finds the records in a file's bytes. Pure.
//!
//! Invariant: the records don't depend on how the bytes are divided into reads. An incomplete record is not consumed, so the file
//! itself is the only buffer.

use std::borrow::Cow;
use std::ops::ControlFlow;

use braid_env::text::BOM;
use serde::{Deserialize, Serialize};

/// Firehose's limit. With its key, such a record also fits a stream's default limit.
pub const RECORD_BYTES_MAX: usize = 1_024_000;

/// A line is cut once this much of it is there: enough to show that it is too long, and to end it at a character.
pub const LINE_BYTES_MAX: usize = RECORD_BYTES_MAX + 8;

pub struct Splitter {
    /// Matches the first line of a record. `None`: each line is a record.
    pub start: Option<StartPattern>,
    pub header_lines: u32,
}

pub enum StartPattern {
    /// As in the Kinesis Agent, it sees the line ending, and U+FFFD for bytes that are not UTF-8.
    Java(regex::Regex),
    Rust(regex::bytes::Regex),
}

/// What the splitter knows about the consumed part of a file.
#[derive(Copy, Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub is_past_header: bool,
    pub header_lines: u32,
    /// The rest of the current line is discarded, because its start was cut or skipped.
    pub is_mid_line: bool,
}

/// What to do with an incomplete record at the end of the bytes.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Flush {
    Nothing,
    /// Its complete lines are a record.
    Lines,
    /// A last line needs no line feed.
    Everything,
}

impl Splitter {
    /// Passes each record to `emit`, without its last line ending, until that breaks. Returns the number of bytes consumed.
    ///
    /// With a `csv_delimiter` and no start pattern, a line break in a quoted column ends no record.
    pub fn split(
        &self,
        bytes: &[u8],
        progress: &mut Progress,
        flush: Flush,
        csv_delimiter: Option<char>,
        emit: &mut impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> usize {
        // The open record is bytes[start..end].
        let (mut start, mut end) = (0, 0);
        let csv_delimiter = csv_delimiter.filter(|_| self.start.is_none());
        let is_multi_line = self.start.is_some() || csv_delimiter.is_some();
        loop {
            if start == end {
                // A writer without O_APPEND leaves a hole after copytruncate.
                end += bytes[end..].iter().take_while(|byte| **byte == 0).count();
                start = end;
            }
            let rest = &bytes[end..];
            let (line, is_whole) = match memchr::memchr(b'\n', rest) {
                Some(index) => (&rest[..=index], true),
                None if rest.is_empty() => break,
                None if flush == Flush::Everything => (rest, true),
                None if progress.is_mid_line || rest.len() >= LINE_BYTES_MAX => (rest, false),
                None => break,
            };
            // A record that grows too large ends early, so that no line is lost.
            if start < end && (self.starts_record(line) || end - start + line.len() > RECORD_BYTES_MAX) {
                if emit(&text(&bytes[start..end], is_multi_line)).is_break() {
                    return end;
                }
                start = end;
                continue;
            }
            let is_quoted = csv_delimiter.is_some_and(|delimiter| ends_in_quotes(trim(line), delimiter, start < end));
            end += line.len();
            if std::mem::replace(&mut progress.is_mid_line, !is_whole) || self.is_header(progress) {
                start = end;
            } else if self.start.is_none() && !is_quoted || line.len() > RECORD_BYTES_MAX {
                if emit(&text(&bytes[start..end], is_multi_line)).is_break() {
                    return end;
                }
                start = end;
            }
        }
        // An unfinished line may close the quotes.
        if start < end && flush != Flush::Nothing && (csv_delimiter.is_none() || end == bytes.len()) {
            let _ = emit(&text(&bytes[start..end], is_multi_line)); // it is the last one anyway
            return end;
        }
        start
    }

    fn starts_record(&self, line: &[u8]) -> bool {
        self.start.as_ref().is_some_and(|start| start.matches(line))
    }

    /// Counts a line.
    fn is_header(&self, progress: &mut Progress) -> bool {
        progress.is_past_header |= progress.header_lines >= self.header_lines;
        progress.header_lines += u32::from(!progress.is_past_header);
        !progress.is_past_header
    }
}

impl StartPattern {
    /// `line` includes its ending.
    pub fn matches(&self, line: &[u8]) -> bool {
        match self {
            StartPattern::Java(start) => {
                start.is_match(&String::from_utf8_lossy(line.strip_prefix(BOM).unwrap_or(line)))
            }
            StartPattern::Rust(start) => start.is_match(trim(line)),
        }
    }
}

fn text(record: &[u8], is_multi_line: bool) -> Cow<'_, [u8]> {
    let text = limit(trim(record));
    if !is_multi_line || memchr::memchr(b'\r', text).is_none() {
        return text.into();
    }
    text.split(|byte| *byte == b'\n').map(trim).collect::<Vec<_>>().join(&b'\n').into()
}

/// Ends a text that is too long at a character. It stays too long for a record, so that the converter marks it as cut.
pub fn limit(text: &[u8]) -> &[u8] {
    let is_boundary = |index: &usize| text.get(*index).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (RECORD_BYTES_MAX..).take(4).find(is_boundary).unwrap_or(RECORD_BYTES_MAX);
    &text[..end.min(text.len())]
}

/// Whether a line of CSV ends inside a quoted column. `is_quoted`: it starts inside one. The quote in `5" disk` opens none.
pub fn ends_in_quotes(line: &[u8], delimiter: char, mut is_quoted: bool) -> bool {
    let (mut encoded, mut closed_at) = ([0; 4], 0);
    let delimiter = delimiter.encode_utf8(&mut encoded).as_bytes();
    for index in memchr::memchr_iter(b'"', line) {
        if is_quoted {
            (is_quoted, closed_at) = (false, index + 1);
        } else {
            is_quoted = index == closed_at || line[..index].ends_with(delimiter);
        }
    }
    is_quoted
}

/// Removes a byte order mark and the line ending.
pub fn trim(line: &[u8]) -> &[u8] {
    let line = line.strip_prefix(BOM).unwrap_or(line);
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `step` more bytes at a time, and flushes at the end. A text with semicolons is CSV.
    fn records(start: Option<&str>, header_lines: u32, text: &str, step: usize, flush: Flush) -> Vec<String> {
        let start = start.map(|start| StartPattern::Java(regex::Regex::new(start).unwrap()));
        let delimiter = text.contains(';').then_some(';');
        let splitter = Splitter { start, header_lines };
        let (mut records, mut progress, mut offset) = (Vec::new(), Progress::default(), 0);
        let mut emit = |text: &[u8]| {
            records.push(String::from_utf8(text.to_vec()).unwrap());
            ControlFlow::Continue(())
        };
        for end in (0..text.len()).step_by(step) {
            offset +=
                splitter.split(&text.as_bytes()[offset..end], &mut progress, Flush::Nothing, delimiter, &mut emit);
        }
        splitter.split(&text.as_bytes()[offset..], &mut progress, flush, delimiter, &mut emit);
        records
    }

    #[test]
    fn records_do_not_depend_on_the_size_of_reads() {
        let text = "\u{feff}header\r\n\0\0A é\r\n b\r\n\nB\n c\nC hal";
        for step in 1..=text.len() {
            assert_eq!(records(None, 1, text, step, Flush::Lines), ["A é", " b", "", "B", " c"]);
            assert_eq!(records(Some("^[A-Z]"), 0, text, step, Flush::Nothing), ["header\n\0\0A é\n b\n"]);
            assert_eq!(records(Some("^[A-Z]"), 1, text, step, Flush::Lines), ["A é\n b\n", "B\n c"]);
            assert_eq!(records(Some("^[A-Z]"), 1, text, step, Flush::Everything), ["A é\n b\n", "B\n c", "C hal"]);
        }
    }

    #[test]
    fn a_line_break_in_quotes_ends_no_row() {
        let text = "1;\"a\"\"\r\n\r\n\";x\r\n2;5\" disk\n\"\";3\n\"b\nc\";4";
        let rows = ["1;\"a\"\"\n\n\";x", "2;5\" disk", "\"\";3", "\"b\nc\";4"];
        for step in 1..=text.len() {
            assert_eq!(records(None, 0, text, step, Flush::Lines), rows[..3]);
            assert_eq!(records(None, 0, text, step, Flush::Everything), rows);
        }
    }

    #[test]
    fn a_long_line_is_cut_and_its_neighbours_are_whole() {
        let text = format!("a\nx{}\nb\n", "é".repeat(RECORD_BYTES_MAX));
        for (start, step) in [(None, 300_001), (Some("^."), 300_001), (None, usize::MAX)] {
            let records = records(start, 0, &text, step, Flush::Lines);
            assert_eq!(records.iter().map(String::len).collect::<Vec<_>>(), [1, RECORD_BYTES_MAX + 1, 1]);
        }
    }

    #[test]
    fn a_start_pattern_that_never_matches_loses_no_line() {
        let text = format!("{}\n", "x".repeat(999)).repeat(2_500);
        let records = records(Some("^never"), 0, &text, 100_000, Flush::Lines);
        assert_eq!((records.len(), records.join("\n") + "\n"), (3, text));
    }
}
