//! Indexes a history for the other checkers: each shard's final log, and each record's fate.
//!
//! On the way, it finds the records in the logs that must not be there.

use std::collections::BTreeMap;

use super::{Anomaly, Findings};
use crate::harness::history::{Action, History, Op, Position, Seen, Shard, Stored};
use crate::harness::record::RecordId;
use crate::harness::workload::Workload;

pub(super) struct Ledger<'a> {
    /// The longest final read of each shard. A shorter one may lack a write of unknown outcome that committed late.
    pub logs: BTreeMap<Shard, &'a [Seen]>,
    /// By writer and number; `None` for a record that was never sent.
    fates: Vec<Vec<Option<Fate<'a>>>>,
}

/// What became of a record, over all attempts to append it.
#[derive(Clone, Copy)]
pub(super) struct Fate<'a> {
    pub stream: Workload,
    /// The attempt that was invoked first.
    pub sent: &'a Op,
    /// The first operation that acknowledged it.
    pub acknowledged: Option<&'a Op>,
    /// Whether every attempt was refused.
    refused: bool,
    /// Its first position in the logs.
    pub found: Option<Position>,
}

impl<'a> Ledger<'a> {
    pub fn new(history: &'a History, findings: &mut Findings) -> Ledger<'a> {
        let mut ledger = Ledger { logs: BTreeMap::new(), fates: vec![Vec::new(); history.writers.len()] };
        for op in &history.ops {
            match &op.action {
                Action::Append { stream, first, results } => ledger.enter(op, *stream, *first, results),
                Action::FinalRead { shard, records } => {
                    let log = ledger.logs.entry(*shard).or_default();
                    if records.len() > log.len() {
                        *log = records;
                    }
                }
                _ => {}
            }
        }
        for (shard, log) in ledger.logs.clone() {
            for record in log {
                ledger.locate(shard, record, findings);
            }
        }
        ledger
    }

    pub fn fate(&self, id: RecordId) -> Option<&Fate<'a>> {
        self.fates.get(id.writer as usize)?.get(id.n as usize)?.as_ref()
    }

    /// Every acknowledged record.
    pub fn acknowledged(&self) -> impl Iterator<Item = (RecordId, &Fate<'a>)> {
        (0..).zip(&self.fates).flat_map(|(writer, fates)| {
            let sent = (0..).zip(fates).filter_map(move |(n, fate)| Some((RecordId { writer, n }, fate.as_ref()?)));
            sent.filter(|(_, fate)| fate.acknowledged.is_some())
        })
    }

    /// A shard's final log; empty if the shard has vanished.
    pub fn log(&self, shard: Shard) -> &'a [Seen] {
        self.logs.get(&shard).copied().unwrap_or_default()
    }

    fn enter(&mut self, op: &'a Op, stream: Workload, first: RecordId, results: &[Stored]) {
        let Some(fates) = self.fates.get_mut(first.writer as usize) else { return };
        fates.resize(fates.len().max(first.n as usize + results.len()), None);
        for (fate, result) in fates[first.n as usize..].iter_mut().zip(results) {
            let fate = fate.get_or_insert(Fate { stream, sent: op, acknowledged: None, refused: true, found: None });
            if op.invoked < fate.sent.invoked {
                fate.sent = op;
            }
            fate.refused &= *result == Stored::Refused;
            if matches!(result, Stored::At(_) | Stored::Earlier) {
                fate.acknowledged.get_or_insert(op);
            }
        }
    }

    fn locate(&mut self, shard: Shard, &Seen { id, offset, .. }: &Seen, findings: &mut Findings) {
        let fate = self.fates.get_mut(id.writer as usize).and_then(|fates| fates.get_mut(id.n as usize)?.as_mut());
        let Some(fate) = fate.filter(|fate| fate.stream == shard.stream) else {
            return findings.add(Anomaly::Phantom, format_args!("{shard} has {id} at {offset}, which was never sent"));
        };
        if fate.refused {
            let sent = fate.sent;
            findings.add(Anomaly::RefusedYetStored, format_args!("{shard} has {id} at {offset}, refused in {sent}"));
        }
        match fate.found {
            Some(first) => {
                findings
                    .add(Anomaly::Duplicate, format_args!("{shard} has {id} at {offset}, which is also at {first}"));
            }
            None => fate.found = Some(Position { shard: shard.id, offset }),
        }
    }
}
