//! Of two live members with one name, the newer one fences the older one, and never the reverse.

use super::{Bounds, Checker, Violation};
use crate::history::{History, Note};

pub const CHECKER: Checker = Checker {
    name: "fencing",
    promise: "of two members with one name, the older one stops within its session, and the newer one is never fenced",
    check,
};

pub fn check(history: &History, _: &Bounds) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, note) in history.notes() {
        let what = match note {
            Note::MemberReplaced { member, older, newer, .. } if newer <= older => {
                format!("member {member} got incarnation {newer} after {older}")
            }
            // A stream that is created again has a new group, which the older process may join first.
            Note::MemberReplaced { stream, member, older, older_served: true, .. }
                if history.deletions(stream).next().is_none() =>
            {
                format!("incarnation {older} of member {member} still reads {stream} a session after it was replaced")
            }
            Note::NewestFenced { stream, client } => {
                format!("{client} is fenced in {stream}, but no newer process has its name")
            }
            _ => continue,
        };
        violations.push(Violation::new(CHECKER.name, what).at(at));
    }
    violations
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;

    #[test]
    fn an_older_member_that_goes_on_or_a_newer_one_that_stops_is_seen() {
        for (newer, older_served, wrong) in [(8, false, false), (8, true, true), (7, false, true)] {
            let script = Script::new(1);
            let (stream, member) = (script.stream.clone(), "m".to_owned());
            script.recorder.note(Note::MemberReplaced { stream, member, older: 7, newer, older_served });
            only(if wrong { &["fencing"] } else { &[] }, script.finish(&[]));
        }
        let script = Script::new(1);
        script.recorder.note(Note::NewestFenced { stream: script.stream.clone(), client: ClientId(3) });
        only(&["fencing"], script.finish(&[]));
    }
}
