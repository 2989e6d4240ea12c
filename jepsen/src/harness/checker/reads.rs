//! Compares what readers, consumer groups and deliveries got with the final logs.

use std::collections::{BTreeMap, HashSet};

use super::ledger::Ledger;
use super::{Anomaly, Findings};
use crate::harness::history::{Action, History, Op, Outcome, Seen, Shard, Start, Stored, Time};
use crate::harness::record::RecordId;
use crate::harness::workload::Workload;

pub(super) fn check(history: &History, ledger: &Ledger<'_>, findings: &mut Findings) {
    let committed = Committed::new(history, ledger);
    // For each shard, the number of records that the consumer group has processed.
    let mut processed: BTreeMap<Shard, u64> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.outcome == Outcome::Ok) {
        match &op.action {
            Action::Read { shard, start, records } => {
                let log = ledger.log(*shard);
                let first = match *start {
                    Start::Offset(offset) => offset,
                    Start::Timestamp(ms) => log.partition_point(|record| record.arrival_ms < ms) as u64,
                };
                compare(op, *shard, first, records, log, findings);
                if records.is_empty() {
                    committed.check_end(op, *shard, first, Anomaly::StaleRead, findings);
                }
            }
            Action::FinalRead { shard, records } => {
                compare(op, *shard, 0, records, ledger.log(*shard), findings);
                committed.check_end(op, *shard, records.len() as u64, Anomaly::Divergence, findings);
            }
            Action::Consume { shard, records } => {
                // A new owner may go back to the last commit, but never skip ahead.
                let processed = processed.entry(*shard).or_default();
                let first = records.first().map_or(0, |record| record.offset.min(*processed));
                compare(op, *shard, first, records, ledger.log(*shard), findings);
                *processed = records.last().map_or(0, |record| record.offset + 1).max(*processed);
            }
            Action::Delivered { records } => delivered_exactly_once(records, ledger, findings),
            _ => {}
        }
    }
    for (id, fate) in ledger.acknowledged().filter(|(_, fate)| fate.stream == Workload::Groups) {
        if let Some(found) = fate.found
            && processed.get(&Shard { stream: fate.stream, id: found.shard }).is_none_or(|end| *end <= found.offset)
        {
            findings.add(Anomaly::Unprocessed, format_args!("no member of the group got {id} at {found}"));
        }
    }
}

/// `records` must be the part of `log` that begins at `first`.
fn compare(op: &Op, shard: Shard, first: u64, records: &[Seen], log: &[Seen], findings: &mut Findings) {
    if let Some((due, record)) = (first..).zip(records).find(|(due, record)| record.offset != *due) {
        let offset = record.offset;
        return findings.add(Anomaly::Gap, format_args!("{op} got offset {offset} of {shard} instead of {due}"));
    }
    for record @ Seen { offset, id, .. } in records {
        match log.get(*offset as usize) {
            Some(kept) if kept == record => {}
            Some(Seen { id: kept, arrival_ms, .. }) => findings.add(
                Anomaly::Divergence,
                format_args!(
                    "at offset {offset} of {shard}, {op} got {id} (arrival {}), but a final read got {kept} \
                     (arrival {arrival_ms})",
                    record.arrival_ms
                ),
            ),
            None => findings.add(Anomaly::Lost, format_args!("{shard} ends before {offset}, where {op} got {id}")),
        }
    }
}

/// For each offset of each shard, the first time at which a client knew that it, or a later offset, was committed.
struct Committed(BTreeMap<Shard, Vec<Time>>);

impl Committed {
    fn new(history: &History, ledger: &Ledger<'_>) -> Committed {
        let mut times: BTreeMap<Shard, Vec<Time>> =
            ledger.logs.iter().map(|(shard, log)| (*shard, vec![Time::MAX; log.len()])).collect();
        let mut learn = |shard: Shard, offset: u64, at: Time| {
            if let Some(time) = times.get_mut(&shard).and_then(|times| times.get_mut(offset as usize)) {
                *time = at.min(*time);
            }
        };
        for op in &history.ops {
            match &op.action {
                Action::Append { stream, results, .. } => {
                    for result in results {
                        if let Stored::At(position) = result {
                            learn(Shard { stream: *stream, id: position.shard }, position.offset, op.completed);
                        }
                    }
                }
                Action::Read { shard, records, .. }
                | Action::FinalRead { shard, records }
                | Action::Consume { shard, records } => {
                    if let Some(last) = records.last() {
                        learn(*shard, last.offset, op.completed);
                    }
                }
                _ => {}
            }
        }
        for times in times.values_mut() {
            for offset in (1..times.len()).rev() {
                times[offset - 1] = times[offset - 1].min(times[offset]);
            }
        }
        Committed(times)
    }

    /// `op` claims that `shard` has nothing at `end`. Nobody may have known better when it was invoked.
    fn check_end(&self, op: &Op, shard: Shard, end: u64, anomaly: Anomaly, findings: &mut Findings) {
        let known = self.0.get(&shard).and_then(|times| times.get(end as usize));
        if let Some(known) = known.filter(|known| **known < op.invoked) {
            findings.add(anomaly, format_args!("{op} found nothing at {end} of {shard}, committed by {known:.3?}"));
        }
    }
}

fn delivered_exactly_once(records: &[RecordId], ledger: &Ledger<'_>, findings: &mut Findings) {
    let mut delivered = HashSet::new();
    for &id in records {
        if ledger.fate(id).is_none_or(|fate| fate.stream != Workload::Delivery || fate.found.is_none()) {
            findings.add(Anomaly::Phantom, format_args!("{id} was delivered, but is not in the stream"));
        } else if !delivered.insert(id) {
            findings.add(Anomaly::Duplicate, format_args!("{id} was delivered twice"));
        }
    }
    for (id, _) in
        ledger.acknowledged().filter(|(id, fate)| fate.stream == Workload::Delivery && !delivered.contains(id))
    {
        findings.add(Anomaly::Unprocessed, format_args!("{id} was not delivered"));
    }
}
