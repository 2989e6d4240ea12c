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
    let mut line = String::new();
    for character in text.chars() {
        if line.len() >= 980 {
            return line + "…";
        }
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}
