//! The index in RocksDB: conformance, stalls, crashes and corruption.

use super::super::conformance::{self, entry, shard};
use super::*;

const GROUP: GroupId = GroupId(3);

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn open(path: &Path) -> (RocksIndex, Opened) {
    runtime().block_on(RocksIndex::open(path)).unwrap()
}

#[test]
fn conforms() {
    let dir = tempfile::tempdir().unwrap();
    let mut n = 0;
    conformance::all(|| {
        n += 1;
        Box::new(open(&dir.path().join(n.to_string())).0)
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_of_the_only_worker_thread_run_during_long_calls() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = RocksIndex::open(&dir.path().join("index")).await.unwrap();
    let apply = tokio::spawn(async move {
        let (beat, heard) = std::sync::mpsc::channel();
        tokio::spawn(async move { beat.send(()) });
        let bound = std::time::Duration::from_secs(30);
        index.as_writer(GROUP, || heard.recv_timeout(bound).map_err(|error| IndexError::Storage(error.to_string())))
    });
    assert_eq!(apply.await.unwrap(), Ok(()));
}

#[test]
fn a_write_stall_holds_up_neither_staging_nor_readers() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = open(&dir.path().join("index"));
    let entries: Vec<_> = (0..400).map(|n| entry(shard(1), n, 1, n, n)).collect();
    // Two files stop all writes, and are too few for a compaction.
    index.flush(GROUP, LogIndex(0)).unwrap();
    let stop_at = |files| index.db.set_options(&[("level0_stop_writes_trigger", files)]).unwrap();
    stop_at("2");
    index.stage(GROUP, &entries).unwrap();
    assert_eq!(index.spill(GROUP, Wait::Never), Err(IndexError::WouldBlock));
    assert!(!index.is_stuck());
    std::thread::scope(|threads| {
        threads.spawn(|| index.spill(GROUP, Wait::ForDisk).unwrap());
        let found = index.scan_with(GROUP, shard(1), Offset::ZERO, 400, Wait::Never);
        stop_at("36");
        assert_eq!(found.unwrap(), entries);
    });
    assert_eq!(index.tail(GROUP, shard(1), Offset::ZERO), []);
    assert_eq!(index.scan(GROUP, shard(1), Offset::ZERO, 400), Ok(entries));
}

#[test]
fn only_a_read_that_may_wait_goes_to_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = open(&dir.path().join("index"));
    let entries: Vec<_> = (0..5_000).map(|n| entry(shard(1), n, 1, n, n)).collect();
    index.put(GROUP, &entries).unwrap();
    index.flush(GROUP, LogIndex(1)).unwrap();
    let from_memory = || index.scan_with(GROUP, shard(1), Offset::ZERO, 5_000, Wait::Never);
    assert_eq!(from_memory(), Err(IndexError::WouldBlock));
    assert_eq!(index.seek_time(GROUP, shard(1), 3_210), Ok(Some(entries[3_210])));
    assert_eq!(from_memory(), Err(IndexError::WouldBlock), "only some blocks are cached");
    assert_eq!(index.scan(GROUP, shard(1), Offset::ZERO, 5_000).unwrap(), entries);
    assert_eq!(from_memory(), Ok(entries));
}

#[test]
fn a_scan_that_leaves_the_cache_visits_each_row_once() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = open(&dir.path().join("index"));
    let keys: Vec<Vec<u8>> = (0..200).map(|n| vec![n]).collect();
    let entries = keys.iter().map(|key| (key.clone(), Some(vec![0; 1_000]))).collect();
    index.update_rows(GROUP, IndexUpdate { cleared: Vec::new(), entries }).unwrap();
    index.flush(GROUP, LogIndex(1)).unwrap();
    for end in [50, 200] {
        let mut visited = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            visited.push(key.to_vec());
            std::ops::ControlFlow::Continue(())
        };
        index.scan_rows(GROUP, &[0][..]..&[end][..], false, &mut visit).unwrap();
        assert_eq!(visited, keys[..usize::from(end)]);
    }
}

#[test]
fn many_shards_are_truncated_with_one_write() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = open(&dir.path().join("index"));
    let entries = |id| Vec::from_iter((0..3).map(|n| entry(shard(id), n * 5, 5, n, n)));
    (0..200).for_each(|id| index.put(GROUP, &entries(id)).unwrap());
    index.flush(GROUP, LogIndex(2)).unwrap();
    let writes = || -> u32 {
        let stats = index.db.property_value("rocksdb.dbstats").unwrap().unwrap();
        stats.split_once("Cumulative writes: ").unwrap().1.split(' ').next().unwrap().parse().unwrap()
    };
    // Every fourth shard keeps all of its entries, and is not named.
    let kept = || (0..200).zip((0..=3_usize).cycle());
    let cuts = kept().filter(|(_, count)| *count < 3).map(|(id, count)| (shard(id), entries(id)[count].first));
    let before = writes();
    index.truncate_shards(GROUP, &Vec::from_iter(cuts)).unwrap();
    assert_eq!(writes(), before + 1);
    for (id, count) in kept() {
        assert_eq!(index.scan(GROUP, shard(id), Offset::ZERO, 10).unwrap(), entries(id)[..count]);
    }
}

#[test]
fn a_long_tail_becomes_whole_packs_and_every_entry_is_found_throughout() {
    let dir = tempfile::tempdir().unwrap();
    let (index, _) = open(&dir.path().join("index"));
    let entries: Vec<_> = (0..400).map(|n| entry(shard(1), n * 5, 5, n, n)).collect();
    for end in (10..=entries.len()).step_by(10) {
        index.put(GROUP, &entries[end - 10..end]).unwrap();
        assert!(index.tail(GROUP, shard(1), Offset::ZERO).len() < TAIL_PACKS_MAX * PACK_ENTRIES);
        for from in (0..end).step_by(9) {
            let within = entries[from].first.advance(2);
            assert_eq!(index.scan(GROUP, shard(1), within, 400).unwrap(), entries[from..end]);
            assert_eq!(index.seek(GROUP, shard(1), within), Ok(Some(entries[from])));
            assert_eq!(index.seek_time(GROUP, shard(1), from as u64), Ok(Some(entries[from])));
        }
    }
}

#[test]
fn a_flushed_mark_and_what_came_before_it_survive_without_a_clean_close() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let (index, opened) = open(&path);
    assert_eq!(opened, Opened::Created);
    // Some entries are in packs, some are not.
    let entries: Vec<_> = (0..100).map(|n| entry(shard(1), n * 5, 5, n, n)).collect();
    entries[..50].chunks(7).for_each(|some| index.put(GROUP, some).unwrap());
    index.flush(GROUP, LogIndex(49)).unwrap();
    entries[50..].chunks(7).for_each(|some| index.put(GROUP, some).unwrap());
    assert_eq!(index.scan(GROUP, shard(1), Offset(0), 100), Ok(entries.clone()));
    // For RocksDB, this is a crash: a copy of the files while the database is open.
    let copy = dir.path().join("copy");
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(&path).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    let (again, opened) = open(&copy);
    assert_eq!(opened, Opened::Existing);
    assert_eq!(again.mark(GROUP), Ok(Some(LogIndex(49))));
    assert_eq!(again.scan(GROUP, shard(1), Offset(0), 100), Ok(entries[..50].to_vec()));
    // The log is applied again from a point before the mark.
    again.truncate_from(GROUP, shard(1), entries[30].first).unwrap();
    again.put(GROUP, &entries[30..]).unwrap();
    assert_eq!(again.scan(GROUP, shard(1), Offset(0), 100), Ok(entries.clone()));
    assert_eq!(again.seek_time(GROUP, shard(1), 77), Ok(Some(entries[77])));
}

#[test]
fn an_unusable_database_is_replaced_by_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["garbage", "no manifest", "no tables", "empty", "noted"] {
        let path = dir.path().join(name);
        let (index, _) = open(&path);
        index.put(GROUP, &[entry(shard(1), 0, 5, 1, 10)]).unwrap();
        index.flush(GROUP, LogIndex(1)).unwrap();
        drop(index);
        let files = std::fs::read_dir(&path).unwrap().map(|file| file.unwrap().path());
        let remove = |which: &str| {
            let named = |file: &PathBuf| file.file_name().unwrap().to_str().unwrap().contains(which);
            files.filter(named).for_each(|file| std::fs::remove_file(file).unwrap());
        };
        match name {
            "garbage" => std::fs::write(path.join("CURRENT"), b"nonsense").unwrap(),
            "no manifest" => remove("MANIFEST"),
            "no tables" => remove(".sst"),
            "empty" => remove(""),
            _ => std::fs::write(damaged_marker(&path), b"").unwrap(),
        }
        let (index, opened) = open(&path);
        assert!(matches!(opened, Opened::Replaced { .. }), "{name}: {opened:?}");
        assert_eq!(index.mark(GROUP), Ok(None));
        assert_eq!(index.seek(GROUP, shard(1), Offset(4)), Ok(None));
        drop(index);
        assert_eq!(open(&path).1, Opened::Existing, "{name}: replaced once only");
    }
}

/// Its replicas once tried again for two minutes, in vain.
#[test]
fn a_database_that_cannot_be_written_says_so_and_can_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let (index, _) = open(&path);
    let entries = [entry(shard(1), 0, 5, 1, 10), entry(shard(1), 5, 5, 2, 20)];
    index.put(GROUP, &entries[..1]).unwrap();
    index.flush(GROUP, LogIndex(1)).unwrap();
    // Directories take the names of the files that RocksDB makes next.
    let obstacles: Vec<PathBuf> = (1..200).map(|n| path.join(format!("{n:06}.sst"))).collect();
    let obstacles: Vec<&PathBuf> = obstacles.iter().filter(|it| std::fs::create_dir(it).is_ok()).collect();
    index.put(GROUP, &entries[1..]).unwrap();
    assert!(!index.is_stuck());
    index.flush(GROUP, LogIndex(2)).unwrap_err();
    assert!(index.is_stuck());
    assert!(index.flush(GROUP, LogIndex(2)).is_err(), "once stuck, always stuck");
    drop(index);
    obstacles.iter().for_each(|it| std::fs::remove_dir(it).unwrap());
    let (index, opened) = open(&path);
    assert_eq!((opened, index.mark(GROUP)), (Opened::Existing, Ok(Some(LogIndex(1)))));
    assert_eq!(index.scan(GROUP, shard(1), Offset(0), 9), Ok(entries[..1].to_vec()));
    index.put(GROUP, &entries[1..]).unwrap();
    index.flush(GROUP, LogIndex(2)).unwrap();
}

#[test]
fn a_database_that_someone_has_open_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let (index, _) = open(&path);
    index.flush(GROUP, LogIndex(1)).unwrap();
    let second = runtime().block_on(RocksIndex::open(&path));
    assert!(matches!(second.err(), Some(IndexError::Storage(_))));
    drop(index);
    let (index, opened) = open(&path);
    assert_eq!((opened, index.mark(GROUP)), (Opened::Existing, Ok(Some(LogIndex(1)))));
}

#[test]
fn a_flipped_bit_is_an_error_and_the_next_start_begins_anew() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let (index, _) = open(&path);
    let entries: Vec<_> = (0..5000).map(|n| entry(shard(1), n, 1, n, n)).collect();
    index.put(GROUP, &entries).unwrap();
    index.flush(GROUP, LogIndex(1)).unwrap();
    drop(index);
    for file in std::fs::read_dir(&path).unwrap().map(Result::unwrap) {
        if file.path().extension().is_some_and(|e| e == "sst") {
            let mut bytes = std::fs::read(file.path()).unwrap();
            if bytes.len() > 10_000 {
                bytes[5_000] ^= 1;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }
    }
    runtime().block_on(async {
        let (index, opened) = RocksIndex::open(&path).await.unwrap();
        assert_eq!(opened, Opened::Existing, "RocksDB checks a block when it reads it");
        let read = index.scan(GROUP, shard(1), Offset(0), 10_000);
        assert!(matches!(read, Err(IndexError::Damaged(_))), "{read:?}");
        drop(index);
        let noted = async {
            while !disk::exists(damaged_marker(&path)).await.unwrap() {
                braid_env::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        };
        braid_env::time::timeout(std::time::Duration::from_secs(30), noted).await.expect("damage is noted");
    });
    assert!(matches!(open(&path).1, Opened::Replaced { .. }));
}
