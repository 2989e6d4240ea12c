//! A full segment is checked in steps, and on the disk.

use std::path::Path;

use braid_env::disk::sim::Survive;
use braid_log::{Entry, Log, LogIndex, LogOptions, Need, ReadError, SegmentCheck, SegmentInfo};

use crate::support::{DIR, Trial, entry, id, identity};

const MIB: u64 = 1 << 20;
const ENTRY_BYTES: u64 = 100_000;

fn nth(index: u64) -> Entry {
    entry(id(1, index), ENTRY_BYTES as usize)
}

/// A log, and its full segment of almost 4 MiB.
async fn filled(dir: &Path) -> (Log, SegmentInfo) {
    let options = LogOptions { segment_bytes: 4 * MIB, ..LogOptions::default() };
    let (log, _) = Log::open(dir, identity(), options).await.unwrap();
    for index in 0..50 {
        log.append(vec![nth(index)], Box::new(drop)).unwrap();
        log.wait_durable(LogIndex(index)).await.unwrap();
        log.save_committed(id(1, index)).unwrap();
    }
    let full = log.segments().remove(0);
    assert!(full.sealed);
    (log, full)
}

/// The bytes of each remaining step.
async fn finish(log: &Log, mut check: SegmentCheck) -> Result<Vec<u64>, ReadError> {
    let mut steps = Vec::new();
    while let bytes @ 1.. = log.check_part(&mut check).await? {
        steps.push(bytes);
    }
    Ok(steps)
}

#[test]
fn small_steps_cover_the_whole_file() {
    Trial::new(1).process(async |_| {
        let (log, full) = filled(Path::new(DIR)).await;
        let steps = finish(&log, SegmentCheck::new(full.seq)).await.unwrap();
        assert_eq!(steps.iter().sum::<u64>(), full.bytes);
        assert!(steps.iter().all(|bytes| *bytes < MIB + 2 * ENTRY_BYTES), "{steps:?}");
    });
}

#[test]
fn a_corrupt_last_segment_that_was_sealed_opens_after_a_power_cut() {
    let mut trial = Trial::new(1);
    let last = trial.process(async |trial| {
        let (log, _) = filled(Path::new(DIR)).await;
        // No Mark is left to write after the seal.
        log.flush().await.unwrap();
        let last = log.segments().pop().unwrap().seq;
        trial.disk.flip_bit(format!("{DIR}/segment-{:012}", last.0), ENTRY_BYTES / 2, 0);
        log.seal(last).await.unwrap();
        last
    });
    trial.disk.restart(Survive::Nothing);
    trial.check_all = false;
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        assert_eq!(log.last_id(), Some(id(1, 49)));
        assert!(matches!(log.check(last).await, Err(ReadError::Damaged { .. })));
    });
}

#[test]
fn a_later_step_finds_damage_unless_it_was_repaired_meanwhile() {
    Trial::new(1).process(async |trial| {
        let (log, full) = filled(Path::new(DIR)).await;
        trial.disk.flip_bit(format!("{DIR}/segment-{:012}", full.seq.0), 3 * MIB, 0);
        let mut paused = SegmentCheck::new(full.seq);
        assert!(log.check_part(&mut paused).await.unwrap() > 0);
        let found = finish(&log, SegmentCheck::new(full.seq)).await;
        assert!(matches!(found, Err(ReadError::Damaged { byte, .. }) if 3 * MIB - byte < ENTRY_BYTES), "{found:?}");

        let mut repair = log.repair(full.seq).await.unwrap();
        while let Some(need) = repair.advance().await.unwrap() {
            if let Need::Entries(range) = need {
                repair.supply((range.start.0..range.end.0).map(nth).collect()).unwrap();
            }
        }
        finish(&log, paused).await.unwrap();
    });
}

/// A good copy in the page cache would hide what the disk has lost.
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods)] // only the real kernel has a page cache
#[tokio::test]
async fn a_check_neither_trusts_the_page_cache_nor_stays_in_it() {
    let count = |name: &str| -> u64 {
        let counters = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap_or(0)
    };
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (log, full) = filled(dir.path()).await;
    if count("write_bytes: ") < full.bytes {
        eprintln!("SKIPPED: the kernel counts no disk traffic for {}", dir.path().display());
        return;
    }
    let read_file = || std::fs::read(dir.path().join(format!("segment-{:012}", full.seq.0))).unwrap();
    read_file();
    let before = count("read_bytes: ");
    log.check(full.seq).await.unwrap();
    let checked = count("read_bytes: ");
    read_file();
    let from_disk = [checked - before, count("read_bytes: ") - checked];
    assert!(from_disk.iter().all(|bytes| *bytes > full.bytes / 2), "{from_disk:?} of {}", full.bytes);
}
