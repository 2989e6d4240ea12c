//! What the doctor reports. The JSON keys are those of `braid doctor -o json`.

use serde::Serialize;
use ts_rs::TS;

use super::access::is_out_of_reach;
use crate::Error;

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
    /// Whether it is more than a note.
    pub fn is_problem(&self) -> bool {
        self.urgency < Urgency::Note
    }

    /// It is a problem: what could not be checked is not known to be well.
    pub(super) fn unexamined(subject: &str, why: &str) -> Finding {
        Finding {
            urgency: Urgency::Soon,
            summary: format!("{subject} could not be examined: {why}."),
            impact: "This report may lack findings.".into(),
            steps: vec![Step::run("Fix the other findings, and look again:", "braid doctor")],
        }
    }

    /// The same after an error. It is only a note if the cluster works, and has refused the question.
    pub(super) fn from_error(subject: &str, error: &Error) -> Finding {
        let finding = Finding::unexamined(subject, &error.to_string());
        if is_out_of_reach(error) { Finding { urgency: Urgency::Note, steps: Vec::new(), ..finding } } else { finding }
    }
}

impl Step {
    pub(super) fn manual(instruction: impl Into<String>) -> Step {
        Step { instruction: instruction.into(), command: None }
    }

    pub(super) fn run(instruction: impl Into<String>, command: impl Into<String>) -> Step {
        Step { instruction: instruction.into(), command: Some(command.into()) }
    }
}
