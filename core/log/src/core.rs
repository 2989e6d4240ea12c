//! The state that the facade, the writer and the readers share: ledger, ring, queue and watermarks.
//!
//! All decisions are made here at enqueue, under one short lock and without I/O: an entry's segment and byte offset,
//! whether the segment rolls, where a batch's Mark goes. The writer only carries them out, in order.
//! The watermarks: *enqueued* (the ledger's end) ≥ *in flight* (what the running batch will make durable) ≥ *durable*.
//! A truncation lowers all three at once, so a batch that was in flight at that time can't raise durable beyond the
//! cut. A failed log stays failed: if an fsync failed, the kernel may have dropped the data, and no later fsync writes
//! it.

use std::io;
use std::mem;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use braid_env::random;
use braid_env::time::{self, Instant};
use braid_env::watch;
use braid_probe::{Bug, Mark, always, planted, reachable};
use tokio::sync::{Notify, Semaphore};

use crate::cache::ReadCache;
use crate::checkpoint::CheckpointInfo;
use crate::entry::Entry;
use crate::flush_times::{FlushTimes, RecentFlushes};
use crate::id::{Identity, LogId, LogIndex, SegmentSeq, end_of};
use crate::ledger::Ledger;
use crate::log::{LogOptions, LogStats};
use crate::part;
use crate::read_ahead::CatchingUp;
use crate::read_buffers::ReadBuffers;
use crate::reader::Files;
use crate::ring::Ring;
use crate::seal::{self, Summary};
use crate::segment::{Control, HEADER_BLOCK, MARK_LEN, SegmentHeader};

/// One part in this many of `cache_bytes` is always left to entries that were read from files. The newest entries get the
/// rest, if they need it: replication and the consumers at the tip read them.
const READ_CACHE_PART: usize = 4;

pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// One step for the writer. Offsets were assigned at enqueue; the writer asserts them.
pub(crate) enum Op {
    /// Space for a Mark. Its content is determined when the batch is written.
    Mark {
        offset: u64,
    },
    Entry {
        entry: Entry,
        offset: u64,
    },
    Control {
        control: Control,
        offset: u64,
    },
    Roll(Box<Roll>),
}

/// The end of a segment, and the next one's header.
pub(crate) struct Roll {
    pub summary: Option<Summary>,
    pub header: SegmentHeader,
}

#[derive(Default)]
struct Queue {
    ops: Vec<Op>,
    done: Vec<Done>,
    bytes: usize,
    /// The batch must be durable before `done` is called. A lone Mark needs no fsync.
    sync: bool,
    /// When the first of `done` was enqueued.
    since: Option<Instant>,
}

/// Everything that the writer writes at once.
pub(crate) struct Batch {
    pub ops: Vec<Op>,
    pub sync: bool,
    pub committed: Option<LogId>,
    pub entries: u64,
}

#[derive(Default)]
struct InFlight {
    durable_end: LogIndex,
    done: Vec<Done>,
    bytes: usize,
    since: Option<Instant>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Status {
    Open,
    Closing,
    Failed(String),
}

/// The durable watermarks that other tasks wait for.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Durable {
    /// The first index that is not durable.
    pub end: LogIndex,
    /// The newest segment whose file is durable.
    pub seq: SegmentSeq,
    /// The log has stopped: nothing more will become durable.
    pub stopped: bool,
}

impl Durable {
    /// Whether all entries below `end` and the file of segment `seq` are durable.
    pub fn covers(&self, end: LogIndex, seq: SegmentSeq) -> bool {
        self.end >= end && self.seq >= seq
    }
}

pub(crate) struct Shared {
    pub ledger: Ledger,
    pub ring: Ring,
    pub cache: ReadCache,
    /// For both of them together.
    cache_bytes: usize,
    pub status: Status,
    pub durable_end: LogIndex,
    /// Oldest first.
    pub checkpoints: Vec<CheckpointInfo>,
    /// Purged segments whose files could not be removed yet.
    pub unremoved: Vec<SegmentSeq>,
    /// Counts truncations, purges and rewritten segments. A read compares it before and after, to notice such a change.
    pub cuts: u64,
    pub stats: LogStats,
    queue: Queue,
    in_flight: InFlight,
    flushes: RecentFlushes,
    segment_bytes: u64,
    identity: Identity,
}

pub(crate) struct Core {
    pub dir: PathBuf,
    pub identity: Identity,
    pub options: LogOptions,
    pub files: Files,
    pub durable: watch::Sender<Durable>,
    /// Held by the reader whose turn it is to read from the files.
    pub reading: tokio::sync::Mutex<()>,
    pub catching_up: CatchingUp,
    pub buffers: ReadBuffers,
    /// Held while a part of an entry is read.
    pub parts: Semaphore,
    /// Held while segments' files are removed, or one of them is replaced.
    pub replacing: tokio::sync::Mutex<()>,
    shared: Mutex<Shared>,
    wake: Notify,
}

impl Core {
    /// Creates the state of a log whose content is `ledger`, all of it durable.
    pub(crate) fn new(
        dir: PathBuf,
        id: Identity,
        options: LogOptions,
        ledger: Ledger,
        checkpoints: Vec<CheckpointInfo>,
    ) -> Core {
        let durable_end = ledger.next_index();
        let durable = Durable { end: durable_end, seq: ledger.last_segment().header.seq, stopped: false };
        let shared = Shared {
            ring: Ring::new(options.cache_bytes - options.cache_bytes / READ_CACHE_PART),
            cache: ReadCache::default(),
            cache_bytes: options.cache_bytes,
            status: Status::Open,
            durable_end,
            checkpoints,
            unremoved: Vec::new(),
            cuts: 0,
            stats: LogStats::default(),
            queue: Queue::default(),
            in_flight: InFlight::default(),
            flushes: RecentFlushes::default(),
            segment_bytes: options.segment_bytes,
            identity: id,
            ledger,
        };
        Core {
            files: Files::new(dir.clone()),
            buffers: ReadBuffers::new(dir.clone(), options.read_ahead.clone()),
            dir,
            identity: id,
            options,
            durable: watch::channel(durable).0,
            reading: tokio::sync::Mutex::default(),
            catching_up: CatchingUp::default(),
            parts: Semaphore::new(part::AT_ONCE),
            replacing: tokio::sync::Mutex::default(),
            shared: Mutex::new(shared),
            wake: Notify::new(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no panic while locked")
    }

    /// Runs `f` if the log is open, then wakes the writer.
    pub(crate) fn enqueue<R>(&self, f: impl FnOnce(&mut Shared) -> io::Result<R>) -> io::Result<R> {
        let mut shared = self.lock();
        shared.check_open()?;
        let result = f(&mut shared);
        drop(shared);
        self.wake.notify_one();
        result
    }

    /// Called by the writer: waits for work. `None` when the log is closing and the queue is empty.
    pub(crate) async fn next_batch(&self) -> Option<Batch> {
        let mut mark_due = None;
        loop {
            {
                let mut shared = self.lock();
                let is_open = shared.status == Status::Open;
                let delay = self.options.mark_delay;
                let mark_waits = is_open
                    && shared.has_only_mark()
                    && !delay.is_zero()
                    && Instant::now() < *mark_due.get_or_insert_with(|| Instant::now() + delay);
                if !mark_waits && let Some(batch) = shared.take_batch() {
                    return Some(batch);
                }
                if !is_open {
                    return None;
                }
            }
            match mark_due {
                Some(due) => drop(time::timeout_at(due, self.wake.notified()).await),
                None => self.wake.notified().await,
            }
        }
    }

    /// Called by the writer when the whole batch is written, and durable if it required that.
    pub(crate) fn complete(&self, entries: u64, fsyncs: u64, bytes: u64) {
        let mut shared = self.lock();
        let flight = mem::take(&mut shared.in_flight);
        let before = shared.durable_end;
        always!(
            flight.durable_end >= before,
            Mark::DurableNeverBack,
            "durable went from {before} back to {}",
            flight.durable_end
        );
        shared.durable_end = flight.durable_end;
        let durable_end = shared.durable_end;
        assert!(durable_end <= shared.ledger.next_index(), "durable is never ahead of enqueued");
        shared.evict();
        if let Some(since) = flight.since {
            shared.flushes.record(since, Instant::now());
        }
        shared.stats.batches += 1;
        shared.stats.entries += entries;
        shared.stats.fsyncs += fsyncs;
        shared.stats.bytes += bytes;
        drop(shared);
        self.durable.send_modify(|d| d.end = durable_end);
        for done in flight.done {
            done(Ok(()));
        }
    }

    /// Called by the writer when `old` has its Seal; frames go to `new` from now on.
    pub(crate) fn rolled(&self, old: SegmentSeq, seal_len: u64, new: SegmentSeq) {
        self.lock().ledger.mark_sealed(old, seal_len);
        self.durable.send_modify(|d| d.seq = new);
    }

    /// Stops the log for good. All waiting callers get an error, in order; so does every later call.
    pub(crate) fn fail(&self, why: &str) {
        reachable!(Mark::LogFailed);
        let mut shared = self.lock();
        if !matches!(shared.status, Status::Failed(_)) {
            shared.status = Status::Failed(why.to_string());
        }
        let mut waiting = mem::take(&mut shared.in_flight).done;
        waiting.append(&mut mem::take(&mut shared.queue).done);
        drop(shared);
        self.durable.send_modify(|d| d.stopped = true);
        for done in waiting {
            done(Err(failed_error(why)));
        }
        self.wake.notify_one();
    }

    pub(crate) fn begin_closing(&self) {
        let mut shared = self.lock();
        if shared.status == Status::Open {
            shared.status = Status::Closing;
        }
        drop(shared);
        self.wake.notify_one();
    }

    /// Waits until all entries below `end` and the file of segment `seq` are durable.
    pub(crate) async fn wait_durable(&self, end: LogIndex, seq: SegmentSeq) -> io::Result<()> {
        let mut durable = self.durable.subscribe();
        let seen = durable.wait_for(|d| d.covers(end, seq) || d.stopped).await.map(|d| *d);
        match seen {
            Ok(d) if d.covers(end, seq) => Ok(()),
            _ => Err(self.lock().stopped_error()),
        }
    }
}

fn failed_error(why: &str) -> io::Error {
    io::Error::other(format!("the log has failed and takes no more calls: {why}"))
}

impl Shared {
    pub(crate) fn check_open(&self) -> io::Result<()> {
        if self.status == Status::Open { Ok(()) } else { Err(self.stopped_error()) }
    }

    pub(crate) fn stopped_error(&self) -> io::Error {
        match &self.status {
            Status::Failed(why) => failed_error(why),
            Status::Open | Status::Closing => io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed"),
        }
    }

    pub(crate) fn note_checkpoint(&mut self, info: CheckpointInfo) {
        self.checkpoints.retain(|it| it.seq != info.seq);
        // A purge may have removed its segment while it was written.
        if self.ledger.segment(info.seq).is_some() {
            self.checkpoints.push(info);
            self.checkpoints.sort_by_key(|it| it.seq);
        }
    }

    pub(crate) fn push_entry(&mut self, entry: Entry) {
        let len = entry.frame_header().disk_len();
        self.make_room(len);
        let offset = self.ledger.last_segment().used;
        self.ledger.push(entry.id(), len);
        self.queue.bytes += entry.wire_len();
        self.queue.sync = true;
        self.ring.push(entry.clone());
        self.queue.ops.push(Op::Entry { entry, offset });
    }

    pub(crate) fn push_control(&mut self, control: Control) {
        let len = control.disk_len();
        self.make_room(len);
        let offset = self.ledger.push_control(len);
        self.queue.sync = true;
        self.queue.ops.push(Op::Control { control, offset });
    }

    /// Adds a callback. It is called when everything enqueued so far is durable, or never will be.
    pub(crate) fn push_done(&mut self, done: Done) {
        self.push_mark();
        self.queue.sync = true;
        self.queue.since.get_or_insert_with(Instant::now);
        self.queue.done.push(done);
    }

    /// Makes sure that a Mark with the newest committed id will be written: the queued batch has one already; if the
    /// queue is empty, this starts a batch, without fsync.
    pub(crate) fn push_mark(&mut self) {
        if self.queue.ops.is_empty() {
            self.make_room(0);
        }
    }

    pub(crate) fn truncate(&mut self, kept: Option<LogId>) {
        let end = end_of(kept);
        // Push the frame before changing the ledger: if it rolls the segment, the new header must state what was true
        // before.
        if !planted(Bug::TruncationNotLogged) {
            self.push_control(Control::Truncate { kept });
        }
        self.ledger.truncate(kept);
        self.ring.truncate(end);
        self.cache.retain(self.ledger.first_index()..end);
        self.durable_end = self.durable_end.min(end);
        self.in_flight.durable_end = self.in_flight.durable_end.min(end);
        self.cuts += 1;
    }

    /// Purges up to `upto`. If that is beyond the end, the segment also rolls, so that all segments so far can be
    /// removed.
    pub(crate) fn purge(&mut self, upto: LogId) {
        let beyond = upto.index >= self.ledger.next_index();
        self.push_control(Control::Purge { upto });
        self.ledger.purge(upto);
        self.ring.purge(upto.index.next());
        self.cache.retain(upto.index.next()..LogIndex::MAX);
        self.cuts += 1;
        if beyond {
            self.roll(0);
        }
    }

    /// Segment `seq` has another file, whose Seal has `seal_len` bytes and this summary.
    pub(crate) fn rewritten(&mut self, seq: SegmentSeq, seal_len: u64, summary: Summary) {
        self.ledger.mark_rewritten(seq, seal_len, summary);
        // Readers must get what the new file has.
        let entries = self.ledger.live_in(seq);
        self.ring.purge(entries.end.min(self.durable_end));
        self.cache.remove(entries);
        self.cuts += 1;
    }

    /// Keeps entries that a reader has read from a file, unless a truncation or purge ran since the read was planned,
    /// when `cuts` was counted.
    pub(crate) fn share(&mut self, entries: Vec<Entry>, cuts: Option<u64>) {
        if cuts == Some(self.cuts) {
            entries.into_iter().for_each(|entry| self.cache.insert(entry));
            self.evict();
        }
    }

    /// Drops entries from memory until the rest is within the limit. Keeps entries that are not durable.
    pub(crate) fn evict(&mut self) {
        self.ring.evict(self.durable_end);
        self.cache.evict(self.cache_bytes.saturating_sub(self.ring.bytes()));
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        self.ring.bytes() + self.cache.bytes()
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.bytes + self.in_flight.bytes
    }

    pub(crate) fn flush_times(&self) -> FlushTimes {
        let now = Instant::now();
        let oldest = self.in_flight.since.or(self.queue.since).unwrap_or(now);
        FlushTimes { oldest_unflushed: now - oldest, recent: self.flushes.range(now) }
    }

    /// Reserves `len` bytes at the end of the last segment. A batch begins with a Mark, or with a new segment, whose
    /// header contains the same information.
    fn make_room(&mut self, len: u64) {
        let mark = if self.queue.ops.is_empty() { MARK_LEN } else { 0 };
        let segment = self.ledger.last_segment();
        if segment.used + mark + len + self.ledger.seal_room() > segment.header.capacity {
            self.roll(len);
        } else if mark > 0 {
            let offset = self.ledger.push_control(mark);
            self.queue.ops.push(Op::Mark { offset });
        }
    }

    pub(crate) fn roll(&mut self, len: u64) {
        let last = self.ledger.last_segment();
        let header = SegmentHeader {
            identity: self.identity,
            seq: last.header.seq.next(),
            salt: random::u64(),
            capacity: self.segment_bytes.max(HEADER_BLOCK + MARK_LEN + len + seal::len(1, 1)),
            prev_end: last.used,
            state: self.ledger.state(),
        };
        let summary = self.ledger.summary(last.header.seq);
        self.ledger.add_segment(&header);
        self.queue.sync = true;
        self.queue.ops.push(Op::Roll(Box::new(Roll { summary, header })));
    }

    fn has_only_mark(&self) -> bool {
        !self.queue.ops.is_empty() && !self.queue.sync
    }

    fn take_batch(&mut self) -> Option<Batch> {
        if self.queue.ops.is_empty() {
            return None;
        }
        let queue = mem::take(&mut self.queue);
        let durable_end = if queue.sync { self.ledger.next_index() } else { self.durable_end };
        let entries = queue.ops.iter().filter(|op| matches!(op, Op::Entry { .. })).count() as u64;
        self.in_flight = InFlight { durable_end, done: queue.done, bytes: queue.bytes, since: queue.since };
        let committed = self.ledger.state().committed;
        Some(Batch { ops: queue.ops, sync: queue.sync, committed, entries })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::segment::HardState;
    use crate::segment::tests::example;

    /// The writer once looked at its queue, and then at whether the log was closed. It ended with what was enqueued in between.
    #[test]
    fn what_was_enqueued_before_the_close_reaches_the_writer() {
        let vote = example().state.vote.expect("it has one");
        let header = SegmentHeader { seq: SegmentSeq(1), state: HardState::default(), ..example() };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for round in 0..2_000 {
            let ledger = Ledger::starting_at(&header);
            let core = Core::new(PathBuf::new(), header.identity, LogOptions::default(), ledger, Vec::new());
            let waits = AtomicBool::new(false);
            std::thread::scope(|threads| {
                threads.spawn(|| {
                    waits.store(true, Ordering::Release);
                    runtime.block_on(async { while core.next_batch().await.is_some() {} });
                });
                while !waits.load(Ordering::Acquire) {
                    std::thread::yield_now();
                }
                (0..round % 100).for_each(|_| std::hint::spin_loop());
                core.enqueue(|log| {
                    log.push_control(Control::Vote(vote));
                    Ok(())
                })
                .unwrap();
                core.begin_closing();
            });
            assert!(core.lock().queue.ops.is_empty(), "round {round}");
        }
    }
}
