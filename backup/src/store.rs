//! A directory with backups.
//!
//! ```text
//!  LOCK                    lets one process write at a time
//!  BACKUP.json             one per backup: which files belong to it, with their lengths and checksums
//!  files/BACKUP-…          copied for this backup:
//!    …-catalog                       the catalog's state
//!    …-group-3-000000004096.state    a group's state where its copied log begins
//!    …-group-3-000000004097.log      entries from this index on, each with its header and checksum
//! ```
//! BACKUP is the backup's name, such as `2026-12-19T004512.345Z`. Later backups use the files of earlier ones: what was
//! copied once is never copied again. Invariant: a backup's list is written after all its files are durable, a file
//! never changes after that, and it is deleted only when no list names it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use braid_env::disk::{self, DirLock, File, Open};
use braid_log::{Entry, LogId, LogIndex, Term};
use braid_stream::Catalog;
use braid_stream::group::Group;
use bytes::Bytes;
use chrono::DateTime;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::BackupError;

const FORMAT: u32 = 1;
const FILES: &str = "files";
const LIST: &str = ".json";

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
        Backup { format: FORMAT, cluster, taken_ms, catalog, groups }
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
            start.chain(group.logs.iter().map(|log| &log.entries))
        });
        [&self.catalog].into_iter().chain(groups)
    }
}

impl GroupCopy {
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

/// A directory with backups.
pub struct Store {
    dir: PathBuf,
}

/// The right to write to a store.
pub struct Writer {
    store: Store,
    _lock: DirLock,
}

impl Store {
    /// The store in `dir`. Nothing is read yet.
    pub fn at(dir: &Path) -> Store {
        Store { dir: dir.to_owned() }
    }

    /// The names of all backups, oldest first.
    pub async fn names(&self) -> Result<Vec<String>, BackupError> {
        let mut names = disk::list_dir(&self.dir).await.map_err(in_file(&self.dir))?;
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
            return Err(BackupError::Refused(format!("{} has {which}{there}", self.dir.display())));
        };
        let path = self.dir.join(format!("{found}{LIST}"));
        let bytes = disk::read_file(&path).await.map_err(in_file(&path))?;
        let damaged = |why: String| BackupError::Damaged { path: path.clone(), why };
        let sealed: Sealed = serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?;
        if sealed.backup.format != FORMAT {
            let format = sealed.backup.format;
            let why = format!("{}: format {format}; this version of Braid reads format {FORMAT}", path.display());
            return Err(BackupError::Refused(why));
        }
        match sealed.sha256 == sha256(&listed(&sealed.backup)) {
            true => Ok(sealed.backup),
            false => Err(damaged("its checksum does not match".into())),
        }
    }

    /// Reads a whole file of a backup, and checks it.
    pub async fn read(&self, part: &Part) -> Result<Bytes, BackupError> {
        let path = self.dir.join(FILES).join(&part.name);
        let bytes = disk::read_file(&path).await.map_err(in_file(&path))?;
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
    /// are left out.
    pub async fn entries(&self, group: &GroupCopy, log: &LogPart) -> Result<Vec<Entry>, BackupError> {
        let mut bytes = self.read(&log.entries).await?;
        let begins = group.start.as_ref().map_or(0, |start| start.last.index + 1);
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let entry = Entry::decode_wire(&mut bytes).map_err(|e| self.malformed(&log.entries, &e))?;
            if entry.id().index.0 >= begins {
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn malformed(&self, part: &Part, why: &dyn fmt::Display) -> BackupError {
        BackupError::Damaged { path: self.dir.join(FILES).join(&part.name), why: why.to_string() }
    }

    /// Locks the store for writing, and creates its directory if there is none.
    ///
    /// # Errors
    /// The directory that should contain it does not exist. If its disk is not mounted, the backup would fill another one.
    pub async fn write(self) -> Result<Writer, BackupError> {
        let parent = self.dir.parent().filter(|it| !it.as_os_str().is_empty());
        if let Some(parent) = parent
            && !disk::exists(parent).await.map_err(in_file(parent))?
        {
            let parent = parent.display();
            let why = format!("there is no directory {parent}: mount its disk, or make it: mkdir -p {parent}");
            return Err(BackupError::Refused(why));
        }
        let files = self.dir.join(FILES);
        disk::create_dir_all(&files).await.map_err(in_file(&files))?;
        let path = self.dir.join("LOCK");
        match disk::lock_exclusive(&path).await {
            Ok(lock) => Ok(Writer { store: self, _lock: lock }),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                let why = format!("another process is writing a backup to {}", self.dir.display());
                Err(BackupError::Refused(why))
            }
            Err(error) => Err(BackupError::Io { path, error }),
        }
    }
}

impl Writer {
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Writes a whole file; durable on return.
    pub async fn whole(&self, name: String, bytes: Bytes) -> Result<Part, BackupError> {
        let mut part = self.begin(name).await?;
        part.add(bytes).await?;
        part.end().await
    }

    /// Begins a file.
    pub async fn begin(&self, name: String) -> Result<PartWriter, BackupError> {
        let path = self.store.dir.join(FILES).join(&name);
        let file = File::open(&path, Open::CreateNew).await.map_err(in_file(&path))?;
        Ok(PartWriter { path, name, file, bytes: 0, hasher: Sha256::new() })
    }

    /// Completes a backup: all its files are durable, and its list is written last.
    pub async fn complete(&self, backup: Backup) -> Result<Backup, BackupError> {
        let files = self.store.dir.join(FILES);
        disk::fsync_dir(&files).await.map_err(in_file(&files))?;
        let path = self.store.dir.join(format!("{}{LIST}", backup.name()));
        let sealed = Sealed { sha256: sha256(&listed(&backup)), backup };
        let bytes = serde_json::to_vec_pretty(&sealed).expect("encoding into memory cannot fail");
        disk::write_file_durably(&path, bytes.into()).await.map_err(in_file(&path))?;
        Ok(sealed.backup)
    }

    /// Deletes all backups but the newest `keep`, then all files that no backup names.
    pub async fn keep(&self, keep: usize) -> Result<(), BackupError> {
        let names = self.store.names().await?;
        let (old, kept) = names.split_at(names.len().saturating_sub(keep));
        let mut used = BTreeSet::new();
        for name in kept {
            used.extend(self.store.open(Some(name)).await?.parts().map(|part| part.name.clone()));
        }
        for name in old {
            let path = self.store.dir.join(format!("{name}{LIST}"));
            disk::remove_file(&path).await.map_err(in_file(&path))?;
        }
        // Without this, a power cut could bring a list back whose files are gone.
        disk::fsync_dir(&self.store.dir).await.map_err(in_file(&self.store.dir))?;
        let files = self.store.dir.join(FILES);
        for name in disk::list_dir(&files).await.map_err(in_file(&files))? {
            if !used.contains(&name) {
                let path = files.join(name);
                disk::remove_file(&path).await.map_err(in_file(&path))?;
            }
        }
        Ok(())
    }
}

/// A file that is being written.
pub struct PartWriter {
    path: PathBuf,
    name: String,
    file: File,
    bytes: u64,
    hasher: Sha256,
}

impl PartWriter {
    pub async fn add(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        self.hasher.update(&bytes);
        let (at, len) = (self.bytes, bytes.len() as u64);
        self.file.write_at(at, vec![bytes]).await.map_err(in_file(&self.path))?;
        self.bytes += len;
        Ok(())
    }

    /// The bytes written so far.
    pub fn len(&self) -> u64 {
        self.bytes
    }

    /// Ends the file; its content is durable on return.
    pub async fn end(self) -> Result<Part, BackupError> {
        self.file.fsync().await.map_err(in_file(&self.path))?;
        Ok(Part { name: self.name, bytes: self.bytes, sha256: HEXLOWER.encode(&self.hasher.finalize()) })
    }
}

/// The name of a backup that was begun at this time, in milliseconds since the Unix epoch.
pub fn name_of(taken_ms: u64) -> String {
    let time = i64::try_from(taken_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.format("%Y-%m-%dT%H%M%S%.3fZ").to_string()
}

/// What a list's checksum is computed from: not the file's own bytes, which may be formatted anew.
fn listed(backup: &Backup) -> Vec<u8> {
    serde_json::to_vec(backup).expect("encoding into memory cannot fail")
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// For `map_err`: names the file.
fn in_file(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::Io { path: path.to_owned(), error }
}
