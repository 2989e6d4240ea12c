//! What the doctor reports. The JSON keys are those of `braid doctor -o json`.

use serde::Serialize;
use ts_rs::TS;

/// Something that an operator should know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, TS)]
#[non_exhaustive]
pub struct Finding {
    pub urgency: Urgency,
    /// What is wrong, with the values.
    #[serde(rename = "what")]
    pub summary: String,
    /// What it means for records.
    #[serde(rename = "means")]
    pub impact: String,
    /// What fixes it, in this order.
    #[serde(rename = "mend")]
    pub steps: Vec<Step>,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum Urgency {
    /// Some records can't be written or read now, or a promise to clients is broken.
    Now,
    /// Records are written and read. One more failure, or some time, may change that.
    Soon,
    /// Nothing is wrong. There is a step that an operator may have forgotten.
    Note,
}

/// One step of a fix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, TS)]
#[non_exhaustive]
pub struct Step {
    #[serde(rename = "say")]
    pub instruction: String,
    /// For a shell.
    pub command: Option<String>,
}

impl Finding {
    pub fn new(urgency: Urgency, summary: String, impact: String, steps: Vec<Step>) -> Finding {
        Finding { urgency, summary, impact, steps }
    }

    /// Whether it is more than a note.
    pub fn is_problem(&self) -> bool {
        self.urgency < Urgency::Note
    }
}

impl Step {
    /// A step without a command.
    pub fn manual(instruction: impl Into<String>) -> Step {
        Step { instruction: instruction.into(), command: None }
    }

    pub fn run(instruction: impl Into<String>, command: impl Into<String>) -> Step {
        Step { instruction: instruction.into(), command: Some(command.into()) }
    }
}
