//! The disk's floor: what it takes from writers that do nothing else.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_env::disk::{File, Open};
use bytes::Bytes;
use tokio::task::JoinSet;

use super::load::{Latencies, Noise};
use super::results::Column;
use super::writes::RECORD_BYTES;

/// Files that are written at the same time, to keep the disk's queue full.
const WRITERS: usize = 6;
const FILE_BYTES: u64 = 64 << 20;
const LARGE_WRITE: usize = 1 << 20;

pub async fn measure(duration: Duration, column: &mut Column<'_>) {
    let dir = tempfile::tempdir().expect("a directory");
    let lone = append(dir.path().join("lone"), RECORD_BYTES, duration / 4).await;
    column.add("a lone put: p50 ms", lone.quantile_ms(0.5));
    let began = Instant::now();
    let writer = |nth: usize| append(dir.path().join(nth.to_string()), LARGE_WRITE, duration);
    let writes: u64 =
        (0..WRITERS).map(writer).collect::<JoinSet<_>>().join_all().await.iter().map(Latencies::count).sum();
    let records = writes * (LARGE_WRITE / RECORD_BYTES) as u64 / 3;
    column.add("batched, 1 KiB: records/s", records as f64 / began.elapsed().as_secs_f64());
}

async fn append(prefix: PathBuf, write_bytes: usize, duration: Duration) -> Latencies {
    let (until, data) = (Instant::now() + duration, Noise::new(write_bytes).next());
    let (mut segments, mut latencies) = (Segments::new(prefix), Latencies::default());
    while Instant::now() < until {
        let began = Instant::now();
        segments.append(vec![data.clone()]).await;
        latencies.record(began.elapsed());
    }
    latencies
}

/// Fills one preallocated file after the other, with direct I/O and an fdatasync for each write.
pub struct Segments {
    prefix: PathBuf,
    count: u32,
    /// The last file, and where it ends.
    open: Option<(File, u64)>,
}

impl Segments {
    pub fn new(prefix: PathBuf) -> Segments {
        Segments { prefix, count: 0, open: None }
    }

    /// All files with this prefix, oldest first.
    pub fn files(prefix: &Path) -> Vec<PathBuf> {
        let path = |number: u32| prefix.with_extension(number.to_string());
        (1..).map(path).take_while(|path| path.exists()).collect()
    }

    pub async fn append(&mut self, pieces: Vec<Bytes>) {
        let bytes: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        let (file, end) = match self.open.take().filter(|(_, end)| end + bytes <= FILE_BYTES) {
            Some(open) => open,
            None => (self.create().await, 0),
        };
        file.write_at_sync(end, pieces).await.expect("a working disk");
        self.open = Some((file, end + bytes));
    }

    async fn create(&mut self) -> File {
        self.count += 1;
        let path = self.prefix.with_extension(self.count.to_string());
        let file = File::open(&path, Open::CreateNew).await.expect("a new file");
        file.allocate(FILE_BYTES).await.expect("room on the disk");
        file.with_direct_writes(&path).await.expect("a second handle")
    }
}
