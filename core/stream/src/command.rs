//! The commands of a data group: the content of its log entries.
//!
//! Invariant: the first byte is the format's version and the second the command's tag. A tag never gets a second
//! meaning. An append is a batch (`batch.rs`) and is not copied when it is encoded or decoded. Every other command is
//! postcard after the first two bytes.
//!
//! Not here: what a command does (`group.rs`), and the catalog's commands (`catalog_command.rs`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::batch::{self, BatchView};
use crate::consumer_group::ConsumerGroupCommand;
use crate::device_store::StoreWrite;
use crate::extent::ExtentCommand;
use crate::ids::{Offset, ShardId, StreamId};
use crate::level::Level;
use crate::limits::Limits;
use crate::migration::MigrationCommand;
use crate::mirror::MirrorCommand;
use crate::name::ProducerName;
use crate::producer::{Epoch, Inherited};
use crate::shard::ShardSpec;
use crate::tables::TableCommand;
use crate::tier::TierCommand;
use crate::versioned::{self, DecodeError};

const VERSION: u8 = batch::VERSION;

const TAG_APPEND: u8 = batch::TAG;
const TAG_OPEN_SHARDS: u8 = 2;
const TAG_DROP_STREAM: u8 = 3;
const TAG_SEAL_SHARD: u8 = 4;
const TAG_TRIM: u8 = 5;
// 6 and 7 were two commands that SetSettings replaced. They were never proposed.
const TAG_SET_SETTINGS: u8 = 8;
const TAG_FORGET_SHARDS: u8 = 9;
const TAG_SET_LEVEL: u8 = 10;
const TAG_TABLES: u8 = 11;
/// An `OpenShards` whose shards take over producers from their parents.
const TAG_OPEN_HEIRS: u8 = 12;
const TAG_OPEN_PRODUCER: u8 = 13;
const TAG_CONSUMER_GROUP: u8 = 14;
/// An `OpenShards` of a stream that has an only producer.
const TAG_OPEN_RESERVED: u8 = 15;
/// A `SetSettings` with an only producer.
const TAG_SET_RESERVED: u8 = 16;
const TAG_EXTENTS: u8 = 17;
const TAG_MIGRATION: u8 = 18;
const TAG_DEVICE_STORE: u8 = 19;
const TAG_TIER: u8 = 20;
const TAG_MIRROR: u8 = 21;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupCommand {
    Append(BatchView),
    OpenShards(OpenShards),
    DropStream(DropStream),
    SealShard(SealShard),
    Trim(Trim),
    SetSettings(SetSettings),
    ForgetShards(ForgetShards),
    SetLevel(SetLevel),
    Tables(TableCommand),
    OpenProducer(OpenProducer),
    ConsumerGroup(ConsumerGroupCommand),
    Extents(ExtentCommand),
    Migration(MigrationCommand),
    DeviceStore(StoreWrite),
    Tier(TierCommand),
    Mirror(MirrorCommand),
}

/// Opens shards in this group: all of them or none. Idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenShards {
    /// The leader's group time, in milliseconds since the Unix epoch. The same holds for every `at_ms` below.
    pub at_ms: u64,
    pub shards: Vec<ShardSpec>,
    /// The producers of the shards' parents. Not encoded if there are none, because nodes below level 5 don't know them.
    pub producers: Vec<Inherited>,
    /// The only producer whose records the shards' stream takes. Not encoded if there is none: nodes below level 6 don't know it.
    pub only_producer: Option<ProducerName>,
}

/// Begins a new run of a producer that numbers its records: no earlier run can write to the stream's shards in this
/// group any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenProducer {
    pub at_ms: u64,
    pub stream: StreamId,
    pub producer: ProducerName,
    /// Must be higher than that of every earlier run.
    pub epoch: Epoch,
}

/// Removes a stream's shards, and refuses to open shards of that stream again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DropStream {
    pub at_ms: u64,
    pub stream: StreamId,
}

/// Closes a shard for good: it was split if it has two children, and merged if it has one. Repeating the command with
/// the same children gives the same answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealShard {
    /// The time of closing.
    pub at_ms: u64,
    pub shard: ShardId,
    /// Indexes of shards in the same stream, each greater than the shard's own.
    pub children: Vec<u32>,
}

/// Makes old records unreadable, and then allows the log that held them to be purged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trim {
    pub at_ms: u64,
    /// The log may be purged up to and including this index, because no readable record is in it. `None` leaves the log
    /// unchanged.
    pub through: Option<u64>,
    pub shards: Vec<ShardTrim>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardTrim {
    pub shard: ShardId,
    /// Records with lower offsets are no longer readable.
    pub below: Offset,
}

/// Sets the retention, limits and only producer of a stream's shards in this group, unless the group already has a newer revision. A
/// command can arrive late, from a former leader of the catalog.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetSettings {
    pub stream: StreamId,
    /// The catalog's revision in which these settings were decided.
    pub revision: u64,
    pub retention_ms: u64,
    pub limits: Limits,
    /// As in [`OpenShards`].
    pub only_producer: Option<ProducerName>,
}

/// Removes closed shards that the catalog has forgotten, even if they still have records. Idempotent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForgetShards {
    pub at_ms: u64,
    pub shards: Vec<ShardId>,
}

/// Tells the group which feature level the catalog has in force. A lower level than the group's has no effect.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SetLevel {
    pub level: Level,
}

impl GroupCommand {
    /// The lowest feature level whose nodes know this command. It must be in force before the command is proposed.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn level(&self) -> Level {
        match self {
            GroupCommand::SetLevel(it) => it.level.max(Level::SECTIONS),
            GroupCommand::Tables(command) => command.level(),
            GroupCommand::Extents(command) => command.level(),
            GroupCommand::Migration(_) | GroupCommand::DeviceStore(_) => Level::SLOTS,
            GroupCommand::Tier(command) => command.level(),
            GroupCommand::Mirror(_) => Level::MIRRORS,
            GroupCommand::Append(batch) if batch.has_mirrored_slices() => Level::MIRRORS,
            GroupCommand::Append(batch) if batch.uses_compression() => Level::ZONES,
            GroupCommand::Append(batch) if batch.has_bookmarks() => Level::FENCING,
            GroupCommand::OpenShards(open) if open.producers.iter().any(Inherited::has_bookmark) => Level::FENCING,
            GroupCommand::Append(batch) if batch.has_terms() => Level::PRODUCERS,
            GroupCommand::OpenProducer(_) => Level::PRODUCERS,
            GroupCommand::ConsumerGroup(it) => it.change.level(),
            GroupCommand::OpenShards(OpenShards { only_producer: Some(_), .. })
            | GroupCommand::SetSettings(SetSettings { only_producer: Some(_), .. }) => Level::ONLY_PRODUCERS,
            GroupCommand::OpenShards(it) if !it.producers.is_empty() => Level::PRODUCERS,
            GroupCommand::Append(_)
            | GroupCommand::OpenShards(_)
            | GroupCommand::DropStream(_)
            | GroupCommand::SealShard(_)
            | GroupCommand::Trim(_)
            | GroupCommand::SetSettings(_)
            | GroupCommand::ForgetShards(_) => Level::FIRST,
        }
    }

    /// Whether an encoded command is for keyed state. No other command depends on such a one.
    pub fn is_keyed(payload: &[u8]) -> bool {
        matches!(payload, [VERSION, TAG_TABLES | TAG_CONSUMER_GROUP | TAG_MIGRATION | TAG_DEVICE_STORE, ..])
    }

    /// The payload of the command's log entry. For an append, this is the batch's own buffer.
    pub fn encode(&self) -> Bytes {
        let encoded = match self {
            GroupCommand::Append(batch) => return batch.payload().clone(),
            GroupCommand::OpenShards(it) if it.only_producer.is_some() => {
                versioned::encode(&[VERSION, TAG_OPEN_RESERVED], it)
            }
            GroupCommand::OpenShards(it) if it.producers.is_empty() => {
                versioned::encode(&[VERSION, TAG_OPEN_SHARDS], &(it.at_ms, &it.shards))
            }
            GroupCommand::OpenShards(it) => {
                versioned::encode(&[VERSION, TAG_OPEN_HEIRS], &(it.at_ms, &it.shards, &it.producers))
            }
            GroupCommand::DropStream(it) => versioned::encode(&[VERSION, TAG_DROP_STREAM], it),
            GroupCommand::SealShard(it) => versioned::encode(&[VERSION, TAG_SEAL_SHARD], it),
            GroupCommand::Trim(it) => versioned::encode(&[VERSION, TAG_TRIM], it),
            GroupCommand::SetSettings(it) if it.only_producer.is_some() => {
                versioned::encode(&[VERSION, TAG_SET_RESERVED], it)
            }
            GroupCommand::SetSettings(SetSettings { stream, revision, retention_ms, limits, only_producer: _ }) => {
                versioned::encode(&[VERSION, TAG_SET_SETTINGS], &(stream, revision, retention_ms, limits))
            }
            GroupCommand::ForgetShards(it) => versioned::encode(&[VERSION, TAG_FORGET_SHARDS], it),
            GroupCommand::SetLevel(it) => versioned::encode(&[VERSION, TAG_SET_LEVEL], it),
            GroupCommand::Tables(it) => versioned::encode(&[VERSION, TAG_TABLES], it),
            GroupCommand::OpenProducer(it) => versioned::encode(&[VERSION, TAG_OPEN_PRODUCER], it),
            GroupCommand::ConsumerGroup(it) => versioned::encode(&[VERSION, TAG_CONSUMER_GROUP], it),
            GroupCommand::Extents(command) => versioned::encode(&[VERSION, TAG_EXTENTS], command),
            GroupCommand::Migration(command) => versioned::encode(&[VERSION, TAG_MIGRATION], command),
            GroupCommand::DeviceStore(write) => versioned::encode(&[VERSION, TAG_DEVICE_STORE], write),
            GroupCommand::Tier(command) => versioned::encode(&[VERSION, TAG_TIER], command),
            GroupCommand::Mirror(command) => versioned::encode(&[VERSION, TAG_MIRROR], command),
        };
        Bytes::from(encoded)
    }

    /// Decodes a log entry's payload. An append shares the payload's buffer.
    pub fn decode(payload: Bytes) -> Result<GroupCommand, DecodeError> {
        let &[version, tag, ref body @ ..] = &payload[..] else {
            return Err(DecodeError::Empty);
        };
        if version != VERSION {
            return Err(DecodeError::UnknownVersion { found: version, known: VERSION });
        }
        Ok(match tag {
            TAG_APPEND => {
                let batch = BatchView::decode(payload).map_err(DecodeError::Batch)?;
                GroupCommand::Append(batch)
            }
            TAG_OPEN_SHARDS => {
                let (at_ms, shards) = versioned::decode_body(body)?;
                GroupCommand::OpenShards(OpenShards { at_ms, shards, producers: Vec::new(), only_producer: None })
            }
            TAG_OPEN_HEIRS => {
                let (at_ms, shards, producers) = versioned::decode_body(body)?;
                GroupCommand::OpenShards(OpenShards { at_ms, shards, producers, only_producer: None })
            }
            TAG_OPEN_RESERVED => GroupCommand::OpenShards(versioned::decode_body(body)?),
            TAG_DROP_STREAM => GroupCommand::DropStream(versioned::decode_body(body)?),
            TAG_SEAL_SHARD => GroupCommand::SealShard(versioned::decode_body(body)?),
            TAG_TRIM => GroupCommand::Trim(versioned::decode_body(body)?),
            TAG_SET_SETTINGS => {
                let (stream, revision, retention_ms, limits) = versioned::decode_body(body)?;
                GroupCommand::SetSettings(SetSettings { stream, revision, retention_ms, limits, only_producer: None })
            }
            TAG_SET_RESERVED => GroupCommand::SetSettings(versioned::decode_body(body)?),
            TAG_FORGET_SHARDS => GroupCommand::ForgetShards(versioned::decode_body(body)?),
            TAG_SET_LEVEL => GroupCommand::SetLevel(versioned::decode_body(body)?),
            TAG_TABLES => GroupCommand::Tables(versioned::decode_body(body)?),
            TAG_OPEN_PRODUCER => GroupCommand::OpenProducer(versioned::decode_body(body)?),
            TAG_CONSUMER_GROUP => GroupCommand::ConsumerGroup(versioned::decode_body(body)?),
            TAG_EXTENTS => GroupCommand::Extents(versioned::decode_body(body)?),
            TAG_MIGRATION => GroupCommand::Migration(versioned::decode_body(body)?),
            TAG_DEVICE_STORE => GroupCommand::DeviceStore(versioned::decode_body(body)?),
            TAG_TIER => GroupCommand::Tier(versioned::decode_body(body)?),
            TAG_MIRROR => GroupCommand::Mirror(versioned::decode_body(body)?),
            found => return Err(DecodeError::UnknownTag { found }),
        })
    }
}
