//! A session's queue: a chain of segments, each the records with one address in a part of one shard.
//!
//! ```text
//!  lane 3: (after … until]  ─▶  backlog 71: (after … until]  ─▶  lane 5: (after …
//! ```
//! Invariant: a segment's start is read before its route is announced, and its end after the next one's is. `dispatch` relies on it.

use std::sync::Arc;

use braid_client::{Offset, SequenceNumber};
use serde::{Deserialize, Serialize};

use crate::message::Envelope;

/// The address of the messages on a bus with one shard.
pub const EVERYONE: u64 = 0;

#[derive(Copy, Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Segment {
    pub index: u64,
    pub address: u64,
    pub after: SequenceNumber,
    pub until: Option<SequenceNumber>,
}

impl Segment {
    pub fn start(&self) -> Cursor {
        self.at(self.after)
    }

    pub fn at(&self, number: SequenceNumber) -> Cursor {
        Cursor::new(self.index, number)
    }
}

/// A position in a queue. Its JSON extends a sequence number's, which is what the release 0c94f23 stores.
#[derive(Copy, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cursor {
    #[serde(default)]
    pub segment: u64,
    created_s: u64,
    shard_index: u32,
    pub offset: u64,
    arrival_s: u64,
}

impl Cursor {
    pub fn new(segment: u64, SequenceNumber { created_s, shard_index, offset, arrival_s }: SequenceNumber) -> Cursor {
        Cursor { segment, created_s, shard_index, offset: offset.0, arrival_s }
    }

    pub fn number(self) -> SequenceNumber {
        let Cursor { created_s, shard_index, offset, arrival_s, .. } = self;
        SequenceNumber { created_s, shard_index, offset: Offset(offset), arrival_s }
    }
}

pub struct Entry {
    /// The position of the shard's previous record.
    pub before: Cursor,
    pub number: Cursor,
    pub envelope: Arc<Envelope>,
}

impl Entry {
    /// Whether one of these segments has the same message.
    pub fn is_repeated_from(&self, segments: &[Segment]) -> bool {
        let has = |(address, number): &(u64, SequenceNumber)| {
            segments.iter().any(|segment| segment.address == *address && Some(*number) <= segment.until)
        };
        self.envelope.earlier.iter().any(has)
    }
}
