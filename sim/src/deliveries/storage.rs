//! Where a delivery's files go, and the faults of its destination. Each location is a top-level folder, such as `data-0`.
//!
//! The bucket is not that of tiering. It corrupts nothing, because a delivery trusts an acknowledged upload.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use braid_env::bucket::sim::{Faults, SimBucket};
use braid_env::bucket::{Bucket, IfExists};
use braid_env::time::{self, Instant};
use bytes::Bytes;

use super::directory::SimDirectory;
use super::{Site, locked, sleep_within};

/// The S3 client's timeout, shortened.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Part of each key of a staged file.
pub(super) const STAGING: &str = "/_braid/";

pub(super) struct Storage {
    pub bucket: SimBucket,
    pub directory: Option<SimDirectory>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The locations that fail every call.
    down: BTreeSet<String>,
    /// These locations go down when a worker next begins to publish there.
    doomed: BTreeSet<String>,
    /// Somebody deletes up to this many staged files of the next attempt that is published at this location.
    deletion: Option<(String, usize)>,
    /// The files that a loader has taken out of the directory.
    loaded: Vec<(String, Bytes)>,
}

/// One worker's view of one location.
pub(super) struct Mount {
    pub site: Arc<Site>,
    pub worker: usize,
    pub folder: String,
}

impl Site {
    /// Returns when the destination has healed, and all delayed requests have taken effect.
    pub(super) async fn trouble_destination(self: Arc<Self>, until: Instant) {
        let mut rng = self.rng("destination");
        let has_loader = rng.chance(600);
        while sleep_within(rng.within(300..=2_000), until).await {
            let mut faults = Faults { latency_ms_max: rng.skewed(1..=20), ..Faults::default() };
            match rng.below(12) {
                0 => faults.refused = 1_000,
                1 | 2 => faults.refused = rng.within(20..=150),
                3 => faults.latency_ms_max = rng.within(100..=400),
                4 => faults.hanging = rng.within(5..=50),
                5 | 6 => faults.delayed = rng.within(50..=300),
                _ => self.storage.bucket.complete_delayed(),
            }
            self.set_faults(faults);
            if has_loader {
                self.storage.load_published();
            }
        }
        self.set_faults(Faults::default());
        self.storage.bucket.complete_delayed();
    }

    fn set_faults(&self, faults: Faults) {
        self.storage.bucket.set_faults(faults);
        self.storage.directory.iter().for_each(|directory| directory.set_faults(faults));
        self.table.set_faults(faults);
    }
}

impl Storage {
    pub fn new(is_directory: bool) -> Storage {
        let directory = is_directory.then(SimDirectory::default);
        Storage { bucket: SimBucket::default(), directory, state: Mutex::default() }
    }

    /// All files, also the staged ones and those that the loader has taken. A key that was published twice may appear twice.
    pub fn files(&self) -> Vec<(String, Bytes)> {
        self.stored().into_iter().chain(locked(&self.state).loaded.clone()).collect()
    }

    pub fn is_down(&self, folder: &str) -> bool {
        locked(&self.state).down.contains(folder)
    }

    pub fn set_down(&self, folder: &str, is_down: bool) {
        let mut state = locked(&self.state);
        state.doomed.remove(folder);
        if is_down {
            state.down.insert(folder.into());
        } else {
            state.down.remove(folder);
        }
    }

    pub fn fail_at_next_publish(&self, folder: &str) {
        locked(&self.state).doomed.insert(folder.into());
    }

    pub fn delete_next_staged(&self, folder: &str, files_max: usize) {
        locked(&self.state).deletion = Some((folder.into(), files_max));
    }

    pub fn lose_power(&self) {
        self.directory.iter().for_each(SimDirectory::lose_power);
    }

    /// Only from a directory: in a bucket, a worker that dies between a copy and a deletion makes the copy again.
    fn load_published(&self) {
        let Some(directory) = &self.directory else { return };
        for key in directory.files().into_keys().filter(|key| !key.contains(STAGING)) {
            let content = directory.take(&key).expect("it was just listed");
            locked(&self.state).loaded.push((key, content));
        }
    }

    fn stored(&self) -> BTreeMap<String, Bytes> {
        self.directory.as_ref().map_or_else(|| self.bucket.objects(), SimDirectory::files)
    }

    /// Strikes the faults that wait for a worker to publish: by moving a staged file, or by writing a table's metadata.
    fn before_publish(&self, folder: &str, staged: &str) {
        let mut state = locked(&self.state);
        if state.doomed.remove(folder) {
            state.down.insert(folder.into());
        }
        if let Some((_, files_max)) = state.deletion.take_if(|(location, _)| location == folder) {
            let stem = staged.trim_end_matches(char::is_numeric);
            for key in self.stored().keys().filter(|key| key.starts_with(stem)).take(files_max) {
                self.bucket.set(key, None);
                self.directory.iter().for_each(|directory| drop(directory.take(key)));
            }
        }
    }
}

impl Mount {
    fn store(&self) -> &dyn Bucket {
        match &self.site.storage.directory {
            Some(directory) => directory,
            None => &self.site.storage.bucket,
        }
    }

    fn key(&self, key: &str) -> String {
        format!("{}/{key}", self.folder)
    }

    async fn call<T>(&self, call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        if self.site.storage.is_down(&self.folder) {
            time::sleep(Duration::from_millis(1)).await;
            return Err(ErrorKind::ConnectionRefused.into());
        }
        time::timeout(TIMEOUT, call).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    async fn change<T>(&self, call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.site.steps.send_replace(self.worker);
        self.call(call).await
    }
}

#[async_trait]
impl Bucket for Mount {
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        if key.ends_with(".metadata.json") {
            self.site.storage.before_publish(&self.folder, key);
        }
        self.change(self.store().put(&self.key(key), content, if_exists)).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.call(self.store().get(&self.key(key), range)).await
    }

    async fn exists(&self, key: &str) -> io::Result<bool> {
        self.call(self.store().exists(&self.key(key))).await
    }

    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>> {
        self.call(self.store().list(&self.key(folder), prefix)).await
    }

    async fn list_page(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        self.call(self.store().list_page(&self.key(folder), after)).await
    }

    async fn list_folders(&self, folder: &str) -> io::Result<Vec<String>> {
        self.call(self.store().list_folders(&self.key(folder))).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        let (from, to) = (self.key(from), self.key(to));
        if !to.contains(STAGING) {
            self.site.storage.before_publish(&self.folder, &from);
        }
        self.change(self.store().rename(&from, &to)).await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        self.change(self.store().delete(&self.key(key))).await
    }

    async fn create_folder(&self, folder: &str) -> io::Result<()> {
        self.call(self.store().create_folder(&self.key(folder))).await
    }

    async fn sync(&self, folders: &[&str]) -> io::Result<()> {
        let folders = Vec::from_iter(folders.iter().map(|folder| self.key(folder)));
        self.call(self.store().sync(&Vec::from_iter(folders.iter().map(String::as_str)))).await
    }
}
