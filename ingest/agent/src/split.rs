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
const LINE_BYTES_MAX: usize = RECORD_BYTES_MAX + 8;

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
    pub fn split(
        &self,
        bytes: &[u8],
        progress: &mut Progress,
        flush: Flush,
        emit: &mut impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> usize {
        // The open record is bytes[start..end].
        let (mut start, mut end) = (0, 0);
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
                if emit(&self.text(&bytes[start..end])).is_break() {
                    return end;
                }
                start = end;
                continue;
            }
            end += line.len();
            if std::mem::replace(&mut progress.is_mid_line, !is_whole) || self.is_header(progress) {
                start = end;
            } else if self.start.is_none() || line.len() > RECORD_BYTES_MAX {
                if emit(&self.text(&bytes[start..end])).is_break() {
                    return end;
                }
                start = end;
            }
        }
        if start < end && flush != Flush::Nothing {
            let _ = emit(&self.text(&bytes[start..end])); // it is the last one anyway
            return end;
        }
        start
    }

    fn starts_record(&self, line: &[u8]) -> bool {
        match &self.start {
            None => true,
            Some(StartPattern::Java(start)) => {
                start.is_match(&String::from_utf8_lossy(line.strip_prefix(BOM).unwrap_or(line)))
            }
            Some(StartPattern::Rust(start)) => start.is_match(trim(line)),
        }
    }

    /// Counts a line.
    fn is_header(&self, progress: &mut Progress) -> bool {
        progress.is_past_header |= progress.header_lines >= self.header_lines;
        progress.header_lines += u32::from(!progress.is_past_header);
        !progress.is_past_header
    }

    fn text<'a>(&self, record: &'a [u8]) -> Cow<'a, [u8]> {
        let mut text = trim(record);
        if text.len() > RECORD_BYTES_MAX {
            let end = (RECORD_BYTES_MAX..text.len()).take(4).find(|&index| text[index] & 0xc0 != 0x80);
            text = &text[..end.unwrap_or(RECORD_BYTES_MAX)];
        }
        if self.start.is_none() || memchr::memchr(b'\r', text).is_none() {
            return text.into();
        }
        text.split(|byte| *byte == b'\n').map(trim).collect::<Vec<_>>().join(&b'\n').into()
    }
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

    /// Offers `step` more bytes at a time, and flushes at the end.
    fn records(start: Option<&str>, header_lines: u32, text: &str, step: usize, flush: Flush) -> Vec<String> {
        let start = start.map(|start| StartPattern::Java(regex::Regex::new(start).unwrap()));
        let splitter = Splitter { start, header_lines };
        let (mut records, mut progress, mut offset) = (Vec::new(), Progress::default(), 0);
        let mut emit = |text: &[u8]| {
            records.push(String::from_utf8(text.to_vec()).unwrap());
            ControlFlow::Continue(())
        };
        for end in (0..text.len()).step_by(step) {
            offset += splitter.split(&text.as_bytes()[offset..end], &mut progress, Flush::Nothing, &mut emit);
        }
        splitter.split(&text.as_bytes()[offset..], &mut progress, flush, &mut emit);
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
