//! A cluster's objects of tiered storage, read through its nodes: copied for a backup, or checked against the Raft groups' state.
//!
//! Invariant: an object counts as lost only if its group still lists it afterwards. It may have expired meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use braid_client::{Client, GroupId, LogCopy};
use braid_node::tier::digest::Contents;
use braid_node::tier::format::{ObjectIndex, decode_manifest};
use braid_node::tier::tree::Tree;
use braid_node::tier::{ObjectError, object_key};
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::tier::{Object, ObjectId, Tier, Watermarks};
use braid_stream::{Catalog, ClusterId, StreamId, StreamName};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};

use crate::BackupError;
use crate::store::{GroupCopy, Store, Writer};

/// Objects that are read at once.
const AT_ONCE: usize = 4;

/// Why objects could not be read.
type Errors = BTreeMap<ObjectId, ObjectError>;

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
    /// The intact objects with records, and their size.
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
        let errors = objects.check(depth, &mut check).await?;
        lost.extend(objects.still_needed(errors).await?);
    }
    let catalog = Catalog::decode(&client.read_catalog().await?.state).map_err(too_new)?;
    check.lost.extend(lost.into_iter().filter_map(|Needed { stream, key, error, is_local }| {
        Some(LostObject { stream: catalog.stream_by_id(stream)?.name.clone(), key, error, is_local })
    }));
    Ok(check)
}

/// The evicted objects of all streams.
pub(crate) fn evicted(tier: &Tier) -> Listing {
    Listing { objects: tier.evicted_objects().copied().collect(), manifests: tier.live_manifests().copied().collect() }
}

/// The objects and manifests in and below `root`, by the manifests in a backup.
pub(crate) async fn files_in_backup(
    store: &Store,
    copy: &GroupCopy,
    root: Listing,
) -> Result<Vec<Object>, BackupError> {
    let read = |manifest: Manifest| async move { store.listing(copy, &manifest).await.map(Ok) };
    Ok(Tree::walk(root, read).await?.files)
}

pub(crate) fn tier_of(log: &LogCopy) -> Result<Tier, BackupError> {
    Tier::decode(&log.objects).map_err(too_new)
}

fn too_new(error: impl std::fmt::Display) -> BackupError {
    BackupError::Refused(format!("this version can't read the cluster's state: {error}"))
}

/// A lost object that its group still lists.
struct Needed {
    stream: StreamId,
    key: String,
    error: ObjectError,
    is_local: bool,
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

    /// Adds the intact objects and the orphans to `check`, and returns the errors of the others.
    async fn check(&self, depth: Depth, check: &mut BucketCheck) -> Result<Errors, BackupError> {
        // The listing comes first: an id is in the state before its upload begins.
        let mut unknown = self.list().await?;
        let tier = self.tier().await?;
        let root =
            Listing { objects: tier.objects().copied().collect(), manifests: tier.live_manifests().copied().collect() };
        let tree = Tree::walk(root, |manifest| self.listing(manifest)).await?;
        for id in tier.ids().chain(tree.files.iter().map(|file| file.id)) {
            unknown.remove(&id);
        }
        for unread in tree.lost.iter().map(|(manifest, _)| manifest).chain(&tier.manifests.released) {
            unknown.retain(|id| !unread.ids().contains(id));
        }
        if !unknown.is_empty() {
            check.orphans.extend(self.list().await?.intersection(&unknown).map(|id| self.key(*id)));
        }
        let mut errors = Errors::from_iter(tree.lost.into_iter().map(|(manifest, error)| (manifest.file.id, error)));
        let objects = Vec::from_iter(tree.files.into_iter().filter(|file| !file.is_manifest()));
        let mut reads = stream::iter(objects).map(|object| self.read(object, depth)).buffered(AT_ONCE);
        while let Some(read) = reads.next().await {
            match read? {
                (object, Ok(_)) => {
                    check.objects += 1;
                    check.bytes += object.bytes;
                }
                (object, Err(error)) => drop(errors.insert(object.id, error)),
            }
        }
        Ok(errors)
    }

    /// Makes `copy` have the evicted objects of `tier` and their manifests, and no others. Returns `false` if some have expired since.
    pub async fn copy(
        &self,
        tier: &Tier,
        writer: &Writer,
        backup: &str,
        copy: &mut GroupCopy,
    ) -> Result<bool, BackupError> {
        let earlier = &*copy;
        let read = |manifest: Manifest| async move {
            if earlier.objects.contains_key(&manifest.file.id.0) {
                return writer.store().listing(earlier, &manifest).await.map(Ok);
            }
            self.listing(manifest).await
        };
        let Tree { files: mut wanted, lost } = Tree::walk(evicted(tier), read).await?;
        // The objects below an expired manifest have expired too. The others are worth copying in this round.
        let has_all_manifests = lost.is_empty();
        self.refuse_if_needed(lost.into_iter().map(|(manifest, error)| (manifest.file.id, error)).collect()).await?;
        copy.objects.retain(|id, _| wanted.binary_search_by_key(id, |file| file.id.0).is_ok());
        wanted.retain(|file| !copy.objects.contains_key(&file.id.0));
        let mut reads = stream::iter(wanted).map(|object| self.read(object, Depth::Checksums)).buffered(AT_ONCE);
        let mut errors = Errors::new();
        while let Some(read) = reads.next().await {
            match read? {
                (Object { id, .. }, Ok(bytes)) => {
                    let name = format!("{backup}-group-{}-{:012}.object", self.group, id.0);
                    copy.objects.insert(id.0, writer.whole(name, vec![bytes]).await?);
                }
                (object, Err(error)) => drop(errors.insert(object.id, error)),
            }
        }
        let is_complete = has_all_manifests && errors.is_empty();
        self.refuse_if_needed(errors).await?;
        Ok(is_complete)
    }

    async fn refuse_if_needed(&self, errors: Errors) -> Result<(), BackupError> {
        match self.still_needed(errors).await?.first() {
            Some(Needed { error, .. }) => {
                Err(BackupError::Refused(format!("{error}; see docs/operate/tiered-storage.md, \"A lost object\"")))
            }
            None => Ok(()),
        }
    }

    /// Leaves out the errors of the objects that the group no longer lists.
    async fn still_needed(&self, errors: Errors) -> Result<Vec<Needed>, BackupError> {
        let mut needed = Vec::new();
        if errors.is_empty() {
            return Ok(needed);
        }
        let tier = self.tier().await?;
        let errors = &errors;
        let read = |manifest: Manifest| async move {
            let may_list_one = errors.range(manifest.ids()).next().is_some();
            if may_list_one { self.listing(manifest).await } else { Ok(Ok(Listing::default())) }
        };
        for (&stream, objects) in &tier.streams {
            let tree = Tree::walk(tier.rows(stream).to_listing(), read).await?;
            for file in tree.files.iter().chain(tree.lost.iter().map(|(manifest, _)| &manifest.file)) {
                let Some(error) = errors.get(&file.id) else { continue };
                let is_local = !file.is_manifest() && file.id > objects.last_evicted;
                needed.push(Needed { stream, key: self.key(file.id), error: error.clone(), is_local });
            }
        }
        Ok(needed)
    }

    async fn listing(&self, manifest: Manifest) -> Result<Result<Listing, ObjectError>, BackupError> {
        let (file, bytes) = self.read(manifest.file, Depth::Index).await?;
        let corrupt = |why| ObjectError::corrupt(self.key(file.id), &file, why);
        Ok(bytes.and_then(|bytes| decode_manifest(&file, &bytes).map_err(corrupt)))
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
