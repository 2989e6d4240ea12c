//! Manifests: objects that list other objects, so that a group's state does not have to.
//!
//! A stream's evicted objects form a B-tree, and the state holds only its two edges. New rows are *folded* into a manifest at the
//! right edge, and the oldest manifest is *unfolded* at the left edge, where retention removes objects. With a fan-out of 4:
//!
//! ```text
//!  the state    1 2 3 4                       M                       20    M     24 25 26
//!                          ┌──────────────────┴──────────────────┐          │
//!  height 2                M    8    M    12    M     16         M          │
//!  height 1              5 6 7    9 10 11    13 14 15        17 18 19   21 22 23
//! ```
//! A manifest is always followed by an object. So a search compares with objects only, and opens one manifest for each height.
//!
//! Invariant: a manifest never changes, and the row that refers to it has its checksum.
//!
//! Not here: what the commands do (`group/manifests.rs`), and reading manifests (`node/src/tier/`).

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::{Object, ObjectId};
use crate::ids::StreamId;
use crate::versioned::{self, DecodeError};

const VERSION: u8 = 1;

/// The rows that one fold turns into one. More would make the state larger, and fewer would make a search longer.
pub const FAN_OUT: usize = 16;

/// The row of a manifest.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// The manifest in the object store. Its times and its `record_bytes` are those of all objects below it.
    pub file: Object,
    /// The oldest and the newest object below it.
    pub first: ObjectId,
    pub last: ObjectId,
    /// 1 if it lists only objects with records.
    pub height: u8,
    /// The number of objects with records below it, and their size.
    pub objects: u64,
    pub stored_bytes: u64,
}

impl Manifest {
    /// The range that has the ids of this manifest and of all below it. It also has other streams' ids.
    pub fn ids(&self) -> RangeInclusive<ObjectId> {
        self.first..=self.file.id
    }
}

/// The manifests in a group's state: a section of its checkpoints.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifests {
    /// Each stream's manifests, oldest first.
    pub live: BTreeMap<StreamId, Vec<Manifest>>,
    /// The manifests whose rows have returned to the state, each with its last object. They stay in the bucket until that one is
    /// garbage: a running backup, or a replica that is salvaged later, may have an older state.
    pub unfolded: BTreeMap<(StreamId, ObjectId), ObjectId>,
    /// Manifests whose objects are all garbage.
    pub released: Vec<Manifest>,
}

/// The content of a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub objects: Vec<Object>,
    pub manifests: Vec<Manifest>,
}

impl Listing {
    pub fn rows(&self) -> Rows<'_> {
        Rows { objects: &self.objects, manifests: &self.manifests }
    }

    pub fn encode(&self) -> Vec<u8> {
        versioned::encode(&[VERSION], self)
    }

    /// The caller verifies the checksum.
    pub fn decode(bytes: &[u8]) -> Result<Listing, DecodeError> {
        match bytes.split_first() {
            Some((&VERSION, body)) => versioned::decode_body(body),
            Some((&found, _)) => Err(DecodeError::UnknownVersion { found, known: VERSION }),
            None => Err(DecodeError::Empty),
        }
    }

    /// The row of the manifest `id` with this content. `None` if the listing is empty.
    pub fn describe(&self, id: ObjectId) -> Option<Manifest> {
        let encoded = self.encode();
        let totals = self.rows().totals();
        let files = || self.objects.iter().chain(self.manifests.iter().map(|manifest| &manifest.file));
        let ids = || {
            let nested = self.manifests.iter().flat_map(|manifest| [manifest.first, manifest.last]);
            self.objects.iter().map(|object| object.id).chain(nested)
        };
        let file = Object {
            id,
            bytes: encoded.len() as u64,
            record_bytes: totals.record_bytes,
            first_ms: files().map(|file| file.first_ms).min()?,
            last_ms: files().map(|file| file.last_ms).max()?,
            index_bytes: u32::try_from(encoded.len()).ok()?,
            index_crc: crc32fast::hash(&encoded),
        };
        Some(Manifest {
            file,
            first: ids().min()?,
            last: ids().max()?,
            height: self.manifests.iter().map(|manifest| manifest.height).max().unwrap_or(0) + 1,
            objects: totals.objects,
            stored_bytes: totals.stored_bytes,
        })
    }
}

/// Consecutive objects of a stream, in the state or in a manifest. Both lists are sorted, oldest first.
#[derive(Copy, Clone)]
pub struct Rows<'a> {
    pub objects: &'a [Object],
    pub manifests: &'a [Manifest],
}

/// Sums over objects with records, including those in manifests.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    pub objects: u64,
    pub stored_bytes: u64,
    pub record_bytes: u64,
}

impl<'a> Rows<'a> {
    pub fn to_listing(self) -> Listing {
        Listing { objects: self.objects.to_vec(), manifests: self.manifests.to_vec() }
    }

    pub fn totals(self) -> Totals {
        let mut totals = Totals::default();
        for object in self.objects {
            totals.objects += 1;
            totals.stored_bytes += object.bytes;
            totals.record_bytes += object.record_bytes;
        }
        for manifest in self.manifests {
            totals.objects += manifest.objects;
            totals.stored_bytes += manifest.stored_bytes;
            totals.record_bytes += manifest.file.record_bytes;
        }
        totals
    }

    /// The objects with these ids, and the manifests that may list some.
    pub fn within(self, ids: &Range<ObjectId>) -> Rows<'a> {
        let objects = &self.objects[self.objects.partition_point(|object| object.id < ids.start)..];
        let manifests = &self.manifests[self.manifests.partition_point(|manifest| manifest.last < ids.start)..];
        Rows {
            objects: &objects[..objects.partition_point(|object| object.id < ids.end)],
            manifests: &manifests[..manifests.partition_point(|manifest| manifest.first < ids.end)],
        }
    }

    /// The manifest that is older than all objects here, if there is one.
    pub fn leading_manifest(self) -> Option<Manifest> {
        let manifest = *self.manifests.first()?;
        self.objects.first().is_none_or(|object| manifest.first < object.id).then_some(manifest)
    }

    /// The content of the next manifest to write, if any: `fan_out` consecutive objects that follow manifests of one height, or none.
    /// The last of these objects stays outside, and follows the new manifest.
    ///
    /// The oldest `fan_out` objects are left out. An unfold has just put them there, and they expire next.
    pub fn next_fold(self, fan_out: usize) -> Option<Listing> {
        assert!(fan_out >= 2, "a fold must leave fewer rows than it takes");
        let mut manifests = self.manifests.iter().peekable();
        let mut run_height = 0;
        let mut run_length = 0;
        for (nth, object) in self.objects.iter().enumerate() {
            let mut height = 0;
            while let Some(manifest) = manifests.next_if(|manifest| manifest.first < object.id) {
                height = manifest.height;
            }
            if nth < fan_out {
                continue;
            }
            run_length = if height == run_height { run_length + 1 } else { 1 };
            run_height = height;
            if run_length == fan_out {
                let before_run = self.objects[nth - fan_out].id;
                return Some(self.within(&(before_run.next()..object.id)).to_listing());
            }
        }
        None
    }
}
