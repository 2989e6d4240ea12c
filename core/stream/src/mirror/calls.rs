//! What a worker asks a mirror's source and its target. Requests and replies travel as postcard, after a version byte.
//!
//! Invariant: the two sites upgrade at different times, so this is a released format. Append variants; never change one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Identity, Skip};
use crate::catalog::{FollowedSettings, Mirror, MirroredShard, MirroredStep, StreamMode, StreamShard, StreamStatus};
use crate::consumer_group::{Place, Start};
use crate::hash::HashRange;
use crate::ids::{GroupId, Offset};
use crate::name::ConsumerName;
use crate::producer::pieces::{PieceStart, ProducerPiece};
use crate::producer::{Inherited, Numbered};
use crate::shard::{Shard, ShardState};
use crate::versioned::{self, DecodeError};

const VERSION: u8 = 1;

/// The most bytes of records in one read or append, before compression. A single slice may be larger.
pub const TRANSFER_BYTES_MAX: u64 = 4 << 20;

/// A call about one stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request<C> {
    /// If it is given, the call is refused for a namesake of that stream.
    pub stream: Option<Identity>,
    /// The mirror, without its namespace, for which a worker calls its own cluster. The call has the rights of that mirror's owner.
    pub mirror: Option<String>,
    pub call: C,
}

/// Changes nothing. Any stream serves these, also a mirror.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReadCall {
    /// The reply is `Done` if the catalog still has this revision.
    Describe {
        known_revision: Option<u64>,
    },
    Ends,
    /// Whole slices of these shards, each from its offset on. Earlier shards get the bytes first.
    Slices {
        from: Vec<(u32, Offset)>,
        bytes_max: u64,
    },
    Producers {
        group: GroupId,
        from: Option<PieceStart>,
    },
    ConsumerGroups,
    KclLeases {
        application: String,
    },
}

/// Changes a mirror. Each may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteCall {
    Create(Box<Seed>),
    Settings(FollowedSettings),
    /// Encrypts new records, with a key of this cluster that gets this id.
    Encrypt(String),
    Reshard {
        first_child: u32,
        steps: Vec<MirroredStep>,
    },
    /// With `needs_key`, it is refused unless the mirror encrypts the records.
    Append {
        slices: Vec<(u32, MirroredSlice)>,
        needs_key: bool,
    },
    Skip(Skip),
    Producers(Vec<Inherited>),
    ConsumerGroup(GroupPlaces),
    /// `None` deletes the shard's lease.
    KclLeases {
        application: String,
        leases: BTreeMap<u32, Option<KclLease>>,
    },
}

/// Changes which site takes writes.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SwitchCall {
    /// See [`MirrorChange::Fence`](crate::catalog::MirrorChange::Fence).
    Fence { successor: Option<Identity>, seen_revision: u64 },
    /// See [`MirrorChange::Promote`](crate::catalog::MirrorChange::Promote).
    Promote { term: u64, is_forced: bool },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Description(Box<Description>),
    /// By shard index.
    Ends(BTreeMap<u32, ShardEnd>),
    Slices(Vec<ShardSlices>),
    Producers(ProducerPiece),
    ConsumerGroups(Vec<GroupPlaces>),
    KclLeases(BTreeMap<u32, KclLease>),
}

/// What the catalog knows of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    pub identity: Identity,
    /// The catalog's.
    pub revision: u64,
    pub status: StreamStatus,
    pub mode: StreamMode,
    pub created_ms: u64,
    pub settings: FollowedSettings,
    pub is_compressed: bool,
    /// The id of its key, if it is encrypted.
    pub key_id: Option<String>,
    /// Whether it is a resource's own error stream, or a mirror's lease stream. A pattern leaves these out: their copies would take
    /// the names that the second site's resources need. It is false for a direct-put stream, because producers write to that one.
    pub is_managed: bool,
    pub shards: BTreeMap<u32, StreamShard>,
    /// The lowest index of a child that is not open yet.
    pub next_child: u32,
    pub mirror: Option<Mirror>,
    /// Whether it has just stopped being a mirror, and some of its groups may not know that yet.
    pub is_promoting: bool,
    /// After a forced promotion: the shards with lower indexes were mirrored. Otherwise 0.
    pub first_own_shard: u32,
}

/// A new mirror.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Seed {
    pub source: Identity,
    pub mode: StreamMode,
    pub created_ms: u64,
    pub settings: FollowedSettings,
    pub is_compressed: bool,
    /// The source's oldest shards that cover all hash keys.
    pub shards: BTreeMap<u32, MirroredShard>,
}

/// What its data group knows of a shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardEnd {
    pub trimmed: Offset,
    pub next: Offset,
    /// When its last record arrived, if it has a readable one.
    pub last_time_ms: u64,
    /// The size of all records that it ever had.
    pub bytes: u64,
    pub closed_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardSlices {
    pub shard: u32,
    /// The offset at which the read began. It is later than the requested one if those records are gone.
    pub first: Offset,
    pub slices: Vec<MirroredSlice>,
    /// As of `time_ms`, before the read. The slices may go beyond it.
    pub end: ShardEnd,
    pub time_ms: u64,
    pub is_encrypted: bool,
}

/// Records that were appended together, decrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MirroredSlice {
    pub first: Offset,
    pub count: u32,
    pub arrival_ms: u64,
    pub numbered: Option<Numbered>,
    /// If `records` are compressed: their length once decompressed. Otherwise 0.
    pub plain_bytes: u32,
    #[serde(with = "whole_bytes")]
    pub records: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupPlaces {
    pub name: ConsumerName,
    pub start: Start,
    /// By shard index.
    pub places: BTreeMap<u32, Place>,
}

/// The part of KCL's lease that holds at another site.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KclLease {
    /// A sequence number, or a word such as `SHARD_END`.
    pub checkpoint: String,
    pub sub_sequence: u64,
    pub parents: BTreeSet<u32>,
    pub children: BTreeSet<u32>,
    pub range: Option<HashRange>,
}

impl ShardEnd {
    pub fn new(shard: &Shard) -> ShardEnd {
        let closed_ms = match shard.state {
            ShardState::Open => None,
            ShardState::Closed { at_ms, .. } => Some(at_ms),
        };
        let Shard { trimmed, next, last_time_ms, bytes, .. } = *shard;
        ShardEnd { trimmed, next, last_time_ms, bytes, closed_ms }
    }
}

impl MirroredSlice {
    /// The offset after its last record.
    pub fn end(&self) -> Offset {
        Offset(self.first.0.saturating_add(self.count.into()))
    }

    /// The size of its records before compression.
    pub fn size(&self) -> u64 {
        u64::from(self.plain_bytes).max(self.records.len() as u64)
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    versioned::encode(&[VERSION], message).into()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => versioned::decode_body(body),
        Some((&found, _)) => Err(DecodeError::UnknownVersion { found, known: VERSION }),
        None => Err(DecodeError::Empty),
    }
}

/// Copies the bytes at once. A `Vec<u8>` would be visited byte by byte.
mod whole_bytes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Bytes::copy_from_slice)
    }
}
