//! What shards hold, and what their readers have not read yet.

use std::time::Duration;

use braid_stream::ids::{Offset, ShardId};
use serde::{Deserialize, Serialize};

/// Who reads a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reader {
    /// A program, by the name that it gives itself. Programs without a name have an empty one, and count as one.
    Client(String),
    /// A registered consumer, by its name.
    Consumer(String),
}

/// Where a reader of a shard is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderPlace {
    pub shard: ShardId,
    pub reader: Reader,
    pub at: ReaderAt,
    /// It is a consumer group, and its place is told every minute for as long as it exists.
    pub is_group: bool,
    /// Time since it last read.
    pub silent: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReaderAt {
    /// The first offset that it has not read.
    Next(Offset),
    /// It has read nothing yet of what arrived from this time on, in milliseconds since the Unix epoch.
    Since(u64),
    /// It does not exist any more.
    Gone,
}

/// What the shards of a stream hold.
#[derive(Clone, Debug, Default)]
pub struct StreamContents {
    /// In order of their indexes.
    pub shards: Vec<ShardContents>,
    /// Indexes of shards whose leader did not answer.
    pub missing: Vec<u32>,
}

/// What a shard holds.
#[derive(Clone, Debug)]
pub struct ShardContents {
    /// Its index in the stream.
    pub shard: u32,
    /// Number of records that can be read.
    pub records: u64,
    /// About how many bytes they have.
    pub bytes: u64,
    /// When the oldest of them arrived, in milliseconds since the Unix epoch.
    pub oldest_ms: Option<u64>,
    /// In order.
    pub readers: Vec<ReaderLag>,
}

/// What a reader of a shard has not read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderLag {
    pub reader: Reader,
    /// Time since it last read.
    pub silent: Duration,
    pub unread_records: u64,
    /// About how many bytes they have.
    pub unread_bytes: u64,
    /// The age of the oldest unread record; zero if there is none.
    pub behind: Duration,
    /// When the oldest unread record will be past retention.
    pub lost_in: Option<Duration>,
    /// Number of records that retention removed before it read them.
    pub lost_records: u64,
}
