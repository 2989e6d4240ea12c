//! Extents: how a shard moves to another group without copying a record.
//!
//! ```text
//!  shard 7:   [0 ...... 9,000)      [9,000 ...... 52,000)     [52,000 ......
//!             group 2, sealed       group 5, sealed           group 11: the shard's home
//! ```
//! Invariant: a shard has at most one home. The home has all of the shard's state, and alone decides what retention removes. The
//! other groups only store records, until the home's trim horizon has passed them.
//!
//! Not here: what the commands do (`group/extents.rs`), and which shards move (`balance.rs`).

use braid_probe::{Limit, limit};
use serde::{Deserialize, Serialize};

use crate::command::{SetSettings, ShardTrim};
use crate::group::OpenRefused;
use crate::ids::{GroupId, Offset, ShardId, StreamId};
use crate::iterator::Position;
use crate::level::Level;
use crate::producer::Inherited;
use crate::producer::pieces::{ExportProducers, ProducerPiece, StageProducers};
use crate::shard::Shard;

/// Below feature level 16, a shard with this many sealed extents does not move until retention has removed one. A hand-over has room
/// for this many for each shard of a stream.
pub const SEALED_EXTENTS_MAX: usize = 16;

/// The same limit from feature level 16 on. Two moves a day for the longest retention take 730.
pub const LONG_CHAIN_EXTENTS_MAX: usize = 1_024;

/// The extents of long chains that one hand-over carries. They take at most 12 MiB of the 32 MiB of its message.
pub const HAND_OVER_EXTENTS_MAX: usize = 500 * LONG_CHAIN_EXTENTS_MAX;

/// The number of sealed extents with which a shard can't move.
pub fn sealed_extents_max(level: Level) -> usize {
    if level >= Level::MANIFESTS {
        limit(Limit::LongChainExtents, LONG_CHAIN_EXTENTS_MAX)
    } else {
        limit(Limit::ShortChainExtents, SEALED_EXTENTS_MAX)
    }
}

/// Consecutive records of a shard in a former home. They begin where the extent before ends.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedExtent {
    pub group: GroupId,
    /// The offset after its last record.
    pub end: Offset,
    /// When its last record arrived.
    pub last_time_ms: u64,
}

impl SealedExtent {
    /// Whether its last record is at or after `position`.
    pub fn reaches(&self, position: Position) -> bool {
        match position {
            Position::Offset(offset) => self.end > offset,
            Position::Time(ms) => self.last_time_ms >= ms,
        }
    }
}

/// A data group's commands for moves. All are idempotent. The order of the variants is the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ExtentCommand {
    Seal(SealExtents),
    Open(OpenExtents),
    /// Tells a former home the trim horizons of departed shards. At the catalog's `revision`, their streams had no move in progress.
    Trim {
        revision: u64,
        horizons: Vec<ShardTrim>,
    },
    /// Splits and merges use this command and the next one, too.
    ExportProducers(ExportProducers),
    StageProducers(StageProducers),
    /// For a restore: staged pieces may have the numbers of records that the backup lacks.
    DiscardStaged,
}

impl ExtentCommand {
    pub(crate) fn level(&self) -> Level {
        match self {
            ExtentCommand::Seal(_) | ExtentCommand::Open(_) | ExtentCommand::Trim { .. } => Level::EXTENTS,
            ExtentCommand::ExportProducers(_) | ExtentCommand::StageProducers(_) | ExtentCommand::DiscardStaged => {
                Level::PROOFS
            }
        }
    }
}

/// Ends the group's time as the home of these open shards: of all of them or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealExtents {
    pub at_ms: u64,
    pub stream: StreamId,
    /// The catalog's revision that began the move. It fences the commands of the stream's earlier moves.
    pub revision: u64,
    pub shards: Vec<u32>,
}

/// Makes the group the home of shards that another group has sealed: of all of them or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenExtents {
    pub at_ms: u64,
    /// The stream's settings, with the revision that began the move.
    pub settings: SetSettings,
    pub hand_over: HandOver,
}

/// All that the next home has to know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandOver {
    pub shards: Vec<MovedShard>,
    /// All the stream's producers. From level 15 on, they have their numbers for these shards.
    #[serde(rename = "epochs")]
    pub producers: Vec<Inherited>,
}

impl HandOver {
    pub fn all_producers(&self) -> impl Iterator<Item = &Inherited> {
        self.shards.iter().flat_map(|moved| &moved.producers).chain(&self.producers)
    }
}

/// A shard at the moment of its seal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedShard {
    pub shard: Shard,
    /// Where its readable records are, oldest first.
    pub extents: Vec<SealedExtent>,
    /// Below level 15, the producers that have numbers in it.
    pub producers: Vec<Inherited>,
}

/// What an [`ExtentCommand`] did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExtentsChanged {
    Sealed {
        hand_over: HandOver,
        /// False if the command was a repetition.
        is_new: bool,
    },
    /// The shards that have arrived, each with the end of the records that this group already had.
    Opened(Vec<(ShardId, Offset)>),
    Trimmed(Vec<ShardTrim>),
    Exported(ProducerPiece),
    Staged,
}

/// Why an [`ExtentCommand`] changed no shard.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExtentRefused {
    #[error("the move of revision {revision} is over: the Raft group knows revision {known}")]
    Stale { revision: u64, known: u64 },
    #[error("shard {shard} is not open in this Raft group")]
    NotOpen { shard: ShardId },
    #[error("shard {shard} is not sealed in this Raft group")]
    NotSealed { shard: ShardId },
    #[error(transparent)]
    Open(#[from] OpenRefused),
}
