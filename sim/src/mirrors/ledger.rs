//! What the clients of both sites have seen, and the rules for it. Pure.
//!
//! - No sequence number ever names two records, at whichever site.
//! - No site has a record twice, or a key's records out of order.
//! - A mirror is a prefix of its source, with the same arrival times. A copied position is within it.
//! - A planned switch loses nothing. A forced one loses nothing from before the time that it reports.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::{ConsumerGroupShard, Record, SequenceNumber, ShardId};
use braid_mirror::{MirrorError, Status};
use braid_stream::mirror::calls::ShardEnd;

use super::Role;
use crate::checkers::Violation;

/// The clocks of two machines differ by less, if no fault has changed them.
const CLOCKS_MS: u64 = 200;

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RecordId {
    pub writer: u8,
    pub number: u64,
}

struct Acknowledgement {
    id: RecordId,
    role: Role,
    sequence_number: SequenceNumber,
    at_ms: u64,
}

#[derive(Default)]
pub struct Ledger {
    acknowledgements: Vec<Acknowledgement>,
    /// By shard index and offset, and so whatever the arrival second is.
    named: BTreeMap<(u32, u64), (RecordId, SequenceNumber)>,
    /// The latest time up to which a worker has reported the mirror complete.
    complete_ms: u64,
    violations: Vec<Violation>,
}

impl RecordId {
    pub fn key(self) -> String {
        format!("{}-{}", self.writer, self.number % 7)
    }

    /// Long enough to fill segments and objects, and to be compressed.
    pub fn data(self) -> String {
        format!("{} {} {}", self.writer, self.number, "padding ".repeat(self.number as usize % 90))
    }

    fn parse(record: &Record) -> Option<RecordId> {
        let mut words = std::str::from_utf8(&record.data).ok()?.split(' ');
        let id = RecordId { writer: words.next()?.parse().ok()?, number: words.next()?.parse().ok()? };
        (id.data() == record.data && id.key() == record.partition_key).then_some(id)
    }
}

impl Ledger {
    pub fn note_acknowledged(&mut self, id: RecordId, role: Role, sequence_number: SequenceNumber, at_ms: u64) {
        self.name(id, sequence_number);
        self.acknowledgements.push(Acknowledgement { id, role, sequence_number, at_ms });
    }

    /// `records` are all that one site has.
    pub fn note_read(&mut self, records: &[Record]) {
        let mut newest: BTreeMap<String, u64> = BTreeMap::new();
        for record in records {
            let Some(id) = RecordId::parse(record) else {
                return self.report("mirror's records", format!("nobody has written {record:?}"));
            };
            self.name(id, record.sequence_number);
            if newest.insert(id.key(), id.number).is_some_and(|before| before >= id.number) {
                self.report("mirror's records", format!("a site has {id:?} twice, or after a later record of its key"));
            }
        }
    }

    /// Nothing in this world gives a copy a lasting reason to stop, until a promotion is forced.
    pub fn note_status(&mut self, status: &Status, is_forced: bool) {
        self.complete_ms = self.complete_ms.max(status.complete_ms.unwrap_or_default());
        match &status.problem {
            None | Some(MirrorError::Call { .. } | MirrorError::NotYet(_)) => {}
            Some(_) if is_forced => {}
            Some(problem) => self.report("mirror stops", problem.to_string()),
        }
    }

    pub fn check_prefix(&mut self, mirrored: &[Record], original: &[Record]) {
        let original: BTreeMap<SequenceNumber, &Record> =
            original.iter().map(|record| (record.sequence_number, record)).collect();
        let mut next: BTreeMap<u32, u64> = BTreeMap::new();
        for record in mirrored {
            let SequenceNumber { shard_index, offset, .. } = record.sequence_number;
            let is_next = next.insert(shard_index, offset.0 + 1).unwrap_or_default() == offset.0;
            let is_same = original.get(&record.sequence_number).is_some_and(|same| same.arrival == record.arrival);
            if !is_next || !is_same {
                let what = format!("shard {shard_index} of the mirror is no prefix of the source's at offset {offset}");
                return self.report("mirror is a prefix", what);
            }
        }
    }

    /// `end` was read after the position.
    pub fn check_position(&mut self, position: &ConsumerGroupShard, end: Option<&ShardEnd>) {
        let is_within = end.is_some_and(|end| {
            position.processed.is_none_or(|number| number.offset < end.next)
                && (!position.finished || end.closed_ms.is_some())
        });
        if !is_within {
            self.report("mirror's positions", format!("{position:?} is beyond the mirrored end, {end:?}"));
        }
    }

    /// Checks what the site with this role has acknowledged, or what either has.
    pub fn check_has_all(&mut self, records: &[Record], role: Option<Role>) {
        self.check_has("a switch loses nothing", records, |ack| role.is_none_or(|role| ack.role == role));
    }

    pub fn check_completeness(&mut self, mirrored: &[Record]) {
        let complete_ms = self.complete_ms;
        self.check_has("mirror's lag", mirrored, |ack| ack.at_ms + CLOCKS_MS < complete_ms);
    }

    /// The way back copies only what the promoted site has taken. Each of the two writers may have six records in doubt there.
    pub fn check_not_copied_again(&mut self, copied: u64) {
        let ids = self.acknowledgements.iter().filter(|ack| ack.role == Role::Mirror).map(|ack| ack.id);
        let spans = ids.fold(BTreeMap::new(), |mut spans: BTreeMap<u8, (u64, u64)>, id| {
            spans.entry(id.writer).or_insert((id.number, id.number)).1 = id.number;
            spans
        });
        let written: u64 = spans.values().map(|(first, last)| last.abs_diff(*first) + 1).sum();
        if copied > written + 48 {
            self.report("switch reverses", format!("{copied} records were copied back, of about {written} new ones"));
        }
    }

    pub fn acknowledged(&self) -> u64 {
        self.acknowledgements.len() as u64
    }

    pub fn acknowledged_at(&self, role: Role) -> usize {
        self.acknowledgements.iter().filter(|ack| ack.role == role).count()
    }

    /// The newest number that the first site has acknowledged in this shard.
    pub fn newest_in(&self, shard: ShardId) -> Option<SequenceNumber> {
        let own = self.acknowledgements.iter().filter(|ack| ack.role == Role::Source);
        own.map(|ack| ack.sequence_number).filter(|number| number.shard_index == shard.0).max()
    }

    pub fn report(&mut self, checker: &'static str, what: String) {
        if self.violations.len() < 5 {
            self.violations.push(Violation::new(checker, what));
        }
    }

    pub fn take_violations(&mut self) -> Vec<Violation> {
        std::mem::take(&mut self.violations)
    }

    fn check_has(&mut self, checker: &'static str, records: &[Record], is_due: impl Fn(&Acknowledgement) -> bool) {
        let present: BTreeSet<SequenceNumber> = records.iter().map(|record| record.sequence_number).collect();
        let lost = self.acknowledgements.iter().find(|ack| is_due(ack) && !present.contains(&ack.sequence_number));
        if let Some(Acknowledgement { id, role, sequence_number, at_ms }) = lost {
            let what = format!("{id:?} is lost: the {role:?} acknowledged it at {at_ms} as {sequence_number:?}");
            self.report(checker, what);
        }
    }

    fn name(&mut self, id: RecordId, number: SequenceNumber) {
        let known = *self.named.entry((number.shard_index, number.offset.0)).or_insert((id, number));
        if known != (id, number) {
            self.report("one record for each number", format!("{known:?} and {:?} have one position", (id, number)));
        }
    }
}
