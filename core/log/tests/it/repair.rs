//! A full segment whose file is damaged gets a new one: what was written before, byte for byte, or none at all.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::support::{Crash, NEVER, State, Step, Trial, entry, id};
use braid_env::disk::sim::{SimDisk, Survive};
use braid_log::{Entry, Log, LogId, LogIndex, Need, ReadError, RepairError, SegmentSeq, Term};
use proptest::prelude::*;

const fn append(count: usize, len: usize) -> Step {
    Step::Append { count, len, new_term: false, wait: true }
}

/// Several segments with votes, truncations inside a segment and across two, and everything committed in the end.
fn script() -> Vec<Step> {
    let mut steps = vec![Step::Vote];
    for round in 0..8 {
        steps.extend([append(3, 300 + 100 * round), Step::Committed, append(2, 2500), Step::Vote, append(2, 40)]);
        if round % 3 == 1 {
            steps.push(Step::Truncate { drop: 1 + round as u64 });
        }
    }
    steps.extend([append(1, 10), Step::Committed]);
    steps
}

/// A closed log on a disk, which each test copies.
struct Model {
    states: Vec<State>,
    files: Vec<(PathBuf, Vec<u8>)>,
    full: Vec<SegmentSeq>,
}

impl Model {
    fn new(script: &[Step]) -> Model {
        let mut trial = Trial::new(1);
        assert!(trial.run_until(script, NEVER, Crash::Power(Survive::Nothing)));
        let files = trial.disk.files().into_iter().filter(|it| it.file_name().is_some_and(|name| name != "lock"));
        let files = files.map(|it| (it.clone(), trial.disk.read_raw(&it))).collect();
        let full = trial.process(async |trial| {
            let (log, _) = trial.open().await.unwrap();
            log.segments().iter().filter(|it| it.sealed).map(|it| it.seq).collect::<Vec<_>>()
        });
        assert!(full.len() >= 3, "{full:?}");
        Model { states: trial.states, files, full }
    }

    fn copy(&self, seed: u64) -> Trial {
        let trial = Trial { states: self.states.clone(), ..Trial::new(seed) };
        self.files.iter().for_each(|(path, bytes)| trial.disk.write_raw(path, bytes.clone()));
        trial
    }

    fn file(&self, seq: SegmentSeq) -> &[u8] {
        &self.files.iter().find(|(path, _)| *path == path_of(seq)).expect("a segment's file").1
    }
}

fn path_of(seq: SegmentSeq) -> PathBuf {
    Path::new(crate::support::DIR).join(format!("segment-{:012}", seq.0))
}

/// What another replica answers: a few entries at a time.
fn of_another(state: &State, range: &Range<LogIndex>) -> Vec<Entry> {
    let entries = state.entries.range(range.clone()).take(2);
    entries.map(|(&index, &(term, len))| entry(LogId { term, index }, len)).collect()
}

async fn repair(log: &Log, seq: SegmentSeq, state: &State) -> Result<(), RepairError> {
    let mut repair = log.repair(seq).await?;
    let repaired = async {
        while let Some(need) = repair.advance().await? {
            if let Need::Entries(range) = need {
                repair.supply(of_another(state, &range))?;
            }
        }
        Ok(())
    };
    let repaired = repaired.await;
    if repaired.is_err() {
        repair.abandon().await;
    }
    repaired
}

fn temporary(disk: &SimDisk) -> Vec<PathBuf> {
    disk.files().into_iter().filter(|it| it.extension().is_some_and(|it| it == "tmp")).collect()
}

/// The log is whole, in memory and for a start that reads everything.
async fn is_whole(trial: &mut Trial, log: Log) {
    assert_eq!(&State::of(&log, 4000).await, trial.now());
    log.close().await.unwrap();
    drop(log);
    trial.check_all = true;
    let (log, recovered) = trial.open().await.expect("all of it is intact");
    assert_eq!(&State::of(&log, 4000).await, trial.now(), "{recovered}");
    log.close().await.unwrap();
}

#[test]
fn every_flipped_bit_of_a_full_segment_is_found_and_repaired() {
    let model = Model::new(&script());
    let (mut same, mut equal, mut lost, mut harmless) = (0, 0, 0, 0);
    for &seq in &model.full {
        let good = model.file(seq);
        for byte in (0..good.len()).filter(|it| *it < 180 || it % 13 == 0 || *it + 200 > good.len()) {
            let mut trial = model.copy(byte as u64);
            trial.process(async |trial| {
                let (log, _) = trial.open().await.unwrap();
                trial.disk.flip_bit(path_of(seq), byte as u64, (byte % 8) as u8);
                let found = match log.check(seq).await {
                    Ok(()) => {
                        harmless += 1;
                        return;
                    }
                    Err(ReadError::Damaged { segment, byte, .. }) => (segment, byte),
                    Err(e) => panic!("{e}"),
                };
                assert!(found.0 == seq && found.1 <= byte as u64, "byte {byte}: {found:?}");
                match repair(&log, seq, trial.now()).await {
                    Ok(()) if trial.disk.read_raw(path_of(seq)) == good => same += 1,
                    Ok(()) => equal += 1,
                    Err(RepairError::Lost { .. }) => {
                        lost += 1;
                        return;
                    }
                    Err(e) => panic!("byte {byte} of segment {seq}: {e}"),
                }
                assert_eq!(temporary(&trial.disk), [] as [PathBuf; 0]);
                log.check(seq).await.unwrap();
                is_whole(trial, log).await;
            });
        }
    }
    // Equal: a Mark that claims less, or an entry that was truncated. Lost: the header of a truncation, or of such an
    // entry. Harmless: bytes that no frame uses.
    println!("{same} the same, {equal} equal, {lost} lost, {harmless} harmless");
    assert!(same > 5 * equal && same > 100 * lost, "{same}, {equal}, {lost}");
}

/// The payloads of two entries in the first segment.
const IN_ENTRIES: [u64; 2] = [4_300, 6_500];

/// The model with flipped bits in its first segment.
fn damaged(model: &Model, seed: u64, bytes: &[u64]) -> Trial {
    let trial = model.copy(seed);
    bytes.iter().for_each(|byte| trial.disk.flip_bit(path_of(model.full[0]), *byte, 3));
    Trial { check_all: false, ..trial }
}

#[test]
fn a_crash_at_any_operation_of_a_repair_leaves_the_old_file_or_the_new_one() {
    let model = Model::new(&script());
    let seq = model.full[0];
    let (mut old, mut new, mut finished) = (0, 0, 0);
    for crash in Crash::ALL {
        for (n, seed) in (0..12).flat_map(|n| (0..6).map(move |seed| (n, seed))) {
            let mut trial = damaged(&model, n * 10 + seed, &IN_ENTRIES);
            finished += u32::from(repair_until(&mut trial, seq, n, crash));
            let file = trial.disk.read_raw(path_of(seq));
            if file == model.file(seq) {
                new += 1
            } else {
                old += 1
            }
            trial.process(async |trial| {
                let (log, _) = trial.open().await.expect("a crash is not damage");
                assert_eq!(temporary(&trial.disk), [] as [PathBuf; 0]);
                assert_eq!(log.check(seq).await.is_ok(), file == model.file(seq), "nothing in between");
                repair(&log, seq, trial.now()).await.unwrap();
                log.close().await.unwrap();
            });
            trial.disk.restart(Survive::Nothing);
            trial.process(async |trial| {
                let (log, _) = trial.open().await.unwrap();
                is_whole(trial, log).await;
            });
        }
    }
    println!("{old} times the old file, {new} times the new one; {finished} repairs finished");
    assert!(old > 50 && new > 50 && finished > 50);
}

/// Repairs a segment until disk operation `n` from the start of the repair on. Returns whether it was repaired before.
fn repair_until(trial: &mut Trial, seq: SegmentSeq, n: u64, crash: Crash) -> bool {
    let finished = trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let disk = &trial.disk;
        let repaired = async {
            let repaired = repair(&log, seq, trial.now()).await;
            assert!(repaired.is_ok() || !disk.is_powered(), "{repaired:?}");
            repaired.is_ok()
        };
        crash.during(disk, disk.ops() + n, repaired).await
    });
    crash.end(&trial.disk);
    finished
}

#[test]
fn only_the_entry_that_was_lost_is_taken() {
    let model = Model::new(&script());
    let seq = model.full[0];
    let mut trial = damaged(&model, 3, &IN_ENTRIES);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        let mut repair = log.repair(seq).await.unwrap();
        while let Some(need) = repair.advance().await.unwrap() {
            let Need::Entries(range) = need else { continue };
            let right = of_another(trial.now(), &range).remove(0);
            let (id, len) = (right.id(), right.payload().len());
            let other_term = LogId { term: Term(id.term.0 + 1), ..id };
            let other_index = LogId { index: id.index.next(), ..id };
            let other_bytes = entry(other_term, len).with_id(id);
            for wrong in
                [entry(other_term, len), right.clone().with_id(other_term), entry(other_index, len), other_bytes]
            {
                let refused = repair.supply(vec![wrong]).unwrap_err();
                assert!(matches!(refused, RepairError::WrongEntry { lost, .. } if lost == range.start), "{refused}");
                assert_eq!(repair.advance().await.unwrap(), Some(Need::Entries(range.clone())));
            }
            repair.supply(vec![right]).unwrap();
        }
        is_whole(trial, log).await;
    });
}

#[test]
fn a_purge_wins() {
    let model = Model::new(&script());
    let seq = model.full[0];
    for purged_before_supply in [true, false] {
        let mut trial = damaged(&model, 4, &IN_ENTRIES[..1]);
        trial.process(async |trial| {
            let (log, _) = trial.open().await.unwrap();
            let mut repair = log.repair(seq).await.unwrap();
            let Some(Need::Entries(range)) = repair.advance().await.unwrap() else { panic!("nothing is lost") };
            let lost = of_another(trial.now(), &range);
            if purged_before_supply {
                trial.step(&log, &Step::Purge { keep: 2 }).await.unwrap();
                repair.supply(lost).unwrap_err();
                repair.abandon().await;
            } else {
                repair.supply(lost).unwrap();
                trial.step(&log, &Step::Purge { keep: 2 }).await.unwrap();
                assert_eq!(repair.advance().await.unwrap(), None);
            }
            log.check(seq).await.expect("what is gone is not damaged");
            assert!(!trial.disk.files().contains(&path_of(seq)) && temporary(&trial.disk).is_empty());
            is_whole(trial, log).await;
        });
    }
}

#[test]
fn what_may_still_be_truncated_is_not_repaired() {
    let mut trial = Trial::new(2);
    trial.process(async |trial| {
        let (log, _) = trial.open().await.unwrap();
        trial.step(&log, &append(12, 2500)).await.unwrap();
        let segments = log.segments();
        assert!(segments.len() > 1);
        let not_committed = |it: Result<(), RepairError>| matches!(it, Err(RepairError::NotCommitted));
        assert!(not_committed(repair(&log, segments[0].seq, trial.now()).await));
        // One entry less than the segment has; then a committed id of another history.
        let last = log.id_at(segments[0].last_index.unwrap()).unwrap();
        log.save_committed(id(last.term.0, last.index.0 - 1)).unwrap();
        assert!(not_committed(repair(&log, segments[0].seq, trial.now()).await));
        log.save_committed(id(last.term.0 + 1, last.index.0)).unwrap();
        assert!(not_committed(repair(&log, segments[0].seq, trial.now()).await));
        log.save_committed(last).unwrap();
        repair(&log, segments[0].seq, trial.now()).await.unwrap();
        // The segment that is being written is never replaced.
        assert!(repair(&log, segments.last().unwrap().seq, trial.now()).await.is_err());
        is_whole(trial, log).await;
    });
}

/// A segment without truncations can be made from nothing.
#[test]
fn a_file_that_is_gone_is_made_again() {
    let steps: Vec<Step> = (0..24).flat_map(|_| [append(3, 900), Step::Committed]).collect();
    let model = Model::new(&steps);
    for &seq in &model.full {
        let mut trial = model.copy(seq.0);
        trial.process(async |trial| {
            let (log, _) = trial.open().await.unwrap();
            braid_env::disk::remove_file(path_of(seq)).await.unwrap();
            assert!(matches!(log.check(seq).await, Err(ReadError::Io { segment, .. }) if segment == seq));
            repair(&log, seq, trial.now()).await.unwrap();
            log.check(seq).await.unwrap();
            is_whole(trial, log).await;
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, failure_persistence: None, ..ProptestConfig::default() })]

    /// Sectors that were lost or written with something else. Many frames are gone then, with their headers.
    #[test]
    fn lost_sectors_are_repaired_or_nothing_changes(
        which: usize,
        holes in prop::collection::vec((any::<usize>(), 1usize..4, any::<u8>()), 1..4),
    ) {
        thread_local!(static MODEL: Model = Model::new(&script()));
        MODEL.with(|model| {
            let seq = model.full[which % model.full.len()];
            let mut trial = model.copy(which as u64);
            let mut bad = model.file(seq).to_vec();
            for (at, sectors, with) in holes {
                let from = at % bad.len() / 512 * 512;
                let to = (from + 512 * sectors).min(bad.len());
                bad[from..to].fill(with);
            }
            trial.process(async |trial| {
                let (log, _) = trial.open().await.unwrap();
                trial.disk.write_raw(path_of(seq), bad.clone());
                match repair(&log, seq, trial.now()).await {
                    Ok(()) => {
                        log.check(seq).await.unwrap();
                        is_whole(trial, log).await;
                    }
                    Err(RepairError::Lost { .. }) => assert_eq!(trial.disk.read_raw(path_of(seq)), bad),
                    Err(e) => panic!("{e}"),
                }
            });
        });
    }
}
