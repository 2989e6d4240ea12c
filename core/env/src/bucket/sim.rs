//! A simulated object store. It is slow, fails, lies about uploads, and completes requests after their callers have given up.
//!
//! Invariant: an object that was read back whole stays so until a request changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::{ARCHIVED, Bucket, IfExists};
use crate::{random, time};

/// Small, so that listings have several pages.
const PAGE_NAMES: usize = 16;

/// How the store misbehaves. Rates are per thousand requests.
#[derive(Copy, Clone, Debug, Default)]
pub struct Faults {
    pub latency_ms_max: u64,
    /// The request has no effect.
    pub refused: u64,
    /// A change fails, but takes effect at the next [`SimBucket::complete_delayed`].
    pub delayed: u64,
    /// The request takes effect, and never returns.
    pub hanging: u64,
    /// An upload succeeds, but is lost or truncated, or has a wrong bit.
    pub corrupted: u64,
    pub is_full: bool,
}

/// Clones share it. Delays and random choices come from the caller's seams.
#[derive(Clone, Default)]
pub struct SimBucket(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    faults: Faults,
    delayed: Vec<(String, Change)>,
    archived: BTreeSet<String>,
}

enum Change {
    Put(Bytes, IfExists),
    Delete,
}

impl State {
    fn apply(&mut self, key: &str, change: Change) -> io::Result<()> {
        match change {
            Change::Put(_, IfExists::Fail) if self.objects.contains_key(key) => {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            Change::Put(content, _) => self.objects.insert(key.into(), content),
            Change::Delete => self.objects.remove(key),
        };
        self.archived.remove(key);
        Ok(())
    }

    /// Returns the names of the objects directly in `folder`, in order.
    fn names(&self, folder: &str) -> impl Iterator<Item = &str> {
        self.paths(folder).filter(|path| !path.contains('/'))
    }

    /// Returns the keys of all objects below `folder`, relative to it.
    fn paths(&self, folder: &str) -> impl Iterator<Item = &str> {
        let start = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        self.objects.keys().filter_map(move |key| key.strip_prefix(&start))
    }
}

impl SimBucket {
    pub fn set_faults(&self, faults: Faults) {
        self.state().faults = faults;
    }

    pub fn complete_delayed(&self) {
        let mut state = self.state();
        for (key, change) in std::mem::take(&mut state.delayed) {
            // Nobody waits for the response of a conditional put that fails now.
            let _ = state.apply(&key, change);
        }
    }

    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.state().objects.clone()
    }

    /// Replaces or deletes an object at once.
    pub fn set(&self, key: &str, content: Option<Bytes>) {
        match content {
            Some(content) => self.state().objects.insert(key.into(), content),
            None => self.state().objects.remove(key),
        };
    }

    /// Makes an object unreadable, until a request replaces or deletes it.
    pub fn archive(&self, key: &str) {
        self.state().archived.insert(key.into());
    }

    async fn request<T>(&self, serve: impl FnOnce(Faults) -> io::Result<T>) -> io::Result<T> {
        let faults = self.state().faults;
        let travel = || time::sleep(Duration::from_micros(random::below(faults.latency_ms_max * 500 + 100)));
        travel().await;
        let response = if strikes(faults.refused) { Err(io::Error::other("503 Slow Down")) } else { serve(faults) };
        if strikes(faults.hanging) {
            std::future::pending::<()>().await;
        }
        travel().await;
        response
    }

    fn change(&self, faults: Faults, key: &str, change: Change) -> io::Result<()> {
        if strikes(faults.delayed) {
            self.state().delayed.push((key.into(), change));
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        self.state().apply(key, change)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Bucket for SimBucket {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        let mut content = content.concat();
        let put = |faults: Faults| {
            if faults.is_full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            if strikes(faults.corrupted) && !content.is_empty() {
                let byte = random::below(content.len() as u64) as usize;
                match random::below(3) {
                    0 => return Ok(()),
                    1 => content.truncate(byte),
                    _ => content[byte] ^= 1,
                }
            }
            self.change(faults, key, Change::Put(content.into(), if_exists))
        };
        self.request(put).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let get = |_| {
            let state = self.state();
            if state.archived.contains(key) {
                return Err(ARCHIVED.into());
            }
            state.objects.get(key).cloned().ok_or(io::ErrorKind::NotFound.into())
        };
        let object = self.request(get).await?;
        Ok(object.slice(object.len().min(range.start as usize)..object.len().min(range.end as usize)))
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        self.request(|_| Ok(self.state().objects.contains_key(key))).await
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        let list =
            |_| Ok(self.state().names(folder).filter(|name| name.starts_with(prefix)).map(String::from).collect());
        self.request(list).await
    }

    async fn list_page(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        let list = |_| {
            let state = self.state();
            Ok(state.names(folder).filter(|name| *name > after).take(PAGE_NAMES).map(String::from).collect())
        };
        self.request(list).await
    }

    async fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let list = |_| {
            let state = self.state();
            let names = BTreeSet::from_iter(state.paths(folder).filter_map(|path| Some(path.split_once('/')?.0)));
            Ok(names.into_iter().map(String::from).collect())
        };
        self.request(list).await
    }

    /// As in S3, this is a copy and a deletion, and a fault can strike between them.
    async fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        let copy = |faults: Faults| {
            let Some(content) = self.state().objects.get(from).cloned() else { return Ok(false) };
            if faults.is_full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.change(faults, to, Change::Put(content, IfExists::Replace))?;
            Ok(true)
        };
        let is_copied = self.request(copy).await?;
        if is_copied {
            self.delete(from).await?;
        }
        Ok(is_copied)
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        self.request(|faults| self.change(faults, key, Change::Delete)).await
    }
}

fn strikes(per_mille: u64) -> bool {
    random::below(1_000) < per_mille
}
