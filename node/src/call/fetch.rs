//! Pull reads: a watch says which shards have grown, and a fetch reads one of them.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_stream::ids::{GroupId, Offset};
use braid_stream::iterator::IteratorKind;
use braid_stream::name::{ConsumerName, StreamName};
use futures_util::stream::BoxStream;

use super::{Error, Event};

/// A read with a byte limit.
#[derive(Clone, Debug)]
pub struct Fetch {
    pub stream: StreamName,
    pub shard: u32,
    pub from: IteratorKind,
    /// 0 only looks the position up.
    pub bytes_max: u64,
    /// Whose read rate it counts against.
    pub reader: ConsumerName,
    /// Whether the reader's position is noted, for its lag.
    pub tracks_lag: bool,
}

/// The result of a [`Fetch`].
#[derive(Clone, Debug)]
pub struct Fetched {
    pub event: Event,
    /// Whether records follow those of the event.
    pub has_more: bool,
    /// How long the reader has to wait before it fetches records again.
    pub throttle: Duration,
    /// The leader's time just before it read.
    pub time_ms: u64,
    /// The client address of the shard's leader, if the call was forwarded to it and this node can't read in its own zone instead.
    pub leader: Option<String>,
}

/// Shards of one stream and one Raft group to watch.
#[derive(Clone, Debug)]
pub struct Watch {
    pub stream: StreamName,
    pub group: GroupId,
    pub shards: BTreeSet<u32>,
}

/// Where a shard ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tip {
    pub shard: u32,
    /// The offset of its next record. `None`: the shard is closed, or not in the Raft group.
    pub next: Option<Offset>,
}

/// The events of a watch. Nothing follows an error.
pub type Tips = BoxStream<'static, Result<Vec<Tip>, Error>>;
