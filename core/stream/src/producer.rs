//! Producers that number their records, so that a retry stores nothing twice.
//!
//! ```text
//!  producer "billing":   1  2  3  4  5  6  7  8  9 …     numbers grow, and may have gaps
//!                        │     │  │        │
//!  shard 0               1 ─── 3  │        7             newest: 7. A 3 that arrives again is not appended.
//!  shard 1                     ── 4                      newest: 4
//! ```
//! Invariant: a producer sends its records in the order of their numbers, and sends no number before it knows what became of
//! the smaller ones. Calls that are under way at the same time are for different ranges of hash keys, which they name. So a
//! shard has to remember only the newest number of each producer, for each of these ranges.
//!
//! The ranges are the producer's, not the shard's: when two shards are merged, a producer that does not know it yet still
//! sends two calls. The new shard once took the first one for everything, and the records of the other one were lost.
//!
//! Not here: where a group keeps this (`group/producers.rs`).

mod encoding;
pub mod pieces;

use std::collections::BTreeMap;
use std::fmt;

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

use crate::hash::{HashKey, HashRange};
use crate::ids::{Offset, ShardId, StreamId};
use crate::mirror;
use crate::name::ProducerName;
use crate::record::Record;
use crate::sequence::SequenceNumber;
pub use encoding::{decode_opened, encode_opened};

/// Which run of a producer sends. A higher epoch locks out the lower ones. It is the time when the run began, in
/// milliseconds since the Unix epoch, or a little more if another run began at the same time.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The highest number of a record, and the highest epoch: whatever is added to them, they stay numbers.
pub const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Opaque bytes that a producer stores atomically with a record, and gets back when it opens again. An import keeps a checksum of
/// its input there.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bookmark(pub [u8; Bookmark::BYTES]);

impl Bookmark {
    pub const BYTES: usize = 32;
}

/// What a slice of a batch says about its records, if their producer numbers them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Numbered {
    pub producer: ProducerName,
    pub epoch: Epoch,
    /// The numbers of the first and the last record.
    pub first: u64,
    pub last: u64,
    /// The slice has all records with these hash keys that the producer has sent since the shard's newest number.
    pub range: HashRange,
    /// The [`digest`] of the records.
    pub digest: u32,
    /// The last record's bookmark.
    pub bookmark: Option<Bookmark>,
}

/// Where a producer's newest records are. It never changes: shards that continue a closed one copy it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// Numbers of the first and the last record.
    pub first: u64,
    pub last: u64,
    /// The hash keys of [`Numbered::range`].
    pub range: HashRange,
    pub digest: u32,
    /// The index of the shard that has the records, and its creation second.
    pub shard: u32,
    pub created_s: u64,
    /// The first record's offset. The others follow it.
    pub offset: Offset,
    pub count: u32,
    pub time_ms: u64,
    /// The last record's bookmark.
    pub bookmark: Option<Bookmark>,
}

impl Receipt {
    /// The sequence number of record `nth`, from 0.
    pub fn sequence_number(&self, nth: u32) -> SequenceNumber {
        SequenceNumber {
            created_s: self.created_s,
            shard_index: self.shard,
            offset: self.offset.advance(u64::from(nth)),
            arrival_s: self.time_ms / 1000,
        }
    }

    /// Finds a repeated call's records. `sent` has the call's records with their numbers. Returns each stored record's
    /// index in `sent` and its sequence number; `None` if the records differ from the stored ones.
    pub fn find(&self, sent: &[(u64, &Record)]) -> Option<Vec<(usize, SequenceNumber)>> {
        let is_mine = |number: u64, record: &Record| {
            (self.first..=self.last).contains(&number) && self.range.contains(record.hash_key())
        };
        let mine: Vec<usize> = (0..sent.len()).filter(|&nth| is_mine(sent[nth].0, sent[nth].1)).collect();
        let same = mine.len() == self.count as usize && digest(mine.iter().map(|&nth| sent[nth].1)) == self.digest;
        let number = |place| self.sequence_number(if planted(Bug::FirstNumberForAll) { 0 } else { place });
        same.then(|| mine.into_iter().zip(0..).map(|(nth, place)| (nth, number(place))).collect())
    }
}

/// A checksum over records, to tell a repeated call from another one that uses the same numbers.
pub fn digest<'r>(records: impl IntoIterator<Item = &'r Record>) -> u32 {
    let mut digest = Digest::default();
    for record in records {
        digest.add(record.partition_key.as_bytes(), record.hash_key(), &record.data);
    }
    digest.value()
}

/// Computes a [`digest`] record by record.
#[derive(Clone, Debug, Default)]
pub struct Digest(crc32fast::Hasher);

impl Digest {
    pub fn add(&mut self, partition_key: &[u8], hash_key: HashKey, data: &[u8]) {
        self.0.update(&(partition_key.len() as u64).to_le_bytes());
        self.0.update(partition_key);
        self.0.update(&hash_key.0.to_le_bytes());
        self.0.update(&(data.len() as u64).to_le_bytes());
        self.0.update(data);
    }

    pub fn value(&self) -> u32 {
        self.0.clone().finalize()
    }
}

/// A part of a shard's hash keys, and the newest records that a producer has stored there.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Area {
    pub range: HashRange,
    pub newest: Receipt,
}

/// What to do with the records that a call has for one shard. Records are given by index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// Records whose number, or a higher one, is stored already.
    pub stored: Vec<(usize, Receipt)>,
    /// Slices to append, each with its [`Numbered::range`].
    pub slices: Vec<(HashRange, Vec<usize>)>,
}

/// Why a call's records can't be compared with earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unordered {
    /// The record, by index.
    pub nth: usize,
    /// The number before it; `None` if its hash key is in none of the call's ranges.
    pub after: Option<u64>,
}

impl fmt::Display for Unordered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.after {
            Some(before) => write!(f, "it comes after {before}, and numbers must grow"),
            None => f.write_str("the record's hash key is in none of the call's ranges"),
        }
    }
}

/// Compares a call's records with what the shard has of their producer. `ranges`: the call's hash keys in this shard.
/// `records`: number and hash key. This only prepares the append: its slices are compared again when they are applied.
pub fn plan(ranges: &[HashRange], areas: &[Area], records: &[(u64, HashKey)]) -> Result<Plan, Unordered> {
    let mut plan = Plan::default();
    let mut left = records.len();
    for range in ranges {
        let mine: Vec<usize> = (0..records.len()).filter(|&nth| range.contains(records[nth].1)).collect();
        if let Some(pair) = mine.windows(2).find(|pair| records[pair[0]].0 >= records[pair[1]].0) {
            return Err(Unordered { nth: pair[1], after: Some(records[pair[0]].0) });
        }
        left -= mine.len();
        plan.add(*range, areas, records, mine);
    }
    match (0..records.len()).find(|&nth| left > 0 && ranges.iter().all(|range| !range.contains(records[nth].1))) {
        Some(nth) => Err(Unordered { nth, after: None }),
        None => Ok(plan),
    }
}

impl Plan {
    /// How many more areas there are, at least, once the slices are appended.
    pub fn added_areas(&self, areas: &[Area]) -> usize {
        let is_replaced =
            |area: &&Area| self.slices.iter().any(|(range, _)| range.intersection(&area.range) == Some(area.range));
        self.slices.len().saturating_sub(areas.iter().filter(is_replaced).count())
    }

    /// Adds the records `mine`, which are those in `range`.
    fn add(&mut self, range: HashRange, areas: &[Area], records: &[(u64, HashKey)], mine: Vec<usize>) {
        let Some(&first) = mine.first() else { return };
        let areas: Vec<Area> = areas
            .iter()
            .filter_map(|area| Some(Area { range: area.range.intersection(&range)?, newest: area.newest }))
            .collect();
        if areas.iter().all(|area| area.newest.last < records[first].0) {
            return self.slices.push((range, mine));
        }
        for (range, newest) in tiles(range, &areas) {
            let mut new = Vec::new();
            for &nth in mine.iter().filter(|&&nth| range.contains(records[nth].1)) {
                match newest {
                    Some(newest) if records[nth].0 <= newest.last => self.stored.push((nth, *newest)),
                    _ => new.push(nth),
                }
            }
            if !new.is_empty() {
                self.slices.push((range, new));
            }
        }
    }
}

/// The areas, and the hash keys between them.
fn tiles(all: HashRange, areas: &[Area]) -> Vec<(HashRange, Option<&Receipt>)> {
    let (mut tiles, mut next) = (Vec::new(), Some(all.start()));
    let gap = |from: Option<HashKey>, end: Option<u128>| HashRange::new(from?, HashKey(end?)).ok();
    for area in areas {
        tiles.extend(gap(next, area.range.start().0.checked_sub(1)).map(|range| (range, None)));
        tiles.push((area.range, Some(&area.newest)));
        next = area.range.end().0.checked_add(1).map(HashKey);
    }
    tiles.extend(gap(next, Some(all.end().0)).map(|range| (range, None)));
    tiles
}

/// What a closed shard's successors have to know about one of its producers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inherited {
    pub producer: ProducerName,
    pub epoch: Epoch,
    /// When the producer was last heard of, in group time.
    pub last_ms: u64,
    pub areas: Vec<Area>,
}

impl Inherited {
    pub(crate) fn has_bookmark(&self) -> bool {
        self.areas.iter().any(|area| area.newest.bookmark.is_some())
    }
}

/// The streams that take records from one producer only. The catalog has all of them; a data group, those with shards there.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OnlyProducers(BTreeMap<StreamId, ProducerName>);

impl OnlyProducers {
    /// The only producer whose records the stream takes; `None`: it takes everybody's.
    pub fn get(&self, stream: StreamId) -> Option<&ProducerName> {
        self.0.get(&stream)
    }

    /// Whether the stream takes only its source's records.
    pub fn is_mirror(&self, stream: StreamId) -> bool {
        self.get(stream).is_some_and(mirror::is_marker)
    }

    /// The streams that have one.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.0.keys().copied()
    }

    pub(crate) fn set(&mut self, stream: StreamId, only: Option<ProducerName>) {
        match only {
            Some(only) => self.0.insert(stream, only),
            None => self.0.remove(&stream),
        };
    }

    /// Whether the stream takes records from this producer; `None`: from somebody who doesn't say which one it is.
    pub fn admit(&self, stream: StreamId, producer: Option<&ProducerName>) -> Result<(), ProducerRefused> {
        match self.get(stream) {
            Some(only) if mirror::is_marker(only) && !planted(Bug::MirrorTakesWrites) => Err(ProducerRefused::Mirror),
            Some(only) if mirror::is_marker(only) => Ok(()),
            Some(only) if producer != Some(only) && !planted(Bug::OnlyProducerIgnored) => {
                reachable!(Mark::OnlyProducerKept);
                Err(ProducerRefused::NotTheOnly { only: only.clone() })
            }
            _ => Ok(()),
        }
    }
}

/// What an open shard says to a producer that opens: its hash keys, and how far the producer's records are stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub shard: ShardId,
    pub range: HashRange,
    /// The newest number by hash keys. Where none is given, the shard knows of no record.
    pub stored: Vec<(HashRange, u64)>,
    /// The receipts of these numbers. See [`encode_opened`].
    #[serde(skip)]
    pub receipts: Vec<Receipt>,
}

/// Why a shard did not append numbered records. None of them was appended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum ProducerRefused {
    /// Another run of the producer has begun since.
    #[error(
        "producer {producer} was opened again since: epoch {epoch} may not write any more, the current one is \
         {current}"
    )]
    Fenced { producer: ProducerName, epoch: Epoch, current: Epoch },
    /// The producer has stored nothing for so long that nobody knows any more how far it was.
    #[error(
        "producer {producer} has stored nothing for at least 24 hours, so its numbers are forgotten: open it again"
    )]
    Forgotten { producer: ProducerName },
    /// The shard already has a number that is not smaller.
    #[error(
        "producer {producer} has already stored number {newest} for this key, so {number} was stored before, or \
         is left out permanently"
    )]
    Repeated { producer: ProducerName, number: u64, newest: u64 },
    /// The group remembers as many producers as it may.
    #[error(
        "the Raft group already remembers {most} producers and shards: a producer is forgotten when it has been \
         silent for its stream's retention, and at least 24 hours. Feature level 15 gives each stream its own share"
    )]
    TooMany { most: usize },
    /// The stream takes records from one producer only, and this is not the one.
    #[error("the stream takes records from producer {only} only, until an operator changes that")]
    NotTheOnly { only: ProducerName },
    /// The group is full, and the stream has used its share. From level 15 on.
    #[error(
        "the stream can't get another producer: its producers and their hash ranges take {entries} entries in a full Raft \
         group, where its share is {share} of {most}. Reuse producer names: a producer is forgotten only when it has been \
         silent for the stream's retention, and at least 24 hours"
    )]
    ShareUsed { entries: usize, share: usize, most: usize },
    /// From level 22 on.
    #[error("the stream is a read-only mirror: write to the other site, or promote this one (`braid mirror promote`)")]
    Mirror,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn half(upper: bool) -> HashRange {
        HashRange::split_even(2)[usize::from(upper)]
    }

    fn newest(last: u64) -> Receipt {
        let (range, offset) = (HashRange::FULL, Offset::ZERO);
        Receipt {
            first: last,
            last,
            range,
            digest: 0,
            shard: 0,
            created_s: 0,
            offset,
            count: 1,
            time_ms: 0,
            bookmark: None,
        }
    }

    /// The lower half's records have higher numbers, and were stored first.
    #[test]
    fn calls_for_parts_of_a_merged_shard_do_not_pass_each_other() {
        let areas = [Area { range: half(false), newest: newest(9) }];
        let sent = [(3, half(true).start()), (4, half(true).end())];
        let plan = |ranges: &[HashRange]| plan(ranges, &areas, &sent);
        assert_eq!(plan(&[half(true)]), Ok(Plan { stored: vec![], slices: vec![(half(true), vec![0, 1])] }));
        assert_eq!(plan(&[half(false)]), Err(Unordered { nth: 0, after: None }));
    }

    #[test]
    fn numbers_grow_in_each_range_of_a_call() {
        let sent = [(5, half(true).start()), (3, half(false).start()), (6, half(true).end())];
        let slices = vec![(half(false), vec![1]), (half(true), vec![0, 2])];
        assert_eq!(plan(&[half(false), half(true)], &[], &sent), Ok(Plan { stored: vec![], slices }));
        assert_eq!(plan(&[HashRange::FULL], &[], &sent), Err(Unordered { nth: 1, after: Some(5) }));
    }
}
