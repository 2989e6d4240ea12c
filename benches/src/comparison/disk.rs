//! The disk's floor: what it takes from writers that do nothing else.

use std::time::{Duration, Instant};

use braid_env::disk::{File, Open};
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

/// Fills one preallocated file after the other, with direct I/O and an fdatasync for each write.
async fn append(prefix: std::path::PathBuf, write_bytes: usize, duration: Duration) -> Latencies {
    let (until, data) = (Instant::now() + duration, Noise::new(write_bytes).next());
    let mut latencies = Latencies::default();
    for nth in (0..).take_while(|_| Instant::now() < until) {
        let path = prefix.with_extension(nth.to_string());
        let file = File::open(&path, Open::CreateNew).await.expect("a new file");
        file.allocate(FILE_BYTES).await.expect("room on the disk");
        let file = file.with_direct_writes(&path).await.expect("a second handle");
        for offset in (0..FILE_BYTES).step_by(write_bytes).take_while(|_| Instant::now() < until) {
            let began = Instant::now();
            file.write_at_sync(offset, vec![data.clone()]).await.expect("a working disk");
            latencies.record(began.elapsed());
        }
    }
    latencies
}
