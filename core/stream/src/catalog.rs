//! The catalog's replicated state: the cluster, its nodes, groups and streams, and what each command does to them.
//!
//! Invariant: [`Catalog::apply`] is a pure function of state and command. A refused command changes nothing, and
//! [`Catalog::check`] finds no violation after any sequence of commands. Stream ids and group ids are never reused, and
//! no second incarnation can use a node id.
//!
//! The state consists of sections. Each has its own file, its own struct and its part of `apply`. Add a section for a
//! new capability.
//!
//! Not here: carrying out the decisions. The catalog's leader compares this state with the groups and proposes to them
//! what is missing.

mod access;
mod attributes;
mod change;
mod check;
mod checkpoint;
mod documents;
mod error;
mod forgetting;
#[cfg(test)]
mod golden_tests;
mod homes;
mod members;
mod mirrors;
mod missing_keys;
mod move_steps;
mod moving;
mod packing;
mod procedures;
mod quotas;
mod reconcile;
mod replicas;
mod replicating;
mod resources;
mod restoring;
mod roles;
mod rollover;
mod safeguards;
mod scaling;
mod shard_moves;
mod storage;
mod storage_quotas;
mod stream;
mod stream_keys;
mod streams;
#[cfg(test)]
mod tests;
mod topology;
mod warm;
mod write_modes;

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Mark, reachable};
use serde::{Deserialize, Serialize};

pub use access::{AccessError, AccessKey, AccessTable, ClusterKeyName, User, UserId};
use attributes::AttributeTable;
pub use attributes::{Account, AttributeError, Attributes, Consumer, ConsumerStatus, ShardMetric};
use change::Changes;
pub use change::{Change, Step};
pub use check::Violation;
use documents::Documents;
pub use documents::{ChangeDocument, DocumentError, DocumentKey, DocumentKind, DocumentVersion};
pub use error::{
    CatalogError, ForgetError, GroupError, InitError, NodeError, ReshardError, ShardCountError, StreamError,
};
use homes::Homes;
pub use homes::{HomeChange, Migration};
use members::Members;
pub use members::{Addresses, Cluster, Node, Settings, TokenKey};
pub use mirrors::{ChangeMirror, FollowedSettings, Mirror, MirrorChange, MirrorError, MirroredShard, MirroredStep};
pub use missing_keys::MissingClusterKey;
pub use moving::Standing;
use packing::Packing;
pub use procedures::ProcedureStep;
use procedures::Procedures;
use quotas::Quotas;
pub use quotas::{Quota, Usage};
pub use reconcile::{OriginalShard, ReconcileError, Reconciled, SalvagedExtent};
use replicas::Replicas;
pub use replicating::ReplicationError;
use resources::Resources;
pub use resources::{
    ChangeResource, CreateResource, Definition, EncryptedSecret, Owner, RequestDigest, Resource, ResourceChange,
    ResourceError, ResourceKey, ResourceUid, UpdateResource, UsedStream,
};
pub use restoring::{NewCluster, longer_ms};
pub use roles::{Role, RoleDefinition, Trust};
pub use rollover::RolloverError;
use safeguards::Safeguards;
pub use safeguards::{LastBackup, SafeguardChange};
pub use scaling::{Progress, Scaling};
pub use shard_moves::{Hop, HopOrders, Hops, PendingMoves, ShardMoves};
use storage::Storage;
pub use storage::{Claim, StorageChange};
use storage_quotas::StorageQuotas;
pub use storage_quotas::{StorageQuota, StorageQuotaChange};
pub use stream::{Stream, StreamMode, StreamShard, StreamStatus};
pub use stream_keys::StreamKey;
use stream_keys::StreamKeys;
use streams::{Former, Streams};
use topology::Topology;
pub use topology::{TopologyChange, TopologyError};

use crate::catalog_command::CatalogCommand;
use crate::ids::{GroupId, NodeId, StreamId};
use crate::level::{Level, LevelError};
use crate::producer::OnlyProducers;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Catalog {
    head: Head,
    members: Members,
    replicas: Replicas,
    streams: Streams,
    changes: Changes,
    attributes: AttributeTable,
    former: Former,
    access: AccessTable,
    stream_keys: StreamKeys,
    quotas: Quotas,
    storage_quotas: StorageQuotas,
    only_producers: OnlyProducers,
    write_modes: write_modes::WriteModes,
    safeguards: Safeguards,
    resources: Resources,
    packing: Packing,
    /// The streams whose warm throughput counts.
    warm_streams: BTreeSet<StreamId>,
    shard_moves: BTreeMap<StreamId, ShardMoves>,
    topology: Topology,
    procedures: Procedures,
    homes: Homes,
    storage: Storage,
    documents: Documents,
    mirrors: mirrors::Mirrors,
}

/// The state that all commands use.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Head {
    revision: u64,
    /// The catalog's time, in milliseconds since the Unix epoch.
    last_time_ms: u64,
    /// The feature level in force.
    level: Level,
}

/// What an accepted command did. A repeated command gives the same answer, with three exceptions: after `CreateStream`
/// the name is taken, after `BeginReshard` and `SetShardCount` the stream is UPDATING, and after the registration of a
/// consumer the consumer exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogReply {
    Initialised,
    NodePut,
    GroupCreated {
        group: GroupId,
    },
    StreamCreating {
        stream: StreamId,
    },
    StreamActive {
        stream: StreamId,
    },
    StreamDeleting {
        stream: StreamId,
    },
    StreamDropped {
        stream: StreamId,
    },
    /// The stream's settings or shards are being changed.
    StreamUpdating {
        stream: StreamId,
    },
    /// `left` steps of the change remain.
    ReshardCommitted {
        stream: StreamId,
        left: usize,
    },
    NodeReplaced {
        from: NodeId,
        to: NodeId,
    },
    /// The catalog has forgotten the shards, or their groups have too.
    ShardsForgotten {
        stream: StreamId,
    },
    AutoscaleSet {
        stream: StreamId,
    },
    VotersNamed,
    RebalancingSet,
    MoveBegun {
        group: GroupId,
    },
    MoveEnded {
        group: GroupId,
    },
    AttributesChanged {
        stream: StreamId,
    },
    ConsumersSettled {
        stream: StreamId,
    },
    AccountSet,
    SafeguardsChanged,
    LevelSet,
    AccessChanged,
    ResourceChanged,
    PackingSet,
    TopologyChanged,
    ProcedureAdvanced,
    StorageChanged,
    MirrorChanged,
}

impl Catalog {
    pub fn new() -> Catalog {
        Catalog::default()
    }

    /// Increases with every accepted command. Data derived from an older revision may be stale.
    pub fn revision(&self) -> u64 {
        self.head.revision
    }

    /// The feature level in force.
    pub fn level(&self) -> Level {
        self.head.level
    }

    /// The number of open shards in each data group. This includes shards of streams that are being created or deleted,
    /// and children that are not open yet.
    pub fn load(&self) -> BTreeMap<GroupId, u32> {
        let mut load: BTreeMap<GroupId, u32> = self.replicas.groups.keys().map(|&id| (id, 0)).collect();
        let steps = self.changes.under_way.values().flat_map(|change| match change {
            Change::Reshard(steps) => &steps[..],
            Change::Settings { .. } => &[],
        });
        let coming = steps.flat_map(|step| step.children.values());
        for shard in self.streams.by_id.values().flat_map(|it| it.shards.values()).chain(coming) {
            if shard.is_open() {
                load.entry(shard.group).and_modify(|shards| *shards += 1);
            }
        }
        load
    }

    pub fn apply(&mut self, command: &CatalogCommand) -> Result<CatalogReply, CatalogError> {
        let reply = match command {
            CatalogCommand::Init(it) => self.init(it)?,
            _ if self.members.cluster.is_none() => return Err(CatalogError::NotInitialised),
            CatalogCommand::PutNode(it) => self.put_node(it)?,
            CatalogCommand::CreateGroup(it) => self.create_group(it)?,
            CatalogCommand::CreateStream(it) => self.create_stream(it)?,
            CatalogCommand::CreateTaggedStream(it) => self.create_tagged_stream(it)?,
            CatalogCommand::UpdateStream(it) => self.update_stream(it)?,
            CatalogCommand::PatchStream(it) => self.patch_stream(it)?,
            CatalogCommand::StreamOpened(it) => self.stream_opened(it.stream)?,
            CatalogCommand::DeleteStream(it) => {
                self.check_unprotected(&it.name)?;
                self.check_unused(&it.name, None)?;
                self.delete_stream(&it.name)?
            }
            CatalogCommand::ChangeSafeguards(change) => self.change_safeguards(*change)?,
            CatalogCommand::StreamDropped(it) => self.stream_dropped(it.stream)?,
            CatalogCommand::ReplaceNode(it) => self.replace_node(it)?,
            CatalogCommand::SetSettings(it) => self.set_settings(it)?,
            CatalogCommand::SettingsTold(it) => self.settings_told(it)?,
            CatalogCommand::BeginReshard(it) => self.begin_reshard(it)?,
            CatalogCommand::CommitReshard(it) => self.commit_reshard(it)?,
            CatalogCommand::SetShardCount(it) => self.set_shard_count(it)?,
            CatalogCommand::ForgetShards(it) => self.forget_shards(it)?,
            CatalogCommand::ShardsForgotten(it) => self.shards_forgotten(it),
            CatalogCommand::SetAutoscale(it) => self.set_autoscale(it)?,
            CatalogCommand::NameVoters(it) => self.name_voters(it)?,
            CatalogCommand::SetStanding(it) => self.set_standing(it)?,
            CatalogCommand::SetRebalancing(it) => self.set_rebalancing(it),
            CatalogCommand::BeginMove(it) => self.begin_move(*it)?,
            CatalogCommand::EndMove(it) => self.end_move(*it)?,
            CatalogCommand::ChangeAttributes(it) => self.change_attributes(it)?,
            CatalogCommand::SettleConsumers(it) => self.settle_consumers(it.stream)?,
            CatalogCommand::SetAccount(it) => self.set_account(it)?,
            CatalogCommand::SetLevel(it) => self.set_level(it.level)?,
            CatalogCommand::ChangeAccess(it) => self.change_access(it)?,
            CatalogCommand::SealStream(it) => self.seal_stream(it)?,
            CatalogCommand::SetQuota(it) => self.set_quota(it)?,
            CatalogCommand::ChangeStorageQuota(change) => self.change_storage_quota(change)?,
            CatalogCommand::ChangeResource(change) => self.change_resource(change)?,
            CatalogCommand::SetPacking(packing) => self.set_packing(packing),
            CatalogCommand::ChangeTopology(change) => self.change_topology(change)?,
            CatalogCommand::AdvanceProcedure(step) => self.advance_procedure(step)?,
            CatalogCommand::ChangeStorage(change) => self.change_storage(change)?,
            CatalogCommand::ChangeDocument(change) => self.change_document(change)?,
            CatalogCommand::ChangeMirror(change) => self.change_mirror(change)?,
        };
        self.head.revision += 1;
        note(&reply);
        Ok(reply)
    }

    fn set_level(&mut self, level: Level) -> Result<CatalogReply, LevelError> {
        let in_force = self.head.level;
        if level < in_force {
            return Err(LevelError::Lower { asked: level, in_force });
        }
        self.head.level = level;
        if in_force < Level::FENCING && level >= Level::FENCING {
            self.recount_quotas(|_| true);
        }
        Ok(CatalogReply::LevelSet)
    }
}

/// Passes the probe's mark for an accepted command.
fn note(reply: &CatalogReply) {
    match reply {
        CatalogReply::Initialised => reachable!(Mark::ClusterInitialised),
        CatalogReply::NodePut => reachable!(Mark::NodeRegistered),
        CatalogReply::GroupCreated { .. } => reachable!(Mark::GroupCreated),
        CatalogReply::StreamCreating { .. } => reachable!(Mark::StreamCreating),
        CatalogReply::StreamActive { .. } => reachable!(Mark::StreamActive),
        CatalogReply::StreamDeleting { .. } => reachable!(Mark::StreamDeleting),
        CatalogReply::StreamDropped { .. } => reachable!(Mark::StreamDropped),
        CatalogReply::NodeReplaced { .. } => reachable!(Mark::NodeReplaced),
        CatalogReply::VotersNamed | CatalogReply::RebalancingSet | CatalogReply::SafeguardsChanged => {}
        CatalogReply::MoveBegun { .. } => reachable!(Mark::MoveBegun),
        CatalogReply::MoveEnded { .. } => reachable!(Mark::MoveEnded),
        CatalogReply::StreamUpdating { .. } => reachable!(Mark::StreamUpdating),
        CatalogReply::ReshardCommitted { .. } => reachable!(Mark::ReshardCommitted),
        CatalogReply::ShardsForgotten { .. } | CatalogReply::AutoscaleSet { .. } => {}
        CatalogReply::AttributesChanged { .. } | CatalogReply::ConsumersSettled { .. } | CatalogReply::AccountSet => {}
        CatalogReply::LevelSet => reachable!(Mark::LevelSet),
        CatalogReply::AccessChanged => reachable!(Mark::AccessChanged),
        CatalogReply::ResourceChanged
        | CatalogReply::PackingSet
        | CatalogReply::TopologyChanged
        | CatalogReply::ProcedureAdvanced
        | CatalogReply::MirrorChanged
        | CatalogReply::StorageChanged => {}
    }
}
