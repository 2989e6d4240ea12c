//! Salvage agrees with recovery after any crash. After corruption, it returns only entries of the newest log.

use std::path::{Path, PathBuf};

use braid_env::disk::sim::Survive;
use braid_log::{Log, LogId, Prefer, ReplicaScan, SalvagedLog};
use proptest::prelude::*;

use crate::model::life;
use crate::support::{Crash, DIR, NEVER, Step, Trial, entry, id, identity, options};

/// The log, its entries' ids, and whether corruption was reported.
async fn salvage(dirs: &[&str], prefer: Prefer) -> (SalvagedLog, Vec<LogId>, bool) {
    let mut replicas = Vec::new();
    for dir in dirs {
        replicas.push(ReplicaScan::read(Path::new(dir), identity()).await.unwrap());
    }
    let (mut log, mut ids) = (SalvagedLog::assemble(&replicas, prefer).await.unwrap(), Vec::new());
    while let Some(read) = log.next_entry().await.unwrap() {
        assert_eq!(read, entry(read.id(), read.payload().len()));
        ids.push(read.id());
    }
    (log, ids, replicas.iter().any(|replica| !replica.corruption.is_empty()))
}

async fn write(dir: &str, ids: &[LogId]) {
    let (log, _) = Log::open(Path::new(dir), identity(), options()).await.unwrap();
    for id in ids {
        if log.id_at(id.index).is_some() {
            log.truncate_after(id.index.previous()).await.unwrap();
        }
        log.append(vec![entry(*id, 900)], Box::new(|_| ())).unwrap();
        log.wait_durable(id.index).await.unwrap();
    }
    log.close().await.unwrap();
}

/// The file and the byte at which an entry's payload begins.
fn locate(trial: &Trial, dir: &str, id: LogId) -> (PathBuf, usize) {
    let payload = entry(id, 900).payload().clone();
    let find =
        |file: PathBuf| trial.disk.read_raw(&file).windows(900).position(|bytes| bytes == payload).map(|at| (file, at));
    trial.disk.files().into_iter().filter(|file| file.starts_with(dir)).find_map(find).unwrap()
}

/// Zeroes an entry's header, and the control frames before it.
fn corrupt(trial: &Trial, dir: &str, id: LogId) {
    let (file, at) = locate(trial, dir, id);
    let mut bytes = trial.disk.read_raw(&file);
    let is_after_truncation = id.term.0 > 1;
    bytes[at - if is_after_truncation { 160 } else { 32 }..at].fill(0);
    trial.disk.write_raw(file, bytes);
}

fn ids(terms: &[u64]) -> Vec<LogId> {
    terms.iter().zip(0..).map(|(term, index)| id(*term, index)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn after_a_crash_it_reads_what_recovery_does((mut steps, at, crash) in life(), seed: u64) {
        // A node purges only up to a checkpoint.
        steps.retain(|step| !matches!(step, Step::Purge { .. } | Step::PurgeBeyond { .. }));
        let mut trial = Trial::new(seed);
        trial.run_until(&[], NEVER, Crash::Kill);
        trial.run_until(&steps, trial.disk.ops() + at, crash);
        trial.process(async |trial| {
            let (salvaged, ids, is_corrupt) = salvage(&[DIR], Prefer::Oldest).await;
            let (log, repairs) = trial.open().await.unwrap();
            let recovered = crate::support::State::of(&log, 5_000).await.entries;
            assert!(!is_corrupt);
            if repairs.cut.is_some_and(|cut| cut.survivors > 0) {
                return; // only salvage uses the intact frames in a torn tail
            }
            // A snapshot that was received is valid before its installation.
            assert!(salvaged.last == log.last_id() || log.last_id().is_none());
            assert_eq!(ids, Vec::from_iter(recovered.into_iter().map(|(index, (term, _))| LogId { term, index })));
        });
    }
}

#[test]
fn the_highest_term_wins_and_other_replicas_fill_its_gaps() {
    Trial::new(1).process(async |trial| {
        let newest = ids(&[1, 1, 1, 1, 1, 3]);
        write("/a", &ids(&[1, 1, 1, 2, 2, 2, 2, 2])).await;
        write("/b", &newest).await;
        corrupt(trial, "/a", id(1, 1));
        corrupt(trial, "/b", id(1, 2));
        trial.disk.fail_next_read();
        let (log, read, is_corrupt) = salvage(&["/a", "/b"], Prefer::Newest).await;
        assert_eq!((read, is_corrupt, log.is_cut), (newest.clone(), true, false));
        corrupt(trial, "/b", id(1, 3));
        let (log, read, _) = salvage(&["/a", "/b"], Prefer::Newest).await;
        assert_eq!((&read[..], log.is_cut), (&newest[..3], true), "the other replica's entry 3 is another one");
    });
}

#[test]
fn a_lost_truncation_joins_no_two_histories() {
    Trial::new(1).process(async |trial| {
        write(DIR, &[id(1, 0), id(1, 1), id(2, 1), id(2, 2)]).await;
        corrupt(trial, DIR, id(2, 1));
        let (log, read, _) = salvage(&[DIR], Prefer::Newest).await;
        assert_eq!((read, log.is_cut), (ids(&[1, 1]), true));
    });
}

#[test]
fn a_gap_leaves_the_entries_before_it_or_those_after_the_next_checkpoint() {
    let mut trial = Trial::new(1);
    let round = [Step::Append { count: 1, len: 900, new_term: false, wait: true }, Step::Checkpoint];
    let steps: Vec<Step> = round.into_iter().cycle().take(80).collect();
    assert!(trial.run_until(&steps, NEVER, Crash::Power(Survive::Nothing)));
    trial.process(async |trial| {
        let (all, second) = (ids(&[1; 40]), trial.checkpoints[0].1.index.0 as usize + 1);
        corrupt(trial, DIR, id(1, 5));
        assert_eq!(salvage(&[DIR], Prefer::Oldest).await.1, all[..5]);
        assert_eq!(salvage(&[DIR], Prefer::Newest).await.1, all[second..]);
        for lost in [id(1, 0), id(1, 39)] {
            braid_env::disk::remove_file(locate(trial, DIR, lost).0).await.unwrap();
        }
        let found = ReplicaScan::read(Path::new(DIR), identity()).await.unwrap().corruption;
        assert!(found.len() == 2 && found.iter().all(|text| text.ends_with("is missing")), "{found:?}");
    });
}
