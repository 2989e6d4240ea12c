//! A lease in a table is taken by one client at a time, and nobody sees an older state than somebody saw before.
//!
//! The table also keeps its tags and its transactions' tokens. A lease that expires too early shows as a counter that goes back.
//! The devices' budget holds its own number of tables in each group, and leaves the leases theirs.

use std::collections::BTreeMap;

use braid_stream::limits::{TABLE_TOKEN_VALID_MS, TABLES_MAX, TABLES_SHARE};

use super::{Bounds, Checker, Violation};
use crate::history::{At, ClientId, History, Note, Ns};

pub const CHECKER: Checker =
    Checker { name: "leased", promise: "a conditional write is made once, and reads never go back", check };

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let mut wrong = Vec::new();
    let mut taken: BTreeMap<u64, (At, ClientId)> = BTreeMap::new();
    // The newest counter that was known at each moment. Notes are in the order of time.
    let mut known: Vec<(Ns, u64)> = vec![(0, 0)];
    for (at, note) in history.notes() {
        let (began_ns, seen, now) = match *note {
            Note::LeaseSeen { began_ns, counter, .. } => (began_ns, counter, counter),
            Note::LeaseTaken { client, began_ns, counter } => {
                if let Some((before, other)) = taken.insert(counter, (at, client)) {
                    let what = format!("{client} has taken the lease from counter {counter}, as {other} had");
                    wrong
                        .push(Violation::new(CHECKER.name, what).at(at).because(format!("the first time at {before}")));
                }
                (began_ns, counter, counter + 1)
            }
            // A jump of the cluster's clock may end a token's validity between two calls.
            Note::LeaseRetryRefused { .. } if bounds.ahead_ms + bounds.behind_ms > TABLE_TOKEN_VALID_MS / 2 => continue,
            Note::DevicesFull { tables, has_room: true, .. } if tables >= TABLES_MAX / TABLES_SHARE => continue,
            Note::LeaseRetryRefused { .. } | Note::TableTagSeen { found: false, .. } | Note::DevicesFull { .. } => {
                wrong.push(Violation::new(CHECKER.name, note.to_string()).at(at));
                continue;
            }
            _ => continue,
        };
        // What was known before this call began.
        let (since, least) = known[known.partition_point(|(known_ns, _)| *known_ns < began_ns).max(1) - 1];
        if seen < least {
            let what = format!("the lease had counter {seen} after it had {least}");
            wrong.push(
                Violation::new(CHECKER.name, what).at(at).because(format!("known since {} ms", since / 1_000_000)),
            );
        }
        let newest = known.last().map_or(0, |it| it.1);
        if now > newest {
            known.push((at.ns, now));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;
    use crate::history::{ClientId, Note};

    /// Each step: whether it takes the lease, the counter, and how many steps before its end it began.
    fn steps(steps: &[(bool, u64, u64)]) -> Script {
        let script = Script::new(1);
        for &(takes, counter, earlier) in steps {
            script.tick(10);
            let began_ns = script.recorder.now_ns().saturating_sub(earlier * 10_000_000 + 1_000_000);
            let client = ClientId(1);
            script.recorder.note(match takes {
                true => Note::LeaseTaken { client, began_ns, counter },
                false => Note::LeaseSeen { client, began_ns, counter },
            });
        }
        script
    }

    #[test]
    fn tags_tokens_and_budgets_are_kept() {
        let check = |note| {
            let script = Script::new(1);
            script.recorder.note(note);
            script.check()
        };
        let client = ClientId(1);
        only(&[], check(Note::TableTagSeen { client, found: true }));
        only(&["leased"], check(Note::TableTagSeen { client, found: false }));
        only(&["leased"], check(Note::LeaseRetryRefused { client, counter: 1 }));
        only(&[], check(Note::DevicesFull { client, tables: 500, has_room: true }));
        only(&["leased"], check(Note::DevicesFull { client, tables: 500, has_room: false }));
        only(&["leased"], check(Note::DevicesFull { client, tables: 499, has_room: true }));
    }

    #[test]
    fn a_lease_is_taken_once_and_never_goes_back() {
        only(&[], steps(&[(false, 0, 0), (true, 0, 0), (false, 1, 0), (true, 1, 0), (false, 2, 0)]).check());
        only(&["leased"], steps(&[(true, 0, 0), (true, 0, 1)]).check());
        only(&["leased"], steps(&[(true, 0, 0), (false, 0, 0)]).check());
        only(&[], steps(&[(true, 0, 0), (false, 0, 1)]).check());
    }
}
