//! What writing and reading return.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::Pin;

use braid_probe::{Bug, planted};
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{Offset, ShardId};
use braid_stream::iterator::IteratorKind;
use braid_stream::name::{ProducerName, StreamName};
use braid_stream::producer::{Bookmark, Epoch, Receipt};
use braid_stream::sequence::SequenceNumber;
use futures_util::Stream;

use super::{Error, Omitted, Reader, Reason};
use crate::read::StoredRecords;

/// How records are to be appended.
#[derive(Clone, Debug, Default)]
pub struct PutOptions {
    /// A refused record also refuses all later ones of the call for the same shard.
    pub keep_order: bool,
    /// Set if the records' producer numbers them.
    pub numbers: Option<Numbers>,
    /// Append only after this record of a shard, or, if it is the shard's beginning, as its first records.
    pub after: Option<SequenceNumber>,
    /// Append all records or none. Set, or implied by `after`, it is only possible in one shard.
    pub all_or_nothing: bool,
    /// If not empty: the indexes and ranges of the only shards that may take records.
    pub only_shards: BTreeMap<u32, HashRange>,
}

impl PutOptions {
    /// Whether the call's records may go to this shard. `range` is the shard's, if it is known.
    pub fn allows(&self, shard: ShardId, range: Option<HashRange>) -> bool {
        let matches = |listed: &HashRange| range.is_none_or(|range| range == *listed);
        self.only_shards.is_empty() || self.only_shards.get(&shard.index).is_some_and(matches)
    }

    /// Whether all records of the call are for one shard, and appended together or not at all.
    pub fn is_whole(&self) -> bool {
        self.all_or_nothing || self.after.is_some()
    }

    /// Whether the records have a slice of their own in the log.
    pub fn has_terms(&self) -> bool {
        self.numbers.is_some() || self.is_whole()
    }
}

/// The numbers that a producer gives to a call's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Numbers {
    pub producer: ProducerName,
    pub epoch: Epoch,
    /// One per record.
    pub each: Vec<u64>,
    /// By the record's index in the call.
    pub bookmarks: BTreeMap<usize, Bookmark>,
    /// In order, without overlaps. In each of them, the records are in the order of their numbers, and the outcome of all
    /// smaller numbers is known.
    pub ranges: Vec<HashRange>,
}

impl Numbers {
    /// The numbers of a call of which only the records with these hash keys are left. Their ranges then have no key of the others:
    /// these may be stored, and a shard remembers one call for each range. `all`: the keys of the whole call.
    pub fn only_for(&self, held: &BTreeSet<HashKey>, all: impl Iterator<Item = HashKey>) -> Numbers {
        let others: BTreeSet<HashKey> = all.filter(|key| !held.contains(key) && !planted(Bug::HeldClaimAll)).collect();
        let mut ranges = Vec::new();
        for range in &self.ranges {
            let (mut start, mut parts) = (Some(range.start()), Vec::new());
            for key in others.range(range.start()..=range.end()) {
                let end = key.0.checked_sub(1).map(HashKey);
                parts.extend(start.zip(end).and_then(|(start, end)| HashRange::new(start, end).ok()));
                start = key.0.checked_add(1).map(HashKey);
            }
            parts.extend(start.and_then(|start| HashRange::new(start, range.end()).ok()));
            ranges.extend(parts.into_iter().filter(|part| held.range(part.start()..=part.end()).next().is_some()));
        }
        Numbers { ranges, ..self.clone() }
    }
}

/// A new run of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedProducer {
    pub epoch: Epoch,
    /// The newest stored number, by hash keys. Where none is given, the producer has no record.
    pub stored: Vec<(HashRange, u64)>,
    /// The appends that stored these numbers.
    pub receipts: Vec<Receipt>,
    /// Whether the feature level allows bookmarks.
    pub keeps_bookmarks: bool,
}

/// The outcome for one record.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The shard that has the record, or would have taken it.
    pub shard: ShardId,
    /// The record's sequence number, or why it was not appended.
    pub outcome: Result<SequenceNumber, Error>,
    /// Set if an earlier call has appended the record. A node that was asked by another one doesn't look for the record
    /// among these, and returns the first one's sequence number.
    pub earlier: Option<Box<Receipt>>,
}

impl Verdict {
    /// The error of a numbered call that no retry can complete. The Kinesis API fails the whole call with it, because clients
    /// retry every error of a single record.
    pub fn producer_conflict(verdicts: &[Verdict]) -> Option<Error> {
        let conflict = verdicts.iter().filter_map(|verdict| verdict.outcome.as_ref().err()).find(|error| {
            matches!(error.reason, Reason::NumberPassed | Reason::ProducerFenced | Reason::ProducerForgotten)
        })?;
        let stored: Vec<usize> = (0..verdicts.len()).filter(|&index| verdicts[index].outcome.is_ok()).collect();
        let mut conflict = conflict.clone();
        if !stored.is_empty() {
            conflict.message = format!("{}; the records at indexes {stored:?} are stored", conflict.message);
        }
        Some(conflict)
    }
}

impl Verdict {
    /// For a record that this call has appended, or not.
    pub fn new(shard: ShardId, outcome: Result<SequenceNumber, Error>) -> Verdict {
        Verdict { shard, outcome, earlier: None }
    }
}

/// A subscription to a shard.
#[derive(Clone, Debug)]
pub struct Subscribe {
    pub stream: StreamName,
    /// The shard's index.
    pub shard: u32,
    /// Where reading begins.
    pub from: IteratorKind,
    /// The registered consumer: any text that is unique within the stream. Empty if there is none.
    pub consumer: String,
    /// The name that the reader gives itself, if it is not a registered consumer.
    pub reader: String,
}

impl Subscribe {
    /// Who reads.
    pub fn who(&self) -> Reader {
        Reader::subscriber(&self.consumer, &self.reader)
    }
}

impl Reader {
    /// The reader of a subscription. A consumer's text may end with the time of its registration, after a colon.
    pub fn subscriber(consumer: &str, reader: &str) -> Reader {
        match consumer.split(':').next() {
            None | Some("") => Reader::Client(reader.to_string()),
            Some(name) => Reader::Consumer(name.to_string()),
        }
    }
}

/// A new iterator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    /// Opaque; valid for five minutes.
    pub iterator: String,
    /// The sequence number just before the iterator's position; `None` if there is no record before it.
    pub before: Option<SequenceNumber>,
}

/// A read at an iterator.
#[derive(Clone, Copy, Debug)]
pub struct Poll<'a> {
    pub iterator: &'a str,
    pub records_max: usize,
    pub bytes_max: u64,
    /// The name that the reader gives itself.
    pub reader: &'a str,
}

/// Records, and where to continue.
#[derive(Clone, Debug)]
pub struct Read {
    /// In shard order.
    pub records: StoredRecords,
    /// Between nodes: takes the place of `records`.
    pub omitted: Option<Omitted>,
    /// The records before them whose loss is accepted.
    pub gap: Option<Range<Offset>>,
    /// The number of records that were passed over: trimmed ones, and those of `gap`.
    pub missed: u64,
    /// The next iterator; or, at the end of a closed shard, the shards that continue it.
    pub next: Result<String, Vec<Child>>,
    /// How far the reader is behind the tip, in milliseconds.
    pub behind_ms: u64,
}

/// A shard that continues a closed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// Its index in the stream.
    pub index: u32,
    /// One shard, or the two that were merged.
    pub parents: Vec<u32>,
    pub range: HashRange,
}

/// Some records of a subscription, or a sign of life.
#[derive(Clone, Debug)]
pub struct Event {
    /// In shard order; empty in a sign of life.
    pub records: StoredRecords,
    /// Between nodes: takes the place of `records`.
    pub omitted: Option<Omitted>,
    /// The records before them whose loss is accepted.
    pub gap: Option<Range<Offset>>,
    /// Resume after this sequence number; `None` while the shard has never had a record.
    pub continuation: Option<SequenceNumber>,
    /// How far the subscriber is behind the tip, in milliseconds.
    pub behind_ms: u64,
    /// The shards that continue this one, which is closed and read to its end. Set in the last event only.
    pub ended: Option<Vec<Child>>,
}

/// The events of a subscription. Nothing follows an error.
pub type Events = Pin<Box<dyn Stream<Item = Result<Event, Error>> + Send>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_are_left_claim_no_key_of_the_others() {
        let range = |start, end| HashRange::new(HashKey(start), HashKey(end)).unwrap();
        let producer = ProducerName::parse("billing").unwrap();
        let ranges = vec![range(0, 99), range(100, 199), range(300, u128::MAX)];
        let numbers = Numbers { producer, epoch: Epoch(1), each: vec![], bookmarks: BTreeMap::new(), ranges };
        let ranges = |held: &[u128], others: &[u128]| {
            let held: BTreeSet<HashKey> = held.iter().copied().map(HashKey).collect();
            numbers.only_for(&held, others.iter().copied().map(HashKey).chain(held.iter().copied())).ranges
        };
        assert_eq!(ranges(&[10, 20, 300], &[0, 50, 199]), [range(1, 49), range(300, u128::MAX)]);
        assert_eq!(ranges(&[10, u128::MAX], &[11, u128::MAX - 1]), [range(0, 10), range(u128::MAX, u128::MAX)]);
        assert_eq!(ranges(&[5], &[5]), [range(0, 99)], "two records with one key are never apart");
    }
}
