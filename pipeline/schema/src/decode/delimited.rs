//! Delimited text, quoted as in RFC 4180.

use std::cell::RefCell;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

thread_local! {
    /// Building a reader's automaton takes far longer than reading a line.
    static READER: RefCell<(u8, Reader)> = RefCell::new((b',', Reader::new()));
}

/// The lines that are not empty. A quoted line break ends none.
pub fn lines(data: &[u8], delimiter: u8) -> Vec<&[u8]> {
    let (mut lines, mut start) = (Vec::new(), 0);
    scan(data, delimiter, |_, line_end| {
        lines.extend(line_end.map(|end| &data[std::mem::replace(&mut start, end)..end]));
    });
    lines.push(&data[start..]);
    lines.retain(|line| line.iter().any(|byte| !b"\r\n".contains(byte)));
    lines
}

/// The values of one line.
pub fn values(line: &str, delimiter: u8) -> Result<Vec<String>, String> {
    let (mut values, mut lines) = (Vec::new(), 0);
    scan(format!("{line}\n").as_bytes(), delimiter, |value, line_end| {
        values.push(String::from_utf8_lossy(value).into_owned());
        lines += usize::from(line_end.is_some());
    });
    match lines {
        1 => Ok(values),
        0 if line.contains('"') => Err("a quote is never closed".into()),
        _ => Err(format!("the text has {lines} lines, not one")),
    }
}

/// Visits each complete value, with the end of its line if it is the last.
fn scan(data: &[u8], delimiter: u8, mut visit: impl FnMut(&[u8], Option<usize>)) {
    READER.with_borrow_mut(|(known, reader)| {
        if std::mem::replace(known, delimiter) != delimiter {
            *reader = ReaderBuilder::new().delimiter(delimiter).build();
        }
        reader.reset();
        let (mut value, mut position) = (vec![0; data.len()], 0);
        while position < data.len() {
            let (result, read, written) = reader.read_field(&data[position..], &mut value);
            position += read;
            let ReadFieldResult::Field { record_end } = result else { break };
            visit(&value[..written], record_end.then_some(position));
        }
    });
}
