//! The worker's one error: a reason to wait.

use std::error::Error;
use std::fmt::Write;

/// Why a batch can't be written now. It is never a record's fault, so nothing is dropped: the runner reports the text,
/// waits, and starts the batch again. The text names the cause, and never holds a secret or a record's data.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Stall(pub String);

impl Stall {
    /// `action`, followed by the error and its sources.
    pub fn caused_by(action: impl Into<String>, error: &dyn Error) -> Stall {
        let mut text = action.into();
        for cause in std::iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                write!(text, ": {cause}").expect("a string takes any text");
            }
        }
        Stall(text)
    }
}

impl From<braid_client::Error> for Stall {
    fn from(error: braid_client::Error) -> Stall {
        Stall(error.to_string())
    }
}

impl From<braid_pipeline::SpecError> for Stall {
    fn from(error: braid_pipeline::SpecError) -> Stall {
        Stall(error.to_string())
    }
}

/// Makes a text that a destination or a user has written fit for a log or a report: one line of under 1,000 bytes.
pub fn printable(text: &str) -> String {
    one_line(text, 990)
}

/// One line without control characters. An ellipsis replaces what exceeds `bytes_max`.
pub fn one_line(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for character in text.chars() {
        let end = line.len();
        if character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
        if line.len() > bytes_max {
            line.replace_range(end.., "…");
            break;
        }
    }
    line
}
