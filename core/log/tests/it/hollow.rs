//! A segment gives the space of useless bytes back: everything else in it stays as it was, whatever happens meanwhile.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{Crash, NEVER, State, Step, Trial, entry};
use braid_env::disk::sim::{self, Latency, Survive};
use braid_log::{Entry, EntryKind, Log, LogId, Need, ReadError, Refill, SegmentSeq, Unread};
use bytes::{Bytes, BytesMut};

/// Large entries between small ones, a truncation, and everything committed in the end.
fn script() -> Vec<Step> {
    let append = |count, len| Step::Append { count, len, new_term: false, wait: true };
    let mut steps = Vec::new();
    for _ in 0..6 {
        steps.extend([append(3, 9_000), append(2, 40), Step::Truncate { drop: 1 }, append(2, 9_500), Step::Committed]);
    }
    steps
}

fn trial(seed: u64) -> Trial {
    let mut trial = Trial { check_all: false, ..Trial::new(seed) };
    assert!(trial.run_until(&script(), NEVER, Crash::Power(Survive::Nothing)));
    trial
}

/// Most of each large entry with a command.
fn unread(state: &State) -> Unread {
    let large = state.entries.iter().filter(|(index, (_, len))| index.0 % 7 > 1 && *len > 8_000);
    large.map(|(index, (_, len))| (*index, vec![100..200, 300..len - 200])).collect()
}

/// The first segment with something to free.
fn full(log: &Log, unread: &Unread) -> SegmentSeq {
    let segments = log.segments();
    let has = |it: &&braid_log::SegmentInfo| {
        it.sealed && it.last_index.is_some_and(|last| unread.range(it.first_index..=last).next().is_some())
    };
    segments.iter().find(has).expect("a full segment with large entries").seq
}

/// All entries are what they were, except for the zeroes in the hollow ones. Returns how many are hollow.
async fn compare(log: &Log, state: &State, unread: &Unread) -> usize {
    let mut hollow = 0;
    for (&index, &(term, len)) in &state.entries {
        let found = log.read(index..index.next(), 1).await.unwrap().remove(0);
        let whole = entry(LogId { term, index }, len);
        if found.is_hollow() {
            let mut payload = BytesMut::from(whole.payload().clone());
            unread[&index].iter().for_each(|range| payload[range.clone()].fill(0));
            assert_eq!((found.id(), found.kind(), found.payload()), (whole.id(), EntryKind::Normal, &payload.freeze()));
            let mut wire = Entry::encode_wire(std::slice::from_ref(&found));
            assert_eq!(Entry::decode_wire(&mut wire), Ok(found));
            hollow += 1;
        } else {
            assert_eq!(found, whole);
        }
    }
    hollow
}

fn path_of(seq: SegmentSeq) -> PathBuf {
    Path::new(crate::support::DIR).join(format!("segment-{:012}", seq.0))
}

fn no_temporary_file(trial: &Trial) -> bool {
    trial.disk.files().iter().all(|it| it.extension().is_none_or(|it| it != "tmp"))
}

#[test]
fn only_useless_bytes_change_and_their_space_is_free() {
    let mut trial = trial(2);
    let mut hollow = 0;
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let unread = unread(trial.now());
        for before in log.segments() {
            let seq = before.seq;
            let freed = log.hollow(seq, &unread).await.unwrap();
            assert!(freed == 0 || log.is_committed(seq));
            let after = log.segments().into_iter().find(|it| it.seq == seq).unwrap();
            assert_eq!(
                (after.freed, after.first_index, after.last_index),
                (freed, before.first_index, before.last_index)
            );
            let found = compare(&log, trial.now(), &unread).await;
            assert!(freed >= 7_000 * (found - hollow) as u64, "{freed} bytes of {} entries", found - hollow);
            assert!(before.sealed || freed == 0);
            hollow = found;
            log.check(seq).await.unwrap();
            assert_eq!(log.hollow(seq, &unread).await.unwrap(), 0, "the second time frees nothing more");
            assert_eq!(log.segments().into_iter().find(|it| it.seq == seq).unwrap(), after);
        }
        assert!(hollow > 5 && no_temporary_file(trial), "{hollow}");
        log.close().await.unwrap();
    });
    trial.check_all = true;
    trial.process(async |trial| {
        let (log, recovered) = trial.open().await.expect("all of it is intact");
        assert_eq!(compare(&log, trial.now(), &unread(trial.now())).await, hollow, "{recovered}");
    });
}

#[test]
fn a_check_beside_a_compaction_finds_no_corruption() {
    for seed in 0..8 {
        let trial = trial(seed);
        let _disk = sim::enter(&trial.disk);
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(
            async {
                let ((log, _), unread) = (trial.open().await.unwrap(), unread(trial.now()));
                let [read, write, fsync] = [(); 3].map(|()| Duration::from_millis(1)..=Duration::from_millis(20));
                trial.disk.set_latency(Some(Latency { read, write, fsync, slow_per_mille: 0, slow_factor: 1 }));
                for seq in log.segments().into_iter().map(|segment| segment.seq) {
                    let checks = async {
                        for _ in 0..8 {
                            log.check(seq).await.unwrap();
                        }
                    };
                    tokio::join!(biased; log.hollow(seq, &unread), checks).0.unwrap();
                }
            },
        );
    }
}

#[test]
fn a_crash_leaves_the_old_file_or_the_new_one() {
    let (mut old, mut new) = (0, 0);
    for crash in Crash::ALL {
        for (n, seed) in (0..14).flat_map(|n| (0..4).map(move |seed| (n, seed))) {
            let mut trial = trial(n * 10 + seed);
            trial.process(async |trial| {
                let (log, _) = trial.open().await.unwrap();
                let unread = unread(trial.now());
                let seq = full(&log, &unread);
                let work = async { log.hollow(seq, &unread).await.is_ok() };
                crash.during(&trial.disk, trial.disk.ops() + n, work).await;
            });
            crash.end(&trial.disk);
            trial.check_all = seed % 2 == 0;
            trial.process(async |trial| {
                let (log, _) = trial.open().await.expect("a crash is not damage");
                assert!(no_temporary_file(trial));
                match compare(&log, trial.now(), &unread(trial.now())).await {
                    0 => old += 1,
                    _ => new += 1,
                }
            });
        }
    }
    println!("{old} times the old file, {new} times the new one");
    assert!(old > 30 && new > 30, "{old}, {new}");
}

#[test]
fn a_damaged_segment_is_repaired_first_also_with_hollow_entries_of_others() {
    // Another replica has freed what nobody reads.
    let (index, given) = trial(5).process(async |other| {
        let (log, _) = other.open().await.unwrap();
        let unread = unread(other.now());
        let seq = full(&log, &unread);
        let first = log.segments().iter().find(|it| it.seq == seq).unwrap().first_index;
        let (&index, _) = unread.range(first..).next().unwrap();
        assert!(log.hollow(seq, &unread).await.unwrap() > 0);
        (index, log.read(index..index.next(), 1).await.unwrap())
    });
    assert!(given[0].is_hollow());
    let mut trial = trial(4);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let unread = unread(trial.now());
        let seq = full(&log, &unread);
        let payload = entry(log.id_at(index).unwrap(), trial.now().entries[&index].1).payload().clone();
        let file = trial.disk.read_raw(path_of(seq));
        let at = file.windows(64).position(|it| *it == payload[4_000..4_064]).expect("the entry is in this file");
        trial.disk.flip_bit(path_of(seq), at as u64, 3);
        assert!(matches!(log.hollow(seq, &unread).await, Err(ReadError::Damaged { segment, .. }) if segment == seq));
        assert!(no_temporary_file(trial));

        let mut repair = log.repair(seq).await.unwrap();
        while let Some(need) = repair.advance().await.unwrap() {
            if let Need::Entries(range) = need {
                assert_eq!(range, index..index.next());
                let other = Entry::new(given[0].id(), EntryKind::Normal, Bytes::from(vec![1; payload.len()]));
                repair.supply(vec![other]).unwrap_err();
                repair.supply(given.clone()).unwrap();
            }
        }
        log.check(seq).await.unwrap();
        assert_eq!(compare(&log, trial.now(), &unread).await, 1);
        assert!(log.hollow(seq, &unread).await.unwrap() > 0);

        // Now this segment has a gap. An entry in it is lost, and the other replica has more of it or as much.
        for given in [Entry::new(given[0].id(), EntryKind::Normal, payload.clone()), given[0].clone()] {
            let file = trial.disk.read_raw(path_of(seq));
            let at = file.windows(64).position(|it| *it == payload[20..84]).expect("the entry is in this file");
            trial.disk.flip_bit(path_of(seq), at as u64, 3);
            let mut repair = log.repair(seq).await.unwrap();
            while let Some(need) = repair.advance().await.unwrap() {
                if let Need::Entries(_) = need {
                    repair.supply(vec![given.clone()]).unwrap();
                }
            }
            log.check(seq).await.unwrap();
            assert_eq!(log.read(index..index.next(), 1).await.unwrap(), [given]);
            compare(&log, trial.now(), &unread).await;
        }
        log.close().await.unwrap();
        drop(log);
        trial.check_all = true;
        let (log, _) = trial.open().await.unwrap();
        compare(&log, trial.now(), &unread).await;
    });
}

#[test]
fn a_refill_brings_the_bytes_back_also_in_the_last_segment() {
    async fn payloads(log: &Log) -> Vec<Bytes> {
        let entries = log.read_shared(log.first_index()..log.next_index(), usize::MAX).await.unwrap();
        entries.iter().map(|entry| entry.payload().clone()).collect()
    }
    let mut trial = trial(3);
    let original = trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let original = payloads(&log).await;
        let unread = unread(trial.now());
        let mut refill = Refill::new();
        for (index, ranges) in &unread {
            let payload = &original[index.0 as usize];
            let mut parts: Vec<_> = ranges.iter().map(|range| (range.start, payload.slice(range.clone()))).collect();
            parts.push((0, Bytes::from_static(b"overwrites no stored byte")));
            refill.insert(*index, parts);
        }
        let segments: Vec<_> = log.segments().iter().map(|segment| segment.seq).collect();
        let last = segments[segments.len() - 1];
        assert!(!log.refill(last, &refill).await.unwrap());
        log.seal(last).await.unwrap();
        for segment in &segments {
            log.hollow(*segment, &unread).await.unwrap();
        }
        assert!(payloads(&log).await != original);
        for segment in &segments {
            assert!(log.refill(*segment, &refill).await.unwrap());
        }
        assert!(payloads(&log).await == original);
        log.close().await.unwrap();
        original
    });
    trial.check_all = true;
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        assert!(payloads(&log).await == original);
    });
}
