//! A record per line.
//!
//! Lines end with LF or CRLF. A lone CR ends lines only in an input without any LF: in a log it redraws a progress bar.

use std::io::{BufRead, Cursor, Read};

use braid_env::text::BOM;
use braid_stream::limits::RECORD_BYTES_CEILING;

use super::{Row, Sink, Text, TextOptions, malformed, too_long, unreadable};
use crate::exit::Failure;

/// The longest record, and CRLF.
const LINE_BYTES_MAX: u64 = RECORD_BYTES_CEILING + 2;

/// Returns notes for the user.
pub(super) fn read(mut text: Text<'_>, options: &TextOptions, sink: Sink<'_, Row>) -> Result<Vec<String>, Failure> {
    let (mut terminator, mut blank, mut first_binary, mut notes) = (b'\n', 0u64, None, Vec::new());
    for line in 1.. {
        let mut data = read_line(&mut text, terminator, line)?;
        if line == 1 && !options.raw && !options.growing && !data.ends_with(b"\n") && data.contains(&b'\r') {
            (terminator, text) = (b'\r', Box::new(Cursor::new(data).chain(text)));
            data = read_line(&mut text, terminator, line)?;
        }
        if data.is_empty() {
            break;
        }
        let is_complete = data.pop_if(|last| *last == terminator).is_some();
        if data.len() as u64 == LINE_BYTES_MAX {
            let hint = "--chunk-bytes 512KiB cuts a --file into pieces; --format json reads the elements of an array.";
            return Err(too_long(format_args!("line {line}")).hint(hint));
        }
        if !is_complete && options.growing {
            notes.push(format!("Line {line} is unfinished, and is left for the next run."));
            break;
        }
        if !options.raw {
            strip(&mut data);
            first_binary = first_binary.or_else(|| str::from_utf8(&data).is_err().then_some(line));
        }
        if !options.raw && data.trim_ascii().is_empty() {
            blank += 1;
        } else {
            if line == blank + 1 && options.format.is_none() && !options.raw && !options.growing {
                notes.extend(check_first_line(data.trim_ascii(), line)?);
            }
            sink(Row { position: line, line, data })?;
        }
        // If the file has grown meanwhile, the rest of this line must not become a record.
        if !is_complete {
            break;
        }
    }
    notes.extend((blank > 0).then(|| format!("Blank lines skipped: {blank}. --raw keeps them.")));
    notes.extend(
        first_binary.map(|line| format!("Line {line} is not UTF-8; its bytes are kept. --encoding converts text.")),
    );
    Ok(notes)
}

/// JSON that is spread over lines would be stored in fragments. A log may begin in the middle of an object, so only an
/// array is refused.
fn check_first_line(data: &[u8], line: u64) -> Result<Option<String>, Failure> {
    let elements = data.strip_prefix(b"[").map(<[u8]>::trim_ascii_start);
    if let Some([] | [b'{'] | [b'{', .., b',' | b'{' | b'[']) = elements {
        let hint = "--format json puts each element; --format lines puts each line.";
        return Err(
            malformed(format_args!("line {line}"), "a JSON array starts here, and spans several lines").hint(hint)
        );
    }
    let note = "warning: the input looks like JSON that spans lines, but each line became a record. See --format json.";
    Ok((data == b"{").then(|| note.to_owned()))
}

fn read_line(text: &mut Text<'_>, terminator: u8, line: u64) -> Result<Vec<u8>, Failure> {
    let mut data = Vec::new();
    text.take(LINE_BYTES_MAX).read_until(terminator, &mut data).map_err(|e| unreadable(line, &e))?;
    Ok(data)
}

/// Removes trailing carriage returns, and the byte order mark that concatenated files have in the middle.
fn strip(line: &mut Vec<u8>) {
    while line.pop_if(|last| *last == b'\r').is_some() {}
    if line.starts_with(BOM) {
        line.drain(..BOM.len());
    }
}
