//! Disks that fail, fill up and lie; and what is promised about order, waiting and fsyncs when they don't.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{Crash, NEVER, Step, Trial, entry, id};
use braid_env::disk::sim::{self, SimDisk, Survive};
use braid_env::time;
use braid_log::{Identity, Log, LogId, LogIndex, LogOptions, OpenError, ReadError, SegmentSeq, Term, Vote};

fn append(count: usize, len: usize) -> Step {
    Step::Append { count, len, new_term: false, wait: true }
}

fn vote(term: u64) -> Vote {
    Vote { term: Term(term), node: 1, committed: false }
}

fn range(indexes: Range<u64>) -> Range<LogIndex> {
    LogIndex(indexes.start)..LogIndex(indexes.end)
}

async fn refuses_everything(log: &Log) {
    let id = LogId { term: Term(99), index: log.next_index() };
    let why = log.failed().expect("a failed log says why");
    assert!(!why.is_empty());
    assert!(log.append(vec![entry(id, 1)], Box::new(|_| panic!("not enqueued, not called"))).is_err());
    assert!(log.save_vote(vote(99)).await.unwrap_err().to_string().contains(&why));
    assert!(log.save_committed(id).is_err());
    assert!(log.truncate_after(None).await.is_err());
    assert!(log.purge(id).await.is_err());
    assert!(log.wait_durable(id.index).await.is_err());
    assert!(matches!(log.read(range(0..1), 10).await, Err(ReadError::Stopped(_))));
    assert!(log.close().await.is_err());
}

#[test]
fn a_failed_fsync_ends_the_log_and_whoever_waits_learns_it_in_order() {
    let mut trial = Trial::new(1);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(2, 100)).await.unwrap();
        trial.disk.fail_next_fsync();
        let told = Arc::new(Mutex::new(Vec::new()));
        for i in 2..5 {
            let told = told.clone();
            let done = move |r: io::Result<()>| told.lock().unwrap().push((i, r.is_err()));
            log.append(vec![entry(id(1, i), 50)], Box::new(done)).unwrap();
        }
        assert!(log.save_vote(vote(2)).await.is_err());
        assert_eq!(*told.lock().unwrap(), [(2, true), (3, true), (4, true)]);
        assert_eq!(log.durable_index(), Some(LogIndex(1)));
        refuses_everything(&log).await;
    });
    for i in 2..5 {
        let mut state = trial.now().clone();
        state.entries.insert(LogIndex(i), (Term(1), 50));
        trial.states.push(state);
    }
    let mut state = trial.now().clone();
    state.vote = Some(vote(2));
    trial.states.push(state);
    trial.disk.restart(Survive::Random);
    assert!(trial.run_until(&[append(1, 10)], NEVER, Crash::Kill));
}

// 1. write, 2. fsync fails, the page cache keeps the bytes and calls them clean, 3. the process is started again and
// finds them: it must not build on them before it has written them itself.
#[test]
fn what_only_the_page_cache_holds_is_made_durable_before_it_is_believed() {
    let mut trial = Trial::new(2);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(1, 100)).await.unwrap();
        trial.disk.fail_next_fsync();
        trial.step(&log, &append(3, 1500)).await.unwrap_err();
    });
    trial.disk.kill_process();
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.verify(&log).await;
        assert_eq!(log.last_id().map(|id| id.index), Some(LogIndex(3)), "the page cache has them");
        trial.acked.store(trial.states.len() - 1, Ordering::SeqCst);
    });
    trial.disk.restart(Survive::Nothing);
    assert!(trial.run_until(&[], NEVER, Crash::Kill));
}

#[test]
fn every_fsync_of_a_run_may_fail() {
    let steps =
        || [append(3, 2000), Step::Vote, append(6, 2500), Step::Checkpoint, Step::Purge { keep: 2 }, append(4, 900)];
    let mut failed = 0;
    for n in 0..40 {
        for how in [Crash::Kill, Crash::Power(Survive::Nothing), Crash::Power(Survive::Random)] {
            let mut trial = Trial::new(n);
            trial.disk.fail_nth_fsync(n);
            let hit = trial.process(async |trial| {
                let Ok((log, _)) = trial.open().await else { return true };
                for step in steps() {
                    if trial.step(&log, &step).await.is_err() {
                        return true;
                    }
                }
                false
            });
            if !hit {
                continue; // The run has fewer fsyncs.
            }
            failed += 1;
            match how {
                Crash::Kill => trial.disk.kill_process(),
                Crash::Power(how) => trial.disk.restart(how),
            }
            assert!(trial.run_until(&[append(1, 5), Step::Vote], NEVER, Crash::Kill));
            trial.disk.restart(Survive::Nothing);
            assert!(trial.run_until(&[], NEVER, Crash::Kill));
        }
    }
    assert!(failed > 30, "{failed} runs failed");
}

#[test]
fn a_full_disk_ends_the_log_and_loses_nothing() {
    for room in (20_000..120_000).step_by(1700) {
        let mut trial = Trial::new(room);
        trial.process(async |trial| {
            trial.disk.set_capacity(Some(room));
            let (log, _) = trial.open().await.unwrap();
            let error = loop {
                if let Err(e) = trial.step(&log, &append(2, 1800)).await {
                    break e;
                }
            };
            assert!(log.failed().is_some(), "{error}");
            refuses_everything(&log).await;
        });
        trial.disk.set_capacity(None);
        trial.disk.restart(Survive::Random);
        assert!(trial.run_until(&[append(9, 3000)], NEVER, Crash::Kill));
        assert!(trial.run_until(&[], NEVER, Crash::Kill));
    }
}

// 1. torn: a bad frame A, a whole frame B behind it; 2. cut at A; 3. a frame as long as A is written in its place;
// 4. power cut: B must not follow it as if it belonged there.
#[test]
fn a_cut_tail_never_shows_again() {
    let segment = PathBuf::from(crate::support::DIR).join("segment-000000000001");
    for survive in [Survive::Everything, Survive::Nothing, Survive::Random] {
        let mut trial = Trial::new(4);
        trial.process(async |trial| {
            let (log, _) = trial.open().await.unwrap();
            trial.step(&log, &append(1, 64)).await.unwrap();
            for len in [512, 700, 800] {
                let more = Step::Append { count: 1, len, new_term: false, wait: false };
                trial.step(&log, &more).await.unwrap();
            }
            log.wait_durable(LogIndex(3)).await.unwrap();
        });
        // The second batch: a Mark, then the entries of 512, 700 and 800 bytes. As if its fsync had never returned.
        let bad = 4096 + (48 + 96) + 48 + 40;
        trial.disk.flip_bit(&segment, bad, 1);
        trial.disk.restart(Survive::Nothing);
        trial.acked.store(1, Ordering::SeqCst);
        trial.process(async |trial| {
            let (log, recovered) = trial.open().await.unwrap();
            let cut = recovered.cut.expect("the tail is torn");
            assert_eq!((cut.at, cut.survivors), (bad - 40, 2));
            trial.verify(&log).await;
            assert_eq!(trial.now().entries.len(), 1);
            // A Mark goes first now, so that this frame ends exactly where the bad one did.
            trial.step(&log, &append(1, 512 - 48)).await.unwrap();
        });
        trial.disk.restart(survive);
        trial.process(async |trial| {
            let (log, recovered) = trial.open().await.unwrap();
            assert_eq!(recovered.cut, None);
            trial.verify(&log).await;
            assert_eq!(trial.now().entries.len(), 2);
        });
    }
}

#[test]
fn appends_share_a_batch_and_a_vote_waits_for_them() {
    let mut trial = Trial::new(5);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        for index in 0..100 {
            log.append(vec![entry(id(1, index), 10)], Box::new(|r| r.unwrap())).unwrap();
        }
        assert_eq!(log.durable_index(), None);
        assert!(log.queued_bytes() >= 100 * 42 && log.has_room());
        assert_eq!(log.read(range(0..100), usize::MAX).await.unwrap().len(), 100, "readable before it is written");
        log.save_vote(vote(1)).await.unwrap();
        assert_eq!(log.durable_index(), Some(LogIndex(99)));
        assert_eq!(log.queued_bytes(), 0);
        let stats = log.stats();
        assert_eq!((stats.entries, stats.batches, stats.fsyncs), (100, 1, 1));
    });
}

#[test]
fn a_checkpoint_waits_for_the_entries_that_it_covers() {
    let mut trial = Trial::new(12);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        for index in 0..1_000 {
            log.append(vec![entry(id(1, index), 1_000)], Box::new(|r| r.unwrap())).unwrap();
        }
        let newest = log.segments().pop().unwrap();
        let last = log.id_at(newest.first_index.previous().unwrap()).unwrap();
        assert_eq!(log.durable_index(), None);
        log.write_checkpoint(newest.seq, last, crate::support::checkpoint_state(last)).await.unwrap();
        assert!(log.durable_index() >= Some(last.index), "{:?}", log.durable_index());
    });
}

#[test]
fn a_checkpoint_that_fails_leaves_no_file() {
    for fail in [SimDisk::fail_next_write, SimDisk::fail_next_rename] {
        let mut trial = Trial::new(12);
        trial.process(async |trial| {
            let (log, _) = trial.open().await.unwrap();
            for index in 0..100 {
                log.append(vec![entry(id(1, index), 1_000)], Box::new(|r| r.unwrap())).unwrap();
            }
            log.flush().await.unwrap();
            let newest = log.segments().pop().unwrap();
            let last = log.id_at(newest.first_index.previous().unwrap()).unwrap();
            let files = trial.disk.files();

            fail(&trial.disk);
            log.write_checkpoint(newest.seq, last, crate::support::checkpoint_state(last)).await.unwrap_err();
            assert_eq!(trial.disk.files(), files);
        });
    }
}

#[test]
fn committed_costs_no_fsync_and_is_clamped() {
    let mut trial = Trial::new(6);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(2, 10)).await.unwrap();
        let before = log.stats();
        log.save_committed(id(1, 1)).unwrap();
        while log.stats().batches == before.batches {
            tokio::task::yield_now().await;
        }
        assert_eq!(log.stats().fsyncs, before.fsyncs);
        // Ahead of the log, as a follower's may be: with the next batch.
        log.save_committed(id(1, 50)).unwrap();
        trial.step(&log, &Step::Vote).await.unwrap();
    });
    trial.disk.restart(Survive::Nothing);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        assert_eq!(log.committed(), Some(id(1, 1)));
    });
}

#[test]
fn a_truncation_lowers_what_is_durable_even_with_a_batch_in_flight() {
    let mut trial = Trial::new(7);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(10, 100)).await.unwrap();
        let more: Vec<_> = (10..20).map(|index| entry(id(1, index), 100)).collect();
        log.append(more, Box::new(|r| r.unwrap())).unwrap();
        tokio::task::yield_now().await; // The writer has taken the batch.
        let truncated = log.truncate_after(Some(LogIndex(4)));
        let mut truncated = std::pin::pin!(truncated);
        tokio::select! { biased; _ = &mut truncated => {}, () = std::future::ready(()) => {} }
        assert_eq!(log.last_id(), Some(id(1, 4)));
        let mut seen = log.durable_index();
        log.append(vec![entry(id(2, 5), 7)], Box::new(|_| ())).unwrap();
        while log.durable_index() != Some(LogIndex(5)) {
            assert_eq!(log.durable_index(), Some(LogIndex(4)), "after {seen:?}");
            seen = log.durable_index();
            tokio::task::yield_now().await;
        }
        truncated.await.unwrap();
        let left = log.read(range(0..100), usize::MAX).await.unwrap();
        assert_eq!(left.iter().map(|e| e.id().term.0).collect::<Vec<_>>(), [1, 1, 1, 1, 1, 2]);
    });
}

#[test]
fn a_truncation_ends_what_readers_share() {
    let mut trial = Trial::new(8);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let other = Step::Append { count: 30, len: 1, new_term: true, wait: true };
        let read = |from| Step::Read { from, len: 40, max_bytes: usize::MAX };
        for step in [append(40, 100), read(0), Step::Truncate { drop: 38 }, other] {
            trial.step(&log, &step).await.unwrap();
        }
        for from in 0..32 {
            trial.step(&log, &read(from)).await.unwrap();
        }
    });
}

#[test]
fn misuse_is_refused_and_changes_nothing() {
    let mut trial = Trial::new(8);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(12, 2000)).await.unwrap();
        trial.step(&log, &Step::Checkpoint).await.unwrap();
        let invalid = |r: io::Result<()>| assert_eq!(r.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        invalid(log.append(vec![entry(id(1, 13), 1)], Box::new(|_| panic!())));
        invalid(log.append(vec![entry(id(0, 12), 1)], Box::new(|_| panic!())));
        invalid(log.truncate_after(Some(LogIndex(0))).await);
        invalid(log.purge(id(7, 3)).await);
        invalid(log.write_checkpoint(SegmentSeq(1), id(1, 3), crate::support::checkpoint_state(id(1, 3))).await);
        assert!(log.install_checkpoint(id(1, 3), crate::support::checkpoint_state(id(1, 3))).await.is_err());
        trial.verify(&log).await;
        log.purge(id(1, 9)).await.unwrap();
        assert!(matches!(log.read(range(3..5), 10).await, Err(ReadError::Purged { first_index: LogIndex(10) })));

        assert!(matches!(trial.open().await, Err(OpenError::Locked { .. })));
        log.close().await.unwrap();
        let other = Identity { node: 3, ..crate::support::identity() };
        let wrong = Log::open(Path::new(crate::support::DIR), other, crate::support::options()).await;
        assert!(matches!(wrong, Err(OpenError::WrongIdentity { found, .. }) if found == crate::support::identity()));
    });
}

#[test]
fn a_read_of_rotten_bytes_says_where() {
    let mut trial = Trial::new(9);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(8, 1500)).await.unwrap();
        let path = PathBuf::from(crate::support::DIR).join("segment-000000000001");
        trial.disk.flip_on_next_read(&path, 4096 + 48 + 32 + 1000, 3);
        match log.read(range(0..1), 100).await {
            Err(ReadError::Damaged { file, byte, .. }) => assert_eq!((file, byte), (path, 4096 + 48)),
            other => panic!("{other:?}"),
        }
        assert_eq!(log.read(range(0..8), usize::MAX).await.unwrap().len(), 8, "and the next is right again");
    });
}

// A bit misread in the last batch looked like what a power cut tears, and three acknowledged records were cut off for good
// (simulator, seed 86000320 of d8466f5 and what it was before).
#[test]
fn a_bit_misread_at_the_end_cuts_nothing() {
    let mut trial = Trial::new(10);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(1, 1500)).await.unwrap();
    });
    trial.disk.restart(Survive::Nothing);
    let path = PathBuf::from(crate::support::DIR).join("segment-000000000001");
    // The first read only finds the end of the written bytes. The second one decodes the frames.
    for _ in 0..2 {
        trial.disk.flip_on_next_read(&path, 4096 + 48 + 32 + 1000, 3);
    }
    trial.process(async |trial| {
        let (log, recovered) = trial.open().await.unwrap();
        assert_eq!(recovered.cut, None);
        trial.verify(&log).await;
    });
}

// A follower got a snapshot and then entries, which a new leader truncated. The segment with the snapshot's checkpoint
// then held no entry, and a later purge or start removed both: the replica had lost its state.
#[test]
fn the_checkpoint_at_the_purge_point_stays_when_all_entries_after_it_are_truncated() {
    let mut trial = Trial::new(11);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        for step in [Step::Install { ahead: 5 }, append(3, 5_000), append(3, 5_000), Step::Truncate { drop: 6 }] {
            trial.step(&log, &step).await.unwrap();
        }
        assert!(log.segments().len() > 1);
        log.purge(log.purged().unwrap()).await.unwrap();
        trial.verify(&log).await;
        log.close().await.unwrap();
    });
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.verify(&log).await;
        assert_eq!(log.checkpoints().last().map(|it| it.last), log.purged());
    });
}

// A file that could not be removed once ended the replica.
#[test]
#[allow(clippy::disallowed_methods)] // the test meddles with the log's real files
fn a_file_that_cannot_be_removed_stays_until_the_next_purge() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (log, _) = Log::open(dir.path(), crate::support::identity(), crate::support::options()).await.unwrap();
        for index in 0..30 {
            log.append(vec![entry(id(1, index), 2_000)], Box::new(|r| r.unwrap())).unwrap();
            log.wait_durable(LogIndex(index)).await.unwrap();
        }
        let first = dir.path().join("segment-000000000001");
        std::fs::remove_file(&first).unwrap();
        std::fs::create_dir(&first).unwrap();
        std::fs::create_dir(dir.path().join("checkpoint-000000000001")).unwrap();
        log.purge(id(1, 10)).await.unwrap();
        assert!(first.is_dir() && log.segments()[0].seq > SegmentSeq(1));
        std::fs::remove_dir(&first).unwrap();
        std::fs::write(&first, "").unwrap();
        log.purge(id(1, 20)).await.unwrap();
        assert!(!first.exists());
        log.close().await.unwrap();
    });
}

#[test]
fn a_committed_id_waits_for_the_next_batch_but_not_for_ever() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let mark_delay = Duration::from_secs(60);
    let options = LogOptions { mark_delay, ..crate::support::options() };
    let _disk = sim::enter(&SimDisk::new(1));
    runtime.block_on(async {
        let (log, _) = Log::open(Path::new("/log"), crate::support::identity(), options).await.unwrap();
        for index in 0..3 {
            log.append(vec![entry(id(1, index), 10)], Box::new(|result| result.unwrap())).unwrap();
            log.wait_durable(LogIndex(index)).await.unwrap();
            log.save_committed(id(1, index)).unwrap();
            time::sleep(mark_delay / 2).await;
        }
        assert_eq!((log.stats().batches, log.stats().fsyncs), (3, 3));
        time::sleep(mark_delay).await;
        assert_eq!((log.stats().batches, log.stats().fsyncs), (4, 3));
    });
}

// The real disk: direct writes, payloads as the node writes them, over several segments.
#[test]
fn on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("group-7");
    let options = LogOptions { cache_bytes: 4 << 20, direct_io: true, ..LogOptions::default() };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let payload = bytes::Bytes::from(vec![7u8; 500 << 10]);
    let make = |index| braid_log::Entry::new(id(1, index), braid_log::EntryKind::Normal, payload.clone());
    runtime.block_on(async {
        let (log, _) = Log::open(&dir, crate::support::identity(), options.clone()).await.unwrap();
        log.save_vote(vote(1)).await.unwrap();
        for index in 0..300 {
            log.append(vec![make(index)], Box::new(|r| r.unwrap())).unwrap();
            if index % 8 == 7 {
                log.wait_durable(LogIndex(index)).await.unwrap();
            }
        }
        log.wait_durable(LogIndex(299)).await.unwrap();
        println!("{:?}", log.stats());
        let second = log.segments()[1].clone();
        let before = log.id_at(second.first_index.previous().unwrap()).unwrap();
        log.write_checkpoint(second.seq, before, bytes::Bytes::from_static(b"state")).await.unwrap();
        log.purge(before).await.unwrap();
        log.truncate_after(Some(LogIndex(290))).await.unwrap();
        log.close().await.unwrap();
    });
    runtime.block_on(async {
        let (log, recovered) = Log::open(&dir, crate::support::identity(), options).await.unwrap();
        println!("{recovered}");
        assert_eq!((log.vote(), log.last_id()), (Some(vote(1)), Some(id(1, 290))));
        let checkpoints = log.checkpoints();
        assert_eq!(checkpoints.len(), 1);
        assert_eq!(log.starts_segment(log.first_index()), Some(checkpoints[0].seq));
        let mut next = log.first_index();
        while next <= LogIndex(290) {
            for e in log.read(next..LogIndex(291), 3 << 20).await.unwrap() {
                assert_eq!(e, make(next.0));
                next = next.next();
            }
        }
        log.close().await.unwrap();
    });
}
