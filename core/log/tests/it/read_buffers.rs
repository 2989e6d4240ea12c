//! Many readers catch up together, through the buffers of reading ahead.

use std::path::Path;
use std::time::Duration;

use braid_env::disk::counters;
use braid_env::disk::sim::{self, SimDisk};
use braid_env::time::sleep;
use braid_log::{Entry, EntryKind, Log, LogOptions, Need, ReadAheadMemory};
use bytes::Bytes;

use crate::support::{DIR, id, identity, options};

const MIB: u64 = 1 << 20;
const READERS: u32 = 8;
/// Odd, so that parts lie across the borders of blocks.
const PART_BYTES: u32 = 60_001;
const ENTRIES: usize = 200;
const ENTRIES_PER_READ: usize = 5;

struct Backlog {
    log: Log,
    written: Vec<Entry>,
    memory: ReadAheadMemory,
}

impl Backlog {
    async fn new(dir: &Path, memory_bytes: u64) -> Backlog {
        let memory = ReadAheadMemory::new(memory_bytes);
        let options = LogOptions { segment_bytes: 15 * MIB, read_ahead: memory.clone(), ..options() };
        let bytes = Bytes::from_iter((0..=READERS * PART_BYTES).flat_map(u32::to_le_bytes));
        let payload = |nth: usize| bytes.slice(nth..nth + (READERS * PART_BYTES) as usize);
        let written =
            Vec::from_iter((0..ENTRIES).map(|nth| Entry::new(id(1, nth as u64), EntryKind::Normal, payload(nth))));
        let log = Log::open(dir, identity(), options.clone()).await.unwrap().0;
        log.append(written.clone(), Box::new(|_| ())).unwrap();
        log.close().await.unwrap();
        Backlog { log: Log::open(dir, identity(), options).await.unwrap().0, written, memory }
    }

    /// The readers take turns. Returns the most memory that was held.
    async fn read_all(&self) -> u64 {
        let mut peak = 0;
        for entries in self.written.chunks(ENTRIES_PER_READ) {
            for reader in 0..READERS {
                self.read(reader, entries).await;
                peak = peak.max(self.memory.held());
            }
        }
        peak
    }

    async fn read(&self, reader: u32, mut entries: &[Entry]) {
        let part = reader * PART_BYTES..(reader + 1) * PART_BYTES;
        while !entries.is_empty() {
            let wanted = Vec::from_iter(entries.iter().map(|entry| (entry.id().index, part.clone())));
            let read = self.log.read_parts(reader.into(), &wanted, |part| Some(part.clone()), usize::MAX).await;
            assert!(!read.is_empty());
            for (entry, bytes) in entries.iter().zip(&read) {
                assert!(*bytes == entry.payload()[part.start as usize..part.end as usize], "{:?}", entry.id());
            }
            entries = &entries[read.len()..];
        }
    }
}

#[tokio::test(start_paused = true)]
async fn passed_and_idle_blocks_are_freed_and_a_second_pass_is_left_to_the_page_cache() {
    let _disk = sim::enter(&SimDisk::new(1));
    let backlog = Backlog::new(Path::new(DIR), 256 * MIB).await;
    let before = counters();
    let peak = backlog.read_all().await;
    assert!((16 * MIB..48 * MIB).contains(&peak), "{peak} bytes");
    let (parts, after) = (ENTRIES as u64 * u64::from(READERS), counters());
    assert!(after.reads - before.reads < parts / 5, "{before:?}, then {after:?}");
    assert!(
        after.bytes_read - before.bytes_read < parts * u64::from(PART_BYTES) * 11 / 10,
        "{before:?}, then {after:?}"
    );
    sleep(Duration::from_secs(11)).await;
    assert_eq!(backlog.memory.held(), 0);
    assert_eq!(backlog.read_all().await, 0);
}

#[tokio::test]
async fn a_real_file_gives_the_same_parts_with_too_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(Backlog::new(dir.path(), 7 * MIB).await.read_all().await, 6 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_repair_drops_the_blocks_of_the_corrupt_file() {
    let disk = SimDisk::new(1);
    let _disk = sim::enter(&disk);
    let backlog = Backlog::new(Path::new(DIR), 256 * MIB).await;
    backlog.log.save_committed(backlog.written[ENTRIES - 1].id()).unwrap();
    let seq = backlog.log.segments()[0].seq;
    let path = Path::new(DIR).join(format!("segment-{:012}", seq.0));
    let mut bytes = disk.read_raw(&path);
    bytes[10 * MIB as usize] ^= 1;
    disk.write_raw(&path, bytes);
    for reader in 0..READERS {
        backlog.read(reader, &backlog.written[..ENTRIES_PER_READ]).await;
    }
    sleep(Duration::from_secs(1)).await;
    let (held, mut repair) = (backlog.memory.held(), backlog.log.repair(seq).await.unwrap());
    while let Some(need) = repair.advance().await.unwrap() {
        if let Need::Entries(range) = need {
            repair.supply(backlog.written[range.start.0 as usize..range.end.0 as usize].to_vec()).unwrap();
        }
    }
    assert!(backlog.memory.held() < held);
    backlog.read_all().await;
}
