//! Findings about what the doctor could not examine.

use super::access::is_out_of_reach;
use super::{Finding, Step, Urgency};
use crate::Error;

/// It is a problem: what could not be checked is not known to be well.
pub fn finding(subject: &str, why: &str) -> Finding {
    Finding::new(
        Urgency::Soon,
        format!("{subject} could not be examined: {why}."),
        "This report may lack findings.".into(),
        vec![Step::run("Fix the other findings, and look again:", "braid doctor")],
    )
}

/// It is only a note if the cluster works, and has refused the question.
pub fn note(subject: &str, why: &str) -> Finding {
    let mut finding = finding(subject, why);
    finding.urgency = Urgency::Note;
    finding.steps.clear();
    finding
}

/// The finding or the note that fits the error.
pub fn from_error(subject: &str, error: &Error) -> Finding {
    let why = error.to_string();
    if is_out_of_reach(error) { note(subject, &why) } else { finding(subject, &why) }
}
