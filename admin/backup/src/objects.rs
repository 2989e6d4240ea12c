//! A cluster's objects of tiered storage, read through its nodes: copied for a backup, or checked against the Raft groups' state.
//!
//! Invariant: an object counts as lost only if its group still lists it afterwards. It may have expired meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use braid_client::{Client, GroupId, LogCopy};
use braid_node::tier::digest::Contents;
use braid_node::tier::format::ObjectIndex;
use braid_node::tier::{ObjectError, object_key};
use braid_stream::tier::{Object, ObjectId, Tier, Watermarks};
use braid_stream::{Catalog, ClusterId, StreamName};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};

use crate::BackupError;
use crate::store::{Part, Writer};

/// Objects that are read at once.
const AT_ONCE: usize = 4;

/// How much of an object is verified.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Depth {
    Index,
    /// Enough for a backup: an object with erased records may be the only copy of others.
    Checksums,
    Records,
}

/// The result of [`check_bucket`].
#[derive(Default)]
pub struct BucketCheck {
    /// The intact objects, and their size.
    pub objects: u64,
    pub bytes: u64,
    pub lost: Vec<LostObject>,
    /// The keys of failed uploads. The cluster deletes them.
    pub orphans: Vec<String>,
}

/// An object that is missing or corrupt.
pub struct LostObject {
    pub stream: StreamName,
    pub key: String,
    pub error: ObjectError,
    /// Whether the nodes still have its records, and will upload them again.
    pub is_local: bool,
}

/// Checks each object's index or, if `is_deep`, all of its bytes.
pub async fn check_bucket(client: &Client, is_deep: bool) -> Result<BucketCheck, BackupError> {
    let copy = client.read_catalog().await?;
    let mut check = BucketCheck::default();
    let mut lost = Vec::new();
    let depth = if is_deep { Depth::Records } else { Depth::Index };
    for &group in &copy.groups {
        let objects = GroupObjects::new(client, &copy.cluster_id, group)?;
        // The listing comes first: an id is in the state before its upload begins.
        let (mut unknown, tier) = (objects.list().await?, objects.tier().await?);
        tier.ids().for_each(|id| _ = unknown.remove(&id));
        if !unknown.is_empty() {
            check.orphans.extend(objects.list().await?.intersection(&unknown).map(|id| objects.key(*id)));
        }
        let mut errors = BTreeMap::new();
        let reads = stream::iter(tier.objects().copied()).map(|object| objects.read(object, depth));
        let mut reads = reads.buffered(AT_ONCE);
        while let Some(read) = reads.next().await {
            match read? {
                (object, Ok(_)) => (check.objects, check.bytes) = (check.objects + 1, check.bytes + object.bytes),
                (object, Err(error)) => drop(errors.insert(object.id, error)),
            }
        }
        for (stream, tier) in objects.tier().await?.streams {
            let listed = tier.objects.iter().filter_map(|object| errors.remove_entry(&object.id));
            lost.extend(listed.map(|(id, error)| (stream, objects.key(id), error, id > tier.last_evicted)));
        }
    }
    let catalog = Catalog::decode(&client.read_catalog().await?.state).map_err(too_new)?;
    check.lost.extend(lost.into_iter().filter_map(|(stream, key, error, is_local)| {
        Some(LostObject { stream: catalog.stream_by_id(stream)?.name.clone(), key, error, is_local })
    }));
    Ok(check)
}

pub(crate) fn tier_of(log: &LogCopy) -> Result<Tier, BackupError> {
    Tier::decode(&log.objects).map_err(too_new)
}

fn too_new(error: impl std::fmt::Display) -> BackupError {
    BackupError::Refused(format!("this version can't read the cluster's state: {error}"))
}

/// One Raft group's objects.
pub(crate) struct GroupObjects<'a> {
    client: &'a Client,
    cluster: ClusterId,
    group: GroupId,
}

impl<'a> GroupObjects<'a> {
    pub fn new(client: &'a Client, cluster: &str, group: GroupId) -> Result<GroupObjects<'a>, BackupError> {
        Ok(GroupObjects {
            client,
            cluster: ClusterId(u128::from_str_radix(cluster, 16).map_err(too_new)?.to_be_bytes()),
            group,
        })
    }

    pub async fn tier(&self) -> Result<Tier, BackupError> {
        tier_of(&self.client.read_log_end(self.group).await?)
    }

    /// Adds the evicted objects that `copies` lacks, oldest first. Returns `false` if some have expired since `tier`.
    pub async fn copy(
        &self,
        tier: &Tier,
        writer: &Writer,
        backup: &str,
        copies: &mut BTreeMap<u64, Part>,
    ) -> Result<bool, BackupError> {
        let mut wanted =
            Vec::from_iter(tier.evicted_objects().filter(|object| !copies.contains_key(&object.id.0)).copied());
        wanted.sort_by_key(|object| object.id);
        let (mut reads, mut errors) =
            (stream::iter(wanted).map(|object| self.read(object, Depth::Checksums)).buffered(AT_ONCE), BTreeMap::new());
        while let Some(read) = reads.next().await {
            match read? {
                (Object { id, .. }, Ok(bytes)) => {
                    let name = format!("{backup}-group-{}-{:012}.object", self.group, id.0);
                    copies.insert(id.0, writer.whole(name, vec![bytes]).await?);
                }
                (object, Err(error)) => drop(errors.insert(object.id, error)),
            }
        }
        if !errors.is_empty()
            && let Some(error) = self.tier().await?.objects().find_map(|object| errors.remove(&object.id))
        {
            return Err(BackupError::Refused(format!(
                "{error}; see docs/operate/tiered-storage.md, \"A lost object\""
            )));
        }
        Ok(errors.is_empty())
    }

    /// Reads and verifies all of the object, or its index.
    async fn read(&self, object: Object, depth: Depth) -> Result<(Object, Result<Bytes, ObjectError>), BackupError> {
        let range = if depth == Depth::Index { ObjectIndex::range(&object) } else { 0..object.bytes };
        let Some(bytes) = self.read_range(object.id, range).await? else {
            return Ok((object, Err(ObjectError::missing(self.key(object.id), &object))));
        };
        let verified = match depth {
            Depth::Index => ObjectIndex::decode(&object, &bytes).map(drop),
            Depth::Checksums => ObjectIndex::verify(&object, &bytes).map(drop),
            Depth::Records => Contents::verify(&object, &bytes, &Watermarks::default()).map(drop),
        };
        Ok((object, verified.map(|()| bytes).map_err(|why| ObjectError::corrupt(self.key(object.id), &object, why))))
    }

    async fn read_range(&self, id: ObjectId, mut range: Range<u64>) -> Result<Option<Bytes>, BackupError> {
        let mut bytes = BytesMut::with_capacity((range.end - range.start) as usize);
        while !range.is_empty() {
            let Some(piece) = self.client.read_object(self.group, id.0, range.clone()).await? else { return Ok(None) };
            if piece.is_empty() {
                break;
            }
            range.start += piece.len() as u64;
            bytes.extend_from_slice(&piece);
        }
        Ok(Some(bytes.freeze()))
    }

    async fn list(&self) -> Result<BTreeSet<ObjectId>, BackupError> {
        let mut ids = BTreeSet::<ObjectId>::new();
        loop {
            let page = self.client.list_objects(self.group, ids.last().map_or(0, |id| id.0)).await?;
            if page.is_empty() {
                return Ok(ids);
            }
            ids.extend(page.into_iter().map(ObjectId));
        }
    }

    fn key(&self, id: ObjectId) -> String {
        object_key(self.cluster, self.group, id)
    }
}

impl From<ObjectError> for BackupError {
    fn from(error: ObjectError) -> BackupError {
        BackupError::Refused(error.to_string())
    }
}
