//! The catalog's commands: the content of group 0's log entries.
//!
//! Invariant: the first byte is the format's version and the second the command's tag. A tag never gets a second
//! meaning. The rest is postcard.
//!
//! Not here: what a command does (`catalog.rs`), and the commands of data groups (`command.rs`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::autoscale::Bounds;
use crate::catalog::{
    Addresses, ChangeDocument, ChangeMirror, ChangeResource, ClusterKeyName, HomeChange, ProcedureStep, Quota,
    ResourceChange, RoleDefinition, SafeguardChange, Settings, ShardMetric, Standing, StorageChange,
    StorageQuotaChange, StreamMode, TokenKey, TopologyChange, UserId,
};
use crate::hash::HashKey;
use crate::ids::{ClusterId, GroupId, Incarnation, NodeId, Offset, StreamId, Zone};
use crate::level::Level;
use crate::limits::LimitOverrides;
use crate::moves::Move;
use crate::name::{ConsumerName, ProducerName, StreamName};
use crate::scale::Shares;
use crate::versioned::{self, DecodeError};

const VERSION: u8 = 1;

const TAG_INIT: u8 = 1;
const TAG_PUT_NODE: u8 = 2;
const TAG_CREATE_GROUP: u8 = 3;
const TAG_CREATE_STREAM: u8 = 4;
const TAG_STREAM_OPENED: u8 = 5;
const TAG_DELETE_STREAM: u8 = 6;
const TAG_STREAM_DROPPED: u8 = 7;
// 8 and 9 were two commands that SetSettings replaced. They were never proposed.
const TAG_REPLACE_NODE: u8 = 10;
const TAG_BEGIN_RESHARD: u8 = 11;
const TAG_COMMIT_RESHARD: u8 = 12;
const TAG_SETTINGS_TOLD: u8 = 13;
const TAG_SET_SETTINGS: u8 = 14;
const TAG_SET_SHARD_COUNT: u8 = 15;
const TAG_FORGET_SHARDS: u8 = 16;
const TAG_SHARDS_FORGOTTEN: u8 = 17;
const TAG_SET_AUTOSCALE: u8 = 18;
const TAG_NAME_VOTERS: u8 = 24;
const TAG_SET_STANDING: u8 = 25;
const TAG_SET_REBALANCING: u8 = 26;
const TAG_BEGIN_MOVE: u8 = 27;
const TAG_END_MOVE: u8 = 28;
const TAG_CHANGE_ATTRIBUTES: u8 = 32;
const TAG_SETTLE_CONSUMERS: u8 = 33;
const TAG_SET_ACCOUNT: u8 = 34;
const TAG_SET_LEVEL: u8 = 35;
const TAG_CREATE_TAGGED_STREAM: u8 = 36;
const TAG_UPDATE_STREAM: u8 = 37;
const TAG_CHANGE_ACCESS: u8 = 38;
const TAG_SEAL_STREAM: u8 = 39;
const TAG_SET_QUOTA: u8 = 40;
const TAG_PATCH_STREAM: u8 = 45;
const TAG_CHANGE_RESOURCE: u8 = 50;
const TAG_SET_PACKING: u8 = 51;
const TAG_CHANGE_TOPOLOGY: u8 = 52;
const TAG_CHANGE_STORAGE: u8 = 53;
const TAG_CHANGE_DOCUMENT: u8 = 54;
const TAG_CHANGE_SAFEGUARDS: u8 = 55;
const TAG_ADVANCE_PROCEDURE: u8 = 56;
const TAG_CHANGE_STORAGE_QUOTA: u8 = 57;
const TAG_CHANGE_MIRROR: u8 = 58;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CatalogCommand {
    Init(Init),
    PutNode(PutNode),
    CreateGroup(CreateGroup),
    CreateStream(CreateStream),
    StreamOpened(StreamOpened),
    DeleteStream(DeleteStream),
    ChangeSafeguards(SafeguardChange),
    StreamDropped(StreamDropped),
    SetSettings(SetSettings),
    ReplaceNode(ReplaceNode),
    BeginReshard(BeginReshard),
    CommitReshard(CommitReshard),
    SettingsTold(SettingsTold),
    SetShardCount(SetShardCount),
    ForgetShards(ForgetShards),
    ShardsForgotten(ShardsForgotten),
    SetAutoscale(SetAutoscale),
    NameVoters(NameVoters),
    SetStanding(SetStanding),
    SetRebalancing(SetRebalancing),
    /// Moves a replica to another node. The group's leader then changes the membership accordingly.
    BeginMove(Move),
    /// The group's membership matches the catalog. The old node may now delete its replica.
    EndMove(Move),
    ChangeAttributes(ChangeAttributes),
    SettleConsumers(SettleConsumers),
    SetAccount(SetAccount),
    SetLevel(SetLevel),
    CreateTaggedStream(CreateTaggedStream),
    UpdateStream(UpdateStream),
    ChangeAccess(ChangeAccess),
    SealStream(SealStream),
    SetQuota(SetQuota),
    ChangeStorageQuota(StorageQuotaChange),
    PatchStream(PatchStream),
    ChangeResource(ChangeResource),
    SetPacking(SetPacking),
    ChangeTopology(TopologyChange),
    AdvanceProcedure(ProcedureStep),
    ChangeStorage(StorageChange),
    ChangeDocument(ChangeDocument),
    ChangeMirror(ChangeMirror),
}

/// The first command. Repeating it unchanged has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Init {
    /// The leader's group time, in milliseconds since the Unix epoch. The same holds for every `at_ms` below.
    pub at_ms: u64,
    pub cluster: ClusterId,
    pub token_key: TokenKey,
    pub settings: Settings,
}

/// Registers a node, or changes its addresses. Its zone and incarnation never change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PutNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub zone: Zone,
    pub addresses: Addresses,
}

/// Creates a data group. The command names the next free id, so a repeated command is recognised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateGroup {
    pub group: GroupId,
    /// As many as the cluster's settings require, each in its own zone.
    pub replicas: Vec<NodeId>,
}

/// Creates a stream: assigns its id and places its shards. Its groups open the shards afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateStream {
    pub at_ms: u64,
    pub name: StreamName,
    pub shards: u32,
    pub retention_ms: u64,
    pub mode: StreamMode,
    pub limits: LimitOverrides,
}

/// All groups have opened the stream's shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamOpened {
    pub stream: StreamId,
}

/// Begins to delete a stream. The name stays reserved until [`StreamDropped`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeleteStream {
    pub name: StreamName,
}

/// All groups have dropped the stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamDropped {
    pub stream: StreamId,
}

/// Changes a stream's settings. The stream is UPDATING until its groups have them. `None` leaves a setting unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetSettings {
    pub stream: StreamId,
    pub retention_ms: Option<u64>,
    pub limits: Option<LimitOverrides>,
}

/// Assigns all replicas of a node that is lost for good to another node in the same zone. The new replicas catch up
/// from the other zones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplaceNode {
    pub from: NodeId,
    pub to: NodeId,
}

/// Begins to split and merge shards of an ACTIVE stream. The children get their ids and groups now. The stream is
/// UPDATING until every step is committed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BeginReshard {
    pub at_ms: u64,
    pub stream: StreamId,
    /// At least one. No shard may occur twice.
    pub shapes: Vec<Reshape>,
}

/// A split or merge. Shards are given by their index in the stream.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reshape {
    /// Two children. The upper one begins at `at`, which is inside the shard's range but not its first key.
    Split { shard: u32, at: HashKey },
    /// One child for two shards with adjacent ranges.
    Merge { shard: u32, adjacent: u32 },
}

/// Changes an ACTIVE stream's number of open shards, by splits and merges. The stream is UPDATING until the last one is
/// committed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetShardCount {
    pub at_ms: u64,
    pub stream: StreamId,
    /// The target number of open shards.
    pub shards: u32,
    pub shares: Shares,
    /// Whether to refuse more than twice and less than half the current number, as Kinesis does.
    pub within_factor: bool,
    /// Whether this call counts towards the stream's daily limit of
    /// [`SHARD_COUNT_CALLS`](crate::limits::SHARD_COUNT_CALLS).
    pub counted: bool,
}

/// Sets the bounds within which a stream scales by load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetAutoscale {
    pub stream: StreamId,
    pub bounds: Option<Bounds>,
}

/// Forgets closed shards whose records are all past retention. Their groups forget them afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetShards {
    pub at_ms: u64,
    pub stream: StreamId,
    /// Parents before their children.
    pub shards: Vec<u32>,
}

/// The groups of these shards have forgotten them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardsForgotten {
    pub stream: StreamId,
    pub shards: Vec<u32>,
}

/// The parents of a step are sealed and its children are open in their groups. From now on the children replace the
/// parents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommitReshard {
    pub stream: StreamId,
    /// All parents of one step, in the step's order, as their groups sealed them.
    pub sealed: Vec<SealedParent>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedParent {
    pub shard: u32,
    /// The offset of the last record. `None` if the shard never had one.
    pub last: Option<Offset>,
    /// When the shard was sealed, in its group's time.
    pub at_ms: u64,
}

/// All groups of the stream have its retention and limits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SettingsTold {
    pub stream: StreamId,
    /// The revision of these settings. Newer ones may have been set since.
    pub revision: u64,
}

/// Names the voters of the catalog, once. From then on they are moved and replaced like the replicas of other groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameVoters {
    pub voters: Vec<NodeId>,
}

/// Drains a node, stops draining it (`None`), or removes it once it holds no replicas.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetStanding {
    pub node: NodeId,
    pub standing: Option<Standing>,
}

/// Starts or stops balancing replicas among the nodes. Balancing ends by itself when nothing is left to improve.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetRebalancing {
    pub on: bool,
}

/// Sets how later shards are placed: see [`Catalog::shards_per_group`](crate::Catalog::shards_per_group).
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetPacking {
    pub shards_per_group: u32,
}

/// Changes one of a stream's attributes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeAttributes {
    pub at_ms: u64,
    pub stream: StreamId,
    pub change: AttributeChange,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AttributeChange {
    /// Tags of the stream, or of one of its consumers.
    Tags {
        consumer: Option<ConsumerName>,
        set: BTreeMap<String, String>,
        remove: BTreeSet<String>,
    },
    /// The policy of the stream, or of one of its consumers. `None` removes it.
    Policy {
        consumer: Option<ConsumerName>,
        policy: Option<String>,
    },
    /// The id of the key that records should be encrypted with. `None` means no encryption.
    Encryption {
        key: Option<String>,
    },
    ShardMetrics {
        enable: BTreeSet<ShardMetric>,
        disable: BTreeSet<ShardMetric>,
    },
    Mode {
        mode: StreamMode,
    },
    WarmThroughput {
        mibps: u32,
    },
    Register {
        name: ConsumerName,
        tags: BTreeMap<String, String>,
    },
    Deregister {
        name: ConsumerName,
    },
    /// The only producer whose records the stream takes. `None`: it takes everybody's.
    OnlyProducer {
        producer: Option<ProducerName>,
    },
    /// Whether new records are compressed.
    Compression {
        is_on: bool,
    },
    /// Whether records are spread evenly over the shards, whatever their keys are.
    Distribution {
        is_even: bool,
    },
}

impl AttributeChange {
    /// The lowest feature level that has this change.
    pub fn level(&self) -> Level {
        match self {
            AttributeChange::Compression { .. } | AttributeChange::Distribution { .. } => Level::ZONES,
            AttributeChange::OnlyProducer { .. } => Level::ONLY_PRODUCERS,
            AttributeChange::Tags { .. }
            | AttributeChange::Policy { .. }
            | AttributeChange::Encryption { .. }
            | AttributeChange::ShardMetrics { .. }
            | AttributeChange::Mode { .. }
            | AttributeChange::WarmThroughput { .. }
            | AttributeChange::Register { .. }
            | AttributeChange::Deregister { .. } => Level::FIRST,
        }
    }
}

/// Consumers that were being created become ACTIVE; consumers that were being deleted are removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SettleConsumers {
    pub stream: StreamId,
}

/// Sets whether an account has a throughput commitment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetAccount {
    pub at_ms: u64,
    /// Empty means the default namespace.
    pub namespace: String,
    /// Whether the account commits to a minimum throughput.
    pub committed: bool,
}

/// Puts a feature level in force. Proposed only when every node in the cluster supports it.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetLevel {
    pub level: Level,
}

/// [`CreateStream`] with tags, as one atomic change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreateTaggedStream {
    pub create: CreateStream,
    pub tags: BTreeMap<String, String>,
}

/// [`SetSettings`] and [`SetAutoscale`], as one atomic change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateStream {
    pub settings: SetSettings,
    pub autoscale: SetAutoscale,
}

/// As [`UpdateStream`], but a limit that the settings lack stays as it is. So concurrent changes of two limits both hold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PatchStream {
    pub settings: SetSettings,
    pub autoscale: Option<SetAutoscale>,
}

/// Changes a user, an access key or a role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeAccess {
    pub at_ms: u64,
    pub change: AccessChange,
}

/// Gives a stream a new key, with which its records are sealed from then on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealStream {
    pub at_ms: u64,
    pub stream: StreamId,
    /// The owner's name for it.
    pub key_id: String,
    /// The key, sealed with the cluster's key.
    pub sealed: Vec<u8>,
    pub sealed_with: ClusterKeyName,
}

/// Sets how much of the cluster an account may use.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetQuota {
    /// Empty means the default namespace.
    pub namespace: String,
    pub quota: Quota,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates a user, or replaces the user's policy. `None`: the user may do everything in the account.
    PutUser {
        user: UserId,
        policy: Option<String>,
    },
    /// Deletes a user and all of the user's access keys.
    DeleteUser {
        user: UserId,
    },
    CreateKey {
        id: String,
        user: UserId,
        /// When it expires.
        until_ms: Option<u64>,
        made_with: ClusterKeyName,
    },
    DeleteKey {
        id: String,
    },
    /// Creates a role, or replaces its definition.
    PutRole {
        role: UserId,
        definition: RoleDefinition,
    },
    DeleteRole {
        role: UserId,
    },
}

impl AccessChange {
    /// The lowest feature level whose nodes know it.
    pub(crate) fn level(&self) -> Level {
        match self {
            AccessChange::PutUser { .. }
            | AccessChange::DeleteUser { .. }
            | AccessChange::CreateKey { .. }
            | AccessChange::DeleteKey { .. } => Level::KEYS,
            AccessChange::PutRole { .. } | AccessChange::DeleteRole { .. } => Level::TENANTS,
        }
    }
}

impl CatalogCommand {
    /// The lowest feature level whose nodes know this command. That level must be in force before the command is
    /// proposed, unless the command itself raises it.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn level(&self) -> Level {
        match self {
            CatalogCommand::SetLevel(it) => it.level.max(Level::SECTIONS),
            CatalogCommand::CreateTaggedStream(_) | CatalogCommand::UpdateStream(_) => Level::SECTIONS,
            CatalogCommand::ChangeAccess(access) => access.change.level(),
            CatalogCommand::ChangeStorageQuota(
                StorageQuotaChange::Set { .. } | StorageQuotaChange::Measured { .. },
            ) => Level::TENANTS,
            CatalogCommand::SealStream(_) => Level::KEYS,
            CatalogCommand::SetQuota(_) => Level::TABLES,
            CatalogCommand::ChangeSafeguards(
                SafeguardChange::SetDeletionProtection { .. } | SafeguardChange::RecordBackup { .. },
            ) => Level::OPERATIONS,
            CatalogCommand::ChangeAttributes(attributes) => attributes.change.level(),
            CatalogCommand::Init(_)
            | CatalogCommand::PutNode(_)
            | CatalogCommand::CreateGroup(_)
            | CatalogCommand::CreateStream(_)
            | CatalogCommand::StreamOpened(_)
            | CatalogCommand::DeleteStream(_)
            | CatalogCommand::StreamDropped(_)
            | CatalogCommand::SetSettings(_)
            | CatalogCommand::ReplaceNode(_)
            | CatalogCommand::BeginReshard(_)
            | CatalogCommand::CommitReshard(_)
            | CatalogCommand::SettingsTold(_)
            | CatalogCommand::SetShardCount(_)
            | CatalogCommand::ForgetShards(_)
            | CatalogCommand::ShardsForgotten(_)
            | CatalogCommand::SetAutoscale(_)
            | CatalogCommand::NameVoters(_)
            | CatalogCommand::SetStanding(_)
            | CatalogCommand::SetRebalancing(_)
            | CatalogCommand::BeginMove(_)
            | CatalogCommand::EndMove(_)
            | CatalogCommand::SettleConsumers(_)
            | CatalogCommand::SetAccount(_) => Level::FIRST,
            CatalogCommand::PatchStream(_) => Level::FENCING,
            CatalogCommand::SetPacking(_) => Level::PACKING,
            CatalogCommand::ChangeTopology(TopologyChange::Homes(_)) => Level::SLOTS,
            CatalogCommand::ChangeTopology(_) => Level::EXTENTS,
            CatalogCommand::AdvanceProcedure(_) => Level::OPERATIONS,
            CatalogCommand::ChangeStorage(change) => change.level(),
            CatalogCommand::ChangeDocument(_) => Level::DOCUMENTS,
            CatalogCommand::ChangeMirror(_) => Level::MIRRORS,
            CatalogCommand::ChangeResource(resource) => match resource.change {
                ResourceChange::Create(_)
                | ResourceChange::Update(_)
                | ResourceChange::Delete
                | ResourceChange::SetPaused { .. }
                | ResourceChange::Tags { .. }
                | ResourceChange::StoreState { .. } => Level::RESOURCES,
            },
        }
    }

    /// The command with its time set to `at_ms`, if clients may propose it. `None` if only the cluster itself may.
    pub fn of_client(mut self, at_ms: u64) -> Option<CatalogCommand> {
        match &mut self {
            CatalogCommand::CreateStream(it) => it.at_ms = at_ms,
            CatalogCommand::CreateTaggedStream(it) => it.create.at_ms = at_ms,
            CatalogCommand::BeginReshard(it) => it.at_ms = at_ms,
            CatalogCommand::SetShardCount(it) => it.at_ms = at_ms,
            CatalogCommand::ChangeAttributes(it) => it.at_ms = at_ms,
            CatalogCommand::SetAccount(it) => it.at_ms = at_ms,
            CatalogCommand::ChangeSafeguards(SafeguardChange::RecordBackup { at_ms: stamp, .. }) => *stamp = at_ms,
            CatalogCommand::ChangeAccess(it) => it.at_ms = at_ms,
            CatalogCommand::SealStream(it) => it.at_ms = at_ms,
            CatalogCommand::ChangeResource(it) => it.at_ms = at_ms,
            CatalogCommand::ChangeDocument(change) => change.at_ms = at_ms,
            CatalogCommand::ChangeMirror(change) => change.at_ms = at_ms,
            CatalogCommand::ChangeStorage(StorageChange::CreateStream { create, .. }) => create.create.at_ms = at_ms,
            CatalogCommand::ChangeStorage(
                StorageChange::UpdateStream { .. }
                | StorageChange::RaiseRetentionCeiling { .. }
                | StorageChange::SetDisabled(_),
            )
            | CatalogCommand::DeleteStream(_)
            | CatalogCommand::ChangeSafeguards(SafeguardChange::SetDeletionProtection { .. })
            | CatalogCommand::SetSettings(_)
            | CatalogCommand::SetAutoscale(_)
            | CatalogCommand::UpdateStream(_)
            | CatalogCommand::PatchStream(_)
            | CatalogCommand::ReplaceNode(_)
            | CatalogCommand::SetStanding(_)
            | CatalogCommand::SetRebalancing(_)
            | CatalogCommand::SetLevel(_)
            | CatalogCommand::AdvanceProcedure(ProcedureStep::BeginReplication(_))
            | CatalogCommand::ChangeTopology(
                TopologyChange::BeginShardMoves { .. }
                | TopologyChange::Homes(HomeChange::Begin { .. })
                | TopologyChange::SetBalancer { .. }
                | TopologyChange::SetSpreading { .. }
                | TopologyChange::SetMaintenance { .. },
            )
            | CatalogCommand::ChangeStorageQuota(StorageQuotaChange::Set { .. })
            | CatalogCommand::SetQuota(_) => {}
            CatalogCommand::Init(_)
            | CatalogCommand::ChangeStorageQuota(StorageQuotaChange::Measured { .. })
            | CatalogCommand::SetPacking(_)
            | CatalogCommand::ChangeStorage(
                StorageChange::EnableTiering | StorageChange::Claim(_) | StorageChange::EndTiering { .. },
            )
            | CatalogCommand::ChangeTopology(_)
            | CatalogCommand::AdvanceProcedure(_)
            | CatalogCommand::PutNode(_)
            | CatalogCommand::CreateGroup(_)
            | CatalogCommand::StreamOpened(_)
            | CatalogCommand::StreamDropped(_)
            | CatalogCommand::CommitReshard(_)
            | CatalogCommand::SettingsTold(_)
            | CatalogCommand::ForgetShards(_)
            | CatalogCommand::ShardsForgotten(_)
            | CatalogCommand::NameVoters(_)
            | CatalogCommand::BeginMove(_)
            | CatalogCommand::EndMove(_)
            | CatalogCommand::SettleConsumers(_) => return None,
        }
        Some(self)
    }

    /// The payload of the command's log entry.
    pub fn encode(&self) -> Bytes {
        Bytes::from(match self {
            CatalogCommand::Init(it) => versioned::encode(&[VERSION, TAG_INIT], it),
            CatalogCommand::PutNode(it) => versioned::encode(&[VERSION, TAG_PUT_NODE], it),
            CatalogCommand::CreateGroup(it) => versioned::encode(&[VERSION, TAG_CREATE_GROUP], it),
            CatalogCommand::CreateStream(it) => versioned::encode(&[VERSION, TAG_CREATE_STREAM], it),
            CatalogCommand::StreamOpened(it) => versioned::encode(&[VERSION, TAG_STREAM_OPENED], it),
            CatalogCommand::DeleteStream(it) => versioned::encode(&[VERSION, TAG_DELETE_STREAM], it),
            CatalogCommand::ChangeSafeguards(change) => versioned::encode(&[VERSION, TAG_CHANGE_SAFEGUARDS], change),
            CatalogCommand::StreamDropped(it) => versioned::encode(&[VERSION, TAG_STREAM_DROPPED], it),
            CatalogCommand::SetSettings(it) => versioned::encode(&[VERSION, TAG_SET_SETTINGS], it),
            CatalogCommand::ReplaceNode(it) => versioned::encode(&[VERSION, TAG_REPLACE_NODE], it),
            CatalogCommand::BeginReshard(it) => versioned::encode(&[VERSION, TAG_BEGIN_RESHARD], it),
            CatalogCommand::CommitReshard(it) => versioned::encode(&[VERSION, TAG_COMMIT_RESHARD], it),
            CatalogCommand::SettingsTold(it) => versioned::encode(&[VERSION, TAG_SETTINGS_TOLD], it),
            CatalogCommand::SetShardCount(it) => versioned::encode(&[VERSION, TAG_SET_SHARD_COUNT], it),
            CatalogCommand::ForgetShards(it) => versioned::encode(&[VERSION, TAG_FORGET_SHARDS], it),
            CatalogCommand::ShardsForgotten(it) => versioned::encode(&[VERSION, TAG_SHARDS_FORGOTTEN], it),
            CatalogCommand::SetAutoscale(it) => versioned::encode(&[VERSION, TAG_SET_AUTOSCALE], it),
            CatalogCommand::NameVoters(it) => versioned::encode(&[VERSION, TAG_NAME_VOTERS], it),
            CatalogCommand::SetStanding(it) => versioned::encode(&[VERSION, TAG_SET_STANDING], it),
            CatalogCommand::SetRebalancing(it) => versioned::encode(&[VERSION, TAG_SET_REBALANCING], it),
            CatalogCommand::BeginMove(it) => versioned::encode(&[VERSION, TAG_BEGIN_MOVE], it),
            CatalogCommand::EndMove(it) => versioned::encode(&[VERSION, TAG_END_MOVE], it),
            CatalogCommand::ChangeAttributes(it) => versioned::encode(&[VERSION, TAG_CHANGE_ATTRIBUTES], it),
            CatalogCommand::SettleConsumers(it) => versioned::encode(&[VERSION, TAG_SETTLE_CONSUMERS], it),
            CatalogCommand::SetAccount(it) => versioned::encode(&[VERSION, TAG_SET_ACCOUNT], it),
            CatalogCommand::SetLevel(it) => versioned::encode(&[VERSION, TAG_SET_LEVEL], it),
            CatalogCommand::CreateTaggedStream(it) => versioned::encode(&[VERSION, TAG_CREATE_TAGGED_STREAM], it),
            CatalogCommand::UpdateStream(it) => versioned::encode(&[VERSION, TAG_UPDATE_STREAM], it),
            CatalogCommand::ChangeAccess(it) => versioned::encode(&[VERSION, TAG_CHANGE_ACCESS], it),
            CatalogCommand::SealStream(it) => versioned::encode(&[VERSION, TAG_SEAL_STREAM], it),
            CatalogCommand::SetQuota(it) => versioned::encode(&[VERSION, TAG_SET_QUOTA], it),
            CatalogCommand::ChangeStorageQuota(change) => {
                versioned::encode(&[VERSION, TAG_CHANGE_STORAGE_QUOTA], change)
            }
            CatalogCommand::PatchStream(it) => versioned::encode(&[VERSION, TAG_PATCH_STREAM], it),
            CatalogCommand::ChangeResource(it) => versioned::encode(&[VERSION, TAG_CHANGE_RESOURCE], it),
            CatalogCommand::SetPacking(it) => versioned::encode(&[VERSION, TAG_SET_PACKING], it),
            CatalogCommand::ChangeTopology(change) => versioned::encode(&[VERSION, TAG_CHANGE_TOPOLOGY], change),
            CatalogCommand::AdvanceProcedure(step) => versioned::encode(&[VERSION, TAG_ADVANCE_PROCEDURE], step),
            CatalogCommand::ChangeStorage(change) => versioned::encode(&[VERSION, TAG_CHANGE_STORAGE], change),
            CatalogCommand::ChangeDocument(change) => versioned::encode(&[VERSION, TAG_CHANGE_DOCUMENT], change),
            CatalogCommand::ChangeMirror(change) => versioned::encode(&[VERSION, TAG_CHANGE_MIRROR], change),
        })
    }

    pub fn decode(payload: &[u8]) -> Result<CatalogCommand, DecodeError> {
        let &[version, tag, ref body @ ..] = payload else {
            return Err(DecodeError::Empty);
        };
        if version != VERSION {
            return Err(DecodeError::UnknownVersion { found: version, known: VERSION });
        }
        Ok(match tag {
            TAG_INIT => CatalogCommand::Init(versioned::decode_body(body)?),
            TAG_PUT_NODE => CatalogCommand::PutNode(versioned::decode_body(body)?),
            TAG_CREATE_GROUP => CatalogCommand::CreateGroup(versioned::decode_body(body)?),
            TAG_CREATE_STREAM => CatalogCommand::CreateStream(versioned::decode_body(body)?),
            TAG_STREAM_OPENED => CatalogCommand::StreamOpened(versioned::decode_body(body)?),
            TAG_DELETE_STREAM => CatalogCommand::DeleteStream(versioned::decode_body(body)?),
            TAG_CHANGE_SAFEGUARDS => CatalogCommand::ChangeSafeguards(versioned::decode_body(body)?),
            TAG_STREAM_DROPPED => CatalogCommand::StreamDropped(versioned::decode_body(body)?),
            TAG_SET_SETTINGS => CatalogCommand::SetSettings(versioned::decode_body(body)?),
            TAG_REPLACE_NODE => CatalogCommand::ReplaceNode(versioned::decode_body(body)?),
            TAG_BEGIN_RESHARD => CatalogCommand::BeginReshard(versioned::decode_body(body)?),
            TAG_COMMIT_RESHARD => CatalogCommand::CommitReshard(versioned::decode_body(body)?),
            TAG_SETTINGS_TOLD => CatalogCommand::SettingsTold(versioned::decode_body(body)?),
            TAG_SET_SHARD_COUNT => CatalogCommand::SetShardCount(versioned::decode_body(body)?),
            TAG_FORGET_SHARDS => CatalogCommand::ForgetShards(versioned::decode_body(body)?),
            TAG_SHARDS_FORGOTTEN => CatalogCommand::ShardsForgotten(versioned::decode_body(body)?),
            TAG_SET_AUTOSCALE => CatalogCommand::SetAutoscale(versioned::decode_body(body)?),
            TAG_NAME_VOTERS => CatalogCommand::NameVoters(versioned::decode_body(body)?),
            TAG_SET_STANDING => CatalogCommand::SetStanding(versioned::decode_body(body)?),
            TAG_SET_REBALANCING => CatalogCommand::SetRebalancing(versioned::decode_body(body)?),
            TAG_BEGIN_MOVE => CatalogCommand::BeginMove(versioned::decode_body(body)?),
            TAG_END_MOVE => CatalogCommand::EndMove(versioned::decode_body(body)?),
            TAG_CHANGE_ATTRIBUTES => CatalogCommand::ChangeAttributes(versioned::decode_body(body)?),
            TAG_SETTLE_CONSUMERS => CatalogCommand::SettleConsumers(versioned::decode_body(body)?),
            TAG_SET_ACCOUNT => CatalogCommand::SetAccount(versioned::decode_body(body)?),
            TAG_SET_LEVEL => CatalogCommand::SetLevel(versioned::decode_body(body)?),
            TAG_CREATE_TAGGED_STREAM => CatalogCommand::CreateTaggedStream(versioned::decode_body(body)?),
            TAG_UPDATE_STREAM => CatalogCommand::UpdateStream(versioned::decode_body(body)?),
            TAG_CHANGE_ACCESS => CatalogCommand::ChangeAccess(versioned::decode_body(body)?),
            TAG_SEAL_STREAM => CatalogCommand::SealStream(versioned::decode_body(body)?),
            TAG_SET_QUOTA => CatalogCommand::SetQuota(versioned::decode_body(body)?),
            TAG_CHANGE_STORAGE_QUOTA => CatalogCommand::ChangeStorageQuota(versioned::decode_body(body)?),
            TAG_PATCH_STREAM => CatalogCommand::PatchStream(versioned::decode_body(body)?),
            TAG_CHANGE_RESOURCE => CatalogCommand::ChangeResource(versioned::decode_body(body)?),
            TAG_SET_PACKING => CatalogCommand::SetPacking(versioned::decode_body(body)?),
            TAG_CHANGE_TOPOLOGY => CatalogCommand::ChangeTopology(versioned::decode_body(body)?),
            TAG_ADVANCE_PROCEDURE => CatalogCommand::AdvanceProcedure(versioned::decode_body(body)?),
            TAG_CHANGE_DOCUMENT => CatalogCommand::ChangeDocument(versioned::decode_body(body)?),
            TAG_CHANGE_STORAGE => CatalogCommand::ChangeStorage(versioned::decode_body(body)?),
            TAG_CHANGE_MIRROR => CatalogCommand::ChangeMirror(versioned::decode_body(body)?),
            found => return Err(DecodeError::UnknownTag { found }),
        })
    }
}
