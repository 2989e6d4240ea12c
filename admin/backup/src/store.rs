//! A directory or a bucket with backups.
//!
//! ```text
//!  LOCK                    lets one process write at a time; only in a directory
//!  BACKUP.json             one per backup: which files belong to it, with their lengths and checksums
//!  files/BACKUP-…          copied for this backup:
//!    …-catalog                       the catalog's state
//!    …-group-3-000000004096.state    a group's state where its copied log begins
//!    …-group-3-000000004097.log      entries from this index on, each with its header and checksum
//!    …-group-3-000000001234.object   an object of tiered storage, as the cluster stores it
//! ```
//! BACKUP is the backup's name, such as `2026-12-19T004512.345Z`. Later backups use the files of earlier ones: what was
//! copied once is never copied again. Invariant: a backup's list is written after all its files are durable, a file
//! never changes after that, and it is deleted only when no list names it.
//!
//! A bucket has no lock, so concurrency control is optimistic: a writer fails if another list has appeared since it
//! began, because the other writer may be deleting files that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use braid_env::bucket::{Bucket, Directory, IfExists, WHOLE};
use braid_env::disk::{self, DirLock};
use braid_log::{Entry, EntryKind, LogId, LogIndex, Term};
use braid_node::tier::format::{ObjectIndex, decode_manifest};
use braid_stream::group::Group;
use braid_stream::tier::Object;
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::{Catalog, GroupCommand};
use bytes::Bytes;
use chrono::{DateTime, NaiveDateTime};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::BackupError;

const FORMAT: u32 = 1;
/// The same with [`GroupCopy::keyed_end`].
const FORMAT_KEYED_END: u32 = 2;
/// And with [`GroupCopy::objects`].
const FORMAT_OBJECTS: u32 = 3;
/// And with [`GroupCopy::lost`] and [`GroupCopy::erased`].
const FORMAT_LOST: u32 = 4;
const FILES: &str = "files";
const LIST: &str = ".json";
const NAME_FORMAT: &str = "%Y-%m-%dT%H%M%S%.3fZ";

/// A backup: what belongs to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backup {
    format: u32,
    /// The cluster's id, 32 hexadecimal digits.
    pub cluster: String,
    /// When it was begun, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The encoded catalog.
    pub catalog: Part,
    /// The data groups, by id.
    pub groups: Vec<GroupCopy>,
}

/// A data group's part of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupCopy {
    pub group: u32,
    /// The group's state before the first entry. `None` if the entries begin with the group itself.
    pub start: Option<Start>,
    /// The group's entries, in order.
    pub logs: Vec<LogPart>,
    /// Commands for keyed state after this index don't belong to the backup. A later one may need them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyed_end: Option<u64>,
    /// The evicted objects, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub objects: BTreeMap<u64, Part>,
    /// The evicted objects and manifests that the cluster had lost. The backup lacks them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost: BTreeSet<u64>,
    /// The copied objects that have zeroes instead of some records.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub erased: BTreeSet<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Start {
    /// The last entry in the state.
    pub last: Place,
    pub state: Part,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPart {
    pub last: Place,
    pub entries: Part,
}

/// A place in a group's log.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    pub term: u64,
    pub index: u64,
}

impl Place {
    pub fn id(self) -> LogId {
        LogId { term: Term(self.term), index: LogIndex(self.index) }
    }
}

/// A file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    name: String,
    pub bytes: u64,
    /// In hexadecimal digits.
    sha256: String,
}

impl Backup {
    pub fn new(cluster: String, taken_ms: u64, catalog: Part, groups: Vec<GroupCopy>) -> Backup {
        let format = groups.iter().map(GroupCopy::format).max().unwrap_or(FORMAT);
        Backup { format, cluster, taken_ms, catalog, groups }
    }

    /// Its name in the directory: the time at which it was begun, in UTC.
    pub fn name(&self) -> String {
        name_of(self.taken_ms)
    }

    /// The length of all its files in bytes.
    pub fn bytes(&self) -> u64 {
        self.parts().map(|part| part.bytes).sum()
    }

    fn parts(&self) -> impl Iterator<Item = &Part> {
        let groups = self.groups.iter().flat_map(|group| {
            let start = group.start.iter().map(|start| &start.state);
            start.chain(group.logs.iter().map(|log| &log.entries)).chain(group.objects.values())
        });
        [&self.catalog].into_iter().chain(groups)
    }
}

impl GroupCopy {
    /// Nothing is copied yet.
    pub(crate) fn new(group: u32) -> GroupCopy {
        GroupCopy {
            group,
            start: None,
            logs: Vec::new(),
            keyed_end: None,
            objects: BTreeMap::new(),
            lost: BTreeSet::new(),
            erased: BTreeSet::new(),
        }
    }

    /// The oldest format of a backup's list that can describe this copy.
    fn format(&self) -> u32 {
        match self.keyed_end {
            _ if !self.lost.is_empty() || !self.erased.is_empty() => FORMAT_LOST,
            _ if !self.objects.is_empty() => FORMAT_OBJECTS,
            Some(_) => FORMAT_KEYED_END,
            None => FORMAT,
        }
    }

    /// The last entry that was copied.
    pub fn last(&self) -> Option<Place> {
        self.logs.last().map(|log| log.last).or(self.start.as_ref().map(|start| start.last))
    }
}

/// A backup's list in its file, with the checksum of the list itself.
#[derive(Serialize, Deserialize)]
struct Sealed {
    sha256: String,
    backup: Backup,
}

/// A directory or a bucket with backups.
pub struct Store {
    bucket: Box<dyn Bucket>,
    /// The directory or the URL.
    root: PathBuf,
    /// Only a directory has a lock, and can be missing.
    is_directory: bool,
}

/// The right to write to a store.
pub struct Writer {
    store: Store,
    /// The names of the backups that existed at the start, oldest first.
    earlier: Vec<String>,
    written_bytes: AtomicU64,
    _lock: Option<DirLock>,
}

impl Store {
    /// The store in `dir`, on the real file system. Nothing is read yet.
    pub fn at(dir: &Path) -> Store {
        Store { bucket: Box::new(Directory::new(dir.to_owned())), root: dir.to_owned(), is_directory: true }
    }

    /// The store in a bucket, which messages call `url`.
    pub fn in_bucket(bucket: impl Bucket + 'static, url: impl Into<PathBuf>) -> Store {
        Store { bucket: Box::new(bucket), root: url.into(), is_directory: false }
    }

    /// The directory or the URL.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The names of all backups, oldest first.
    pub async fn names(&self) -> Result<Vec<String>, BackupError> {
        if self.is_directory && !disk::exists(&self.root).await.map_err(in_file(&self.root))? {
            return Err(in_file(&self.root)(io::Error::new(io::ErrorKind::NotFound, "there is no such directory")));
        }
        let mut names = self.bucket.list("", "").await.map_err(in_file(&self.root))?;
        names.retain_mut(|name| match name.strip_suffix(LIST) {
            Some(stem) => {
                *name = stem.to_owned();
                true
            }
            None => false,
        });
        names.sort();
        Ok(names)
    }

    /// The backup of this name, or the newest one.
    ///
    /// # Errors
    /// There is none, its list is damaged, or another version of Braid wrote it.
    pub async fn open(&self, name: Option<&str>) -> Result<Backup, BackupError> {
        let names = self.names().await?;
        let found = names.iter().rfind(|it| name.is_none_or(|name| name == it.as_str()));
        let Some(found) = found else {
            let which = name.map_or("no backup".into(), |name| format!("no backup {name}"));
            let there = if names.is_empty() { String::new() } else { format!("; there are: {}", names.join(", ")) };
            return Err(BackupError::Refused(format!("{} has {which}{there}", self.root().display())));
        };
        let file = format!("{found}{LIST}");
        let path = self.root().join(&file);
        let bytes = self.bucket.get(&file, WHOLE).await.map_err(in_file(&path))?;
        let damaged = |why: String| BackupError::Damaged { path: path.clone(), why };
        let sealed: Sealed = serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?;
        if !(FORMAT..=FORMAT_LOST).contains(&sealed.backup.format) {
            let format = sealed.backup.format;
            let why = format!(
                "{}: format {format}; this version of Braid reads formats {FORMAT} to {FORMAT_LOST}",
                path.display()
            );
            return Err(BackupError::Refused(why));
        }
        match sealed.sha256 == sha256(&listed(&sealed.backup)) {
            true => Ok(sealed.backup),
            false => Err(damaged("its checksum does not match".into())),
        }
    }

    /// Reads a whole file of a backup, and checks it.
    pub async fn read(&self, part: &Part) -> Result<Bytes, BackupError> {
        let file = format!("{FILES}/{}", part.name);
        let path = self.root().join(&file);
        let bytes = self.bucket.get(&file, WHOLE).await.map_err(in_file(&path))?;
        if bytes.len() as u64 != part.bytes {
            let why = format!("it has {} bytes instead of {}", bytes.len(), part.bytes);
            return Err(BackupError::Damaged { path, why });
        }
        match sha256(&bytes) == part.sha256 {
            true => Ok(bytes),
            false => Err(BackupError::Damaged { path, why: "its checksum does not match".into() }),
        }
    }

    /// Reads and checks the catalog of a backup.
    pub async fn catalog(&self, backup: &Backup) -> Result<Catalog, BackupError> {
        Catalog::decode(&self.read(&backup.catalog).await?).map_err(|e| self.malformed(&backup.catalog, &e))
    }

    /// Reads and checks the state with which a group's copy begins.
    pub async fn start(&self, group: &GroupCopy) -> Result<Option<(LogId, Group)>, BackupError> {
        let Some(start) = &group.start else { return Ok(None) };
        let state = Group::decode(&self.read(&start.state).await?).map_err(|e| self.malformed(&start.state, &e))?;
        Ok(Some((start.last.id(), state)))
    }

    /// Reads and checks the entries of one file. The first file may begin before the group's copy does; these entries
    /// are left out. Those that `keyed_end` excludes are blank.
    pub async fn entries(&self, group: &GroupCopy, log: &LogPart) -> Result<Vec<Entry>, BackupError> {
        let mut bytes = self.read(&log.entries).await?;
        let begins = group.start.as_ref().map_or(0, |start| start.last.index + 1);
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let entry = Entry::decode_wire(&mut bytes).map_err(|e| self.malformed(&log.entries, &e))?;
            if entry.id().index.0 >= begins {
                let is_keyed = entry.kind() == EntryKind::Normal && GroupCommand::is_keyed(entry.payload());
                let is_excluded = is_keyed && group.keyed_end.is_some_and(|end| entry.id().index.0 > end);
                entries.push(if is_excluded { Entry::new(entry.id(), EntryKind::Blank, Bytes::new()) } else { entry });
            }
        }
        Ok(entries)
    }

    /// Reads and checks an evicted object.
    pub(crate) async fn object(&self, group: &GroupCopy, object: &Object) -> Result<Bytes, BackupError> {
        let lacking =
            || BackupError::Refused(format!("Raft group {}: the backup lacks object {}", group.group, object.id.0));
        let part = group.objects.get(&object.id.0).ok_or_else(lacking)?;
        let bytes = self.read(part).await?;
        ObjectIndex::verify(object, &bytes).map_err(|why| self.malformed(part, &why))?;
        Ok(bytes)
    }

    pub(crate) async fn listing(&self, group: &GroupCopy, manifest: &Manifest) -> Result<Listing, BackupError> {
        let bytes = self.object(group, &manifest.file).await?;
        decode_manifest(&manifest.file, &bytes).map_err(|why| self.malformed(&group.objects[&manifest.file.id.0], &why))
    }

    fn malformed(&self, part: &Part, why: &dyn fmt::Display) -> BackupError {
        BackupError::Damaged { path: self.root().join(FILES).join(&part.name), why: why.to_string() }
    }

    /// Prepares the store for one new backup.
    pub async fn write(self) -> Result<Writer, BackupError> {
        let lock = if self.is_directory { Some(self.lock_directory().await?) } else { None };
        Ok(Writer { earlier: self.names().await?, store: self, written_bytes: AtomicU64::new(0), _lock: lock })
    }

    /// Creates the directory, but not its parent. If the parent's disk is not mounted, the backup would fill another one.
    async fn lock_directory(&self) -> Result<DirLock, BackupError> {
        let parent = self.root.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent
            && !disk::exists(parent).await.map_err(in_file(parent))?
        {
            let parent = parent.display();
            let why = format!("there is no directory {parent}: mount its disk, or make it: mkdir -p {parent}");
            return Err(BackupError::Refused(why));
        }
        let files = self.root.join(FILES);
        disk::create_dir_all(&files).await.map_err(in_file(&files))?;
        let path = self.root.join("LOCK");
        match disk::lock_exclusive(&path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(BackupError::Refused(format!("another process is writing a backup to {}", self.root.display())))
            }
            result => result.map_err(in_file(&path)),
        }
    }

    /// Writes a new file, and never changes an existing one.
    async fn create(&self, file: &str, content: Vec<Bytes>) -> io::Result<()> {
        match self.bucket.put(file, content.clone(), IfExists::Fail).await {
            // An S3 client's retry finds the object of an attempt whose response was lost.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !self.is_directory => {
                let is_ours = self.bucket.get(file, WHOLE).await? == content.concat();
                if is_ours { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }

    /// Writes a backup's list, which appears whole or not at all, and is durable on return.
    async fn create_list(&self, file: &str, content: Vec<Bytes>) -> io::Result<()> {
        if self.is_directory {
            // The lock excludes other writers. A condition would need hard links, which some backup disks lack.
            self.bucket.put_atomically(file, content, IfExists::Replace).await
        } else {
            self.create(file, content).await
        }
    }
}

impl Writer {
    pub fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// The backup that the new one continues.
    pub async fn last(&self) -> Result<Option<Backup>, BackupError> {
        let Some(name) = self.earlier.last() else { return Ok(None) };
        self.store.open(Some(name)).await.map(Some)
    }

    /// Writes a whole file; its content is durable on return.
    pub async fn whole(&self, name: String, content: Vec<Bytes>) -> Result<Part, BackupError> {
        let bytes = content.iter().map(|piece| piece.len() as u64).sum();
        let sha256 = HEXLOWER.encode(&content.iter().fold(Sha256::new(), Sha256::chain_update).finalize());
        let file = format!("{FILES}/{name}");
        self.store.create(&file, content).await.map_err(self.failed(&file))?;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(Part { name, bytes, sha256 })
    }

    /// Completes a backup: all its files are durable, and its list is written last.
    pub async fn complete(&self, backup: Backup) -> Result<Backup, BackupError> {
        let name = backup.name();
        self.store.bucket.sync(&[FILES]).await.map_err(self.failed(FILES))?;
        let files = BTreeSet::from_iter(self.store.bucket.list(FILES, "").await.map_err(self.failed(FILES))?);
        self.check_not_overtaken(&name).await?;
        // A bucket's lifecycle rule may have deleted a file of an earlier backup.
        if let Some(missing) = backup.parts().find(|part| !files.contains(&part.name)) {
            return Err(self.store.malformed(missing, &"it is missing, and the new backup needs it"));
        }
        let list = format!("{name}{LIST}");
        let sealed = Sealed { sha256: sha256(&listed(&backup)), backup };
        let bytes = serde_json::to_vec_pretty(&sealed).expect("encoding into memory cannot fail");
        self.store.create_list(&list, vec![bytes.into()]).await.map_err(self.failed(&list))?;
        // Of two writers that passed the first check together, at least one sees the other now.
        if let Err(error) = self.check_not_overtaken(&name).await {
            self.remove(&list).await?;
            return Err(error);
        }
        Ok(sealed.backup)
    }

    async fn check_not_overtaken(&self, own: &str) -> Result<(), BackupError> {
        let names = self.store.names().await?;
        let Some(other) = names.iter().find(|name| *name != own && self.earlier.binary_search(name).is_err()) else {
            return Ok(());
        };
        let root = self.store.root().display();
        Err(BackupError::Refused(format!("another process wrote the backup {other} to {root} meanwhile: try again")))
    }

    /// Deletes all backups but the newest `keep`, of which `completed` is one. Then deletes the files that no backup names.
    pub async fn keep(&self, completed: &Backup, keep: usize) -> Result<(), BackupError> {
        let (old, kept) = self.earlier.split_at(self.earlier.len().saturating_sub(keep.saturating_sub(1)));
        let mut used: BTreeSet<_> = completed.parts().map(|part| part.name.clone()).collect();
        for name in kept {
            used.extend(self.store.open(Some(name)).await?.parts().map(|part| part.name.clone()));
        }
        for name in old {
            self.remove(&format!("{name}{LIST}")).await?;
        }
        // Without this, a power cut could bring a list back whose files are gone.
        self.store.bucket.sync(&[""]).await.map_err(self.failed(""))?;
        let newest = completed.name();
        for name in self.store.bucket.list(FILES, "").await.map_err(self.failed(FILES))? {
            // A later name belongs to a backup that may be in progress.
            let is_earlier = NaiveDateTime::parse_and_remainder(&name, NAME_FORMAT).is_ok() && name < newest;
            if is_earlier && !used.contains(&name) {
                self.remove(&format!("{FILES}/{name}")).await?;
            }
        }
        Ok(())
    }

    async fn remove(&self, file: &str) -> Result<(), BackupError> {
        self.store.bucket.delete(file).await.map_err(self.failed(file))
    }

    fn failed(&self, file: &str) -> impl Fn(io::Error) -> BackupError {
        move |error| BackupError::Io { path: self.store.root().join(file), error }
    }
}

/// The name of a backup that was begun at this time, in milliseconds since the Unix epoch.
pub fn name_of(taken_ms: u64) -> String {
    let time = i64::try_from(taken_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.format(NAME_FORMAT).to_string()
}

/// What a list's checksum is computed from: not the file's own bytes, which may be formatted anew.
fn listed(backup: &Backup) -> Vec<u8> {
    serde_json::to_vec(backup).expect("encoding into memory cannot fail")
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// For `map_err`: names the file.
pub fn in_file(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::Io { path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_lost_objects_has_golden_text() {
        let catalog = Part { name: "c".into(), bytes: 1, sha256: "00".into() };
        let group = GroupCopy { lost: BTreeSet::from([7]), ..GroupCopy::new(1) };
        let backup = Backup::new("ab".into(), 5, catalog, vec![group]);
        let golden = concat!(
            r#"{"format":4,"cluster":"ab","taken_ms":5,"catalog":{"name":"c","bytes":1,"sha256":"00"},"#,
            r#""groups":[{"group":1,"start":null,"logs":[],"lost":[7]}]}"#
        );
        assert_eq!(listed(&backup), golden.as_bytes());
        assert_eq!(serde_json::from_str::<Backup>(golden).unwrap(), backup);
    }

    #[test]
    fn a_copy_with_erased_objects_has_golden_text() {
        let group = GroupCopy { erased: BTreeSet::from([7]), ..GroupCopy::new(1) };
        assert_eq!(serde_json::to_string(&group).unwrap(), r#"{"group":1,"start":null,"logs":[],"erased":[7]}"#);
        assert_eq!(group.format(), FORMAT_LOST);
    }
}
