//! Assembles one log from what is left of a group's replicas, without writing to them.
//!
//! ```text
//!  replica 1   C───────x────C───────────────        C checkpoint   x corrupt
//!  replica 2        C───────────C──x────
//!  result      C────────────────────────────
//! ```
//! The log with the greatest last id wins, as in an election. Other replicas fill its gaps: in Raft, an id determines its entry and
//! all earlier ones. Invariant: the result has no gap, and each entry provably follows the one before it.

mod replica;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use braid_env::disk;
use bytes::Bytes;

use crate::checkpoint;
use crate::entry::Entry;
use crate::id::{LogId, LogIndex, Term, end_of};
use crate::open::OpenError;
pub use replica::ReplicaScan;
use replica::{Checkpoint, Run, Window, in_file};

/// Which part of a log to take if it has a gap that no replica fills. A part after a gap begins at its first checkpoint.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Prefer {
    Newest,
    Oldest,
}

/// A checkpoint and the entries that follow it.
pub struct SalvagedLog {
    /// The checkpoint's last entry and its state. `None`: the entries begin at index 0.
    pub start: Option<(LogId, Bytes)>,
    /// `None`: nothing is usable.
    pub last: Option<LogId>,
    /// The entries below this index are known to be committed.
    pub committed_end: LogIndex,
    /// Whether the replicas show that the group had later entries.
    pub is_cut: bool,
    runs: VecDeque<Run>,
    /// The first run's file.
    window: Option<Window>,
    next: LogIndex,
}

impl SalvagedLog {
    /// # Errors
    /// The checkpoint has become unreadable since the scan.
    pub async fn assemble(replicas: &[ReplicaScan], prefer: Prefer) -> Result<SalvagedLog, OpenError> {
        let predecessors: BTreeMap<_, _> = replicas.iter().flat_map(|replica| replica.predecessors.clone()).collect();
        let follows = |before: Option<LogId>, id: LogId| {
            let is_linked = |before: LogId| before.term == id.term || predecessors.get(&id) == Some(&before);
            end_of(before) == id.index && before.is_none_or(is_linked)
        };
        let history = newest_history(replicas, &predecessors);
        let parts: Vec<&[Run]> = history.chunk_by(|run, next| follows(Some(run.last), next.first)).collect();
        let checkpoints = replicas.iter().flat_map(|replica| &replica.checkpoints);
        let candidates = checkpoints.map(Some).chain([None]).filter_map(|checkpoint| {
            let start = checkpoint.map(|checkpoint| checkpoint.last);
            let index = end_of(start);
            let mut rests = parts.iter().map(|part| &part[part.partition_point(|run| run.last.index < index)..]);
            let continues = |run: &Run| follows(start, run.first.max(LogId { index, ..run.first }));
            let runs = rests.find(|runs| runs.first().is_some_and(continues)).unwrap_or_default();
            Some((index, Some(runs.last().map(|run| run.last).or(start)?), checkpoint, runs))
        });
        let best = match prefer {
            Prefer::Newest => candidates.min_by_key(|(first, last, ..)| (Reverse(*last), *first)),
            Prefer::Oldest => candidates.min_by_key(|(first, ..)| *first),
        };
        let (next, last, checkpoint, runs) = best.unwrap_or_default();
        let start = match checkpoint {
            Some(checkpoint) => Some(load(checkpoint).await?),
            None => None,
        };
        Ok(SalvagedLog {
            start,
            last,
            committed_end: end_of(replicas.iter().filter_map(|replica| replica.committed).max()),
            is_cut: replicas.iter().any(|replica| replica.last.max(replica.mark) > last),
            runs: runs.iter().cloned().collect(),
            window: None,
            next,
        })
    }

    /// # Errors
    /// The entry has become unreadable since the scan.
    pub async fn next_entry(&mut self) -> Result<Option<Entry>, OpenError> {
        while let Some(run) = self.runs.front_mut() {
            if self.next > run.last.index {
                self.runs.pop_front();
                self.window = None;
                continue;
            }
            let window = match &mut self.window {
                Some(window) => window,
                closed => closed.insert(Window::open(&run.file).await?),
            };
            let byte = run.offset;
            let corrupt = |why| OpenError::Damaged { file: run.file.clone(), byte, why: format!("{why}") };
            let (frame, payload) = window.frame(run.salt, byte, true).await.map_err(corrupt)?;
            run.offset += frame.header.disk_len();
            if frame.control.is_none() && frame.header.id().index == self.next {
                self.next = self.next.next();
                return Entry::from_frame(&frame.header, payload).map(Some).map_err(corrupt);
            }
        }
        Ok(None)
    }
}

/// The runs that lead to the greatest id, ascending and without overlaps. There may be gaps.
fn newest_history(replicas: &[ReplicaScan], predecessors: &BTreeMap<LogId, LogId>) -> Vec<Run> {
    let mut runs: Vec<Run> = replicas.iter().flat_map(|replica| replica.runs.clone()).collect();
    runs.sort_by_key(|run| Reverse(run.last));
    let (mut term, mut end) = (Term(u64::MAX), LogIndex::MAX);
    runs.retain_mut(|run| {
        let precedes = run.first.term <= term && run.first.index < end;
        if precedes {
            run.last.index = run.last.index.min(LogIndex(end.0 - 1));
            (term, end) = (predecessors.get(&run.first).unwrap_or(&run.first).term, run.first.index);
        }
        precedes
    });
    runs.reverse();
    runs
}

async fn load(Checkpoint { file, identity, .. }: &Checkpoint) -> Result<(LogId, Bytes), OpenError> {
    let bytes = disk::read_file(file).await.map_err(in_file(file))?;
    checkpoint::decode(*identity, &bytes).map_err(|why| OpenError::Damaged { file: file.clone(), byte: 0, why })
}
