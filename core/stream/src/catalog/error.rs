//! Why the catalog refuses a command: one enum per subject of a command.
//!
//! Invariant: a refused command changed nothing.
//!
//! Not here: the errors that clients see. Each API maps these in one place of its own.

use std::fmt;

use super::TopologyError;
use super::access::AccessError;
use super::attributes::AttributeError;
use super::documents::DocumentError;
use super::moving::Standing;
use super::replicating::ReplicationError;
use super::resources::ResourceError;
use super::stream::StreamStatus;
use crate::autoscale::BoundsError;
use crate::hash::{HashKey, HashRange};
use crate::ids::{ClusterId, GroupId, Incarnation, NodeId, ShardId, StreamId, Zone};
use crate::level::LevelError;
use crate::limits::{
    ADDRESS_CHARS_MAX, GROUPS_MAX, LimitError, NODES_MAX, RETENTION_MS_CEILING, SHARD_COUNT_CALLS,
    SHARDS_PER_STREAM_MAX, STREAMS_MAX, Span,
};
use crate::moves::{Move, NoPlace};
use crate::name::StreamName;
use crate::scale::ScaleError;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CatalogError {
    #[error("the cluster is not initialised yet")]
    NotInitialised,
    #[error("{0}")]
    Init(InitError),
    #[error("{0}")]
    Node(NodeError),
    #[error("{0}")]
    Group(GroupError),
    #[error("{0}")]
    Stream(StreamError),
    #[error("{0}")]
    Attribute(AttributeError),
    #[error("{0}")]
    Level(LevelError),
    #[error("{0}")]
    Access(AccessError),
    #[error(transparent)]
    Resource(#[from] ResourceError),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Topology(#[from] TopologyError),
    #[error(transparent)]
    Replication(#[from] ReplicationError),
    #[error(transparent)]
    Mirror(#[from] super::MirrorError),
}

impl From<InitError> for CatalogError {
    fn from(error: InitError) -> CatalogError {
        CatalogError::Init(error)
    }
}

impl From<NodeError> for CatalogError {
    fn from(error: NodeError) -> CatalogError {
        CatalogError::Node(error)
    }
}

impl From<GroupError> for CatalogError {
    fn from(error: GroupError) -> CatalogError {
        CatalogError::Group(error)
    }
}

impl From<StreamError> for CatalogError {
    fn from(error: StreamError) -> CatalogError {
        CatalogError::Stream(error)
    }
}

impl From<LevelError> for CatalogError {
    fn from(error: LevelError) -> CatalogError {
        CatalogError::Level(error)
    }
}

impl From<AccessError> for CatalogError {
    fn from(error: AccessError) -> CatalogError {
        CatalogError::Access(error)
    }
}

impl From<AttributeError> for CatalogError {
    fn from(error: AttributeError) -> CatalogError {
        CatalogError::Attribute(error)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InitError {
    #[error("already initialised as cluster {cluster}, or with other settings")]
    AlreadyInitialised { cluster: ClusterId },
    #[error("{replicas} replicas are not allowed: 1 or 3")]
    Replicas { replicas: u8 },
    #[error(
        "retention bounds {} to {} are not allowed: ascending, up to {}",
        Span(*min), Span(*max), Span(RETENTION_MS_CEILING)
    )]
    Retention { min: u64, max: u64 },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeError {
    /// The node came back under this id with a new data directory. It must take a new id.
    Incarnation {
        node: NodeId,
        known: Incarnation,
        given: Incarnation,
    },
    Zone {
        node: NodeId,
        known: Zone,
        given: Zone,
    },
    Address {
        address: String,
    },
    TooMany,
    Unknown {
        node: NodeId,
    },
    AlreadyReplaced {
        node: NodeId,
        by: NodeId,
    },
    /// A node cannot replace itself.
    Itself {
        node: NodeId,
    },
    /// The node was removed from the cluster.
    Removed {
        node: NodeId,
    },
    /// The replacement is itself being drained or was removed.
    Leaving {
        node: NodeId,
        standing: Standing,
    },
    /// The node cannot be replaced: the group's other replicas are still being copied from it.
    OnlyCopy {
        node: NodeId,
        group: GroupId,
    },
    /// The node cannot be drained.
    NoPlace(NoPlace),
    /// The node cannot be removed: these groups have a replica on it, or one that is moving from or to it.
    StillNeeded {
        node: NodeId,
        groups: Vec<GroupId>,
    },
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeError::Incarnation { node, known, given } => write!(
                f,
                "node id {node} belongs to incarnation {known}, not {given}: a node with a new \
                 data directory takes a new id"
            ),
            NodeError::Zone { node, known, given } => {
                write!(f, "node {node} is in zone {known} and can't move to {given}")
            }
            NodeError::Address { address } => write!(
                f,
                "address {address:?} is not allowed: host:port, at most {ADDRESS_CHARS_MAX} \
                 characters"
            ),
            NodeError::TooMany => write!(f, "the cluster has its most nodes: {NODES_MAX}"),
            NodeError::Unknown { node } => write!(f, "node {node} is not registered in this cluster"),
            NodeError::AlreadyReplaced { node, by } => {
                write!(
                    f,
                    "node {node} was replaced by node {by}, which has its replicas now; a new node takes a new id"
                )
            }
            NodeError::Itself { node } => {
                write!(f, "node {node} can't take its own place: a replacement is another node")
            }
            NodeError::Removed { node } => {
                write!(f, "node {node} was removed from the cluster permanently; a new node takes a new id")
            }
            NodeError::Leaving { node, standing } => {
                write!(
                    f,
                    "node {node} is {}: a replacement is a node that stays",
                    format!("{standing:?}").to_lowercase()
                )
            }
            NodeError::OnlyCopy { node, group } => write!(
                f,
                "node {node} has the only complete copy of Raft group {group}: start it, and let `braid cluster replicate` \
                 end. If its disk is lost, restore a backup"
            ),
            NodeError::NoPlace(error) => write!(f, "it can't be drained: {error}"),
            NodeError::StillNeeded { node, groups } => {
                let groups: Vec<String> = groups.iter().map(GroupId::to_string).collect();
                write!(f, "node {node} is still needed by Raft groups {}: drain it first", groups.join(", "))
            }
        }
    }
}

impl std::error::Error for NodeError {}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GroupError {
    /// The id exists with other replicas, or it is not the next free one.
    #[error("Raft group id {given} can't be created: the next one is {next}")]
    Id { given: GroupId, next: GroupId },
    #[error("Raft group with {given} replicas: {wanted} are required")]
    Replicas { given: usize, wanted: usize },
    #[error("node {node} is not registered")]
    UnknownNode { node: NodeId },
    #[error("node {node} is in zone {zone}, as another replica: each has its own zone")]
    SharedZone { node: NodeId, zone: Zone },
    #[error("the cluster has the maximum number of Raft groups: {GROUPS_MAX}")]
    TooMany,
    #[error("Raft group {group} does not exist")]
    NoSuchGroup { group: GroupId },
    /// The move does not match the group's replicas.
    #[error("{0} is not possible: the first must have a replica of the Raft group, and the other none")]
    NotPossible(Move),
    /// This move has to end first.
    #[error("a replica is on its way ({0}), and has to arrive first")]
    Moving(Move),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StreamError {
    /// Only its source may make this change.
    Mirror {
        stream: StreamId,
    },
    LocalRetention {
        local_ms: u64,
        retention_ms: u64,
    },
    Exists {
        name: StreamName,
        stream: StreamId,
    },
    NoSuchName {
        name: StreamName,
    },
    NoSuchStream {
        stream: StreamId,
    },
    /// The stream is protected from deletion.
    Protected {
        name: StreamName,
    },
    /// The stream's status does not allow this.
    Status {
        stream: StreamId,
        status: StreamStatus,
    },
    Shards {
        shards: u32,
    },
    Retention {
        retention_ms: u64,
        min: u64,
        max: u64,
    },
    Limit(LimitError),
    /// There are no data groups yet.
    NoGroups,
    TooMany,
    /// The stream's owner may not have more.
    Quota {
        what: &'static str,
        has: u32,
        more: u32,
        most: u32,
    },
    Reshard(ReshardError),
    ShardCount(ShardCountError),
    Forget(ForgetError),
}

impl From<ForgetError> for StreamError {
    fn from(error: ForgetError) -> StreamError {
        StreamError::Forget(error)
    }
}

impl From<ShardCountError> for StreamError {
    fn from(error: ShardCountError) -> StreamError {
        StreamError::ShardCount(error)
    }
}

impl From<ReshardError> for StreamError {
    fn from(error: ReshardError) -> StreamError {
        StreamError::Reshard(error)
    }
}

impl fmt::Display for StreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StreamError::Mirror { .. } => {
                f.write_str("the stream is a mirror: make this change at its source, or promote the mirror")
            }
            StreamError::Exists { name, stream } => {
                write!(f, "stream {name} exists, with id {stream}")
            }
            StreamError::NoSuchName { name } => write!(f, "stream {name} does not exist"),
            StreamError::Protected { name } => write!(
                f,
                "stream {name} is protected from deletion: to allow it, run \
                 `braid stream update --deletion-protection off -- {name}`"
            ),
            StreamError::NoSuchStream { stream } => {
                write!(f, "stream id {stream} does not exist")
            }
            StreamError::Status { stream, status } => {
                let status = format!("{status:?}").to_lowercase();
                write!(f, "stream id {stream} is {status}: not possible now")
            }
            StreamError::Shards { shards } => {
                write!(f, "stream of {shards} shards: 1 to {SHARDS_PER_STREAM_MAX} are allowed")
            }
            StreamError::LocalRetention { local_ms, retention_ms } => write!(
                f,
                "a local retention of {} is longer than the retention, {}",
                Span(*local_ms),
                Span(*retention_ms)
            ),
            StreamError::Retention { retention_ms, min, max } => {
                write!(
                    f,
                    "retention of {} is not allowed: {} to {}, the cluster's retention_ceiling_hours",
                    Span(*retention_ms),
                    Span(*min),
                    Span(*max)
                )
            }
            StreamError::Limit(error) => error.fmt(f),
            StreamError::NoGroups => write!(f, "the cluster has no data groups yet"),
            StreamError::TooMany => write!(f, "the cluster has its most streams: {STREAMS_MAX}"),
            StreamError::Quota { what, has, more, most } => {
                write!(f, "the account has {has} {what}, and its quota is {most}: this would count as {more} more")
            }
            StreamError::Reshard(error) => error.fmt(f),
            StreamError::ShardCount(error) => error.fmt(f),
            StreamError::Forget(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StreamError {}

/// Why a split or merge was refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReshardError {
    Nothing,
    NoSuchShard {
        shard: ShardId,
    },
    /// The shard was already split or merged.
    Closed {
        shard: ShardId,
    },
    /// The shard occurs in two steps of one change.
    Twice {
        shard: ShardId,
    },
    SplitKey {
        shard: ShardId,
        at: HashKey,
        range: HashRange,
    },
    NotAdjacent {
        shard: ShardId,
        other: ShardId,
    },
    NoSuchStep {
        stream: StreamId,
        parents: Vec<u32>,
    },
    /// There are no shard indexes or creation seconds left.
    Exhausted {
        stream: StreamId,
    },
}

/// Users read this, so it names shards as they do, without the stream's id.
impl fmt::Display for ReshardError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReshardError::Nothing => write!(f, "no shard is named: nothing to split or merge"),
            ReshardError::NoSuchShard { shard } => write!(f, "{} does not exist", shard.name()),
            ReshardError::Closed { shard } => {
                write!(f, "{} is closed: only open shards can be split, merged or moved", shard.name())
            }
            ReshardError::Twice { shard } => write!(f, "{} is named twice", shard.name()),
            ReshardError::SplitKey { shard, at, range } => write!(
                f,
                "{} can't be split at hash key {at}: it must be greater than {} and at most {}",
                shard.name(),
                range.start(),
                range.end()
            ),
            ReshardError::NotAdjacent { shard, other } => {
                let (shard, other) = (shard.name(), other.name());
                write!(f, "{shard} and {other} can't be merged: their hash ranges are not adjacent")
            }
            ReshardError::NoSuchStep { stream, parents } => {
                write!(f, "stream id {stream} is not being resharded at {parents:?}")
            }
            ReshardError::Exhausted { stream } => write!(f, "stream id {stream} has no shard index left"),
        }
    }
}

impl std::error::Error for ReshardError {}

/// Why a change of the number of shards was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShardCountError {
    #[error("{0}")]
    Plan(ScaleError),
    /// More than twice or less than half the current number.
    #[error(
        "{shards} shards: from {open} open shards, {} to {} can be reached at once",
        open.div_ceil(2), open.saturating_mul(2).min(SHARDS_PER_STREAM_MAX)
    )]
    Factor { open: u32, shards: u32 },
    /// The stream's daily limit of calls is reached.
    #[error(
        "the stream's number of shards was set {SHARD_COUNT_CALLS} times within 24 hours, which is the most: try \
         again in {retry_after_ms} ms"
    )]
    Calls {
        /// The time until the oldest counted call is a day old.
        retry_after_ms: u64,
    },
    #[error("{0}")]
    Bounds(BoundsError),
}

/// Why a command to forget shards was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ForgetError {
    #[error("shard {shard} was never there")]
    NoSuchShard { shard: ShardId },
    /// The shard is open, or may have records that are not past retention.
    #[error("shard {shard} can't be forgotten: it is open, or closed for less than the retention")]
    Kept { shard: ShardId },
    #[error("shard {shard} can't be forgotten before its parent {parent}")]
    ParentKept { shard: ShardId, parent: ShardId },
}
