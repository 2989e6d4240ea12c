//! Every answer is one that the contract allows: well-formed, and never INTERNAL.
//!
//! A node may report damaged bytes only in a run that damages some. The clients poll only with iterators that the cluster has
//! issued, so no node may call their position invalid, however far behind its replica is.

use std::collections::BTreeSet;

use super::{Bounds, Checker, Violation};
use crate::history::{Call, Failed, History, Note, Outcome, Reason, Returned, What};

pub const CHECKER: Checker = Checker {
    name: "answers",
    promise: "no answer is malformed, and none says INTERNAL, or DAMAGED without damage",
    check,
};

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let fault = |reason: Reason| reason == Reason::Internal || (reason == Reason::Damaged && !bounds.damaged);
    let mut wrong = Vec::new();
    let mut polls = BTreeSet::new();
    for event in &history.events {
        let what = match &event.what {
            What::Invoked { op, call: Call::Records { .. }, .. } => {
                polls.insert(*op);
                continue;
            }
            What::Returned { op, with: Returned::Failed(Failed { reason: Reason::InvalidArgument, why, .. }) }
                if polls.contains(op) =>
            {
                format!("{op} polled with the cluster's own iterator, and was refused: {why}")
            }
            What::Note(Note::Malformed { op, why }) => format!("{op} was answered with nonsense: {why}"),
            What::Returned { op, with: Returned::Failed(Failed { reason, why, .. }) } if fault(*reason) => {
                format!("{op} was answered {}: {why}", reason.as_str_name())
            }
            What::Returned { op, with: Returned::Put(outcomes) } => {
                let refused = outcomes.iter().find_map(|outcome| match outcome {
                    Outcome::Refused { reason } if fault(*reason) => Some(reason.as_str_name()),
                    _ => None,
                });
                let Some(reason) = refused else { continue };
                format!("a record of {op} was refused {reason}")
            }
            _ => continue,
        };
        wrong.push(Violation::new(CHECKER.name, what).at(event.at));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;

    #[test]
    fn nonsense_and_faults_of_ours_are_seen() {
        let script = Script::new(1);
        let failed = |reason| Returned::Failed(Failed { refused: true, reason, shard: None, why: "x".into() });
        script.admin(Admin::ListStreams, failed(Reason::NoLeader));
        only(&[], script.check());
        for reason in [Reason::Internal, Reason::Damaged] {
            let script = Script::new(1);
            script.admin(Admin::ListStreams, failed(reason));
            only(&["answers"], script.check());
        }
        let mut script = Script::new(1);
        script.bounds.damaged = true;
        script.admin(Admin::ListStreams, failed(Reason::Damaged));
        only(&[], script.check());
        let script = Script::new(1);
        script.recorder.note(Note::Malformed { op: OpId(1), why: "not a number".into() });
        only(&["answers"], script.check());
    }
}
