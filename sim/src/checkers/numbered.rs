//! Records that a producer numbers are stored once, in order, and when the cluster says that it has one, it has it. An earlier
//! run of the producer can't write any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Bounds, Checker, Violation};
use crate::history::{Attempt, Delivery, History, Note, Order, Put, SequenceNumber};

pub const CHECKER: Checker = Checker {
    name: "numbered",
    promise: "an exactly-once producer's records keep their order, and are there when the cluster said so",
    check,
};

/// With a shorter retention, records may be gone.
const RETENTION_MS: u64 = 3_600_000;

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let mut wrong = out_of_order(history);
    wrong.extend(missing(history, bounds));
    wrong.extend(haunted(history));
    wrong.extend(taken(history));
    wrong.extend(misjudged(history));
    wrong
}

/// Imports that took another input for the stored one, or the reverse: a bookmark was lost, or stored with the wrong record.
fn misjudged(history: &History) -> Vec<Violation> {
    let wrong = history.notes().filter_map(|(at, note)| match note {
        // A stream that was created again takes the records of fenced runs, which are not in the input.
        Note::InputMisjudged { stream, why } if history.deletions(stream).next().is_none() => {
            Some(Violation::new(CHECKER.name, format!("an import into {stream} {why}")).at(at))
        }
        _ => None,
    });
    wrong.collect()
}

/// Records whose numbers were used for others, as the cluster says. A producer repeats each record with its own number until it
/// knows the outcome, so only a later run can have used them.
fn taken(history: &History) -> Vec<Violation> {
    let late = |note: &Note| match note {
        Note::LockedOut { value, .. } => Some(*value),
        _ => None,
    };
    let late: BTreeSet<u64> = history.notes().filter_map(|(_, note)| late(note)).collect();
    let mut wrong = Vec::new();
    for (at, note) in history.notes() {
        let Note::NumberTaken { stream, value } = note else { continue };
        let attempts = &history.values[value].attempts;
        let is_replaced = attempts.iter().map(|it| history.sent(*it).0).any(|put| {
            let later = |it: &Put| match (it.call.order, put.call.order) {
                (Order::Pipeline(later), Order::Pipeline(run)) => later > run,
                _ => false,
            };
            history.puts.iter().any(|it| it.client == put.client && it.invoked < at && later(it))
        });
        if !is_replaced && !late.contains(value) && history.deletions(stream).next().is_none() {
            let what = format!("value {value} has a number of its own in {stream}, and the cluster says it was taken");
            wrong.push(told(history, attempts, Violation::new(CHECKER.name, what).at(at)));
        }
    }
    wrong
}

/// Records of a run that was locked out before it sent them.
fn haunted(history: &History) -> Vec<Violation> {
    let mut wrong = Vec::new();
    for (at, note) in history.notes() {
        let Note::LockedOut { stream, value } = note else { continue };
        let Some(known) = history.values.get(value) else { continue };
        let acked = known.attempts.iter().any(|attempt| history.acked_place(*attempt).is_some());
        // A stream that was created again knows no runs.
        if (acked || !known.places.is_empty()) && history.deletions(stream).next().is_none() {
            let what = format!("value {value} was sent to {stream} by a run that was locked out, and is there");
            wrong.push(told(history, &known.attempts, Violation::new(CHECKER.name, what).at(at)));
        }
    }
    wrong
}

/// A key's records are numbered by their client, from 0, and have the same order in the stream: also those whose outcome
/// their client doesn't know.
fn out_of_order(history: &History) -> Vec<Violation> {
    let mut keys: BTreeMap<_, Vec<(SequenceNumber, u64, u64)>> = BTreeMap::new();
    for (value, known) in &history.values {
        let ([first, ..], [place]) = (&known.attempts[..], &known.places[..]) else { continue };
        let (put, sent, _) = history.sent(*first);
        // In a stream that was created again, everything begins anew.
        if put.call.delivery == Delivery::ExactlyOnce && history.deletions(&put.call.stream).next().is_none() {
            let number = history.shards[&place.shard].places[&place.offset].seen.number;
            // One key may have several hash keys, each in another shard.
            keys.entry((&put.call.stream, put.client, &sent.key, sent.hash()))
                .or_default()
                .push((number, sent.n, *value));
        }
    }
    let mut wrong = Vec::new();
    for ((stream, client, key, _), mut records) in keys {
        records.sort_unstable();
        if let Some(pair) = records.windows(2).find(|pair| pair[0].1 >= pair[1].1) {
            let (before, after) = (pair[0].2, pair[1].2);
            let what = format!(
                "{client}'s value {before} is before {after} in {stream}, and was numbered after it, key {key}"
            );
            let tell = |value: u64| history.tell(history.values[&value].attempts[0]);
            wrong.push(Violation::new(CHECKER.name, what).because(tell(before)).because(tell(after)));
        }
    }
    wrong
}

/// Records that the cluster said it had, and that no complete final reading has found.
fn missing(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let passes = history.final_passes();
    let (mut complete, mut partial) = (BTreeSet::new(), BTreeSet::new());
    for pass in &passes {
        if pass.complete {
            complete.insert(&*pass.stream)
        } else {
            partial.insert(&*pass.stream)
        };
    }
    let mut wrong = Vec::new();
    for (at, note) in history.notes() {
        let Note::ToldStored { stream, value, made_from } = note else { continue };
        // An input that is trimmed before its interrupted batch is read again counts as processed, without a result.
        let lasts = |stream: &Arc<str>| bounds.retention_of(history, stream) >= RETENTION_MS;
        let kept = lasts(stream) && made_from.iter().all(lasts) && history.deletions(stream).next().is_none();
        let read = complete.contains(&**stream) && !partial.contains(&**stream);
        if kept && read && history.values[value].places.is_empty() {
            let what = format!("the cluster said that it has value {value} in {stream}, and it is nowhere");
            wrong.push(told(history, &history.values[value].attempts, Violation::new(CHECKER.name, what).at(at)));
        }
    }
    wrong
}

/// Adds all attempts to put a record.
fn told(history: &History, attempts: &[Attempt], violation: Violation) -> Violation {
    attempts.iter().fold(violation, |violation, attempt| violation.because(history.tell(*attempt)))
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;
    use crate::history::Note;

    #[test]
    fn a_repeated_record_that_is_there_twice_is_seen() {
        let script = Script::new(1);
        let first = script.send_numbered(None);
        let once = script.seen(&first.sent[0], 0);
        script.put_returned(&first, vec![Outcome::Unknown { why: "late".into() }]);
        let second = script.send_numbered(Some(first.sent.clone()));
        let twice = script.seen(&second.sent[0], 1);
        script.ack(&second, 1);
        only(&["sent"], script.finish(&[once, twice]));
    }

    #[test]
    fn a_repeated_record_may_be_acknowledged_where_it_is() {
        let script = Script::new(1);
        let first = script.send_numbered(None);
        let once = script.seen(&first.sent[0], 0);
        script.put_returned(&first, vec![Outcome::Unknown { why: "late".into() }]);
        let later = script.put(1);
        let second = script.send_numbered(Some(first.sent.clone()));
        script.ack(&second, 0);
        only(&[], script.finish(&[once, later]));
    }

    #[test]
    fn a_record_that_the_cluster_only_said_it_had_is_missed() {
        let script = Script::new(1);
        let open = script.send_numbered(None);
        script.put_returned(&open, vec![Outcome::Unknown { why: "late".into() }]);
        script.recorder.note(Note::ToldStored {
            stream: script.stream.clone(),
            value: open.sent[0].value,
            made_from: None,
        });
        only(&["numbered"], script.finish(&[]));
    }

    #[test]
    fn a_number_that_is_taken_without_another_run_is_seen() {
        let script = Script::new(1);
        let open = script.send_numbered(None);
        script.put_returned(&open, vec![Outcome::Unknown { why: "number taken".into() }]);
        script.recorder.note(Note::NumberTaken { stream: script.stream.clone(), value: open.sent[0].value });
        only(&["numbered"], script.finish(&[]));
    }

    #[test]
    fn a_misjudged_input_is_seen() {
        let script = Script::new(1);
        script.recorder.note(Note::InputMisjudged { stream: script.stream.clone(), why: "accepted an edit".into() });
        only(&["numbered"], script.finish(&[]));
    }

    #[test]
    fn a_record_of_an_old_run_is_seen() {
        let script = Script::new(1);
        let open = script.send_numbered(None);
        script.recorder.note(Note::LockedOut { stream: script.stream.clone(), value: open.sent[0].value });
        let seen = script.seen(&open.sent[0], 0);
        script.ack(&open, 0);
        only(&["numbered"], script.finish(&[seen]));
    }

    #[test]
    fn a_key_in_another_order_is_seen() {
        let script = Script::new(1);
        let (a, b) = (script.send_numbered(None), script.send_numbered(None));
        let (first, second) = (script.seen(&b.sent[0], 0), script.seen(&a.sent[0], 1));
        for open in [&a, &b] {
            script.put_returned(open, vec![Outcome::Unknown { why: "late".into() }]);
        }
        only(&["numbered"], script.finish(&[first, second]));
    }
}
