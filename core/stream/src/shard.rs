//! A shard's state in its group. The shard is the unit of order, hash range, limits and iterators.
//!
//! Invariant (checked by `Group::check`): `trimmed <= next`. A closed shard's `last` is always the offset before
//! `next`. Hash range, creation second and parents never change after the shard is opened.
//!
//! Not here: the records. They are in the group's log, and in those of its former homes (`extent.rs`).

use std::fmt;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use crate::group::Refused;
use crate::hash::{HashKey, HashRange};
use crate::ids::{Offset, ShardId};
use crate::limits::Limits;
use crate::sequence::SequenceNumber;

/// The specification with which a shard is opened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardSpec {
    pub id: ShardId,
    pub range: HashRange,
    /// In seconds since the Unix epoch. Greater than every parent's, so that the child's sequence numbers sort after
    /// theirs.
    pub created_s: u64,
    /// Shard indexes in the same stream. A stream's first shards have none, a split shard's child has one, and a merged
    /// shard has two (parent, adjacent parent).
    pub parents: [Option<u32>; 2],
    pub retention_ms: u64,
    pub limits: Limits,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShardState {
    Open,
    Closed {
        /// The offset of the last record. `None` if the shard never had one.
        last: Option<Offset>,
        /// When the shard was sealed, in group time.
        at_ms: u64,
        /// Shard indexes in the same stream: two after a split, one after a merge.
        children: Vec<u32>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    pub id: ShardId,
    pub range: HashRange,
    pub created_s: u64,
    pub parents: [Option<u32>; 2],
    pub state: ShardState,
    /// The offset of the next record. Also the number of records that the shard has ever had.
    pub next: Offset,
    /// The first readable offset. Equal to `next` if no record is readable.
    pub trimmed: Offset,
    /// The group time of the last append, or of the opening.
    pub last_time_ms: u64,
    /// Total size of all encoded records ever appended, including those already trimmed.
    pub bytes: u64,
    pub retention_ms: u64,
    pub limits: Limits,
}

impl Shard {
    pub(crate) fn open(spec: &ShardSpec, at_ms: u64) -> Shard {
        Shard {
            id: spec.id,
            range: spec.range,
            created_s: spec.created_s,
            parents: spec.parents,
            state: ShardState::Open,
            next: Offset::ZERO,
            trimmed: Offset::ZERO,
            last_time_ms: at_ms,
            bytes: 0,
            retention_ms: spec.retention_ms,
            limits: spec.limits,
        }
    }

    pub(crate) fn spec(&self) -> ShardSpec {
        let Shard { id, range, created_s, parents, retention_ms, limits, .. } = *self;
        ShardSpec { id, range, created_s, parents, retention_ms, limits }
    }

    /// Whether this shard was opened with `spec`: compares the parts that never change.
    pub(crate) fn is(&self, spec: &ShardSpec) -> bool {
        (self.id, self.range, self.created_s, self.parents) == (spec.id, spec.range, spec.created_s, spec.parents)
    }

    pub fn is_open(&self) -> bool {
        matches!(self.state, ShardState::Open)
    }

    /// Whether the shard would accept a record with this hash key. The leader checks this before it proposes. A shard's
    /// range never changes, so `apply` only has to check again whether the shard is open.
    pub fn admits(&self, hash: HashKey) -> Result<(), Refused> {
        self.takes_appends()?;
        match self.range.contains(hash) {
            true => Ok(()),
            false => Err(Refused::WrongRange { shard: self.id, hash, range: self.range }),
        }
    }

    /// Whether all of these hash keys are the shard's.
    pub(crate) fn covers(&self, range: &HashRange) -> Result<(), Refused> {
        match [range.start(), range.end()].into_iter().find(|hash| !self.range.contains(*hash)) {
            Some(hash) => Err(Refused::WrongRange { shard: self.id, hash, range: self.range }),
            None => Ok(()),
        }
    }

    pub(crate) fn takes_appends(&self) -> Result<(), Refused> {
        match &self.state {
            ShardState::Open => Ok(()),
            ShardState::Closed { .. } if planted(Bug::SealIgnored) => Ok(()),
            ShardState::Closed { last, children, .. } => {
                Err(Refused::Closed { shard: self.id, last: *last, children: children.clone() })
            }
        }
    }

    /// The offset of the last record. `None` if the shard never had one.
    pub fn last(&self) -> Option<Offset> {
        self.next.previous()
    }

    /// About how many bytes `records` of the shard have, by the average of all that it ever had.
    pub fn estimate_bytes(&self, records: u64) -> u64 {
        let bytes = u128::from(self.bytes) * u128::from(records) / u128::from(self.next.0.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// The last record's sequence number; if the shard never had one, its [beginning](SequenceNumber::beginning).
    pub fn last_number(&self) -> SequenceNumber {
        let last = self.last().map(|last| self.sequence_number(last, self.last_time_ms));
        last.unwrap_or_else(|| SequenceNumber::beginning(self.created_s, self.id.index))
    }

    /// The offset of the record with this number, readable or not. For the shard's beginning number, this is the first
    /// record's offset; for its ending number, the offset after the last record. So it is for any number beyond a closed
    /// shard's end: a restore has lost that record, and its reader continues in the shard's children.
    pub fn place(&self, number: &SequenceNumber) -> Result<Offset, WrongSequence> {
        let refused = |why| Err(WrongSequence { number: *number, shard: self.id, why });
        if (number.shard_index, number.created_s) != (self.id.index, self.created_s) {
            let of_shard = number.shard_index == self.id.index;
            return refused(if of_shard { WrongSequenceWhy::OtherStream } else { WrongSequenceWhy::Elsewhere });
        }
        match number.offset {
            offset if offset < self.next || number.is_beginning() => Ok(offset),
            _ if !self.is_open() => Ok(self.next),
            _ => refused(WrongSequenceWhy::NotYet),
        }
    }

    /// The offset after the record with this number. For the shard's beginning number, this is the first record's
    /// offset.
    pub fn after(&self, number: &SequenceNumber) -> Result<Offset, WrongSequence> {
        let place = self.place(number)?;
        match number.is_beginning() {
            true => Ok(place),
            false if number.is_ending() => {
                Err(WrongSequence { number: *number, shard: self.id, why: WrongSequenceWhy::Ending })
            }
            false => Ok(place.advance(1).min(self.next)),
        }
    }

    /// The sequence number of the record at `offset` that arrived at `time_ms` of group time.
    pub fn sequence_number(&self, offset: Offset, time_ms: u64) -> SequenceNumber {
        SequenceNumber { created_s: self.created_s, shard_index: self.id.index, offset, arrival_s: time_ms / 1000 }
    }
}

/// Reading cannot start at this sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrongSequence {
    pub number: SequenceNumber,
    pub shard: ShardId,
    pub why: WrongSequenceWhy,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum WrongSequenceWhy {
    /// The number belongs to another shard.
    Elsewhere,
    /// The number belongs to a shard with this index, but of another stream.
    OtherStream,
    /// No record has this number yet.
    NotYet,
    /// The shard is closed, and no record can follow.
    Ending,
}

impl fmt::Display for WrongSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (number, shard) = (self.number, self.shard.name());
        match self.why {
            WrongSequenceWhy::Elsewhere => write!(f, "sequence number {number} is not one of {shard}"),
            WrongSequenceWhy::OtherStream => write!(
                f,
                "sequence number {number} is of another stream, perhaps of one that had the same name and was deleted, or \
                 of a shard that a restore has lost; to read this stream's {shard}, begin at TRIM_HORIZON, LATEST or a time"
            ),
            WrongSequenceWhy::NotYet => write!(f, "sequence number {number} was not given out yet by {shard}"),
            WrongSequenceWhy::Ending => {
                write!(f, "sequence number {number} is the one that {shard} ends with: nothing comes after it")
            }
        }
    }
}

impl std::error::Error for WrongSequence {}
