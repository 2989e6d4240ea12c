//! Consumer groups: what their members say, and are told.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::consumer_group::{Commit, ConsumerGroup, Place, Progress, Start};
use braid_stream::ids::{GroupId, StreamId};
use braid_stream::name::{ConsumerName, MemberName};
use braid_stream::sequence::SequenceNumber;
use braid_stream::slot::Slot;
use serde::{Deserialize, Serialize};

/// A consumer group of a stream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupName {
    pub stream: StreamId,
    pub name: ConsumerName,
}

impl GroupName {
    pub fn slot(&self) -> Slot {
        Slot::of_consumer_group(self.stream, &self.name)
    }
}

/// What a member says every few seconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    pub member: MemberName,
    /// Where the group begins, if this is its first member.
    pub start: Start,
    pub progress: Vec<Progress>,
    /// Shards that the member gives back, each with its lease's epoch.
    pub released: Vec<(u32, u64)>,
    /// After this many milliseconds of silence, the member has lost its shards.
    pub session_ms: u64,
    /// The member stops, and gives back all shards.
    pub leaves: bool,
}

/// A shard that a member holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLease {
    pub shard: u32,
    pub epoch: u64,
    pub place: Place,
    /// The Raft group that holds the shard, if this node knows it.
    pub group: Option<GroupId>,
    /// Another member has fewer shards: give this one back.
    pub asked: bool,
}

/// All shards that a member holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    pub held: Vec<HeldLease>,
    pub start: Start,
    /// When to send the next heartbeat, in milliseconds.
    pub next_ms: u64,
}

/// A call for the leader of a consumer group's home. One node sends it to another as it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupCall {
    Heartbeat(Heartbeat),
    /// Begins anew at this place. `forced`: also while members are alive.
    Reset {
        start: Start,
        forced: bool,
    },
    Delete {
        forced: bool,
    },
    /// Without a name: all groups of the stream.
    Describe,
    /// Goes on after this record in its shard; all other places stay.
    GoOn {
        after: SequenceNumber,
        forced: bool,
    },
    /// Issues an incarnation to a new process of this member. From level 7 on.
    IssueIncarnation(MemberName),
    /// The heartbeat of a process that has an incarnation. From level 7 on.
    HeartbeatAs {
        incarnation: u64,
        beat: Heartbeat,
    },
    /// The same, and returns the metadata of these shards. From level 7 on.
    HeartbeatWithMetadata {
        incarnation: u64,
        beat: Heartbeat,
        shards: BTreeSet<u32>,
    },
    /// Describes one group. From level 7 on.
    DescribeWithMetadata,
    /// From level 7 on.
    Commit(Commit),
    /// Creates the group if it is missing, and gives it the places that it has at a mirror's source. From level 22 on.
    Follow {
        start: Start,
        places: BTreeMap<u32, Place>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupReply {
    Leases(Leases),
    Done,
    Described(Vec<Described>),
    Incarnation(u64),
    LeasesWithMetadata(Leases, Metadata),
    DescribedWithMetadata(Described, Metadata),
}

/// The metadata of the last commits, by shard index.
pub type Metadata = BTreeMap<u32, Vec<u8>>;

/// A consumer group, and who is alive in it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Described {
    pub name: ConsumerName,
    pub group: ConsumerGroup,
    pub members: Vec<MemberName>,
}
