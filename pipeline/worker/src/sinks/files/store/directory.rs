//! A directory below one that the operator allows.
//!
//! Links in the URL are resolved once, for that check. Every call then descends from the allowed directory one name at
//! a time and follows no link, so a link that appears later leads nowhere either.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::prefix::STAGING_DIRECTORY;
use bytes::Bytes;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;
use tokio::sync::Semaphore;
use url::Url;

use super::{IfExists, KEY_BYTES_MAX, SINK_CALLS_MAX, Store, concurrently};
use crate::config::Config;
use crate::stall::Stall;

/// A network file system can hang. Includes the wait for other calls.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Followed by random digits. The empty directory stays between batches, to identify the disk.
const VOLUME: &str = "disk-";

pub struct Directory {
    root: Arc<Root>,
    calls: Arc<Semaphore>,
}

struct Root {
    allowed: PathBuf,
    /// From `allowed` to the URL's directory.
    below: PathBuf,
}

#[derive(Copy, Clone, PartialEq)]
enum IfMissing {
    Create,
    Fail,
}

impl Directory {
    pub fn open(config: &Config, url: &Url) -> Result<Directory, Stall> {
        let path = url.to_file_path().ok().filter(|path| path.components().all(|name| name != Component::ParentDir));
        let path = resolve(&path.ok_or_else(|| Stall(format!("{url} must be an absolute path without ..")))?);
        let root = config.directories.iter().map(|allowed| resolve(allowed)).find_map(|allowed| {
            let below = path.strip_prefix(&allowed).ok()?.to_owned();
            Some(Root { allowed, below })
        });
        let advice = "add it to `directories` in the worker's configuration";
        let root = root.ok_or_else(|| Stall(format!("the worker may not write to {path:?}: {advice}")))?;
        Ok(Directory { root: Arc::new(root), calls: Arc::new(Semaphore::new(SINK_CALLS_MAX)) })
    }

    async fn call<T: Send + 'static>(
        &self,
        key: &str,
        job: impl FnOnce(&Root, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Stall> {
        let (root, key) = (self.root.clone(), key.to_owned());
        let call = async {
            // The thread holds the permit, so calls that time out don't pile up threads.
            let permit = self.calls.clone().acquire_owned().await.expect("never closed");
            tokio::task::spawn_blocking(move || (job(&root, &key), permit).0).await?
        };
        let result = tokio::time::timeout(TIMEOUT, call).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        let action = || format!("can't write to {:?}", self.root.allowed.join(&self.root.below));
        result.map_err(|error| Stall::caused_by(action(), &error))
    }
}

#[async_trait]
impl Store for Directory {
    fn key_bytes_max(&self) -> usize {
        KEY_BYTES_MAX
    }

    async fn volume(&self) -> Result<String, Stall> {
        self.call(STAGING_DIRECTORY, |root, key| {
            let staging = root.directory(key, IfMissing::Create)?;
            loop {
                // Workers that start together may each create one. They then agree on the first.
                if let Some(volume) = names(&staging, VOLUME)?.into_iter().min() {
                    return Ok(volume);
                }
                create_directory(&staging, format!("{VOLUME}{:016x}", braid_env::random::u64()).as_ref())?;
            }
        })
        .await
    }

    async fn has_volume(&self, volume: &str) -> Result<bool, Stall> {
        self.exists(&format!("{STAGING_DIRECTORY}/{volume}")).await
    }

    async fn put(&self, key: &str, data: Bytes) -> Result<(), Stall> {
        self.call(key, move |root, key| {
            let mut file = root.file(key, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
            file.write_all(&data)?;
            file.sync_all()
        })
        .await
    }

    async fn put_atomically(&self, key: &str, data: Bytes, if_exists: IfExists) -> Result<bool, Stall> {
        self.call(key, move |root, key| {
            let (parent, name) = root.parent(key, IfMissing::Create)?;
            let temporary = format!("{name}.{:016x}.tmp", braid_env::random::u64());
            let mut file = open(&parent, temporary.as_ref(), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
            let placed = file.write_all(&data).and_then(|()| file.sync_all()).and_then(|()| match if_exists {
                // Unlike RENAME_NOREPLACE, a link works on NFS too.
                IfExists::Keep => Ok(linkat(&parent, &temporary, &parent, name, AtFlags::empty())?),
                IfExists::Replace => Ok(renameat(&parent, &temporary, &parent, name)?),
            });
            let _ = unlinkat(&parent, &temporary, AtFlags::empty()); // a rename has removed it
            parent.sync_all()?;
            placed
                .map(|()| true)
                .or_else(|error| if error.kind() == ErrorKind::AlreadyExists { Ok(false) } else { Err(error) })
        })
        .await
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Stall> {
        self.call(key, |root, key| {
            let Some(mut file) = found(root.file(key, OFlags::RDONLY))? else { return Ok(None) };
            let mut data = Vec::new();
            file.read_to_end(&mut data)?;
            Ok(Some(data.into()))
        })
        .await
    }

    async fn exists(&self, key: &str) -> Result<bool, Stall> {
        self.call(key, Root::exists).await
    }

    async fn list(&self, directory: &str, start: &str) -> Result<Vec<String>, Stall> {
        let start = start.to_owned();
        self.call(directory, move |root, key| {
            found(root.directory(key, IfMissing::Fail))?.map_or(Ok(Vec::new()), |directory| names(&directory, &start))
        })
        .await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, Stall> {
        let to = to.to_owned();
        self.call(from, move |root, from| {
            // A late repeat must not bring back the directories that a reader has moved away.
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
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<(), Stall> {
        self.call(key, |root, key| {
            let parent = root.parent(key, IfMissing::Fail);
            found(parent.and_then(|(parent, name)| Ok(unlinkat(parent, name, AtFlags::empty())?))).map(drop)
        })
        .await
    }

    async fn sync(&self, keys: &[String]) -> Result<(), Stall> {
        // All ancestors: another worker may have created one a moment ago, and not have synced it yet.
        let mut directories = BTreeSet::from([""]);
        for key in keys {
            directories.extend(key.match_indices('/').map(|(end, _)| &key[..end]));
        }
        let directories = Vec::from_iter(directories);
        concurrently(0..directories.len(), |index| self.call(directories[index], Root::sync)).await.map(drop)
    }
}

impl Root {
    fn directory(&self, key: &str, if_missing: IfMissing) -> io::Result<File> {
        if if_missing == IfMissing::Create {
            std::fs::create_dir_all(&self.allowed)?;
        }
        let mut directory = File::open(&self.allowed)?;
        for component in self.below.join(key).components() {
            let Component::Normal(name) = component else { return Err(io::Error::other("a key leaves the directory")) };
            let mut next = open(&directory, name, OFlags::DIRECTORY);
            if matches!(next, Err(Errno::NOENT)) && if_missing == IfMissing::Create {
                create_directory(&directory, name)?;
                next = open(&directory, name, OFlags::DIRECTORY);
            }
            if matches!(next, Err(Errno::NOTDIR | Errno::LOOP)) {
                return Err(io::Error::other(format!("{name:?} is a file or a symbolic link, not a directory")));
            }
            directory = next?;
        }
        Ok(directory)
    }

    fn parent<'a>(&self, key: &'a str, if_missing: IfMissing) -> io::Result<(File, &'a str)> {
        let (parent, name) = key.rsplit_once('/').unwrap_or(("", key));
        Ok((self.directory(parent, if_missing)?, name))
    }

    fn file(&self, key: &str, flags: OFlags) -> io::Result<File> {
        let (parent, name) = self.parent(key, IfMissing::Fail)?;
        Ok(open(&parent, name.as_ref(), flags)?)
    }

    fn exists(&self, key: &str) -> io::Result<bool> {
        Ok(found(self.file(key, OFlags::RDONLY))?.is_some())
    }

    fn sync(&self, key: &str) -> io::Result<()> {
        found(self.directory(key, IfMissing::Fail))?.map_or(Ok(()), |directory| directory.sync_all())
    }
}

/// Resolves the links in the part of the path that exists.
fn resolve(path: &Path) -> PathBuf {
    let existing = |ancestor: &Path| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(ancestor).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(existing).unwrap_or_else(|| path.to_owned())
}

fn open(parent: &File, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    openat(parent, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::from_raw_mode(0o666)).map(File::from)
}

/// Durably, so that a power failure can't take a renamed file away together with its new directory.
fn create_directory(parent: &File, name: &OsStr) -> io::Result<()> {
    match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) | Err(Errno::EXIST) => parent.sync_all(),
        Err(error) => Err(error.into()),
    }
}

fn names(directory: &File, start: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        names.extend(entry?.file_name().to_str().ok().filter(|name| name.starts_with(start)).map(str::to_owned));
    }
    Ok(names)
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
