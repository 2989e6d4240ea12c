//! Bytes between zones and on disk, per byte of JSON.
//!
//! Each zone writes a third of the records, so the figures don't depend on which zone leads.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::NODES;
use bytes::Bytes;
use futures_util::future::join_all;

use super::braid::ZonedBraid;
use super::network::Network;
use super::{Boto3, Deployment, Width};
use crate::comparison::load::Publisher;
use crate::comparison::results::Column;
use crate::json_logs;

/// About 48 MB. NATS compresses a file only once it has 8 MB.
const RECORDS: usize = 150_000;

/// A writer waits for these records before it sends more.
const WINDOW_RECORDS: usize = 10_000;

/// Every call of boto3 is alike, so fewer records are enough.
const BOTO3_RECORDS: usize = 45_000;

/// The stream that the readers read.
const NARROW_STREAM: &str = "logs";

const IDLE_SAMPLE: Duration = Duration::from_secs(5);

/// Enough for the slowest replica to get the last records.
const SETTLE: Duration = Duration::from_secs(1);

const PAGE_BYTES: usize = 4 << 10;

/// Counts the bytes between zones, without those of idle servers.
pub struct Meter<'a> {
    network: &'a Network,
    idle_bytes_per_s: f64,
}

impl Meter<'_> {
    pub async fn calibrate(network: &Network) -> Meter<'_> {
        tokio::time::sleep(SETTLE).await;
        let began = Instant::now();
        let before = network.crossed_bytes();
        tokio::time::sleep(IDLE_SAMPLE).await;
        let idle_bytes_per_s = (network.crossed_bytes() - before) as f64 / began.elapsed().as_secs_f64();
        Meter { network, idle_bytes_per_s }
    }

    /// The bytes that `work` sends between zones, per byte of `lines`.
    async fn per_byte(&self, lines: &[Bytes], work: impl Future<Output = ()>) -> f64 {
        let began = Instant::now();
        let before = self.network.crossed_bytes();
        work.await;
        tokio::time::sleep(SETTLE).await;
        let crossed = (self.network.crossed_bytes() - before) as f64;
        let idle = self.idle_bytes_per_s * began.elapsed().as_secs_f64();
        (crossed - idle).max(0.0) / size(lines)
    }
}

/// With the system's own clients.
pub(super) async fn measure(system: &impl Deployment, meter: &Meter<'_>, column: &mut Column<'_>) {
    let lines = &json_logs::lines()[..RECORDS];
    column.add("between zones, idle: kB/s", meter.idle_bytes_per_s / 1e3);

    system.create(NARROW_STREAM, Width::Narrow).await;
    let stored_before = mean_stored_bytes(&system.data_dirs());
    let crossed = meter.per_byte(lines, write(system, NARROW_STREAM, Width::Narrow, lines)).await;
    column.add("between zones, written in batches: bytes per byte", crossed);
    let stored = mean_stored_bytes(&system.data_dirs()) - stored_before;
    column.add("on each disk, written in batches: bytes per byte", stored / size(lines));

    let read = async {
        for zone in 0..NODES {
            system.read(NARROW_STREAM, RECORDS, zone).await;
        }
    };
    column.add("between zones, three readers: bytes per byte", meter.per_byte(lines, read).await);

    system.create("wide-logs", Width::Wide).await;
    let crossed = meter.per_byte(lines, write(system, "wide-logs", Width::Wide, lines)).await;
    column.add("between zones, written in batches to 100 shards: bytes per byte", crossed);
}

/// With boto3, which calls the node of its own zone. It reads what [`measure`] has written.
pub(super) async fn measure_boto3(braid: &ZonedBraid, boto3: &Boto3, meter: &Meter<'_>, column: &mut Column<'_>) {
    // These calls stay in their zone, so they need no proxy.
    let endpoints = braid.direct_endpoints();
    let lines = &json_logs::lines()[..BOTO3_RECORDS];
    braid.create("boto3-logs", Width::Wide).await;
    let crossed = meter.per_byte(lines, boto3.write(&endpoints, "boto3-logs", lines)).await;
    column.add("between zones, written by boto3 to 100 shards: bytes per byte", crossed);

    let lines = &json_logs::lines()[..RECORDS];
    let crossed = meter.per_byte(lines, boto3.read(&endpoints, NARROW_STREAM, RECORDS)).await;
    column.add("between zones, three boto3 readers: bytes per byte", crossed);
}

async fn write(system: &impl Deployment, stream: &str, width: Width, lines: &[Bytes]) {
    for (zone, share) in lines.chunks(lines.len().div_ceil(NODES)).enumerate() {
        let publisher = system.publisher(stream, width, zone).await;
        for window in share.chunks(WINDOW_RECORDS) {
            let mut outcomes = Vec::new();
            for line in window {
                outcomes.push(publisher.publish(outcomes.len() as u64, line.clone()).await);
            }
            assert!(!join_all(outcomes).await.contains(&false), "servers at rest take every record");
        }
    }
}

fn size(lines: &[Bytes]) -> f64 {
    lines.iter().map(Bytes::len).sum::<usize>() as f64
}

fn mean_stored_bytes(dirs: &[PathBuf]) -> f64 {
    dirs.iter().map(|dir| stored_bytes(dir)).sum::<usize>() as f64 / dirs.len() as f64
}

/// Counts the pages that hold something, because segments are preallocated. Files that vanish meanwhile are left out.
fn stored_bytes(path: &Path) -> usize {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().map(|entry| stored_bytes(&entry.path())).sum();
    }
    let Ok(mut file) = File::open(path) else { return 0 };
    let mut buffer = vec![0; 1 << 20];
    let mut pages = 0;
    while let Ok(length @ 1..) = file.read(&mut buffer) {
        pages += buffer[..length].chunks(PAGE_BYTES).filter(|page| ![0; PAGE_BYTES].starts_with(page)).count();
    }
    pages * PAGE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_zeroes_are_not_stored_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let mut segment = vec![0; 9 * PAGE_BYTES + 1];
        segment[0] = 1;
        segment[5 * PAGE_BYTES - 1] = 1;
        std::fs::create_dir(dir.path().join("group")).unwrap();
        std::fs::write(dir.path().join("group/segment"), segment).unwrap();
        assert_eq!(stored_bytes(dir.path()), 2 * PAGE_BYTES);
    }
}
