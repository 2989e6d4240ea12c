//! The facade: one group's log, as the rest of the node sees it.
//!
//! A call checks its arguments, enqueues under a short lock and, if it promises durability, waits; the writer task does
//! the rest. Invariant: if a call promised that data is durable, the next `open` finds that data, or refuses and says
//! where the damage is. The log knows nothing about consensus: it stores terms, votes and commit ids as given.

use std::fmt;
use std::io;
use std::mem;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::disk::{self, DirLock};
use braid_env::task::{self, JoinHandle};
use braid_probe::{Bug, Mark, planted, reachable};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::check::{self, SegmentCheck};
use crate::checkpoint::{self, CheckpointError, CheckpointInfo};
use crate::core::{Core, Status};
use crate::entry::Entry;
use crate::flush_times::FlushTimes;
use crate::hollow::{self, Refill, Unread};
use crate::id::{Identity, LogId, LogIndex, SegmentSeq, Vote, end_of};
use crate::open::{self, OpenError, Recovered};
use crate::part::{self, EntryPart};
use crate::read_buffers::ReadAheadMemory;
use crate::reader::{self, ReadError, Sharing};
use crate::repair::{Repair, RepairError};
use crate::segment::{Control, HEADER_BLOCK};
use crate::writer;

#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Size of a segment file in bytes. An entry that is larger gets a segment of its own size.
    pub segment_bytes: u64,
    /// Reserve a segment's disk space when it is created. Otherwise its file is sparse, and a write may find the disk full.
    pub preallocate: bool,
    /// Bytes of entries kept in memory: the newest ones, and some that were read from files. Entries that are not durable
    /// yet are kept in any case.
    pub cache_bytes: usize,
    /// [`Log::has_room`] returns false above this many bytes that are enqueued but not durable. Leaders then take no
    /// records. The log itself never refuses an append because of it.
    pub queue_bytes: usize,
    /// Read and check every byte when the log is opened. Otherwise, a segment with an intact Seal is only checked when
    /// it is read.
    pub check_all: bool,
    /// Write segments past the page cache: see [`disk::File::with_direct_writes`].
    pub direct_io: bool,
    /// For reading ahead past the page cache.
    pub read_ahead: ReadAheadMemory,
    /// How long a new committed id waits for a batch that is written anyway, before it gets a write of its own.
    pub mark_delay: Duration,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 64 << 20,
            preallocate: true,
            cache_bytes: 32 << 20,
            queue_bytes: 32 << 20,
            check_all: false,
            direct_io: false,
            read_ahead: ReadAheadMemory::new(0),
            mark_delay: Duration::ZERO,
        }
    }
}

/// Counted since this log was opened.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct LogStats {
    pub entries: u64,
    /// Bytes of frames written.
    pub bytes: u64,
    pub fsyncs: u64,
    pub batches: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentInfo {
    pub seq: SegmentSeq,
    pub first_index: LogIndex,
    /// `None` if all its entries were truncated, or it never had one.
    pub last_index: Option<LogIndex>,
    /// What its file takes on the disk.
    pub bytes: u64,
    /// What [`Log::hollow`] has freed.
    pub freed: u64,
    pub sealed: bool,
}

/// One group's log. Clones share it; when the last clone is dropped, the writer finishes its queue and stops.
#[derive(Clone)]
pub struct Log {
    handle: Arc<Handle>,
}

struct Handle {
    core: Arc<Core>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.core.begin_closing();
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("dir", &self.handle.core.dir).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens or creates the log in `dir`. The directory belongs to this group alone, and is locked while the log is
    /// open.
    ///
    /// Repairs the effects of a power cut and reports them in [`Recovered`]; refuses damage with its file and byte.
    ///
    /// # Panics
    /// If `options.segment_bytes` can't hold a header and a small frame (16 KiB).
    pub async fn open(dir: &Path, id: Identity, options: LogOptions) -> Result<(Log, Recovered), OpenError> {
        assert!(options.segment_bytes >= 4 * HEADER_BLOCK, "segment_bytes is at least 16 KiB");
        let lock = open::lock(dir).await?;
        let opened = open::recover(dir, id, &options).await?;
        let core = Core::new(dir.to_path_buf(), id, options, opened.ledger, opened.checkpoints);
        let core = Arc::new(core);
        core.files.insert(opened.writer.end.seq, opened.writer.file.clone());
        let writer = task::spawn(write_under_lock(core.clone(), opened.writer, lock));
        let handle = Handle { core, writer: Mutex::new(Some(writer)) };
        Ok((Log { handle: Arc::new(handle) }, opened.recovered))
    }

    /// Enqueues consecutive entries, the first at `next_index()`. They are readable when this returns. `done` is called
    /// once, in order with all other appends: after the fdatasync of these entries, or with the error that stopped the
    /// log. It must not block. If this returns an error, nothing was enqueued and `done` is not called.
    pub fn append(&self, entries: Vec<Entry>, done: Box<dyn FnOnce(io::Result<()>) + Send>) -> io::Result<()> {
        self.core().enqueue(|log| {
            let mut last = log.ledger.state().last;
            for entry in &entries {
                let id = entry.id();
                if id.index != end_of(last) || last.is_some_and(|l| l.term > id.term) {
                    let after = last.map_or("nothing".into(), |l| l.to_string());
                    return Err(invalid(format!("append of {id} does not follow {after}")));
                }
                last = Some(id);
            }
            for entry in entries {
                log.push_entry(entry);
            }
            log.push_done(done);
            log.evict();
            Ok(())
        })
    }

    /// Returns when the vote and all earlier appends are durable.
    pub async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        let saved = self.core().enqueue(|log| {
            log.push_control(Control::Vote(vote));
            log.ledger.set_vote(vote);
            Ok(log.wait_done())
        })?;
        if planted(Bug::VoteNotAwaited) {
            return Ok(());
        }
        settle(saved).await?;
        reachable!(Mark::VoteSaved);
        Ok(())
    }

    /// Records the committed id, without an fsync: the id is written with the next batch, or alone after
    /// [`LogOptions::mark_delay`]. After a crash, [`Log::committed`] may return an older id.
    pub fn save_committed(&self, id: LogId) -> io::Result<()> {
        self.core().enqueue(|log| {
            log.ledger.set_committed(Some(id));
            log.push_mark();
            Ok(())
        })
    }

    /// Drops the entries after `last_kept_index` (`None`: all that are not purged). Readers no longer see them as soon
    /// as this is called; the truncation is durable when it returns. Refuses to drop entries that are purged or covered
    /// by a checkpoint.
    pub async fn truncate_after(&self, last_kept_index: Option<LogIndex>) -> io::Result<()> {
        let cut = self.core().enqueue(|log| {
            let end = last_kept_index.map_or(log.ledger.first_index(), LogIndex::next);
            if end >= log.ledger.next_index() {
                return Ok(log.wait_done());
            }
            // What a checkpoint covers is applied, so it is never truncated.
            let checkpointed = log.checkpoints.last().map(|it| it.last);
            let applied_end = end_of(checkpointed).max(log.ledger.first_index());
            if end < applied_end {
                return Err(invalid(format!(
                    "truncation after {last_kept_index:?}: entries below {applied_end} are purged or have a checkpoint"
                )));
            }
            let kept = end.previous().and_then(|i| log.ledger.id_at(i));
            assert_eq!(end_of(kept), end, "the id of a live entry is known");
            log.truncate(kept);
            Ok(log.wait_done())
        })?;
        settle(cut).await?;
        reachable!(Mark::Truncated);
        Ok(())
    }

    /// Raises `purged()` durably, then removes all segments and checkpoints that are entirely below it. If `upto` is
    /// beyond the end, the log becomes empty and its next entry has index `upto.index + 1`. If it is at or below
    /// `purged()`, the call only removes leftover files.
    ///
    /// A file that can't be removed stays. The next purge or open tries again.
    ///
    /// # Errors
    /// The log has failed.
    pub async fn purge(&self, upto: LogId) -> io::Result<()> {
        let purged = self.core().enqueue(|log| {
            if upto.index >= log.ledger.first_index() {
                let here = log.ledger.id_at(upto.index);
                if here.is_some_and(|id| id != upto) {
                    return Err(invalid(format!("purge up to {upto}: the entry there is {here:?}")));
                }
                log.purge(upto);
            }
            Ok(log.wait_done())
        })?;
        settle(purged).await?;
        reachable!(Mark::Purged);
        let (gone, first) = {
            let log = &mut *self.core().lock();
            let gone = log.ledger.take_removable(&log.checkpoints);
            let first = log.ledger.segments()[0].header.seq;
            log.checkpoints.retain(|it| it.seq >= first);
            (mem::take(&mut log.unremoved).into_iter().chain(gone).collect::<Vec<_>>(), first)
        };
        if gone.is_empty() {
            return Ok(());
        }
        // A repair may be about to give one of these segments a new file. That ends first, or finds the segment gone.
        let _replacing = self.core().replacing.lock().await;
        for seq in gone {
            self.core().files.forget(seq);
            match disk::remove_file(self.core().dir.join(seq.file_name())).await {
                Ok(()) => reachable!(Mark::SegmentRemoved),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(_) => self.core().lock().unremoved.push(seq),
            }
        }
        checkpoint::remove_before(&self.core().dir, first).await?;
        disk::fsync_dir(&self.core().dir).await
    }

    /// The vote enqueued last. It is durable once its `save_vote` has returned.
    pub fn vote(&self) -> Option<Vote> {
        self.core().lock().ledger.state().vote
    }

    /// The committed id saved last. After an open, it is never beyond `last_id()`.
    pub fn committed(&self) -> Option<LogId> {
        self.core().lock().ledger.state().committed
    }

    /// The last entry enqueued, or `purged()` if the log contains no entry.
    pub fn last_id(&self) -> Option<LogId> {
        self.core().lock().ledger.state().last
    }

    pub fn purged(&self) -> Option<LogId> {
        self.core().lock().ledger.state().purged
    }

    /// The first index that is not purged: 0 for a new log.
    pub fn first_index(&self) -> LogIndex {
        self.core().lock().ledger.first_index()
    }

    /// The index that the next entry gets.
    pub fn next_index(&self) -> LogIndex {
        self.core().lock().ledger.next_index()
    }

    /// The id of a live entry, or of `purged()`, without reading it.
    pub fn id_at(&self, index: LogIndex) -> Option<LogId> {
        self.core().lock().ledger.id_at(index)
    }

    /// The last durable index; `None` if nothing is durable (the first entry has index 0).
    pub fn durable_index(&self) -> Option<LogIndex> {
        self.core().lock().durable_end.previous()
    }

    /// Waits until the entry at `index` is durable; it need not be appended yet. Returns an error if the log stops
    /// first.
    pub async fn wait_durable(&self, index: LogIndex) -> io::Result<()> {
        self.core().wait_durable(index.next(), SegmentSeq(0)).await
    }

    /// Returns when all earlier appends are durable. It always writes and fsyncs, so it also tests the disk.
    pub async fn flush(&self) -> io::Result<()> {
        settle(self.core().enqueue(|log| Ok(log.wait_done()))?).await
    }

    /// How long writes wait for the disk.
    pub fn flush_times(&self) -> FlushTimes {
        self.core().lock().flush_times()
    }

    /// Bytes enqueued but not durable yet.
    pub fn queued_bytes(&self) -> usize {
        self.core().lock().queued_bytes()
    }

    /// Bytes of entries in memory, including those that are not durable yet.
    pub fn cached_bytes(&self) -> usize {
        self.core().lock().cached_bytes()
    }

    /// Whether `queued_bytes()` is below the limit in the options. The caller decides whether to append; the log does
    /// not refuse.
    pub fn has_room(&self) -> bool {
        self.queued_bytes() < self.core().options.queue_bytes
    }

    /// Reads live entries from `range.start` on: at most `max_bytes` of [`Entry::wire_len`], but at least one entry if
    /// there is one. They come from memory or from the files, with verified checksums. Empty if the range starts at or
    /// after the end.
    pub async fn read(&self, range: Range<LogIndex>, max_bytes: usize) -> Result<Vec<Entry>, ReadError> {
        reader::read(self.core(), range, max_bytes, Sharing::Alone).await
    }

    /// [`Log::read`] that takes every durable entry from its file, even if it is in memory. So it finds corruption there.
    pub async fn read_from_files(&self, range: Range<LogIndex>, max_bytes: usize) -> Result<Vec<Entry>, ReadError> {
        reader::read(self.core(), range, max_bytes, Sharing::FromFiles).await
    }

    /// [`Log::read`] for one of many readers that need the same entries: what one of them reads from a file stays in
    /// memory for the others for a while.
    pub async fn read_shared(&self, range: Range<LogIndex>, max_bytes: usize) -> Result<Vec<Entry>, ReadError> {
        reader::read(self.core(), range, max_bytes, Sharing::Shared).await
    }

    /// Reads parts of entries' payloads from a file, at a lower priority than other work. `locate` gives the entry and the bytes
    /// of each that is `wanted`. `whose`: all who want the same parts give the same number.
    ///
    /// Returns the first parts, of which only the last may exceed `bytes_max`. None if the first entry is small or in memory, or
    /// if the part is most of it; then [`Log::read_shared`] is better.
    ///
    /// The bytes are **not checked**: the caller has to compare them with a checksum, and says
    /// [`Log::read_only_whole`] if they differ.
    pub async fn read_parts<T: Sync>(
        &self,
        whose: u64,
        wanted: &[T],
        locate: fn(&T) -> Option<EntryPart>,
        bytes_max: usize,
    ) -> Vec<Bytes> {
        part::read(self.core(), whose, wanted, locate, bytes_max).await.unwrap_or_default()
    }

    /// A part of this entry was not what it should be. From now on, [`Log::read_parts`] reads nothing from its segment.
    pub fn read_only_whole(&self, index: LogIndex) {
        self.core().lock().ledger.read_only_whole(index);
    }

    /// Checks that the file of a full segment has what was written to it. Reads all of it, and always from the disk. Also
    /// returns `Ok` if the segment is not full, or was purged.
    pub async fn check(&self, segment: SegmentSeq) -> Result<(), ReadError> {
        check::check(self.core(), segment).await
    }

    /// One step of [`Log::check`]: about a mebibyte, or one larger entry. Returns the bytes that it checked, or 0 if none are left.
    pub async fn check_part(&self, check: &mut SegmentCheck) -> Result<u64, ReadError> {
        check.resume(self.core()).await
    }

    /// Begins to write the file of a full segment anew, because it is damaged. The entries that are lost have to come from
    /// another replica.
    pub async fn repair(&self, segment: SegmentSeq) -> Result<Repair, RepairError> {
        Repair::begin(self.clone(), segment).await
    }

    /// Frees the space of `unread`: writes the file of a full segment anew without these bytes. From now on, the entries have
    /// zeroes there. Returns how many bytes are free; 0 if the segment is not full, was purged, or may still be truncated.
    ///
    /// # Errors
    /// The file is damaged or can't be read, or the new one can't be written. The old one stays.
    pub async fn hollow(&self, segment: SegmentSeq, unread: &Unread) -> Result<u64, ReadError> {
        hollow::hollow(self, segment, unread).await
    }

    /// Whether the log knows that all entries of `segment` are committed. Until then, [`Log::hollow`] leaves it alone.
    pub fn is_committed(&self, segment: SegmentSeq) -> bool {
        self.core().lock().ledger.is_committed(segment)
    }

    /// Undoes [`Log::hollow`] with another replica's bytes. Returns `false` if the segment is not full, was purged, or may still be
    /// truncated.
    ///
    /// # Errors
    /// As for [`Log::hollow`].
    pub async fn refill(&self, segment: SegmentSeq, refill: &Refill) -> Result<bool, ReadError> {
        hollow::refill(self, segment, refill).await
    }

    /// Begins a new segment if appends still go to this one, which then counts as full. After that, a corrupt entry in it
    /// no longer keeps the log from opening.
    pub async fn seal(&self, segment: SegmentSeq) -> io::Result<()> {
        let sealed = self.core().enqueue(|log| {
            // A batch begins with a Mark, which may already need a new segment.
            log.push_mark();
            if log.ledger.last_segment().header.seq == segment {
                log.roll(0);
            }
            Ok(log.wait_done())
        })?;
        settle(sealed).await?;
        // Until its successor has a frame, recovery reads all of a segment, and refuses a corrupt one.
        self.flush().await
    }

    /// The segment that contains the live entry `index`. Known as soon as `append` has returned.
    pub fn segment_of(&self, index: LogIndex) -> Option<SegmentSeq> {
        self.core().lock().ledger.segment_of(index).map(|s| s.header.seq)
    }

    /// `Some` if `index` is the first live entry of its segment, which is where a checkpoint belongs.
    pub fn starts_segment(&self, index: LogIndex) -> Option<SegmentSeq> {
        let log = self.core().lock();
        log.ledger.segment_of(index).filter(|s| s.first_index == index).map(|s| s.header.seq)
    }

    /// Oldest first. Appends go to the last one.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let log = self.core().lock();
        let info = |s: &crate::ledger::Segment| SegmentInfo {
            seq: s.header.seq,
            first_index: s.first_index,
            last_index: s.next_index.previous().filter(|last| *last >= s.first_index),
            bytes: s.used + s.seal_len - s.gap,
            freed: s.gap,
            sealed: s.seal_len > 0,
        };
        log.ledger.segments().iter().map(info).collect()
    }

    /// Writes `checkpoint-<seq>`: the state after all entries before segment `seq`. `last` is the id of the last of
    /// these entries. Waits until that entry and the segment's file are durable.
    pub async fn write_checkpoint(&self, seq: SegmentSeq, last: LogId, state: Bytes) -> io::Result<()> {
        checkpoint::write(self.core(), seq, last, state).await
    }

    /// Installs a snapshot received from another node, at or beyond the end of this log: its state becomes the
    /// checkpoint of a new, empty segment, and everything before is purged. A crash leaves either all of this or
    /// nothing. Returns the new segment.
    pub async fn install_checkpoint(&self, last: LogId, state: Bytes) -> io::Result<SegmentSeq> {
        checkpoint::install(self, last, state).await
    }

    /// All checkpoints, newest last. Loading one may still show that it is damaged.
    pub fn checkpoints(&self) -> Vec<CheckpointInfo> {
        self.core().lock().checkpoints.clone()
    }

    pub async fn load_checkpoint(&self, seq: SegmentSeq) -> Result<(LogId, Bytes), CheckpointError> {
        checkpoint::load(self.core(), seq).await
    }

    /// Makes everything durable, records that in the log, and waits for the writer to stop. The record lets recovery
    /// distinguish a damaged tail from a torn one. Later calls fail.
    pub async fn close(&self) -> io::Result<()> {
        // Twice: the Mark of the second batch records that the first batch is durable.
        for _ in 0..2 {
            let flushed = self.core().enqueue(|log| Ok(log.wait_done()))?;
            settle(flushed).await?;
        }
        self.core().begin_closing();
        let writer = self.handle.writer.lock().expect("no panic while locked").take();
        if let Some(writer) = writer {
            writer.await.map_err(|e| io::Error::other(format!("the writer task ended: {e:?}")))?;
        }
        match &self.core().lock().status {
            Status::Failed(why) => Err(io::Error::other(why.clone())),
            _ => Ok(()),
        }
    }

    pub fn stats(&self) -> LogStats {
        self.core().lock().stats
    }

    /// Why the log has failed; `None` if it has not. A failed log never recovers: open it again.
    pub fn failed(&self) -> Option<String> {
        match &self.core().lock().status {
            Status::Failed(why) => Some(why.clone()),
            Status::Open | Status::Closing => None,
        }
    }

    pub(crate) fn core(&self) -> &Core {
        &self.handle.core
    }
}

/// Releases the directory's lock when the last write is done, not when the last handle is dropped.
async fn write_under_lock(core: Arc<Core>, writer: writer::Writer, lock: DirLock) {
    writer::run(core, writer).await;
    drop(lock);
}

impl crate::core::Shared {
    /// Resolves when everything pushed so far is durable, or the log has failed.
    fn wait_done(&mut self) -> oneshot::Receiver<io::Result<()>> {
        let (send, receive) = oneshot::channel();
        // The receiver may be dropped already; the log doesn't care.
        self.push_done(Box::new(move |result| drop(send.send(result))));
        receive
    }
}

async fn settle(waiting: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    waiting.await.unwrap_or_else(|_| Err(io::Error::other("the writer task was stopped")))
}

pub(crate) fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why)
}
