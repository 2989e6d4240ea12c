//! The configured bucket, with keys, timeouts and metrics.
//!
//! ```text
//!  CLUSTER/marker             random digits. All nodes have read the same ones before the first upload
//!  CLUSTER/claim              shows that the cluster runs, and fences its copies (`claim.rs`)
//!  CLUSTER/GROUP/000000004711
//! ```
//! Invariant: an object counts as missing only if the marker is there. An unmounted directory or a wrong prefix is an outage.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::bucket::{self, Bucket, Directory, IfExists};
use braid_env::{disk, random, task, time};
use braid_probe::{Bug, Limit, limit, planted};
use braid_stream::tier::loss::{LossKind, Losses};
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::tier::{Object, ObjectId, Watermarks};
use braid_stream::{ClusterId, GroupId};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use futures_util::{StreamExt, stream};

use super::claim::StoredClaim;
use super::digest::{Contents, Digest};
use super::format::{Corruption, ObjectIndex, decode_manifest};
use crate::config::ObjectStoreConfig;
use crate::metrics::tier::{Method, TierMetrics};

/// A request may take this long, plus the time for its bytes.
const TIMEOUT: Duration = Duration::from_secs(20);
const BYTES_PER_S_MIN: u64 = 256 << 10;

/// An object store limits the rate of each connection, so a longer range is fetched in parts of this size, several at once.
const PART_BYTES: usize = 8 << 20;
const PARTS_AT_ONCE: usize = 8;

/// For so long, operators are told of a read that met a lost object.
const LOSS_REPORTED: Duration = Duration::from_secs(600);

const MARKER_BYTES: u64 = 16;

/// Why an object can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectError {
    /// A later request may succeed.
    #[error("the object store is unavailable: {0}")]
    Unavailable(String),
    #[error("{} {key} (records from {} to {}) is {cause}", noun(object), utc(object.first_ms), utc(object.last_ms))]
    Lost {
        key: String,
        object: Object,
        /// "missing", "archived", or "corrupt" and how.
        cause: String,
    },
}

/// Why the object store has no bytes of an object.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Absence {
    Missing,
    Archived,
}

impl ObjectError {
    pub fn missing(key: String, object: &Object) -> ObjectError {
        ObjectError::absent(key, object, Absence::Missing)
    }

    pub fn absent(key: String, object: &Object, absence: Absence) -> ObjectError {
        let cause = match absence {
            Absence::Missing => "missing",
            Absence::Archived => "archived: have the object store restore it",
        };
        ObjectError::Lost { key, object: *object, cause: cause.into() }
    }

    pub fn corrupt(key: String, object: &Object, corruption: Corruption) -> ObjectError {
        ObjectError::Lost { key, object: *object, cause: format!("corrupt: {corruption}") }
    }

    pub(crate) fn not_configured() -> ObjectError {
        ObjectError::Unavailable("this node has no object_store setting".into())
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct ObjectStore {
    bucket: Arc<dyn Bucket>,
    config: Arc<ObjectStoreConfig>,
    /// Each group's last one.
    losses: Arc<Mutex<BTreeMap<GroupId, (time::Instant, ObjectError)>>>,
    pub(crate) metrics: Arc<TierMetrics>,
}

impl ObjectStore {
    /// Sends no request. The error says which setting is invalid.
    pub async fn open(config: &ObjectStoreConfig) -> Result<ObjectStore, String> {
        config.check()?;
        let bucket: Arc<dyn Bucket> = match (bucket::simulated(), config.directory()) {
            (Some(simulated), _) => Arc::new(simulated),
            (None, Some(directory)) => Arc::new(Directory::new(directory).in_background()),
            (None, None) => open_s3(config)?,
        };
        Ok(ObjectStore { bucket, config: Arc::new(config.clone()), losses: Arc::default(), metrics: Arc::default() })
    }

    pub fn folder(&self, cluster: ClusterId, group: GroupId) -> Folder {
        Folder { store: self.clone(), cluster, group, accepted: Arc::default() }
    }

    /// `None` if it is missing.
    pub(crate) async fn read_marker(&self, cluster: ClusterId) -> Result<Option<Bytes>, ObjectError> {
        Ok(self.get(&marker_key(cluster), 0..MARKER_BYTES).await?.ok())
    }

    /// `None` if it is missing or corrupt. The cluster then writes it again.
    pub(super) async fn read_claim(&self, cluster: ClusterId) -> Result<Option<StoredClaim>, ObjectError> {
        let bytes = self.get(&claim_key(cluster), 0..StoredClaim::BYTES_MAX).await?;
        Ok(bytes.ok().and_then(|bytes| StoredClaim::decode(&bytes)))
    }

    /// The put is atomic, because a copy of the cluster must not take half a claim for none.
    pub(super) async fn write_claim(&self, cluster: ClusterId, claim: StoredClaim) -> Result<(), ObjectError> {
        let key = claim_key(cluster);
        let put = self.bucket.put_atomically(&key, vec![claim.encode().into()], IfExists::Replace);
        self.request(Method::Put, &key, 0, put).await
    }

    /// The names of the folders in the cluster's folder.
    pub(super) async fn group_folders(&self, cluster: ClusterId) -> Result<Vec<String>, ObjectError> {
        let folder = cluster.to_string();
        self.request(Method::List, &folder, 0, self.bucket.list_folders(&folder)).await
    }

    /// Deletes the claim, and last the marker.
    pub(super) async fn delete_marker(&self, cluster: ClusterId) -> Result<(), ObjectError> {
        self.delete(&claim_key(cluster)).await?;
        self.delete(&marker_key(cluster)).await
    }

    /// Fails if the bucket can't be read.
    pub async fn has_marker(&self, cluster: ClusterId) -> Result<bool, ObjectError> {
        self.check_directory().await?;
        // S3 answers a GET in a missing bucket like one of a missing object.
        self.folder(cluster, GroupId::CATALOG).list(ObjectId(0)).await?;
        Ok(self.read_marker(cluster).await?.is_some())
    }

    pub async fn write_marker(&self, cluster: ClusterId) -> Result<(), ObjectError> {
        self.check_directory().await?;
        self.put(&marker_key(cluster), vec![format!("{:016x}", random::u64()).into()]).await
    }

    /// A missing one is not created: its disk may not be mounted.
    async fn check_directory(&self) -> Result<(), ObjectError> {
        if let Some(dir) = self.config.directory().filter(|_| bucket::simulated().is_none())
            && matches!(disk::exists(&dir).await, Ok(false))
        {
            return Err(ObjectError::Unavailable(format!("there is no directory {}", dir.display())));
        }
        Ok(())
    }

    /// Returns the marker. Fails unless this is the cluster's bucket.
    pub async fn check_marker(&self, cluster: ClusterId) -> Result<Bytes, ObjectError> {
        let (url, key) = (&self.config.url, marker_key(cluster));
        let why =
            format!("{url} lacks {key}, so it is not mounted, was emptied, or is not the one that the other nodes use");
        self.read_marker(cluster).await?.ok_or(ObjectError::Unavailable(why))
    }

    async fn put(&self, key: &str, content: Vec<Bytes>) -> Result<(), ObjectError> {
        let bytes = content.iter().map(|piece| piece.len() as u64).sum();
        let folder = bucket::folder_of(key);
        let put = async {
            self.bucket.create_folder(folder).await?;
            // An atomic put would leave a temporary file after a crash, and no sweep would delete its records.
            self.bucket.put(key, content, IfExists::Replace).await?;
            self.bucket.sync(&[folder]).await
        };
        self.request(Method::Put, key, bytes, put).await
    }

    async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        let delete = async {
            self.bucket.delete(key).await?;
            self.bucket.sync(&[bucket::folder_of(key)]).await
        };
        self.request(Method::Delete, key, 0, delete).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Result<Bytes, Absence>, ObjectError> {
        let bytes = range.end - range.start;
        let get = async {
            match self.bucket.get(key, range).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(Err(Absence::Missing)),
                Err(error) if error.kind() == bucket::ARCHIVED => Ok(Err(Absence::Archived)),
                other => other.map(Ok),
            }
        };
        self.request(Method::Get, key, bytes, get).await
    }

    async fn request<T>(
        &self,
        method: Method,
        key: &str,
        bytes: u64,
        request: impl Future<Output = io::Result<T>>,
    ) -> Result<T, ObjectError> {
        let timeout = TIMEOUT + Duration::from_secs(bytes / BYTES_PER_S_MIN);
        let result = time::timeout(timeout, request).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        self.metrics.count_request(method, result.is_ok().then_some(bytes));
        result.map_err(|error| {
            ObjectError::Unavailable(format!("{} {key} in {}: {error}", method.name(), self.config.url))
        })
    }
}

/// The objects of one Raft group.
#[derive(Clone)]
pub struct Folder {
    pub(super) store: ObjectStore,
    cluster: ClusterId,
    pub(super) group: GroupId,
    /// These losses are not reported again.
    pub(super) accepted: Arc<Losses>,
}

impl Folder {
    /// The folder for reading the objects of one stream, which has these accepted losses.
    pub(crate) fn accepting(&self, losses: Losses) -> Folder {
        Folder { accepted: Arc::new(losses), ..self.clone() }
    }

    pub fn key(&self, id: ObjectId) -> String {
        object_key(self.cluster, self.group, id)
    }

    pub(super) async fn check_marker(&self) -> Result<(), ObjectError> {
        self.store.check_marker(self.cluster).await.map(drop)
    }

    /// Whether the object's key is taken, and a cluster with this id has run and made its claim.
    pub async fn is_claimed(&self, object: &Object) -> Result<bool, ObjectError> {
        let is_taken = self.get(object.id, 0..1).await? != Err(Absence::Missing);
        Ok(is_taken && self.store.read_claim(self.cluster).await?.is_some())
    }

    /// Uploads the object, and reads all of it back.
    pub async fn upload(&self, object: &Object, content: Vec<Bytes>) -> Result<(), ObjectError> {
        self.put(object, content).await?;
        self.download(object).await.map(drop)
    }

    pub(super) async fn put(&self, object: &Object, content: Vec<Bytes>) -> Result<(), ObjectError> {
        self.store.put(&self.key(object.id), content).await
    }

    /// Downloads the object for [`Contents::verify`].
    pub(super) async fn contents(&self, object: &Object, starts: Watermarks) -> Result<Contents, ObjectError> {
        if planted(Bug::EvictedUnverified) {
            return Ok(Contents { digest: Digest::default(), ends: self.index(object).await?.ends });
        }
        let row = *object;
        self.read(object, 0..object.bytes, move |bytes| Contents::verify(&row, &bytes, &starts)).await
    }

    /// Downloads and verifies all of the object.
    pub async fn download(&self, object: &Object) -> Result<(ObjectIndex, Bytes), ObjectError> {
        let row = *object;
        self.read(object, 0..object.bytes, move |bytes| Ok((ObjectIndex::verify(&row, &bytes)?, bytes))).await
    }

    pub async fn index(&self, object: &Object) -> Result<ObjectIndex, ObjectError> {
        let row = *object;
        self.read(object, ObjectIndex::range(object), move |bytes| ObjectIndex::decode(&row, &bytes)).await
    }

    pub async fn listing(&self, manifest: &Manifest) -> Result<Listing, ObjectError> {
        let file = manifest.file;
        if self.accepted.covers(manifest) {
            return Err(ObjectError::missing(self.key(file.id), &file));
        }
        self.read(&file, 0..file.bytes, move |bytes| decode_manifest(&file, &bytes)).await
    }

    pub(super) async fn read<T: Send + 'static>(
        &self,
        object: &Object,
        range: Range<u64>,
        decode: impl FnOnce(Bytes) -> Result<T, Corruption> + Send + 'static,
    ) -> Result<T, ObjectError> {
        let key = self.key(object.id);
        if self.accepted_as(object) == Some(LossKind::Whole) {
            return Err(ObjectError::missing(key, object));
        }
        let part_bytes = limit(Limit::ObjectPartBytes, PART_BYTES) as u64;
        let decoded = match self.get_in_parts(object.id, range, part_bytes).await? {
            Ok(bytes) => task::compute(|| decode(bytes)).await.map_err(|why| ObjectError::corrupt(key, object, why)),
            Err(absence) => Err(ObjectError::absent(key, object, absence)),
        };
        decoded.inspect_err(|error| self.note_loss(object, error))
    }

    /// A manifest's own id says nothing about its position among the objects.
    fn accepted_as(&self, object: &Object) -> Option<LossKind> {
        if object.is_manifest() { None } else { self.accepted.kind_of(object.id) }
    }

    /// The error for an object whose checksums are right, and whose records are not.
    pub(crate) fn found_corrupt(&self, object: &Object, corruption: Corruption) -> ObjectError {
        let error = ObjectError::corrupt(self.key(object.id), object, corruption);
        self.note_loss(object, &error);
        error
    }

    fn note_loss(&self, object: &Object, error: &ObjectError) {
        if self.accepted_as(object).is_some() {
            return;
        }
        self.store.metrics.lost_objects.increment(1);
        if self.recent_loss().is_none() {
            tracing::error!("{error}");
        }
        let mut losses = self.store.losses.lock().expect("no panic while locked");
        losses.insert(self.group, (time::Instant::now(), error.clone()));
    }

    pub(super) fn recent_loss(&self) -> Option<ObjectError> {
        let (at, error) = self.store.losses.lock().expect("no panic while locked").get(&self.group).cloned()?;
        (at.elapsed() < LOSS_REPORTED).then_some(error)
    }

    /// The next read that meets a lost object notes it again, unless that loss is accepted.
    pub(super) fn forget_recent_loss(&self) {
        self.store.losses.lock().expect("no panic while locked").remove(&self.group);
    }

    /// Unchecked bytes.
    pub(crate) async fn get(&self, id: ObjectId, range: Range<u64>) -> Result<Result<Bytes, Absence>, ObjectError> {
        let key = self.key(id);
        let found = self.store.get(&key, range.clone()).await?;
        if found != Err(Absence::Missing) {
            return Ok(found);
        }
        self.check_marker().await?;
        // Again: the directory may have been mounted between the two requests.
        self.store.get(&key, range).await
    }

    /// The same as [`Folder::get`], with several requests. It holds at most twice the range in memory.
    async fn get_in_parts(
        &self,
        id: ObjectId,
        range: Range<u64>,
        part_bytes: u64,
    ) -> Result<Result<Bytes, Absence>, ObjectError> {
        let Range { start, end } = range;
        if end - start <= part_bytes {
            return self.get(id, range).await;
        }
        let starts = stream::iter((start..end).step_by(part_bytes as usize));
        let mut parts = starts.map(|at| self.get(id, at..end.min(at + part_bytes))).buffered(PARTS_AT_ONCE);
        let mut fetched = Vec::new();
        while let Some(part) = parts.next().await {
            match part? {
                Ok(part) => fetched.push(part),
                Err(absence) => return Ok(Err(absence)),
            }
        }
        Ok(Ok(task::compute(move || fetched.concat().into()).await))
    }

    pub(super) async fn delete(&self, id: ObjectId) -> Result<(), ObjectError> {
        self.store.delete(&self.key(id)).await
    }

    /// The next objects after `after`, in order; none at the end. Skips names that Braid does not make.
    pub(crate) async fn list(&self, after: ObjectId) -> Result<Vec<ObjectId>, ObjectError> {
        let (folder, mut after) = (format!("{}/{}", self.cluster, self.group), name(after));
        loop {
            let mut names =
                self.store.request(Method::List, &folder, 0, self.store.bucket.list_page(&folder, &after)).await?;
            let parse = |text: &String| text.parse().ok().map(ObjectId).filter(|id| name(*id) == *text);
            let ids = Vec::from_iter(names.iter().filter_map(parse));
            match names.pop() {
                Some(last) if ids.is_empty() => after = last,
                _ => return Ok(ids),
            }
        }
    }
}

/// An object's path below the `object_store` setting.
pub fn object_key(cluster: ClusterId, group: GroupId, id: ObjectId) -> String {
    format!("{cluster}/{group}/{}", name(id))
}

fn name(id: ObjectId) -> String {
    format!("{:012}", id.0)
}

fn marker_key(cluster: ClusterId) -> String {
    format!("{cluster}/marker")
}

fn claim_key(cluster: ClusterId) -> String {
    format!("{cluster}/claim")
}

fn noun(object: &Object) -> &'static str {
    if object.is_manifest() { "manifest" } else { "object" }
}

fn utc(ms: u64) -> String {
    DateTime::from_timestamp_millis(ms as i64).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(feature = "s3")]
fn open_s3(config: &ObjectStoreConfig) -> Result<Arc<dyn Bucket>, String> {
    use braid_s3::{Address, Credentials, Http, Limits, Options, S3};

    let address = Address {
        bucket_and_path: config.url.strip_prefix("s3://").unwrap_or_default(),
        endpoint: config.endpoint.as_deref().unwrap_or_default(),
        allows_endpoint_path: false,
        region: config.region.as_deref().unwrap_or("us-east-1"),
        setting_prefix: "object_store_",
    };
    let credentials = if config.ambient_credentials {
        Credentials::Ambient
    } else {
        Credentials::checked_key_file(config.key_file.clone().unwrap_or_default())?
    };
    let options = Options {
        credentials,
        http: Http::Own { ca_file: config.ca_file.clone() },
        is_virtual_hosted: config.virtual_hosted,
        has_checksums: config.checksums,
        kms_key_id: config.kms_key_id.clone(),
        limits: Limits::default(),
    };
    Ok(Arc::new(S3::new(&address, options)?))
}

#[cfg(not(feature = "s3"))]
fn open_s3(_: &ObjectStoreConfig) -> Result<Arc<dyn Bucket>, String> {
    Err("this build has no S3 client".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_range_in_parts_equals_the_range_in_one_request() {
        let dir = tempfile::tempdir().unwrap();
        let config = ObjectStoreConfig { url: format!("file://{}", dir.path().display()), ..Default::default() };
        let store = ObjectStore::open(&config).await.unwrap();
        let cluster = ClusterId([1; 16]);
        store.write_marker(cluster).await.unwrap();
        let folder = store.folder(cluster, GroupId(1));
        let object = Object { id: ObjectId(1), ..Object::default() };
        folder.put(&object, vec![Bytes::from_iter(0..100)]).await.unwrap();
        // The last range is that of an object that the store has truncated.
        for range in [0..100, 3..98, 0..7, 0..8, 50..130] {
            let whole = folder.get(object.id, range.clone()).await.unwrap().unwrap();
            assert_eq!(folder.get_in_parts(object.id, range, 7).await, Ok(Ok(whole)));
        }
        assert_eq!(folder.get_in_parts(ObjectId(2), 0..100, 7).await, Ok(Err(Absence::Missing)));
    }
}
