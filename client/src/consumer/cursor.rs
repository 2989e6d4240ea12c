//! The position of a shard's reader, and the number of records it has missed.
//!
//! Owns one shard's position. Pure. Its invariant: records are delivered in the shard's order, each at most once, and
//! gaps are counted. Offsets are dense, so a record that was trimmed before it could be read leaves a visible gap.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::iterator::IteratorKind;
use braid_stream::{Offset, SequenceNumber};

use super::{Position, Record};

pub(crate) struct Cursor {
    /// Where to resume after an interruption.
    position: Position,
    /// The offset of the next record, if known.
    next: Option<Offset>,
    origin: Option<Origin>,
    /// The offset after the last record that the reader has read, with this cursor or before its start position.
    read_until: u64,
    /// The offset up to which a node has last shown that the shard has records. A restore moves it back.
    reached: Offset,
}

/// The offset at which a consumer group began to read a shard in which it has committed nothing. The lease names it, or else the
/// first read sets it. Records between it and a later first read are missed.
pub(crate) type Origin = Arc<OnceLock<Offset>>;

/// Records in order, and the number of records before them that were trimmed unread.
pub(crate) struct Accepted {
    pub records: Vec<Record>,
    pub missed: u64,
}

impl Cursor {
    pub fn new(position: Position) -> Cursor {
        Cursor::with_origin(position, None)
    }

    pub fn with_origin(position: Position, origin: Option<Origin>) -> Cursor {
        let next = match position {
            Position::AtSequence(at) => Some(at.offset),
            Position::AfterSequence(at) => IteratorKind::AfterSequence(at).offset(),
            Position::TrimHorizon | Position::Latest | Position::AtTimestamp(_) => None,
        };
        let read_until = match position {
            Position::AtSequence(at) | Position::AfterSequence(at) if at.is_ending() => 0,
            _ => next.map_or(0, |next| next.0),
        };
        Cursor { position, next, origin, read_until, reached: Offset::ZERO }
    }

    /// Passes over lost records that a node has named. Returns how many records are newly missed.
    pub fn skip(&mut self, gap: Option<Range<Offset>>) -> u64 {
        let Some(gap) = gap else { return 0 };
        let next = self.expected(gap.start);
        self.next = Some(next.max(gap.end));
        gap.end.0.saturating_sub(next.0)
    }

    /// Takes records from a node's answer. Drops those already delivered and counts the missing ones.
    pub fn accept(&mut self, mut given: Vec<Record>) -> Accepted {
        let mut missed = 0;
        given.retain(|record| {
            let number = record.sequence_number;
            let expected = self.expected(number.offset);
            self.reached = behind(number);
            if number.offset < expected {
                reachable!(Mark::ConsumerDropsRepeat);
                return false;
            }
            missed += number.offset.0 - expected.0;
            sometimes!(number.offset > expected, Mark::ConsumerMissed);
            self.next = Some(behind(number));
            self.read_until = behind(number).0;
            self.position = Position::AfterSequence(number);
            true
        });
        Accepted { records: given, missed }
    }

    /// Sets the position from which a subscription or an iterator continues, as a node reports it. Records already
    /// received stay accounted for.
    pub fn continue_after(&mut self, number: Option<SequenceNumber>) {
        self.reached = number.map_or(Offset::ZERO, behind);
        let Some(number) = number else {
            // The shard has never had a record, so every record is newer than `Latest` was.
            if self.position == Position::Latest && !planted(Bug::LatestNotAnchored) {
                self.position = Position::TrimHorizon;
            }
            self.origin_or(Offset::ZERO);
            return;
        };
        // Never move back: the node may name the last record before those already delivered.
        if self.next.is_none_or(|next| number.offset >= next) {
            // A trimmed first record has no arrival time, so its number looks like the position before that record. Nodes look
            // only at the offset, so any other time will do.
            let last = if number.is_beginning() { SequenceNumber { arrival_s: 1, ..number } } else { number };
            self.position = Position::AfterSequence(last);
            // The node skipped the offsets up to this one, because of a start time or `Latest`. If `next` is lower, the
            // records between count as missed when the next record arrives.
            self.next = Some(self.expected(behind(number)));
        }
    }

    /// The offset that should come next, when a node continues at `offset`.
    fn expected(&self, offset: Offset) -> Offset {
        self.next.unwrap_or_else(|| offset.min(self.origin_or(offset)))
    }

    /// The origin. If this is the group's first read, `offset` becomes the origin.
    fn origin_or(&self, offset: Offset) -> Offset {
        self.origin.as_ref().map_or(offset, |origin| *origin.get_or_init(|| offset))
    }

    /// The number of records that were trimmed after the last delivered one. For the end of a shard, where no record follows.
    pub fn missed_at_the_end(&self) -> u64 {
        match (self.position, self.next) {
            (Position::AfterSequence(last), Some(next)) if !last.is_beginning() => {
                behind(last).0.saturating_sub(next.0)
            }
            _ => 0,
        }
    }

    /// For the end of a shard: the number of records that the reader had read, and that the shard does not have.
    pub fn diverged_at_the_end(&self) -> u64 {
        self.read_until.saturating_sub(self.reached.0)
    }

    /// Where to resume.
    pub fn position(&self) -> Position {
        self.position
    }
}

/// The offset after the record with this number. Saturating, because the number may come from an untrusted source.
fn behind(number: SequenceNumber) -> Offset {
    Offset(number.offset.0.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use braid_env::time::from_unix_ms;
    use bytes::Bytes;

    use super::*;

    fn number(offset: u64) -> SequenceNumber {
        SequenceNumber { created_s: 1, shard_index: 0, offset: Offset(offset), arrival_s: 2 }
    }

    fn records(offsets: &[u64]) -> Vec<Record> {
        let record = |offset: &u64| Record {
            sequence_number: number(*offset),
            arrival: from_unix_ms(0),
            place: None,
            partition_key: String::new(),
            data: Bytes::new(),
            metadata: Default::default(),
        };
        offsets.iter().map(record).collect()
    }

    #[test]
    fn duplicates_are_dropped_and_gaps_counted() {
        let mut cursor = Cursor::new(Position::TrimHorizon);
        let first = cursor.accept(records(&[5, 6]));
        assert_eq!((first.records.len(), first.missed), (2, 0));
        let again = cursor.accept(records(&[5, 6, 7]));
        assert_eq!((again.records.len(), again.missed), (1, 0));
        let later = cursor.accept(records(&[11]));
        assert_eq!((later.records.len(), later.missed), (1, 3));
        assert_eq!(cursor.position(), Position::AfterSequence(number(11)));
    }

    /// What was trimmed after the last record of a closed shard was never counted.
    #[test]
    fn a_gap_at_the_end_is_counted() {
        let mut cursor = Cursor::new(Position::AfterSequence(number(4)));
        cursor.accept(records(&[5]));
        assert_eq!(cursor.missed_at_the_end(), 0);
        cursor.continue_after(Some(number(9)));
        assert_eq!(cursor.missed_at_the_end(), 4);
    }

    #[test]
    fn a_named_gap_is_counted_once_even_at_the_start() {
        let mut cursor = Cursor::new(Position::TrimHorizon);
        assert_eq!([(); 2].map(|()| cursor.skip(Some(Offset(2)..Offset(7)))), [5, 0]);
        assert_eq!(cursor.accept(records(&[7])).missed, 0);
    }

    #[test]
    fn a_resumed_position_knows_what_comes_next() {
        let mut after = Cursor::new(Position::AfterSequence(number(4)));
        assert_eq!(after.accept(records(&[4, 5])).records.len(), 1);
        let mut at = Cursor::new(Position::AtSequence(number(4)));
        assert_eq!(at.accept(records(&[6])).missed, 2);
    }

    #[test]
    fn the_first_record_follows_the_shards_starting_number() {
        let mut cursor = Cursor::new(Position::AfterSequence(SequenceNumber::beginning(1, 0)));
        cursor.continue_after(None);
        assert_eq!(cursor.missed_at_the_end(), 0);
        let accepted = cursor.accept(records(&[0, 1, 2]));
        assert_eq!((accepted.records.len(), accepted.missed), (3, 0));
    }

    #[test]
    fn a_trimmed_first_record_is_not_taken_for_the_starting_number() {
        let beginning = SequenceNumber::beginning(1, 0);
        let mut cursor = Cursor::new(Position::AfterSequence(beginning));
        cursor.continue_after(Some(beginning));
        assert_eq!(cursor.missed_at_the_end(), 1);

        let mut latest = Cursor::new(Position::Latest);
        latest.continue_after(Some(beginning));
        assert_eq!(Cursor::new(latest.position()).accept(records(&[1])).missed, 0);
    }

    #[test]
    fn the_first_read_sets_the_origin_and_a_later_one_counts_from_there() {
        let origin = Origin::default();
        let cursor = || Cursor::with_origin(Position::TrimHorizon, Some(origin.clone()));
        assert_eq!(cursor().accept(records(&[5, 6])).missed, 0);
        assert_eq!(origin.get(), Some(&Offset(5)));
        let mut later = cursor();
        later.continue_after(Some(number(8)));
        assert_eq!(later.accept(records(&[9])).missed, 4);
        assert_eq!(cursor().accept(records(&[3])).records.len(), 1, "an origin hides no record");
    }

    #[test]
    fn latest_becomes_a_fixed_place() {
        let mut cursor = Cursor::new(Position::Latest);
        cursor.continue_after(None);
        assert_eq!(cursor.position(), Position::TrimHorizon);
        let mut cursor = Cursor::new(Position::Latest);
        cursor.continue_after(Some(number(9)));
        assert_eq!(cursor.position(), Position::AfterSequence(number(9)));
        assert_eq!(cursor.accept(records(&[10])).missed, 0);
    }

    /// Found by the simulator: a polling reader used its own machine's clock as the moment of `Latest`. Where that
    /// clock was wrong, it received records from before that moment, or missed some.
    #[test]
    fn an_iterators_place_holds_and_what_was_read_is_not_undone_by_a_new_one() {
        let mut cursor = Cursor::new(Position::AtTimestamp(from_unix_ms(77)));
        cursor.continue_after(Some(number(9)));
        assert_eq!(cursor.position(), Position::AfterSequence(number(9)));
        cursor.accept(records(&[10, 11]));
        cursor.continue_after(Some(number(9)));
        assert_eq!(cursor.position(), Position::AfterSequence(number(11)));
        assert_eq!(cursor.accept(records(&[11, 12])).records.len(), 1);
    }

    #[test]
    fn a_shard_that_shrinks_under_a_running_reader_counts_the_records_between() {
        for (last, diverged) in [(Some(2), 0), (Some(0), 2), (None, 3)] {
            let mut cursor = Cursor::new(Position::TrimHorizon);
            cursor.accept(records(&[0, 1, 2]));
            cursor.continue_after(last.map(number));
            assert_eq!(cursor.diverged_at_the_end(), diverged);
        }
    }

    #[test]
    fn a_start_beyond_the_shards_end_counts_the_records_between() {
        let diverged = |start, last: Option<u64>| {
            let mut cursor = Cursor::new(start);
            cursor.continue_after(last.map(number));
            cursor.diverged_at_the_end()
        };
        assert_eq!(diverged(Position::AfterSequence(number(9)), Some(6)), 3);
        assert_eq!(diverged(Position::AfterSequence(number(9)), None), 10);
        assert_eq!(diverged(Position::AfterSequence(number(9)), Some(9)), 0);
        assert_eq!(diverged(Position::AtSequence(number(10)), Some(9)), 0);
        assert_eq!(diverged(Position::AtSequence(SequenceNumber::ending(1, 0, 2)), Some(9)), 0);
        assert_eq!(diverged(Position::AfterSequence(SequenceNumber::beginning(1, 0)), None), 0);
    }
}
