//! Invariants over a data group's complete state, for the simulator, tests and start-up.
//!
//! Invariant: every rule here holds after every command. A violation means a bug or a damaged checkpoint.
//!
//! Not here: the rules themselves, which are next to the section that they check. Rules across groups (the open ranges
//! tile the hash space) belong to the catalog.

use std::fmt;

use super::Group;
use crate::ids::{Offset, ShardId, StreamId};
use crate::sequence::SECOND_MAX;
use crate::slot::Slot;

/// A broken rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// The key in the map differs from the shard's own id.
    WrongKey {
        key: ShardId,
        id: ShardId,
    },
    TrimmedBeyondNext {
        shard: ShardId,
        trimmed: Offset,
        next: Offset,
    },
    /// The end of a closed shard changed.
    ClosedMoved {
        shard: ShardId,
        last: Option<Offset>,
        next: Offset,
    },
    /// A shard's time or the group's own time is too late.
    TimeAhead {
        shard: Option<ShardId>,
        time_ms: u64,
        most_ms: u64,
    },
    CreatedBeyondMax {
        shard: ShardId,
        created_s: u64,
    },
    /// Two open shards of one stream cover the same hash key.
    Overlap {
        shard: ShardId,
        other: ShardId,
    },
    /// A child exists while its parent still accepts records.
    ParentOpen {
        shard: ShardId,
        parent: ShardId,
    },
    /// A child's sequence numbers would not sort after its parent's.
    NotAfterParent {
        shard: ShardId,
        parent: ShardId,
    },
    WrongChildren {
        shard: ShardId,
        children: Vec<u32>,
    },
    DroppedStreamHasShards {
        stream: StreamId,
    },
    DroppedStreamHasSettings {
        stream: StreamId,
    },
    TrimmedBeyondApplied {
        through: u64,
        applied: Option<u64>,
    },
    Table(String),
    Producers(String),
    Consumers(String),
    /// The group has state of a slot that it neither serves nor migrates.
    StraySlot(Slot),
    /// A shard's sealed extents are out of order, trimmed, or beyond its end.
    BrokenChain {
        shard: ShardId,
    },
    /// A stream's objects or watermarks are out of order, or an object is also garbage.
    BrokenTier {
        stream: StreamId,
    },
    /// A shard has moved to another group, and is still this one's.
    LeftAndStayed {
        shard: ShardId,
    },
}

impl Group {
    /// All broken rules; empty if all is well. Goes through all shards.
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        self.head.check(&mut found);
        self.shards.check(self.head.last_time_ms, &mut found);
        self.check_extents(&mut found);
        self.check_slots(&mut found);
        self.check_tier(&mut found);
        self.gone.check(&self.shards, &mut found);
        self.settings.check(&self.gone, &mut found);
        self.producers.check(self.level(), &self.shards, &mut found);
        let dropped = self.only_producers.streams().filter(|stream| self.gone.streams.contains_key(stream));
        found.extend(dropped.map(|stream| Violation::DroppedStreamHasSettings { stream }));
        found.extend(self.consumers.check().into_iter().map(Violation::Consumers));
        found.extend(self.tables.check().into_iter().map(Violation::Table));
        found
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::WrongKey { key, id } => write!(f, "shard {id} is filed under {key}"),
            Violation::TrimmedBeyondNext { shard, trimmed, next } => {
                write!(f, "shard {shard} is trimmed to {trimmed}, beyond its next offset {next}")
            }
            Violation::ClosedMoved { shard, last, next } => {
                write!(f, "shard {shard} was closed at {last:?} but its next offset is {next}")
            }
            Violation::TimeAhead { shard, time_ms, most_ms } => match shard {
                Some(shard) => write!(f, "shard {shard}'s time {time_ms} is after {most_ms}"),
                None => write!(f, "the Raft group's time {time_ms} is after {most_ms}"),
            },
            Violation::CreatedBeyondMax { shard, created_s } => {
                write!(f, "shard {shard}'s creation second {created_s} is more than {SECOND_MAX}")
            }
            Violation::Overlap { shard, other } => {
                write!(f, "open shards {shard} and {other} overlap")
            }
            Violation::ParentOpen { shard, parent } => {
                write!(f, "shard {shard} exists while its parent {parent} is open")
            }
            Violation::NotAfterParent { shard, parent } => {
                write!(f, "shard {shard} was not created after its parent {parent}")
            }
            Violation::WrongChildren { shard, children } => {
                write!(f, "closed shard {shard} has children {children:?}")
            }
            Violation::DroppedStreamHasShards { stream } => {
                write!(f, "stream {stream} was dropped but has shards")
            }
            Violation::DroppedStreamHasSettings { stream } => {
                write!(f, "stream {stream} was dropped but has settings")
            }
            Violation::TrimmedBeyondApplied { through, applied } => {
                write!(f, "the log is trimmed through {through}, applied is {applied:?}")
            }
            Violation::BrokenChain { shard } => write!(f, "the sealed extents of shard {shard} don't fit it"),
            Violation::LeftAndStayed { shard } => write!(f, "shard {shard} has left, and is still here"),
            Violation::BrokenTier { stream } => write!(f, "the objects of stream {stream} don't fit together"),
            Violation::StraySlot(slot) => write!(f, "slot {slot} has state here, and another home"),
            Violation::Table(why) | Violation::Producers(why) | Violation::Consumers(why) => f.write_str(why),
        }
    }
}
