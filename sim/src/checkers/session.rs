//! A read returns everything that was acknowledged or read before it, through any node.
//!
//! GetRecords returns the shard's state at some moment after the call began: a page that ends before its limits reaches
//! the shard's end at that moment. A record that was read once stays readable until its retention is over.
//! Subscriptions don't promise a moment, but the records they returned must stay readable, too.

use braid_stream::limits::{GET_BYTES_MAX, GET_RECORDS_MAX, PARTITION_KEY_CHARS_MAX, RECORD_BYTES_MAX};

use super::begin::Begin;
use super::{Bounds, Checker, Violation};
use crate::history::{FinalPass, History, PageRead, Read, ReadKind, ShardView};

pub const CHECKER: Checker = Checker {
    name: "session",
    promise: "a read sees all that was acknowledged or read before it, through any node, and it stays",
    check,
};

/// Overhead counted for each record besides its bytes, with some reserve.
const RECORD_OVERHEAD: u64 = 128;

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    let mut wrong = Vec::new();
    for read in history.reads.iter().filter(|read| read.how == ReadKind::Poll) {
        if let (Some(view), Some(begin)) = (history.view(read.key.as_ref()), Begin::of(history, read)) {
            wrong.extend(behind_the_acknowledged(history, bounds, read, view, begin));
        }
    }
    for pass in history.final_passes().iter().filter(|pass| pass.complete) {
        wrong.extend(gone_again(history, bounds, pass));
    }
    wrong
}

/// A node ends a page after a second, or after half of the time that it has: clients give it at least 300 ms, and a little of
/// that is over when it begins (seed 488110448329).
const PAGE_NS: u64 = 100_000_000;

/// Whether one of its limits cut the page, or may have.
fn may_be_cut(page: &PageRead, bounds: &Bounds) -> bool {
    // A page also ends before a block that can't be downloaded. It must then say that more follows.
    if bounds.tiered && !page.page.records.is_empty() && page.page.behind_ms > 0 {
        return true;
    }
    if !page.page.records.is_empty() && page.returned.ns - page.invoked.ns >= PAGE_NS {
        return true;
    }
    let limit = if page.limit == 0 { GET_RECORDS_MAX } else { page.limit as usize };
    let bytes: u64 = page.page.records.iter().map(|seen| u64::from(seen.size) + RECORD_OVERHEAD).sum();
    let next = RECORD_BYTES_MAX + 4 * PARTITION_KEY_CHARS_MAX as u64 + RECORD_OVERHEAD;
    page.page.records.len() >= limit || bytes + next > GET_BYTES_MAX
}

fn behind_the_acknowledged(
    history: &History,
    bounds: &Bounds,
    read: &Read,
    view: &ShardView,
    begin: Begin,
) -> Option<Violation> {
    // The highest offset that the next record may have.
    let mut position = begin.most;
    for page in &read.pages {
        if let Some(last) = page.page.records.last() {
            position = Some(last.offset() + 1);
        }
        let Some(reached) = position.filter(|_| !may_be_cut(page, bounds)) else { continue };
        // Reads skip trimmed records silently.
        let trimmed = bounds.trimmed_by(history, &read.stream, view, page.returned);
        // A trim that overtakes a read in a former home ends its page. It must then say that more follows.
        if reached < trimmed && !page.page.records.is_empty() && page.page.behind_ms > 0 {
            continue;
        }
        let reached = reached.max(trimmed);
        let there = view.next_at_least(page.invoked);
        if reached < there {
            let what = format!(
                "{} gave {}/{} up to offset {reached}, but {} was acknowledged or read before it was asked",
                page.op,
                read.stream,
                read.shard,
                there - 1
            );
            let violation = Violation::new(CHECKER.name, what).at(page.returned);
            let asked =
                format!("{} asked {:?} at {}, limit {}: {}", page.op, page.via, page.invoked, page.limit, page.page);
            return Some(violation.because(asked).because(witness(history, view, there - 1)));
        }
    }
    None
}

/// The client that knew that `offset` exists.
fn witness(history: &History, view: &ShardView, offset: u64) -> String {
    let ack = view.acks.iter().find(|ack| ack.number.offset.0 == offset);
    let read = view.places.get(&offset).map(|it| format!("{} at {} read {}", it.op, it.at, it.seen));
    match (ack, read) {
        (Some(ack), Some(read)) => format!("{}; {read}", history.tell(ack.attempt)),
        (Some(ack), None) => history.tell(ack.attempt),
        (None, read) => read.unwrap_or_else(|| format!("offset {offset}")),
    }
}

/// Records that were read once and are missing at the end.
fn gone_again(history: &History, bounds: &Bounds, pass: &FinalPass<'_>) -> Vec<Violation> {
    let Some(view) = history.view(pass.key.as_ref()) else { return Vec::new() };
    let trimmed = bounds.trimmed_by(history, &pass.stream, view, pass.at);
    let gone =
        view.places.range(trimmed..).filter(|(offset, it)| it.at < pass.at && !pass.records.contains_key(offset));
    gone.map(|(offset, it)| {
        let what = format!(
            "offset {offset} of {}/{} was read, and is not there in final reading {}",
            pass.stream, pass.shard, pass.pass
        );
        Violation::new(CHECKER.name, what).at(pass.at).because(format!("{} at {} read {}", it.op, it.at, it.seen))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;

    #[test]
    fn a_read_behind_an_acknowledgement_is_seen() {
        let script = Script::new(1);
        let records = script.puts(2);
        let iterator = script.iterator(IteratorKind::TrimHorizon);
        script.page(iterator, 10, &records[..1]);
        only(&["session"], script.finish(&records));

        let script = Script::new(1);
        let records = script.puts(2);
        let iterator = script.iterator(IteratorKind::TrimHorizon);
        script.page(iterator, 1, &records[..1]);
        only(&[], script.finish(&records));
    }

    #[test]
    fn a_read_behind_an_earlier_read_is_seen() {
        let script = Script::new(1);
        let open = script.send("k", 0);
        let seen = script.seen(&open.sent[0], 0);
        let [a, b] = [(); 2].map(|()| script.iterator(IteratorKind::TrimHorizon));
        script.page(a, 10, std::slice::from_ref(&seen));
        script.page(b, 10, &[]);
        only(&["session"], script.finish(&[seen]));
    }

    #[test]
    fn a_record_that_was_read_and_is_gone_is_seen() {
        let script = Script::new(1);
        let open = script.send("k", 0);
        let seen = script.seen(&open.sent[0], 0);
        let iterator = script.iterator(IteratorKind::TrimHorizon);
        script.page(iterator, 10, &[seen]);
        only(&["session"], script.finish(&[]));
    }
}
