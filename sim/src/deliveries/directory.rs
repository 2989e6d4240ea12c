//! A model of a directory. Unlike a bucket, it has folders, moves a file atomically, and needs a sync to make a name durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use braid_env::bucket::sim::Faults;
use braid_env::bucket::{Bucket, IfExists, folder_of};
use braid_env::{random, time};
use bytes::Bytes;

use super::{locked, strikes};

#[derive(Default)]
pub(super) struct SimDirectory(Mutex<State>);

#[derive(Default)]
struct State {
    files: BTreeMap<String, Bytes>,
    folders: BTreeSet<String>,
    /// The names that are not durable yet, each with the name that its file had before, if any.
    unsynced: BTreeMap<String, Option<String>>,
    faults: Faults,
}

/// The files and folders of a disk that is not mounted.
pub(super) struct Unmounted(BTreeMap<String, Bytes>, BTreeSet<String>);

impl SimDirectory {
    /// A `delayed` call takes effect at once here, and fails.
    pub fn set_faults(&self, faults: Faults) {
        locked(&self.0).faults = faults;
    }

    pub fn files(&self) -> BTreeMap<String, Bytes> {
        locked(&self.0).files.clone()
    }

    /// Creates an empty file at once, and durably.
    pub fn add(&self, key: &str) {
        locked(&self.0).files.insert(key.into(), Bytes::new());
    }

    /// Removes a file at once, and durably.
    pub fn take(&self, key: &str) -> Option<Bytes> {
        let mut state = locked(&self.0);
        state.unsynced.remove(key);
        state.files.remove(key)
    }

    /// Leaves an empty mount point in place of a top-level folder.
    pub fn unmount(&self, folder: &str) -> Unmounted {
        let is_inside = |key: &String| key.starts_with(&format!("{folder}/"));
        let mut state = locked(&self.0);
        let files = state.files.extract_if(.., |key, _| is_inside(key)).collect();
        Unmounted(files, state.folders.extract_if(.., is_inside).collect())
    }

    /// The operator also keeps what was written to the mount point.
    pub fn mount(&self, Unmounted(files, folders): Unmounted) {
        let mut state = locked(&self.0);
        state.files.extend(files);
        state.folders.extend(folders);
    }

    pub fn lose_power(&self) {
        let mut state = locked(&self.0);
        for (key, former) in std::mem::take(&mut state.unsynced) {
            if let (Some(content), Some(former)) = (state.files.remove(&key), former) {
                state.files.insert(former, content);
            }
        }
    }

    async fn call<T>(&self, serve: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let faults = locked(&self.0).faults;
        let wait = || time::sleep(Duration::from_micros(random::below(faults.latency_ms_max * 500 + 100)));
        wait().await;
        if strikes(faults.refused) {
            return Err(io::Error::other("input/output error"));
        }
        let result = serve(&mut locked(&self.0));
        wait().await;
        if strikes(faults.delayed) { Err(ErrorKind::TimedOut.into()) } else { result }
    }
}

#[async_trait]
impl Bucket for SimDirectory {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        assert_eq!(if_exists, IfExists::Replace, "only Iceberg tables need a condition, and those are in the bucket");
        let put = |state: &mut State| {
            if !state.folders.contains(folder_of(key)) {
                return Err(ErrorKind::NotFound.into());
            }
            state.files.insert(key.into(), content.concat().into());
            state.unsynced.insert(key.into(), None);
            Ok(())
        };
        self.call(put).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let file = self.call(|state| state.files.get(key).cloned().ok_or(ErrorKind::NotFound.into())).await?;
        Ok(file.slice(file.len().min(range.start as usize)..file.len().min(range.end as usize)))
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        self.call(|state| Ok(state.files.contains_key(key) || state.folders.contains(key))).await
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        let list = |state: &mut State| {
            let inside = state.files.keys().chain(&state.folders).filter(|key| folder_of(key) == folder);
            let names = inside.map(|key| &key[folder.len() + 1..]).filter(|name| name.starts_with(prefix));
            Ok(Vec::from_iter(BTreeSet::from_iter(names.map(String::from))))
        };
        self.call(list).await
    }

    async fn list_page(&self, _: &str, _: &str) -> io::Result<Vec<String>> {
        unreachable!("only for tiered storage")
    }

    async fn list_folders(&self, _: &str) -> io::Result<Vec<String>> {
        unreachable!("only for tiered storage")
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        let rename = |state: &mut State| {
            let Some(content) = state.files.remove(from) else { return Ok(false) };
            let former = state.unsynced.remove(from).unwrap_or_else(|| Some(from.into()));
            state.files.insert(to.into(), content);
            state.unsynced.insert(to.into(), former);
            Ok(true)
        };
        self.call(rename).await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        let delete = |state: &mut State| {
            state.files.remove(key);
            state.unsynced.remove(key);
            Ok(())
        };
        self.call(delete).await
    }

    async fn create_folder(&self, folder: &str) -> io::Result<()> {
        self.call(|state| Ok(state.folders.insert(folder.into()))).await.map(drop)
    }

    async fn sync(&self, folders: &[&str]) -> io::Result<()> {
        let sync = |state: &mut State| {
            state.unsynced.retain(|key, _| !folders.contains(&folder_of(key)));
            Ok(())
        };
        self.call(sync).await
    }
}
