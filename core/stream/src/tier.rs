//! Tiered storage: which of a data group's records are in the object store. A section of its state, and the commands for it.
//!
//! ```text
//!  a shard:     trimmed ─ only in objects ─ evicted ─ in both ─ uploaded ─ only in the log ─ next
//!  an object:   Prepare ─▶ Commit ─▶ Evict ─▶ Expire ─▶ garbage ─▶ Forget
//!                  └ Abandon └ Revert ───────────────────▲
//! ```
//! Invariant: an id is the log index of its `Prepare`, and garbage never comes back. So a delayed upload or deletion can't touch a
//! live object. The state has two offsets for each shard, and a row for each object that no [manifest] lists. Only an object's own
//! index combines them.
//!
//! Not here: what the commands do (`group/tiering.rs`), and the objects' format (`node/src/tier/`).

pub mod loss;
pub mod manifest;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::command::ShardTrim;
use crate::ids::{Offset, ShardId, StreamId};
use crate::level::Level;
use crate::versioned::{self, DecodeError};
use loss::{LOSSES_MAX, Loss, LossTable, Losses};
use manifest::{Listing, Manifest, Manifests, Rows};

/// Unique within a data group. A stream's ids ascend with its records.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ObjectId(pub u64);

impl ObjectId {
    /// The least id after this one.
    pub fn next(self) -> ObjectId {
        ObjectId(self.0 + 1)
    }
}

/// One stream's records from a range of the group's log.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Object {
    pub id: ObjectId,
    /// Its size in the object store.
    pub bytes: u64,
    /// The size of its records before compression.
    pub record_bytes: u64,
    /// When its first and its last record arrived.
    pub first_ms: u64,
    pub last_ms: u64,
    /// Its index is its end, and has the checksums of the rest.
    pub index_bytes: u32,
    pub index_crc: u32,
}

impl Object {
    /// A [manifest] has no records, so all of it is its index.
    pub fn is_manifest(&self) -> bool {
        self.bytes == u64::from(self.index_bytes)
    }
}

/// An offset for each of a stream's shards, by index. It is 0 for the others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Watermarks(pub BTreeMap<u32, Offset>);

impl Watermarks {
    pub fn of(&self, shard: u32) -> Offset {
        self.0.get(&shard).copied().unwrap_or(Offset::ZERO)
    }
}

/// A stream's objects in one group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StreamTier {
    /// Oldest first, without those that manifests list.
    pub objects: Vec<Object>,
    /// The newest object whose records have left the log.
    pub last_evicted: ObjectId,
    pub uploaded: Watermarks,
    pub evicted: Watermarks,
}

impl StreamTier {
    /// The objects that are the only copy of their records.
    pub fn evicted_objects(&self) -> &[Object] {
        &self.objects[..self.objects.partition_point(|object| object.id <= self.last_evicted)]
    }

    /// The objects whose records are still in the log.
    pub fn local_objects(&self) -> &[Object] {
        &self.objects[self.evicted_objects().len()..]
    }
}

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tier {
    /// The streams that have objects.
    pub streams: BTreeMap<StreamId, StreamTier>,
    /// Uploads that may still be committed.
    pub prepared: BTreeSet<ObjectId>,
    /// Objects to delete.
    pub garbage: BTreeSet<ObjectId>,
    /// The log index of the last `Evict`.
    pub last_eviction: Option<u64>,
    /// Stored in a section of its own.
    #[serde(skip)]
    pub manifests: Manifests,
    /// Stored in a section of its own.
    #[serde(skip)]
    pub losses: LossTable,
}

impl Tier {
    /// Empty if the stream has no objects.
    pub fn stream(&self, stream: StreamId) -> &StreamTier {
        const ZERO: Watermarks = Watermarks(BTreeMap::new());
        static EMPTY: StreamTier =
            StreamTier { objects: Vec::new(), last_evicted: ObjectId(0), uploaded: ZERO, evicted: ZERO };
        self.streams.get(&stream).unwrap_or(&EMPTY)
    }

    /// The shard's records below this offset have left the log.
    pub fn evicted(&self, shard: ShardId) -> Offset {
        self.stream(shard.stream).evicted.of(shard.index)
    }

    /// None of the stream's evicted records arrived after this time.
    pub fn evicted_ms(&self, stream: StreamId) -> Option<u64> {
        self.stream(stream).evicted_objects().last().map(|object| object.last_ms)
    }

    /// The stream's accepted losses.
    pub fn losses(&self, stream: StreamId) -> Losses {
        self.losses.get(&stream).cloned().unwrap_or_default()
    }

    /// The stream's committed objects.
    pub fn rows(&self, stream: StreamId) -> Rows<'_> {
        let manifests = self.manifests.live.get(&stream).map_or(&[][..], Vec::as_slice);
        Rows { objects: &self.stream(stream).objects, manifests }
    }

    /// The stream's objects that are the only copy of their records.
    pub fn evicted_rows(&self, stream: StreamId) -> Rows<'_> {
        Rows { objects: self.stream(stream).evicted_objects(), ..self.rows(stream) }
    }

    /// The committed objects that no manifest lists.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.streams.values().flat_map(|stream| &stream.objects)
    }

    /// The evicted objects that no manifest lists.
    pub fn evicted_objects(&self) -> impl Iterator<Item = &Object> {
        self.streams.values().flat_map(StreamTier::evicted_objects)
    }

    /// The manifests of all streams, without those that other manifests list.
    pub fn live_manifests(&self) -> impl Iterator<Item = &Manifest> {
        self.manifests.live.values().flatten()
    }

    /// The ids that the state names. The object store may hold only these, and those that their manifests list.
    pub fn ids(&self) -> impl Iterator<Item = ObjectId> {
        let manifests = self.live_manifests().chain(&self.manifests.released).map(|manifest| &manifest.file);
        let pending = self.prepared.iter().chain(&self.garbage).copied();
        let unfolded = self.manifests.unfolded.keys().map(|(_, id)| *id);
        self.objects().chain(manifests).map(|object| object.id).chain(unfolded).chain(pending)
    }

    /// Manifests and losses are appended if there are any. A release that does not know them then refuses the bytes, and can't miss an object.
    pub fn encode(&self) -> Vec<u8> {
        if !self.losses.is_empty() {
            versioned::encode(&[], &(self, &self.manifests, &self.losses))
        } else if self.manifests == Manifests::default() {
            versioned::encode(&[], self)
        } else {
            versioned::encode(&[], &(self, &self.manifests))
        }
    }

    /// A node below feature level 12 sends no bytes.
    pub fn decode(bytes: &[u8]) -> Result<Tier, DecodeError> {
        if bytes.is_empty() {
            return Ok(Tier::default());
        }
        if let Ok((tier, manifests, losses)) = versioned::decode_body(bytes) {
            return Ok(Tier { manifests, losses, ..tier });
        }
        if let Ok((tier, manifests)) = versioned::decode_body(bytes) {
            return Ok(Tier { manifests, ..tier });
        }
        versioned::decode_body(bytes)
    }
}

/// `ends` are the stream's `uploaded` watermarks after the object. The order of the variants is the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TierCommand {
    /// Reserves an id.
    Prepare,
    /// Gives up all prepared uploads.
    Abandon,
    /// The object was read back, and continues the shards at `starts`.
    Commit { stream: StreamId, object: Object, starts: Watermarks, ends: Watermarks },
    /// The records of the stream's oldest local object may leave the log.
    Evict { stream: StreamId, object: ObjectId, ends: Watermarks },
    /// Gives up the stream's local objects, so that their records are uploaded again.
    Revert(StreamId),
    /// Gives up the stream's objects up to this one, if all their records are trimmed.
    Expire { stream: StreamId, object: ObjectId, ends: Watermarks },
    /// This garbage was deleted.
    Forget(BTreeSet<ObjectId>),
    /// For a salvage: these evicted objects are lost. A lost manifest is named by its first object.
    Discard(BTreeSet<ObjectId>),
    /// The manifest was read back, and replaces the rows that it lists.
    Fold { stream: StreamId, manifest: Manifest },
    /// Replaces a manifest with its rows.
    Unfold { stream: StreamId, manifest: ObjectId, listing: Listing },
    /// Turns a released manifest and its objects into garbage. Without a listing, it is lost, and a sweep finds its objects.
    UnfoldReleased { manifest: ObjectId, listing: Option<Listing> },
    /// Replaces the accepted losses among the stream's evicted objects from `first` to `last`.
    SetLosses { stream: StreamId, first: ObjectId, last: ObjectId, losses: Vec<Loss> },
}

impl TierCommand {
    pub(crate) fn level(&self) -> Level {
        match self {
            TierCommand::Prepare
            | TierCommand::Abandon
            | TierCommand::Commit { .. }
            | TierCommand::Evict { .. }
            | TierCommand::Revert(_)
            | TierCommand::Expire { .. }
            | TierCommand::Forget(_)
            | TierCommand::Discard(_) => Level::TIERS,
            TierCommand::Fold { .. } | TierCommand::Unfold { .. } | TierCommand::UnfoldReleased { .. } => {
                Level::MANIFESTS
            }
            TierCommand::SetLosses { .. } => Level::OPERATIONS,
        }
    }
}

/// What a [`TierCommand`] did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TierChanged {
    Prepared(ObjectId),
    /// The shards' new first local offsets.
    Evicted(Vec<ShardTrim>),
    Done,
}

/// Why a [`TierCommand`] changed nothing.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TierRefused {
    #[error("the stream's objects have changed meanwhile")]
    Stale,
    #[error("the object has readable records")]
    Readable,
    #[error("a Raft group may have {LOSSES_MAX} runs of lost objects: repair some, or shorten the retention")]
    TooManyLosses,
}
