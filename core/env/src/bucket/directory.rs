//! A directory of the real file system as an object store.
//!
//! Invariant: it has its own threads, so a network file system that hangs delays no log.
//!
//! Every call descends from the root one name at a time. A confined directory follows no symbolic link on the way, so
//! even a link that appears later leads nowhere.
//!
//! Why not `object_store`'s: its listings hide the temporary files that a crash leaves, so their records would never be deleted.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;
use tokio::sync::Semaphore;

use super::{Bucket, IfExists, found};
use crate::disk::threads::Pool;
use crate::random;

/// The most calls in progress for one directory. Each holds a thread and three file descriptors.
const CALLS_MAX: usize = 32;
const BACKGROUND_CALLS_MAX: usize = 8;
/// One sync leaves threads for the directory's other calls.
const SYNCS_MAX: usize = CALLS_MAX / 2;
const PAGE_NAMES_MAX: usize = 10_000;

/// Threads start when they are needed. With so many, a few directories that hang don't stop the others.
static POOL: Pool = Pool::new("braid-files", 16 * CALLS_MAX);
static BACKGROUND_POOL: Pool = Pool::new("braid-bucket", BACKGROUND_CALLS_MAX).with_niceness(10);

pub struct Directory {
    root: Arc<Root>,
    pool: &'static Pool,
    /// Without them, requests that have timed out would queue up with their content.
    permits: Arc<Semaphore>,
}

struct Root {
    /// Links in this path are always followed.
    base: PathBuf,
    /// The path from `base` to the root folder.
    below: PathBuf,
    follows_links: bool,
}

#[derive(Copy, Clone, PartialEq)]
enum IfMissing {
    Create,
    Fail,
}

impl Directory {
    /// Touches no file. The root is created with the first folder.
    pub fn new(root: PathBuf) -> Directory {
        Directory::with_root(Root { base: root, below: PathBuf::new(), follows_links: true })
    }

    /// The directory `allowed/below`. No call reaches a file outside of `allowed`.
    pub fn confined(allowed: PathBuf, below: PathBuf) -> Directory {
        Directory::with_root(Root { base: allowed, below, follows_links: false })
    }

    /// Uses fewer threads, which get the CPU only after other work.
    pub fn in_background(self) -> Directory {
        Directory { root: self.root, pool: &BACKGROUND_POOL, permits: Arc::new(Semaphore::new(BACKGROUND_CALLS_MAX)) }
    }

    fn with_root(root: Root) -> Directory {
        Directory { root: Arc::new(root), pool: &POOL, permits: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        job: impl FnOnce(&Root, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let root = self.root.clone();
        let key = key.to_owned();
        let permit = self.permits.clone().acquire_owned().await.expect("never closed");
        let job = move || {
            let _permit = permit;
            job(&root, &key)
        };
        self.pool.submit(job).await
    }
}

#[async_trait]
impl Bucket for Directory {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        let flags = match if_exists {
            IfExists::Replace => OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC,
            IfExists::Fail => OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        };
        self.run(key, move |root, key| write(root.file(key, flags)?, &content)).await
    }

    async fn put_atomically(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        let put = move |root: &Root, key: &str| {
            let (parent, name) = root.parent(key, IfMissing::Create)?;
            let temporary = format!("{name}.{:016x}.tmp", random::u64());
            let file = root.open(&parent, temporary.as_ref(), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
            let placed = write(file, &content).and_then(|()| match if_exists {
                IfExists::Replace => Ok(renameat(&parent, &temporary, &parent, name)?),
                // Unlike RENAME_NOREPLACE, a link works on NFS too.
                IfExists::Fail => Ok(linkat(&parent, &temporary, &parent, name, AtFlags::empty())?),
            });
            // This fails after a rename, which has removed the name already.
            let _ = unlinkat(&parent, &temporary, AtFlags::empty());
            parent.sync_all()?;
            placed
        };
        self.run(key, put).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let get = move |root: &Root, key: &str| {
            let mut file = root.file(key, OFlags::RDONLY)?;
            let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut bytes = Vec::new();
            bytes.try_reserve_exact(length as usize)?;
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        };
        self.run(key, get).await
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        self.run(key, Root::exists).await
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        let prefix = prefix.to_owned();
        self.run(folder, move |root, folder| root.names(folder, |name| name.starts_with(&prefix))).await
    }

    async fn list_page(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        let after = after.to_owned();
        let mut names = self.run(folder, move |root, folder| root.names(folder, |name| *name > *after)).await?;
        names.truncate(PAGE_NAMES_MAX);
        Ok(names)
    }

    async fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let list = |root: &Root, folder: &str| {
            let Some(parent) = found(root.folder(folder, IfMissing::Fail))? else { return Ok(Vec::new()) };
            root.names(folder, |name| root.open(&parent, name.as_ref(), OFlags::DIRECTORY).is_ok())
        };
        self.run(folder, list).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        let to = to.to_owned();
        let rename = move |root: &Root, from: &str| {
            // A late repeat must not bring back the folders that a reader has moved away.
            if !root.exists(from)? {
                return Ok(false);
            }
            let (source, old_name) = root.parent(from, IfMissing::Fail)?;
            let (target, new_name) = root.parent(&to, IfMissing::Create)?;
            match renameat(source, old_name, target, new_name) {
                Ok(()) => Ok(true),
                Err(Errno::NOENT) if !root.exists(from)? => Ok(false),
                Err(error) => Err(error.into()),
            }
        };
        self.run(from, rename).await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        let delete = |root: &Root, key: &str| {
            let (parent, name) = root.parent(key, IfMissing::Fail)?;
            Ok(unlinkat(parent, name, AtFlags::empty())?)
        };
        found(self.run(key, delete).await).map(drop)
    }

    async fn create_folder(&self, folder: &str) -> io::Result<()> {
        self.run(folder, |root, folder| root.folder(folder, IfMissing::Create).map(drop)).await
    }

    async fn sync(&self, folders: &[&str]) -> io::Result<()> {
        // Their ancestors are synced too: another process may have created one a moment ago, and not have synced it yet.
        let mut all = BTreeSet::from([""]);
        for folder in folders {
            all.insert(folder);
            all.extend(folder.match_indices('/').map(|(end, _)| &folder[..end]));
        }
        let syncs = Vec::from_iter(all.into_iter().map(|folder| self.run(folder, Root::sync)));
        stream::iter(syncs).buffer_unordered(SYNCS_MAX).try_collect().await
    }
}

impl Root {
    fn folder(&self, folder: &str, if_missing: IfMissing) -> io::Result<File> {
        if if_missing == IfMissing::Create && !self.base.exists() {
            create_base(&self.base)?;
        }
        let mut directory = File::open(&self.base)?;
        for component in self.below.join(folder).components() {
            let Component::Normal(name) = component else { return Err(io::Error::other("a key leaves the directory")) };
            let mut next = self.open(&directory, name, OFlags::DIRECTORY);
            if matches!(next, Err(Errno::NOENT)) && if_missing == IfMissing::Create {
                create_directory(&directory, name)?;
                next = self.open(&directory, name, OFlags::DIRECTORY);
            }
            if matches!(next, Err(Errno::NOTDIR | Errno::LOOP)) {
                return Err(io::Error::other(format!("{name:?} is a file or a symbolic link, not a directory")));
            }
            directory = next?;
        }
        Ok(directory)
    }

    /// Returns the key's folder, and its name in there.
    fn parent<'a>(&self, key: &'a str, if_missing: IfMissing) -> io::Result<(File, &'a str)> {
        let (folder, name) = key.rsplit_once('/').unwrap_or(("", key));
        Ok((self.folder(folder, if_missing)?, name))
    }

    fn file(&self, key: &str, flags: OFlags) -> io::Result<File> {
        let (parent, name) = self.parent(key, IfMissing::Fail)?;
        Ok(self.open(&parent, name.as_ref(), flags)?)
    }

    fn open(&self, parent: &File, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
        let links = if self.follows_links { OFlags::empty() } else { OFlags::NOFOLLOW };
        openat(parent, name, flags | links | OFlags::CLOEXEC, Mode::from_raw_mode(0o666)).map(File::from)
    }

    fn exists(&self, key: &str) -> io::Result<bool> {
        Ok(found(self.file(key, OFlags::RDONLY))?.is_some())
    }

    /// Skips names that are not UTF-8, since no key has one.
    fn names(&self, folder: &str, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
        let Some(directory) = found(self.folder(folder, IfMissing::Fail))? else { return Ok(Vec::new()) };
        let mut names = Vec::new();
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            if !matches!(name, "." | "..") && is_wanted(name) {
                names.push(name.to_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// A folder that a reader has moved away needs no sync.
    fn sync(&self, folder: &str) -> io::Result<()> {
        found(self.folder(folder, IfMissing::Fail))?.map_or(Ok(()), |directory| directory.sync_all())
    }
}

fn write(mut file: File, content: &[Bytes]) -> io::Result<()> {
    content.iter().try_for_each(|piece| file.write_all(piece))?;
    file.sync_all()
}

fn create_base(base: &Path) -> io::Result<()> {
    let base = std::path::absolute(base)?;
    let missing = base.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&base)?;
    base.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Syncs the parent, so that a power failure can't take a renamed file away together with its new directory.
fn create_directory(parent: &File, name: &OsStr) -> io::Result<()> {
    match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) | Err(Errno::EXIST) => parent.sync_all(),
        Err(error) => Err(error.into()),
    }
}
