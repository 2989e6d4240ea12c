//! A flow's thread: polls its files, fills a batch, writes it to the journal, and hands it to the sender.
//!
//! While the sender is behind, the thread stops reading but keeps scanning, so that it holds rotated files open.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tracing::{error, info, warn};

use crate::Error;
use crate::assembler::Assembler;
use crate::batch::{Batch, Buffer, Header, Trailer};
use crate::config::Flow;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::run::{Run, now_ns};
use crate::tail::{FileState, Read};
use crate::tracker::{History, Tracker};

/// Scans take at most one part in this many of the time, however many files there are.
const SCAN_SHARE: u32 = 20;

/// No sleep is longer, so that a stop is noticed.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The log names this many unreadable files per scan.
const PROBLEMS_LOGGED_MAX: usize = 20;

pub struct Reader {
    flow: Flow,
    tracker: Tracker,
    journal: Journal,
    metrics: Metrics,
    run: u128,
    next_sequence: u64,
    next_number: u64,
    assembler: Assembler,
    /// The files of the last batch. `None` before this run's first.
    journaled: Option<(Vec<FileState>, History)>,
    /// Since when there is something to write to the journal.
    dirty_since: Option<Instant>,
    last_scan: Instant,
    next_scan: Instant,
    problems: Problems,
}

/// Unreadable files. Each is logged once for as long as it stays so.
#[derive(Default)]
struct Problems {
    earlier: BTreeSet<String>,
    current: BTreeSet<String>,
}

impl Reader {
    pub fn new(
        flow: Flow,
        checkpoint: &Path,
        journal: Journal,
        newest: Option<(Header, u64)>,
        metrics: Metrics,
    ) -> Reader {
        let held = newest.as_ref().map(|(header, _)| header.trailer.held.clone()).unwrap_or_default();
        let run = Run::start(journal.directory(), newest.as_ref().map(|(header, _)| header));
        Reader {
            assembler: Assembler::new(&flow, held, metrics.clone()),
            tracker: Tracker::new(&flow, newest, checkpoint, metrics.clone()),
            flow,
            next_sequence: journal.next_sequence,
            journal,
            metrics,
            run: run.id,
            next_number: run.next_number,
            journaled: None,
            dirty_since: None,
            last_scan: Instant::now(),
            next_scan: Instant::now(),
            problems: Problems::default(),
        }
    }

    pub fn run(mut self, batches: &mpsc::Sender<Batch>, stopping: &AtomicBool) {
        self.scan();
        // `initialPosition` is decided once: a restart must not skip what has been written since.
        self.commit(batches, stopping);
        info!("sending {} to {}: {} files", self.flow.pattern.text, self.flow.destination, self.tracker.tails.len());
        let mut has_more = true;
        while !stopping.load(Ordering::Relaxed) {
            if Instant::now() >= self.next_scan {
                self.scan();
                has_more = true;
            }
            if has_more && !self.assembler.buffer().is_full() {
                has_more = self.read();
                if self.dirty_since.is_none() && self.is_dirty() {
                    self.dirty_since = Some(Instant::now());
                }
            }
            let pause = self.next_scan.saturating_duration_since(Instant::now()).min(SLEEP_MAX);
            if !self.is_due() {
                sleep(if has_more { Duration::ZERO } else { pause });
            } else if has_room(batches, pause) {
                self.commit(batches, stopping);
            }
        }
        self.tracker.stop(&self.flow);
        if self.is_dirty() && has_room(batches, SLEEP_MAX) {
            self.commit(batches, stopping);
        }
    }

    fn scan(&mut self) {
        self.last_scan = Instant::now();
        self.metrics.unreadable_files.set(self.problems.current.len() as f64);
        self.problems.earlier = std::mem::take(&mut self.problems.current);
        self.tracker.scan(&self.flow).into_iter().for_each(|problem| self.problems.report(problem));
        let has_restore_gap = self.read_acknowledgements().unwrap_or_else(|error| {
            self.problems.report(error.to_string());
            false
        });
        self.metrics.open_gaps.set((self.tracker.gaps.open.len() + usize::from(has_restore_gap)) as f64);
        let tails = &self.tracker.tails;
        self.metrics.files.set(tails.len() as f64);
        self.metrics.unread_bytes.set(tails.iter().map(|tail| tail.state.unread_bytes()).sum::<u64>() as f64);
        // One slow scan, which has decompressed an archive, must not stop the polls for long.
        let pause = (self.last_scan.elapsed() * SCAN_SHARE).min(Duration::from_secs(1));
        self.next_scan = Instant::now() + self.flow.waits.poll.max(pause);
    }

    /// Forgets the gaps that an operator has accepted. Returns whether the gap of a restore is open.
    fn read_acknowledgements(&mut self) -> Result<bool, Error> {
        let restore_gap = self.journal.note()?.and_then(|note| note.gap());
        if self.tracker.gaps.open.is_empty() && restore_gap.is_none() {
            return Ok(false);
        }
        let acknowledged = self.journal.acknowledged()?;
        self.tracker.gaps.forget(&acknowledged);
        Ok(restore_gap.is_some_and(|id| !acknowledged.contains(&id)))
    }

    /// Fills the buffer. Returns whether there may be more to read.
    fn read(&mut self) -> bool {
        let held = self.tracker.held_logs();
        for index in 0..self.tracker.tails.len() {
            if held.contains(self.tracker.tails[index].state.log()) {
                continue;
            }
            loop {
                let tail = &mut self.tracker.tails[index];
                let read = tail.read(&self.flow, &mut |file, columns, text| {
                    self.assembler.push(&self.flow, file, columns, text);
                    if self.assembler.buffer().is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                });
                self.assembler
                    .warn(&self.flow, || format!("{:?}, before byte {},", tail.state.path, tail.state.position.offset));
                match read {
                    // The scan finds the copy first, whose lines are older.
                    Ok(Read::Truncated) => {
                        self.tracker.truncated(index);
                        self.next_scan = Instant::now();
                        return true;
                    }
                    Ok(_) if self.assembler.buffer().is_full() => return true,
                    Ok(Read::More) if Instant::now() >= self.next_scan => return true,
                    Ok(Read::More) => {}
                    Ok(Read::End) => break,
                    Err(error) => {
                        self.problems.report(format!("can't read {:?}: {error}", self.tracker.tails[index].state.path));
                        break;
                    }
                }
            }
        }
        // Only now is a stream known to be quiet: after an outage, the rest of its line may wait in a file.
        self.assembler.expire(&self.flow, self.last_scan, |log| !held.contains(log));
        false
    }

    fn is_dirty(&self) -> bool {
        self.assembler.is_dirty() || self.journaled.as_ref() != Some(&(self.tracker.states(), self.tracker.history()))
    }

    fn is_due(&self) -> bool {
        self.assembler.buffer().is_full()
            || self.assembler.buffer().count >= self.flow.delivery.records_max as u64
            || self.assembler.buffer().bytes.len() as u64 >= self.flow.delivery.bytes_max
            || self.dirty_since.is_some_and(|since| since.elapsed() >= self.flow.waits.buffer_age)
    }

    /// The channel has room.
    fn commit(&mut self, batches: &mpsc::Sender<Batch>, stopping: &AtomicBool) {
        let (Buffer { bytes, count, keys, .. }, held) = self.assembler.take();
        self.next_number = self.next_number.max(now_ns().unwrap_or(0));
        let header = Header {
            pattern: self.flow.pattern.text.clone(),
            destination: self.flow.destination.clone(),
            run: self.run,
            first_number: self.next_number,
            count,
            keys: self.flow.keys,
            files: self.tracker.states(),
            scanned_ns: Some(self.tracker.scanned_ns),
            history: self.tracker.history(),
            trailer: Trailer { keys, held },
        };
        let batch = Batch { sequence: self.next_sequence, header, records: bytes.into() };
        let mut has_failed = false;
        while let Err(error) = self.journal.append(&batch) {
            self.metrics.errors.increment(1);
            if !std::mem::replace(&mut has_failed, true) {
                error!("can't write to {:?}, so nothing is sent until it works: {error}", self.journal.directory());
            }
            if stopping.load(Ordering::Relaxed) {
                // Nothing follows this batch, so the next start reads its lines again.
                self.journaled = Some((batch.header.files, batch.header.history));
                return;
            }
            sleep(SLEEP_MAX);
        }
        (self.next_sequence, self.next_number) = (self.next_sequence + 1, self.next_number + count);
        self.journaled = Some((batch.header.files.clone(), batch.header.history.clone()));
        self.dirty_since = None;
        self.metrics.pending_records.increment(count as f64);
        let _ = batches.blocking_send(batch); // without a sender, the agent is stopping
    }
}

/// Waits for up to `limit` for the sender to take a batch.
fn has_room(batches: &mpsc::Sender<Batch>, limit: Duration) -> bool {
    let reserve = async { tokio::time::timeout(limit, batches.reserve()).await.is_ok_and(|permit| permit.is_ok()) };
    batches.capacity() > 0 || tokio::runtime::Handle::current().block_on(reserve)
}

impl Problems {
    fn report(&mut self, problem: String) {
        let is_new = !self.earlier.contains(&problem) && !self.current.contains(&problem);
        if is_new && self.current.len() < PROBLEMS_LOGGED_MAX {
            warn!("{problem}");
        }
        self.current.insert(problem);
    }
}
