//! What nodes ask a group's leader about its extents, and what the balancer shows. All of it travels as postcard.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::balance::{GroupLoad, Step};
use braid_stream::command::{SetSettings, ShardTrim};
use braid_stream::extent::{HandOver, SealExtents};
use braid_stream::ids::{GroupId, NodeId, Offset, ShardId, StreamId};
use braid_stream::mirror::MirrorCommand;
use braid_stream::mirror::calls::{MirroredSlice, Reply};
use braid_stream::producer::pieces::PieceStart;
use braid_stream::throttle::Tokens;
use braid_stream::tier::ObjectId;
use serde::{Deserialize, Serialize};

use super::{GroupStorage, ReaderPlace};
use crate::read::former::{FormerReply, FormerRequest};
use crate::tier::loss::LossRequest;

/// Each may be repeated. The order of the variants is the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExtentCall {
    /// Whether the group has a leader that could open extents now.
    Probe,
    Seal(SealExtents),
    Open(SetSettings, Transit),
    Former(FormerRequest),
    /// The trim horizons of these shards, as far as the group is their home.
    Horizons(Vec<ShardId>),
    Load,
    /// Where the records of one stream are, or of all. From feature level 12 on, like the next one.
    Storage(Option<StreamId>),
    /// The caller's disk runs short.
    ShortOfSpace,
    /// From feature level 17 on, like the next two.
    SetLosses(LossRequest),
    /// Succeeds if the leader knows that tiering is turned off, and the group has no objects.
    HasLeftBucket,
    /// A check of the bucket or a backup has not found this object.
    Suspect(ObjectId),
    /// The group's part of a call about a mirror or its source. From feature level 22 on.
    Mirror(StreamId, MirrorPart),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ExtentReply {
    Done,
    Sealed(Transit),
    Former(FormerReply),
    Horizons(Vec<ShardTrim>),
    Load(GroupLoad),
    Storage(GroupStorage),
    /// As `Sealed`, but without the producers, which are too many for one message. From feature level 15 on.
    SealedWithoutProducers(Transit),
    /// As `Load`, with its `long_chains`. From feature level 16 on.
    LoadWithLongChains(GroupLoad, BTreeMap<ShardId, usize>),
    Mirror(Reply),
}

/// What one group does for a call about a mirror or its source. The order of the variants is the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MirrorPart {
    Ends,
    Slices { from: Vec<(u32, Offset)>, bytes_max: u64 },
    Producers(Option<PieceStart>),
    Append { slices: Vec<(u32, MirroredSlice)>, needs_key: bool },
    Change(MirrorCommand),
}

/// Shards on their way: their replicated state, and what only their leader knew.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transit {
    pub hand_over: HandOver,
    /// By shard index. Empty after a repeated seal: then the shards start with empty buckets, as after a failover.
    pub tokens: BTreeMap<u32, Tokens>,
    /// Where their readers are.
    pub readers: Vec<ReaderPlace>,
}

/// The balancer's state and plan.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BalancerView {
    pub automatic: bool,
    pub rebalancing: bool,
    pub steps: Vec<Step>,
    /// What a rebalance waits for.
    pub obstacle: Option<String>,
    pub moving_shards: usize,
    pub migrating_slots: usize,
    pub retired: Vec<GroupId>,
    /// Why retired groups keep open shards or keyed state.
    pub stranded: Vec<String>,
    pub evacuated: BTreeSet<NodeId>,
    /// Why silent nodes are not evacuated.
    pub restraint: Option<String>,
    /// `None`: no maintenance is announced.
    pub maintenance_until_ms: Option<u64>,
}
