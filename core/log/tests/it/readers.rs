//! What readers cost that catch up together. The only test of this program, because it counts the whole process's reads.

use std::path::Path;
use std::sync::Arc;

use crate::support::{Trial, entry, id};
use braid_env::disk::counters;
use braid_env::task;
use braid_log::{Entry, Log, LogIndex, LogOptions};

const READERS: usize = 30;

/// A quarter of the log.
const CACHE_BYTES: usize = 1 << 20;

async fn open() -> Log {
    let options = LogOptions { segment_bytes: 1 << 20, cache_bytes: CACHE_BYTES, ..crate::support::options() };
    Log::open(Path::new(crate::support::DIR), crate::support::identity(), options).await.unwrap().0
}

/// Reads all entries from `start` on. Returns the number of bytes.
async fn read_all(log: Log, written: Arc<Vec<Entry>>, start: usize) -> u64 {
    let (mut next, mut bytes) = (start, 0);
    while next < written.len() {
        let range = LogIndex(next as u64)..LogIndex(written.len() as u64);
        for found in log.read_shared(range, 2_000_000).await.unwrap() {
            assert_eq!(found, written[next]);
            next += 1;
            bytes += found.wire_len() as u64;
        }
    }
    bytes
}

/// Readers at the same place in the log cost what one of them costs.
#[test]
fn readers_that_move_together_read_each_entry_from_disk_once() {
    let written: Vec<_> = (0..400).map(|index| entry(id(1, index), 10_000)).collect();
    let written = Arc::new(written);
    let mut trial = Trial::new(1);
    trial.process(async |_| {
        let log = open().await;
        log.append(written.to_vec(), Box::new(|_| ())).unwrap();
        log.close().await.unwrap();
    });
    for places in [vec![0], vec![0, written.len() / 2]] {
        trial.process(async |_| {
            let log = open().await;
            let before = counters().bytes_read;
            let readers = places.iter().flat_map(|start| std::iter::repeat_n(*start, READERS));
            let read = |start| task::spawn(read_all(log.clone(), written.clone(), start));
            let readers: Vec<_> = readers.map(read).collect();
            let mut given = 0;
            for reader in readers {
                given += reader.await.unwrap();
            }
            let read = counters().bytes_read - before;
            println!("{read} bytes read, {given} given to {READERS} readers at each of {places:?}");
            assert!(read < given / READERS as u64 * 11 / 10, "{read} bytes read");
            log.close().await.unwrap();
        });
    }
}
