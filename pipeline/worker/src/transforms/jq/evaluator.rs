//! Runs a user's program on one record at a time, and fails a record that libjq would change without an error.

use std::ffi::CString;

use braid_stream::limits::RECORD_BYTES_CEILING;
use serde_json::value::RawValue;

use super::library::{Library, Program};
use super::prelude;

const OUTPUTS_MAX: usize = 10_000;

/// What libjq prints for bytes that are not UTF-8 and for half a surrogate pair; and for an infinite number.
const SUBSTITUTES: [&str; 2] = ["\u{fffd}", "1.7976931348623157e+308"];
/// What it prints for values that are nested too deeply, and for a number too close to zero.
const OMISSIONS: [&str; 2] = ["<skipped: too deep>", "0E-1147483646"];

pub struct Evaluator<'a> {
    library: &'a Library,
    program: Program<'a>,
    raw_strings: bool,
}

impl<'a> Evaluator<'a> {
    pub fn compile(library: &'a Library, program: &str, raw_strings: bool) -> Result<Evaluator<'a>, String> {
        let prelude = prelude::for_program(program);
        let source = CString::new(format!("{prelude}{program}")).map_err(|_| "the program has a NUL character")?;
        let program = library.compile(&source).map_err(|message| compile_error(&message, prelude.len()))?;
        Ok(Evaluator { library, program, raw_strings })
    }

    pub fn evaluate(&mut self, record: &[u8], variables: Option<&[u8]>) -> Result<Vec<Vec<u8>>, String> {
        let malformed = serde_json::from_slice::<&RawValue>(record).err().map(|error| error.to_string());
        let input = self.library.parse(record);
        let input = input.map_err(|error| format!("the record is not JSON: {}", malformed.clone().unwrap_or(error)))?;
        self.program.start(match variables {
            Some(variables) => input.pair(self.library.parse(variables)?),
            None => input,
        });
        let (mut outputs, mut bytes) = (Vec::new(), 0);
        while let Some(value) = self.program.next_output()? {
            let output = if self.raw_strings { value.into_text() } else { value.into_json() };
            bytes += output.len() as u64;
            if outputs.len() == OUTPUTS_MAX || bytes > RECORD_BYTES_CEILING {
                return Err(format!(
                    "a record may have {OUTPUTS_MAX} outputs, with {RECORD_BYTES_CEILING} bytes in all"
                ));
            }
            outputs.push(output);
        }
        match alteration(record, malformed, &outputs) {
            Some(cause) => Err(format!("jq would change a value of the record: {cause}")),
            None => Ok(outputs),
        }
    }
}

/// libjq reads more than JSON, such as `NaN`. That does no harm if the program leaves those values out.
fn alteration(record: &[u8], malformed: Option<String>, outputs: &[Vec<u8>]) -> Option<String> {
    let outputs: Vec<_> = outputs.iter().map(|output| String::from_utf8_lossy(output)).collect();
    let printed = |text: &str| outputs.iter().any(|output| output.contains(text));
    if OMISSIONS.into_iter().any(|text| printed(text) && !String::from_utf8_lossy(record).contains(text)) {
        return Some("it is nested too deeply, or is a number out of range".to_owned());
    }
    let substituted = SUBSTITUTES.into_iter().any(printed);
    match malformed {
        Some(error) => (substituted || printed("null")).then(|| format!("it is not JSON: {error}")),
        // Unlike the first parse, this one decodes strings and numbers.
        None if substituted => serde_json::from_slice::<serde_json::Value>(record).err().map(|error| error.to_string()),
        None => None,
    }
}

/// Shortens `jq: error: CAUSE at <top-level>, line 1, column 9:\nSOURCE`, and discounts the prelude.
fn compile_error(message: &str, prelude_bytes: usize) -> String {
    let message = message.trim_start_matches("jq: error: ");
    let Some((cause, rest)) = message.split_once(" at <top-level>, ") else { return message.to_owned() };
    if ["import", "include", "module"].iter().any(|keyword| cause.contains(&format!("unexpected {keyword}"))) {
        return "modules and data can't be imported".to_owned();
    }
    let position = rest.split(':').next().unwrap_or_default();
    match position.strip_prefix("line 1, column ").and_then(|column| column.parse::<usize>().ok()) {
        Some(column) => format!("{cause} at line 1, column {}", column.saturating_sub(prelude_bytes).max(1)),
        None => format!("{cause} at {position}"),
    }
}
