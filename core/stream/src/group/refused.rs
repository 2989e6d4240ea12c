//! Why a data group refuses a command or a slice of an append.
//!
//! Invariant: a refusal is final and complete. Nothing of what was refused was applied; only group time may have
//! advanced.
//!
//! Not here: the errors that clients see. Each API maps these in one place of its own.

use std::fmt;

use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, Offset, ShardId};
use crate::mirror::MirrorRefused;
use crate::producer::ProducerRefused;
use crate::sequence::{SECOND_MAX, SequenceNumber};

/// Why a shard refused a slice of an append. None of its records was appended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refused {
    NoSuchShard {
        shard: ShardId,
    },
    /// `children` are indexes of shards in the same stream.
    Closed {
        shard: ShardId,
        last: Option<Offset>,
        children: Vec<u32>,
    },
    WrongRange {
        shard: ShardId,
        hash: HashKey,
        range: HashRange,
    },
    /// The slice was only for the place after another record. `last`: the shard's last one, or its beginning.
    NotNext {
        shard: ShardId,
        last: SequenceNumber,
    },
    Producer(ProducerRefused),
    Moved {
        shard: ShardId,
        from: GroupId,
    },
    Mirror(MirrorRefused),
}

/// Users read this, so it names shards as they do, without the stream's id.
impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::NoSuchShard { shard } => write!(f, "{} is not in this Raft group", shard.name()),
            Refused::Closed { shard, .. } => {
                write!(f, "{} is closed: the shards that follow it take its records", shard.name())
            }
            Refused::WrongRange { shard, hash, range } => {
                write!(f, "hash key {hash} is outside the range {range} of {}", shard.name())
            }
            Refused::NotNext { shard, last } if last.is_beginning() => write!(f, "{} has no records yet", shard.name()),
            Refused::NotNext { shard, last } => {
                write!(f, "the last record of {} is {last} by now: somebody has written to it since", shard.name())
            }
            Refused::Moved { shard, from } => write!(f, "{} is moving out of Raft group {from}", shard.name()),
            Refused::Producer(refused) => refused.fmt(f),
            Refused::Mirror(refused) => refused.fmt(f),
        }
    }
}

impl std::error::Error for Refused {}

/// Why an `OpenShards` was refused. No shard of it was opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenRefused {
    #[error("shard {shard} belongs to a dropped stream")]
    StreamDropped { shard: ShardId },
    #[error("shard {shard} was closed, and is forgotten")]
    Forgotten { shard: ShardId },
    #[error("shard {shard} exists with another range, creation second or parents")]
    Conflict { shard: ShardId },
    #[error("shard {shard} overlaps the open shard {other}")]
    Overlaps { shard: ShardId, other: ShardId },
    #[error("shard {shard}'s parent {parent} is not sealed")]
    ParentOpen { shard: ShardId, parent: ShardId },
    #[error("shard {shard} must have a greater index and creation second than its parent {parent}")]
    NotAfterParent { shard: ShardId, parent: ShardId },
    #[error("shard {shard}'s creation second {created_s} is too large: at most {SECOND_MAX}")]
    Time { shard: ShardId, created_s: u64 },
    #[error("shard {shard} has moved to another Raft group")]
    Moved { shard: ShardId },
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SealRefused {
    #[error("shard {shard} is not in this Raft group")]
    NoSuchShard { shard: ShardId },
    #[error(
        "shard {shard} can't be sealed with children {children:?}: one or two, ascending, \
         with greater indexes than its own"
    )]
    Children { shard: ShardId, children: Vec<u32> },
    #[error("shard {shard} is already sealed with children {children:?}")]
    AlreadySealed { shard: ShardId, children: Vec<u32> },
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TrimRefused {
    #[error("can't trim the log through index {through}: the trim itself is at {log_index}")]
    BeyondLog { through: u64, log_index: u64 },
    #[error("can't trim shard {shard} below {below}: its next offset is {next}")]
    BeyondNext { shard: ShardId, below: Offset, next: Offset },
    #[error("can't trim shard {shard}: it has moved to another Raft group")]
    Moved { shard: ShardId },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::StreamId;

    #[test]
    fn users_read_the_shards_name_only() {
        let shard = ShardId { stream: StreamId(10), index: 1 };
        let text = Refused::NoSuchShard { shard }.to_string();
        assert_eq!(text, "shardId-000000000001 is not in this Raft group");
    }
}
