//! Compares what writers were told with the final logs: durability and order.

use super::ledger::Ledger;
use super::{Anomaly, Findings};
use crate::harness::history::{Action, History, Op, Seen, Shard, Stored};
use crate::harness::record::RecordId;

pub(super) fn check(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    for (id, fate) in ledger.acknowledged() {
        if let (None, Some(op)) = (fate.found, fate.acknowledged) {
            findings.add(
                Anomaly::Lost,
                format_args!("{id} is not in stream {}, but was acknowledged in {op}", fate.stream),
            );
        }
    }
    positions(history, ledger, findings);
    key_order(history, ledger, findings);
    for (shard, log) in &ledger.logs {
        real_time_order(*shard, log, ledger, findings);
    }
}

fn positions(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    for op in &history.ops {
        let Action::Append { first, results, .. } = &op.action else { continue };
        for (nth, result) in results.iter().enumerate() {
            let id = first.plus(nth);
            if let Stored::At(promised) = *result
                && let Some(found) = ledger.fate(id).and_then(|fate| fate.found)
                && found != promised
            {
                findings.add(Anomaly::Misplaced, format_args!("{id} is at {found}, but {op} said {promised}"));
            }
        }
    }
}

/// A sequential writer's acknowledged records keep their order, also from a shard to its children. A record of unknown
/// outcome may commit after later ones.
fn key_order(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    let mut previous = None;
    for (id, fate) in ledger.acknowledged().filter(|(id, _)| history.writers[id.writer as usize].sequential) {
        let Some(found) = fate.found else { continue };
        if let Some((earlier, position)) = previous.replace((id, found))
            && earlier.writer == id.writer
            && position > found
        {
            findings.add(Anomaly::KeyOrder, format_args!("{id} is at {found}, before {earlier} at {position}"));
        }
    }
}

/// If one append completed before another was invoked, its records come first. Arrival times never go back.
fn real_time_order(shard: Shard, log: &[Seen], ledger: &Ledger<'_>, findings: &mut Findings) {
    let mut latest: Option<(RecordId, &Op)> = None;
    for record in log {
        let (id, Some(fate)) = (record.id, ledger.fate(record.id)) else { continue };
        if let (Some((before, sent)), Some(acknowledged)) = (latest, fate.acknowledged)
            && acknowledged.completed < sent.invoked
        {
            let example = format_args!("in {shard}, {id} from {acknowledged} follows {before} from {sent}");
            findings.add(Anomaly::RealTimeOrder, example);
        }
        if latest.is_none_or(|(_, sent)| sent.invoked < fate.sent.invoked) {
            latest = Some((id, fate.sent));
        }
    }
    for pair in log.windows(2).filter(|pair| pair[0].arrival_ms > pair[1].arrival_ms) {
        let (back_ms, offset) = (pair[0].arrival_ms - pair[1].arrival_ms, pair[1].offset);
        findings.add(Anomaly::RealTimeOrder, format_args!("in {shard}, time goes back by {back_ms} ms at {offset}"));
    }
}
