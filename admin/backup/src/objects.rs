//! A cluster's objects of tiered storage, read through its nodes: copied for a backup, or checked against the Raft groups' state.
//!
//! Invariant: an object counts as lost only if its group still lists it afterwards. It may have expired meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use braid_client::{Client, GroupId, LogCopy, Reason};
use braid_node::tier::digest::{Contents, ERASED};
use braid_node::tier::format::{ObjectIndex, decode_manifest};
use braid_node::tier::tree::Tree;
use braid_node::tier::{Absence, ObjectError, object_key};
use braid_stream::tier::loss::LossKind;
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::tier::{Object, ObjectId, Tier, Watermarks};
use braid_stream::{Catalog, ClusterId, StreamId, StreamName};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::BackupError;
use crate::store::{GroupCopy, Store, Writer};

/// Objects that are read at once.
const AT_ONCE: usize = 4;

/// Why objects could not be read.
type Errors = BTreeMap<ObjectId, ObjectError>;

/// How much of an object is verified.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) enum Depth {
    Index,
    Records,
}

impl Depth {
    pub fn new(is_deep: bool) -> Depth {
        if is_deep { Depth::Records } else { Depth::Index }
    }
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

/// An object that is missing, archived or corrupt.
#[derive(Clone, Debug)]
pub struct LostObject {
    pub stream: StreamName,
    pub key: String,
    pub error: ObjectError,
    /// Whether the nodes still have its records, and will upload them again.
    pub is_local: bool,
    /// Whether an operator has accepted its loss.
    pub is_accepted: bool,
}

/// An evicted object, or a lost manifest.
pub(crate) struct Inspected {
    pub file: Object,
    /// Its own id, or those of the objects below the manifest.
    pub ids: RangeInclusive<ObjectId>,
    pub error: Option<ObjectError>,
    /// What is lost of it, if anything.
    pub loss: Option<LossKind>,
}

/// Checks each object's index or, if `is_deep`, all of its bytes.
pub async fn check_bucket(client: &Client, is_deep: bool) -> Result<BucketCheck, BackupError> {
    let copy = client.read_catalog().await?;
    let mut check = BucketCheck::default();
    let mut lost = Vec::new();
    let depth = Depth::new(is_deep);
    for &group in &copy.groups {
        let objects = GroupObjects::new(client, &copy.cluster_id, group)?;
        let errors = objects.check(depth, &mut check).await?;
        lost.extend(objects.still_needed(errors).await?);
    }
    check.lost = with_names(lost, &client.read_catalog().await?.state)?;
    Ok(check)
}

/// Leaves out the objects of deleted streams. `catalog` is encoded.
pub(crate) fn with_names(lost: Vec<Needed>, catalog: &[u8]) -> Result<Vec<LostObject>, BackupError> {
    if lost.is_empty() {
        return Ok(Vec::new());
    }
    let catalog = Catalog::decode(catalog).map_err(too_new)?;
    let with_name = |Needed { stream, key, error, is_local, is_accepted, .. }| {
        Some(LostObject { stream: catalog.stream_by_id(stream)?.name.clone(), key, error, is_local, is_accepted })
    };
    Ok(lost.into_iter().filter_map(with_name).collect())
}

/// The evicted objects of all streams.
pub(crate) fn evicted(tier: &Tier) -> Listing {
    Listing { objects: tier.evicted_objects().copied().collect(), manifests: tier.live_manifests().copied().collect() }
}

/// The objects and manifests in and below `root`, by the manifests in a backup. Leaves out those that the cluster had lost.
pub(crate) async fn files_in_backup(
    store: &Store,
    copy: &GroupCopy,
    root: Listing,
) -> Result<Vec<Object>, BackupError> {
    let mut files = tree_in_backup(store, copy, root).await?;
    files.retain(|file| !copy.lost.contains(&file.id.0));
    Ok(files)
}

/// The same with the lost ones, but not with those below a lost manifest.
pub(crate) async fn tree_in_backup(store: &Store, copy: &GroupCopy, root: Listing) -> Result<Vec<Object>, BackupError> {
    let read = |manifest: Manifest| async move {
        if copy.lost.contains(&manifest.file.id.0) {
            return Ok(Ok(Listing::default()));
        }
        store.listing(copy, &manifest).await.map(Ok)
    };
    Ok(Tree::walk::<BackupError, _>(root, read).await?.files)
}

pub(crate) fn tier_of(log: &LogCopy) -> Result<Tier, BackupError> {
    Tier::decode(&log.objects).map_err(too_new)
}

pub(crate) fn too_new(error: impl std::fmt::Display) -> BackupError {
    BackupError::Refused(format!("this version can't read the cluster's state: {error}"))
}

/// A lost object that its group still lists.
pub(crate) struct Needed {
    id: ObjectId,
    stream: StreamId,
    key: String,
    error: ObjectError,
    is_local: bool,
    is_accepted: bool,
}

/// One Raft group's objects.
pub(crate) struct GroupObjects<'a> {
    client: &'a Client,
    pub cluster: ClusterId,
    pub group: GroupId,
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

    /// Makes `copy` have the evicted objects of `tier` and their manifests, as far as they are readable. Returns the lost ones, and those
    /// that were copied with erased records, now or earlier. Returns `None` if some have expired since.
    pub async fn copy(
        &self,
        tier: &Tier,
        writer: &Writer,
        backup: &str,
        copy: &mut GroupCopy,
    ) -> Result<Option<Vec<Needed>>, BackupError> {
        let Tree { files: mut wanted, lost } = self.evicted_tree(tier, writer.store(), copy).await?;
        // An earlier backup may have the last copy of the objects below a lost manifest.
        let is_hidden = |id: &u64| lost.iter().any(|(manifest, _)| manifest.ids().contains(&ObjectId(*id)));
        copy.objects.retain(|id, _| wanted.binary_search_by_key(id, |file| file.id.0).is_ok() || is_hidden(id));
        copy.erased.retain(|id| copy.objects.contains_key(id));
        let mut errors = Errors::from_iter(lost.into_iter().map(|(manifest, error)| (manifest.file.id, error)));
        // An object never changes, so its zeroes need no second download.
        for file in wanted.iter().filter(|file| copy.erased.contains(&file.id.0)) {
            errors.insert(file.id, ObjectError::corrupt(self.key(file.id), file, ERASED));
        }
        wanted.retain(|file| !copy.objects.contains_key(&file.id.0));
        let mut reads = stream::iter(wanted).map(|object| self.download(object)).buffered(AT_ONCE);
        while let Some((object, bytes, error)) = reads.next().await.transpose()? {
            if bytes.is_some() && error.is_some() {
                copy.erased.insert(object.id.0);
            }
            errors.extend(error.map(|error| (object.id, error)));
            if let Some(bytes) = bytes {
                let name = format!("{backup}-group-{}-{:012}.object", self.group, object.id.0);
                copy.objects.insert(object.id.0, writer.whole(name, vec![bytes]).await?);
            }
        }
        copy.lost = errors.keys().map(|id| id.0).filter(|id| !copy.objects.contains_key(id)).collect();
        let needed = self.still_needed(errors).await?;
        let needed_ids = BTreeSet::from_iter(needed.iter().map(|lost| lost.id.0));
        Ok(copy.lost.is_subset(&needed_ids).then_some(needed))
    }

    /// Whether `earlier` has other objects than `tier` under the same ids. An id is a log index, so the newest common one decides.
    pub async fn differ_from(&self, tier: &Tier, store: &Store, earlier: &GroupCopy) -> Result<bool, BackupError> {
        let files = self.evicted_tree(tier, store, earlier).await?.files;
        let common = files.iter().rev().find_map(|file| Some((file, earlier.objects.get(&file.id.0)?)));
        let Some((file, part)) = common else { return Ok(false) };
        let bytes = store.read(part).await?;
        Ok(ObjectIndex::verify(file, &bytes).is_err())
    }

    /// Reads a manifest from the cluster only if `earlier` lacks it.
    async fn evicted_tree(&self, tier: &Tier, store: &Store, earlier: &GroupCopy) -> Result<Tree, BackupError> {
        let read = |manifest: Manifest| async move {
            if earlier.objects.contains_key(&manifest.file.id.0) {
                return store.listing(earlier, &manifest).await.map(Ok);
            }
            self.listing(manifest).await
        };
        Tree::walk(evicted(tier), read).await
    }

    /// Returns the bytes of an object with erased records too: it may be the only copy of others.
    async fn download(&self, object: Object) -> Result<(Object, Option<Bytes>, Option<ObjectError>), BackupError> {
        let bytes = match self.read_range(object.id, 0..object.bytes).await? {
            Ok(bytes) => bytes,
            Err(absence) => {
                return Ok((object, None, Some(ObjectError::absent(self.key(object.id), &object, absence))));
            }
        };
        let Err(why) = Contents::verify(&object, &bytes, &Watermarks::default()) else {
            return Ok((object, Some(bytes), None));
        };
        let has_checksums = why == ERASED && ObjectIndex::verify(&object, &bytes).is_ok();
        Ok((object, has_checksums.then_some(bytes), Some(ObjectError::corrupt(self.key(object.id), &object, why))))
    }

    /// Reads the stream's evicted objects, and returns them in order. It reads all of those that are known to be partly lost.
    pub async fn inspect(&self, tier: &Tier, stream: StreamId, depth: Depth) -> Result<Vec<Inspected>, BackupError> {
        let tree = Tree::walk(tier.evicted_rows(stream).to_listing(), |manifest| self.listing(manifest)).await?;
        let accepted = &tier.losses(stream);
        let inspect = |file: Object| async move {
            let mut error = self.read(file, Depth::Index).await?.1.err();
            let mut loss = error.as_ref().map(|_| LossKind::Whole);
            if error.is_none() && (depth == Depth::Records || accepted.kind_of(file.id).is_some()) {
                error = self.read(file, Depth::Records).await?.1.err();
                loss = error.as_ref().map(|_| LossKind::Partial);
            }
            Ok::<_, BackupError>(Inspected { file, ids: file.id..=file.id, error, loss })
        };
        let objects = Vec::from_iter(tree.files.into_iter().filter(|file| !file.is_manifest()));
        let mut inspected: Vec<Inspected> = stream::iter(objects).map(inspect).buffered(AT_ONCE).try_collect().await?;
        inspected.extend(tree.lost.into_iter().map(|(manifest, error)| Inspected {
            file: manifest.file,
            ids: manifest.first..=manifest.last,
            error: Some(error),
            loss: Some(LossKind::Whole),
        }));
        inspected.sort_unstable_by_key(|object| *object.ids.start());
        Ok(inspected)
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
            let accepted = tier.losses(stream);
            let files =
                tree.files.iter().map(|file| (file, !file.is_manifest() && accepted.kind_of(file.id).is_some()));
            let manifests = tree.lost.iter().map(|(manifest, _)| (&manifest.file, accepted.covers(manifest)));
            for (file, is_accepted) in files.chain(manifests) {
                let Some(error) = errors.get(&file.id) else { continue };
                let is_local = !file.is_manifest() && file.id > objects.last_evicted;
                needed.push(Needed {
                    id: file.id,
                    stream,
                    key: self.key(file.id),
                    error: error.clone(),
                    is_local,
                    is_accepted,
                });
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
    pub async fn read(
        &self,
        object: Object,
        depth: Depth,
    ) -> Result<(Object, Result<Bytes, ObjectError>), BackupError> {
        let range = if depth == Depth::Index { ObjectIndex::range(&object) } else { 0..object.bytes };
        let bytes = match self.read_range(object.id, range).await? {
            Ok(bytes) => bytes,
            Err(absence) => return Ok((object, Err(ObjectError::absent(self.key(object.id), &object, absence)))),
        };
        let verified = match depth {
            Depth::Index => ObjectIndex::decode(&object, &bytes).map(drop),
            Depth::Records => Contents::verify(&object, &bytes, &Watermarks::default()).map(drop),
        };
        Ok((object, verified.map(|()| bytes).map_err(|why| ObjectError::corrupt(self.key(object.id), &object, why))))
    }

    async fn read_range(&self, id: ObjectId, mut range: Range<u64>) -> Result<Result<Bytes, Absence>, BackupError> {
        let mut bytes = BytesMut::with_capacity((range.end - range.start) as usize);
        while !range.is_empty() {
            let piece = match self.client.read_object(self.group, id.0, range.clone()).await {
                Ok(Some(piece)) => piece,
                Ok(None) => return Ok(Err(Absence::Missing)),
                Err(error) if error.reason() == Some(Reason::Damaged) => return Ok(Err(Absence::Archived)),
                Err(error) => return Err(error.into()),
            };
            if piece.is_empty() {
                break;
            }
            range.start += piece.len() as u64;
            bytes.extend_from_slice(&piece);
        }
        Ok(Ok(bytes.freeze()))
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

    pub fn key(&self, id: ObjectId) -> String {
        object_key(self.cluster, self.group, id)
    }
}

impl From<ObjectError> for BackupError {
    fn from(error: ObjectError) -> BackupError {
        BackupError::Refused(error.to_string())
    }
}
