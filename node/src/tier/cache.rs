//! Decoded parts of objects, shared by a node's readers. The least recently used ones make room.
//!
//! Invariant: a download is a task of its own, so a reader that gives up finds it finished on its next call. It counts from its
//! start, and is not evicted before its end.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::task;
use braid_probe::{Mark, always};
use braid_stream::GroupId;
use braid_stream::tier::manifest::{Listing, Manifest};
use braid_stream::tier::{Object, ObjectId};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::sync::Semaphore;

use super::format::{Frame, ObjectIndex, Span, Spans};
use super::{Folder, ObjectError};

/// Concurrent requests, and so connections. At 50 ms for a block, they fetch 1.3 GB/s.
const DOWNLOADS_MAX: usize = 128;

/// An entry's memory besides its content.
const ENTRY_BYTES: usize = 512;

/// The frame's number; `None` for the index, or for a manifest.
type Key = (GroupId, ObjectId, Option<usize>);
type Download = Shared<BoxFuture<'static, Result<Arc<dyn Any + Send + Sync>, ObjectError>>>;

pub struct Cache {
    capacity: usize,
    downloads: Semaphore,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<Key, Entry>,
    /// The finished downloads, by their last use.
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: usize,
    /// Of the entries that no reader has asked for yet.
    prefetched_bytes: usize,
}

struct Entry {
    download: Download,
    bytes: usize,
    prefetched_bytes: usize,
    last_use: Option<u64>,
}

impl Cache {
    pub fn new(capacity: u64) -> Arc<Cache> {
        Arc::new(Cache {
            capacity: capacity as usize,
            downloads: Semaphore::new(DOWNLOADS_MAX),
            state: Mutex::default(),
        })
    }

    pub fn bytes(&self) -> usize {
        self.state().bytes
    }

    pub(super) async fn index(
        self: &Arc<Self>,
        folder: &Folder,
        object: Object,
    ) -> Result<Arc<ObjectIndex>, ObjectError> {
        let key = (folder.group, object.id, None);
        let folder = folder.clone();
        let load = async move {
            let index = folder.index(&object).await?;
            let bytes = (index.frames.len() + index.ends.0.len() / 2) * size_of::<(Span, Frame)>();
            Ok((index, bytes))
        };
        finish(self.start(key, object.index_bytes as usize, false, load)).await
    }

    pub(super) async fn listing(
        self: &Arc<Self>,
        folder: &Folder,
        manifest: Manifest,
    ) -> Result<Arc<Listing>, ObjectError> {
        let key = (folder.group, manifest.file.id, None);
        let folder = folder.clone();
        let load = async move {
            let listing = folder.listing(&manifest).await?;
            let bytes = size_of_val(&listing.objects[..]) + size_of_val(&listing.manifests[..]);
            Ok((listing, bytes))
        };
        finish(self.start(key, manifest.file.bytes as usize, false, load)).await
    }

    /// Starts the download at once.
    pub(super) fn frame(
        self: &Arc<Self>,
        folder: &Folder,
        (object, index, nth): (Object, Arc<ObjectIndex>, usize),
        is_prefetch: bool,
    ) -> impl Future<Output = Result<Arc<Spans>, ObjectError>> + use<> {
        let key = (folder.group, object.id, Some(nth));
        let folder = folder.clone();
        let Frame { range, raw_bytes, .. } = index.frames[nth].clone();
        let load = async move {
            let frame = folder.read(&object, range, move |bytes| index.decode_frame(nth, &bytes)).await?;
            let bytes = raw_bytes + frame.spans.capacity() * size_of::<(Span, bytes::Bytes)>();
            Ok((frame, bytes))
        };
        finish(self.start(key, raw_bytes, is_prefetch, load))
    }

    /// `None` if there is no room. `load` also returns the actual size.
    fn start<T: Any + Send + Sync>(
        self: &Arc<Self>,
        key: Key,
        bytes: usize,
        is_prefetch: bool,
        load: impl Future<Output = Result<(T, usize), ObjectError>> + Send + 'static,
    ) -> Option<Download> {
        let state = &mut *self.state();
        let bytes = bytes + ENTRY_BYTES;
        if let Some(entry) = state.entries.get_mut(&key) {
            let download = entry.download.clone();
            if !is_prefetch {
                state.prefetched_bytes -= std::mem::take(&mut entry.prefetched_bytes);
            }
            if entry.last_use.is_some() {
                state.touch(key);
            }
            return Some(download);
        }
        // Otherwise many readers would evict each other's blocks before they read them.
        let prefetched_bytes = if is_prefetch { bytes } else { 0 };
        if state.prefetched_bytes + prefetched_bytes > self.capacity / 3
            || !state.shrink_to(self.capacity.saturating_sub(bytes))
        {
            return None;
        }
        let cache = self.clone();
        let download = task::spawn(async move {
            let _permit = cache.downloads.acquire().await;
            let (value, bytes) = load.await.inspect_err(|_| cache.state().remove(key))?;
            cache.state().complete(key, bytes + ENTRY_BYTES, cache.capacity);
            Ok(Arc::new(value) as Arc<dyn Any + Send + Sync>)
        });
        let download =
            download.map(|joined| joined.map_err(|died| ObjectError::Unavailable(died.to_string()))?).boxed().shared();
        state.entries.insert(key, Entry { download: download.clone(), bytes, prefetched_bytes, last_use: None });
        (state.bytes, state.prefetched_bytes) = (state.bytes + bytes, state.prefetched_bytes + prefetched_bytes);
        state.assert_sound(self.capacity);
        Some(download)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic while locked")
    }
}

async fn finish<T: Any + Send + Sync>(download: Option<Download>) -> Result<Arc<T>, ObjectError> {
    let download =
        download.ok_or_else(|| ObjectError::Unavailable("downloads in progress fill object_cache_bytes".into()))?;
    Ok(download.await?.downcast().expect("the key decides the type"))
}

impl State {
    fn touch(&mut self, key: Key) {
        self.uses += 1;
        if let Some(last_use) = self.entries.get_mut(&key).and_then(|entry| entry.last_use.replace(self.uses)) {
            self.by_use.remove(&last_use);
        }
        self.by_use.insert(self.uses, key);
    }

    fn complete(&mut self, key: Key, bytes: usize, capacity: usize) {
        let entry = self.entries.get_mut(&key).expect("a download is not evicted");
        self.bytes = self.bytes + bytes - std::mem::replace(&mut entry.bytes, bytes);
        self.shrink_to(capacity);
        self.touch(key);
        self.assert_sound(capacity);
    }

    fn assert_sound(&self, capacity: usize) {
        always!(self.is_sound(capacity), Mark::CacheCounted, "{} bytes of {capacity}", self.bytes);
    }

    /// The counts must match the entries. Above the capacity, only the download that has just finished may stay.
    fn is_sound(&self, capacity: usize) -> bool {
        let bytes: usize = self.entries.values().map(|entry| entry.bytes).sum();
        let prefetched_bytes: usize = self.entries.values().map(|entry| entry.prefetched_bytes).sum();
        let finished = self.entries.values().filter(|entry| entry.last_use.is_some()).count();
        let is_counted = (bytes, prefetched_bytes, finished) == (self.bytes, self.prefetched_bytes, self.by_use.len());
        is_counted && (bytes <= capacity || finished <= 1)
    }

    /// Returns false if the downloads in progress are larger.
    fn shrink_to(&mut self, bytes: usize) -> bool {
        while self.bytes > bytes
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(oldest);
        }
        self.bytes <= bytes
    }

    fn remove(&mut self, key: Key) {
        let entry = self.entries.remove(&key).expect("it is removed once");
        (self.bytes, self.prefetched_bytes) =
            (self.bytes - entry.bytes, self.prefetched_bytes - entry.prefetched_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const BYTES: usize = 1_000;

    fn cache(entries: usize) -> Arc<Cache> {
        Cache::new((entries * (BYTES + ENTRY_BYTES)) as u64)
    }

    fn key(frame: usize) -> Key {
        (GroupId(1), ObjectId(1), Some(frame))
    }

    /// Returns the cached value, or else caches this one.
    async fn get(cache: &Arc<Cache>, frame: usize, value: char) -> char {
        *finish(cache.start(key(frame), BYTES, false, ready(Ok((value, BYTES))))).await.unwrap()
    }

    fn start_endless(cache: &Arc<Cache>, frame: usize, is_prefetch: bool) -> bool {
        cache.start::<char>(key(frame), BYTES, is_prefetch, pending()).is_some()
    }

    #[tokio::test]
    async fn the_least_recently_used_entry_makes_room() {
        let cache = cache(2);
        for frame in [0, 1, 0, 2] {
            get(&cache, frame, 'a').await;
        }
        assert_eq!([get(&cache, 0, 'b').await, get(&cache, 1, 'b').await], ['a', 'b']);
        assert_eq!(cache.bytes(), cache.capacity);
    }

    #[tokio::test]
    async fn a_failure_is_not_cached() {
        let cache = cache(2);
        let error = ObjectError::not_configured();
        let failed = finish::<char>(cache.start::<char>(key(0), BYTES, false, ready(Err(error.clone())))).await;
        assert_eq!((failed, cache.bytes()), (Err(error), 0));
        assert_eq!(get(&cache, 0, 'a').await, 'a');
    }

    #[tokio::test]
    async fn downloads_in_progress_are_bounded_and_read_ahead_gets_a_third() {
        let cache = cache(3);
        assert_eq!([0, 1].map(|frame| start_endless(&cache, frame, true)), [true, false]);
        assert!(start_endless(&cache, 0, false) && start_endless(&cache, 1, true));
        assert_eq!([2, 3].map(|frame| start_endless(&cache, frame, false)), [true, false]);
    }
}
