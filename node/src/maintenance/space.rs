//! The free space of the node's disk, and the part of it that clients can't use.
//!
//! Invariant: while less than the reserve is free, this node appends no records for clients. Everything else goes on:
//! reads, trims, votes, recovery, and what the leaders of other groups replicate to it. So a disk that fills up slowly
//! ends no replica, and trims can free it again. If it is full all the same, because something else fills it, the node starts
//! with the space of its [`Ballast`]: without any, the record index can't be opened.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use braid_env::disk::{self, Space};
use braid_env::time::Instant;
use braid_probe::{Mark, reachable};

/// How far apart the samples are from which the forecast is made, and how many are kept: one hour of them.
const SAMPLE: Duration = Duration::from_secs(60);
const SAMPLES: usize = 60;

/// The forecast needs at least this much time between two samples.
const FORECAST_MIN: Duration = Duration::from_secs(300);

/// Forecasts that are further away are not worth a warning.
const FORECAST_MAX: Duration = Duration::from_secs(3 * 24 * 3_600);

/// With less than this above the reserve, or a quarter of a small disk, records move to the object store early.
const HEADROOM_BYTES: u64 = 8 << 30;

/// A file that only takes space, until the disk is full.
pub struct Ballast(PathBuf);

/// Enough to open the record index, and to delete old records.
const BALLAST_BYTES: u64 = 32 << 20;

impl Ballast {
    pub fn of(data_dir: &Path) -> Ballast {
        Ballast(data_dir.join("ballast"))
    }

    /// Before the record index is opened: gives the space to it if almost none is left otherwise.
    #[cfg(any(test, feature = "rocksdb"))]
    pub async fn release(&self) {
        let free = disk::space(self.0.parent().unwrap_or(&self.0)).await.map_or(u64::MAX, |it| it.free);
        if free < BALLAST_BYTES / 2 && disk::exists(&self.0).await.unwrap_or(false) {
            tracing::error!("the disk is full: the node starts with the space of {}", self.0.display());
            if let Err(e) = disk::remove_file(&self.0).await {
                tracing::warn!("{}: {e}", self.0.display());
            }
        }
    }

    /// Takes the space.
    async fn take(&self) -> io::Result<()> {
        let file = disk::File::open(&self.0, disk::Open::Create).await?;
        match file.len().await? {
            BALLAST_BYTES => Ok(()),
            _ => file.allocate(BALLAST_BYTES).await,
        }
    }
}

/// See the module's documentation.
pub struct DiskSpace {
    data_dir: PathBuf,
    /// In bytes.
    reserve: u64,
    /// `None`: the record index needs no disk.
    ballast: Option<Ballast>,
    holds_back: AtomicBool,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    now: Option<Space>,
    /// The free space over the last hour, oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// The size of the data directory, and when it was measured.
    data_dir: Option<(Instant, u64)>,
}

impl DiskSpace {
    pub fn new(data_dir: PathBuf, reserve: u64, ballast: Option<Ballast>) -> DiskSpace {
        DiskSpace { data_dir, reserve, ballast, holds_back: AtomicBool::new(false), seen: Mutex::default() }
    }

    /// Measures the free space.
    pub async fn measure(&self) {
        match disk::space(&self.data_dir).await {
            Ok(space) => {
                self.note(space, Instant::now());
                self.hold_back(space.free).await;
            }
            Err(e) => tracing::warn!("free space of {} not measured: {e}", self.data_dir.display()),
        }
    }

    /// Measures the data directory once a minute, while space is short: that opens every file.
    pub async fn measure_data_dir(&self) {
        let last = self.seen.lock().expect("no panic while locked").data_dir;
        let size = match last {
            _ if self.warning().is_none() => None,
            Some((at, _)) if at.elapsed() < SAMPLE => return,
            _ => Some((Instant::now(), data_dir_bytes(&self.data_dir).await)),
        };
        self.seen.lock().expect("no panic while locked").data_dir = size;
    }

    /// The size of the node's files, if the disk is full or will be soon.
    pub fn data_dir_bytes(&self) -> Option<u64> {
        self.seen.lock().expect("no panic while locked").data_dir.map(|(_, bytes)| bytes)
    }

    /// Takes the ballast once, when there is plenty of space.
    async fn hold_back(&self, free: u64) {
        let Some(ballast) = &self.ballast else { return };
        if free < self.reserve + BALLAST_BYTES || self.holds_back.swap(true, Relaxed) {
            return;
        }
        if let Err(e) = ballast.take().await {
            tracing::warn!("{}: {e}", ballast.0.display());
        }
    }

    fn note(&self, space: Space, now: Instant) {
        let mut seen = self.seen.lock().expect("no panic while locked");
        let (was_low, is_low) = (seen.now.is_some_and(|it| it.free < self.reserve), space.free < self.reserve);
        if is_low && !was_low {
            reachable!(Mark::SpaceLow);
            tracing::error!("{}", self.refusal(space));
        } else if was_low && !is_low {
            tracing::info!("the disk has space again: this node accepts records");
        }
        seen.now = Some(space);
        if seen.samples.back().is_none_or(|(at, _)| now - *at >= SAMPLE) {
            if seen.samples.len() == SAMPLES {
                seen.samples.pop_front();
            }
            seen.samples.push_back((now, space.free));
        }
    }

    /// The space when it was last measured.
    pub fn now(&self) -> Option<Space> {
        self.seen.lock().expect("no panic while locked").now
    }

    /// With less free space than this, in bytes, the node accepts no records.
    pub fn reserve(&self) -> u64 {
        self.reserve
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Whether the disk is close to its reserve.
    pub fn runs_short(&self) -> bool {
        self.now().is_some_and(|space| space.free < self.reserve + HEADROOM_BYTES.min(space.total / 4))
    }

    /// Why the node accepts no records; `None` if it does.
    pub fn full(&self) -> Option<String> {
        self.now().filter(|it| it.free < self.reserve).map(|it| self.refusal(it))
    }

    fn refusal(&self, space: Space) -> String {
        let mib = |bytes: u64| bytes >> 20;
        format!(
            "the disk of {} has {} MiB left, and the last {} MiB (disk_reserve_bytes) are not for records: free some \
             space, add nodes, or shorten the streams' retention",
            self.data_dir.display(),
            mib(space.free),
            mib(self.reserve)
        )
    }

    /// What an operator should know: the disk is full, or will be soon.
    pub fn warning(&self) -> Option<String> {
        self.full().or_else(|| {
            let hours = self.full_in()?.as_secs().div_ceil(3_600);
            Some(format!("at the last hour's rate, the disk of {} is full in {hours} h", self.data_dir.display()))
        })
    }

    /// How long until only the reserve is left, if the space shrinks as it did in the last hour. `None`: it does not, or
    /// that is more than [`FORECAST_MAX`] away.
    pub fn full_in(&self) -> Option<Duration> {
        let seen = self.seen.lock().expect("no panic while locked");
        let (&(from, before), &(to, after)) = (seen.samples.front()?, seen.samples.back()?);
        let (took, used) = (to - from, before.checked_sub(after).filter(|used| *used > 0)?);
        let left = after.saturating_sub(self.reserve) as f64 / used as f64;
        let full_in = Duration::try_from_secs_f64(took.as_secs_f64() * left).ok()?;
        (took >= FORECAST_MIN && full_in <= FORECAST_MAX).then_some(full_in)
    }
}

/// The size of the logs with their preallocated space, the index and the ballast. Files may vanish meanwhile; they don't count.
async fn data_dir_bytes(data_dir: &Path) -> u64 {
    let mut files = vec![Ballast::of(data_dir).0];
    for dir in entries(&data_dir.join("groups")).await.into_iter().chain([data_dir.join("index")]) {
        files.extend(entries(&dir).await);
    }
    // Closing any descriptor of RocksDB's lock file would release its POSIX lock.
    files.retain(|path| !path.ends_with("LOCK"));
    let mut bytes = 0;
    for path in files {
        if let Ok(file) = disk::File::open(path, disk::Open::Read).await {
            bytes += file.len().await.unwrap_or(0);
        }
    }
    bytes
}

async fn entries(dir: &Path) -> Vec<PathBuf> {
    disk::list_dir(dir).await.unwrap_or_default().into_iter().map(|name| dir.join(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test]
    async fn the_ballast_is_taken_when_there_is_plenty() {
        let dir = tempfile::tempdir().unwrap();
        let disk = DiskSpace::new(dir.path().into(), 100 * MIB, Some(Ballast::of(dir.path())));
        let path = dir.path().join("ballast");
        let size = async || disk::File::open(&path, disk::Open::Read).await.ok()?.len().await.ok();
        disk.hold_back(100 * MIB).await;
        assert_eq!(size().await, None);
        disk.hold_back(200 * MIB).await;
        assert_eq!(size().await, Some(BALLAST_BYTES));
        Ballast::of(dir.path()).release().await;
        assert_eq!(size().await, Some(BALLAST_BYTES), "this disk is not full");
    }

    #[test]
    fn the_reserve_is_not_for_records() {
        let disk = DiskSpace::new("/data".into(), 100 * MIB, None);
        assert_eq!(disk.full(), None, "not measured yet");
        let note = |free| disk.note(Space { total: 1_000 * MIB, free }, Instant::now());
        note(100 * MIB);
        assert_eq!(disk.full(), None);
        note(100 * MIB - 1);
        assert!(disk.full().unwrap().starts_with("the disk of /data has 99 MiB left, and the last 100 MiB"));
        note(200 * MIB);
        assert_eq!(disk.full(), None);
    }

    #[test]
    fn a_disk_that_fills_up_is_forecast() {
        let disk = DiskSpace::new("/data".into(), 100 * MIB, None);
        let start = Instant::now();
        let free_after = |minutes: u32, free| disk.note(Space { total: 10_000 * MIB, free }, start + SAMPLE * minutes);
        free_after(0, 1_100 * MIB);
        free_after(4, 1_060 * MIB);
        assert_eq!(disk.warning(), None, "four minutes prove nothing");
        free_after(10, 1_000 * MIB);
        // 10 MiB a minute, and 900 MiB until the reserve.
        assert_eq!(disk.full_in(), Some(SAMPLE * 90));
        assert_eq!(disk.warning().unwrap(), "at the last hour's rate, the disk of /data is full in 2 h");
        free_after(20, 1_100 * MIB);
        assert_eq!(disk.warning(), None, "trims freed it");
    }

    #[tokio::test]
    async fn a_full_disk_reports_the_space_that_the_node_takes() {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in [("groups/1/segment-0", 4_000), ("index/1.sst", 300), ("ballast", 20)] {
            let path = dir.path().join(name);
            disk::create_dir_all(path.parent().unwrap()).await.unwrap();
            disk::File::open(path, disk::Open::Create).await.unwrap().allocate(bytes).await.unwrap();
        }
        for (reserve, bytes) in [(0, None), (u64::MAX, Some(4_320))] {
            let space = DiskSpace::new(dir.path().to_path_buf(), reserve, None);
            space.measure().await;
            space.measure_data_dir().await;
            assert_eq!(space.data_dir_bytes(), bytes);
        }
    }
}
