//! Reads entries: from the ring if it reaches back far enough, otherwise from the files, with verified checksums.
//!
//! A read is planned under the lock (which bytes of which segment) and done without it. If a truncation, a purge or a
//! new file came in between, the read is planned again. So no caller gets an entry that was already gone when its call
//! returned. Files are append-only, and only a new file has other bytes, so the planned bytes never change.
//!
//! The readers of a group's shards need the same entries. So they share what they read from files (see `cache.rs`), and
//! take turns: a reader that waited finds in memory what the reader before it has read. Other groups keep the disk busy in
//! the meantime.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};

use braid_env::disk::{File, Open};
use braid_probe::{Mark, always, reachable, sometimes};
use bytes::Bytes;

use crate::core::{Core, Shared};
use crate::entry::Entry;
use crate::frame::{FrameError, FrameHeader, HEADER, salt_at};
use crate::id::{LogIndex, SegmentSeq};
use crate::ledger::{Point, Segment};
use crate::seal;
use crate::segment::SegmentHeader;

/// Bytes read from a file at once, unless a single entry is larger.
const CHUNK_BYTES: u64 = 1 << 20;
/// The same for readers that share a cache. Smaller, so that the cache holds the chunks of several groups of readers, each
/// at its own place in the log.
const SHARED_CHUNK_BYTES: u64 = 256 << 10;
/// Open files per log. A group with more segments reopens those that were not used recently.
const FILES_MAX: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The range starts below the log's first index.
    #[error("purged: the log starts at {first_index}")]
    Purged { first_index: LogIndex },
    /// A file does not contain what was written to it.
    #[error("{} is corrupt at byte {byte}: {why}", file.display())]
    Damaged { segment: SegmentSeq, file: PathBuf, byte: u64, why: FrameError },
    #[error("reading {}: {error}", file.display())]
    Io { segment: SegmentSeq, file: PathBuf, error: io::Error },
    /// The log is closed or has failed.
    #[error("{0}")]
    Stopped(io::Error),
}

impl ReadError {
    /// The segment whose file is damaged or can't be read, if that is the reason.
    pub fn segment(&self) -> Option<SegmentSeq> {
        match self {
            ReadError::Damaged { segment, .. } | ReadError::Io { segment, .. } => Some(*segment),
            ReadError::Purged { .. } | ReadError::Stopped(_) => None,
        }
    }
}

/// The next step of a read, decided from the ledger.
enum Plan {
    Done,
    /// The points of this segment have to be read from its Seal.
    Points(Points),
    Chunk(Chunk),
}

/// Where a segment's Seal is.
pub(crate) struct Points {
    seq: SegmentSeq,
    salt: u64,
    seal: u64,
}

/// The bytes of one segment that contain the entries `wanted`.
struct Chunk {
    seq: SegmentSeq,
    salt: u64,
    bytes: Range<u64>,
    points: Vec<Point>,
    wanted: Range<LogIndex>,
    /// The live entries that these bytes contain, as far as they are certainly written.
    readable: Range<LogIndex>,
}

/// Whether a read uses and fills the cache that the group's readers share.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Sharing {
    Shared,
    Alone,
    /// As `Alone`, and takes from the ring only the entries that are not durable yet.
    FromFiles,
}

pub(crate) async fn read(
    core: &Core,
    range: Range<LogIndex>,
    max_bytes: usize,
    sharing: Sharing,
) -> Result<Vec<Entry>, ReadError> {
    let mut taken = Taken::new(range.start, max_bytes, sharing);
    let (mut cuts, mut segment, mut turn) = (None, None, None);
    loop {
        let before = taken.next;
        let plan = {
            let log = core.lock();
            log.check_open().map_err(ReadError::Stopped)?;
            if range.start < log.ledger.first_index() {
                return Err(ReadError::Purged { first_index: log.ledger.first_index() });
            }
            if cuts.is_some_and(|c| c != log.cuts) {
                taken.restart(range.start);
                reachable!(Mark::ReadPlannedAgain);
            }
            cuts = Some(log.cuts);
            taken.plan(&log, &range)
        };
        // A reader that has found entries in the cache queues again. Otherwise: 1. it reads the next entries; 2. they take
        // the place of those that the readers behind it wait for; 3. each of these reads them from the file again.
        if sharing == Sharing::Shared && (turn.is_none() || taken.next > before) && !matches!(plan, Plan::Done) {
            drop(turn.take());
            turn = Some(core.reading.lock().await);
            continue;
        }
        let taking = match plan {
            Plan::Done => {
                sometimes!(segment.is_none() && !taken.cached && !taken.entries.is_empty(), Mark::ReadFromMemory);
                let mut pairs = taken.entries.windows(2);
                always!(
                    pairs.all(|pair| pair[0].id().index.next() == pair[1].id().index),
                    Mark::LogIdsConsecutive,
                    "a read of {range:?} has a gap"
                );
                return Ok(taken.entries);
            }
            // The turn goes on: until the next one, the other readers' points would have taken the place of these.
            Plan::Points(points) => points.load(core, cuts).await,
            Plan::Chunk(chunk) => {
                reachable!(Mark::ReadFromFile);
                sometimes!(segment.is_some_and(|seq| seq != chunk.seq), Mark::ReadAcrossSegments);
                segment = Some(chunk.seq);
                let found = chunk.load(core, &mut taken).await;
                let shared = found.map(|found| {
                    if sharing == Sharing::Shared {
                        core.lock().share(found, cuts)
                    }
                });
                turn = None;
                shared
            }
        };
        match taking {
            // A purge may have removed the file in the meantime, or a repair replaced it; the next plan finds out.
            Err(ReadError::Io { .. } | ReadError::Damaged { .. }) if cuts != Some(core.lock().cuts) => {}
            taking => taking?,
        }
    }
}

struct Taken {
    entries: Vec<Entry>,
    bytes: usize,
    max_bytes: usize,
    next: LogIndex,
    full: bool,
    sharing: Sharing,
    /// Some entries come from the cache.
    cached: bool,
}

impl Taken {
    fn new(start: LogIndex, max_bytes: usize, sharing: Sharing) -> Taken {
        Taken { entries: Vec::new(), bytes: 0, max_bytes, next: start, full: false, sharing, cached: false }
    }

    fn restart(&mut self, start: LogIndex) {
        *self = Taken::new(start, self.max_bytes, self.sharing);
    }

    fn fits(&mut self, entry: &Entry) -> bool {
        let with = self.bytes.saturating_add(entry.wire_len());
        self.full = self.full || (self.next_is_not_first() && with > self.max_bytes);
        if !self.full {
            self.bytes = with;
            self.next = self.next.next();
        }
        !self.full
    }

    /// Returns false if the read is complete without `entry`.
    fn take(&mut self, entry: Entry) -> bool {
        let fits = self.fits(&entry);
        if fits {
            self.entries.push(entry);
        }
        fits
    }

    fn next_is_not_first(&self) -> bool {
        self.bytes > 0
    }

    fn plan(&mut self, log: &Shared, range: &Range<LogIndex>) -> Plan {
        let end = range.end.min(log.ledger.next_index());
        let mut entries = std::mem::take(&mut self.entries);
        if self.sharing == Sharing::Shared {
            let before = entries.len();
            log.cache.copy_from(self.next, |e| e.id().index < end && self.fits(e), &mut entries);
            if entries.len() > before {
                reachable!(Mark::ReadFromCache);
                self.cached = true;
            }
        }
        let mut files_end = log.ring.first_index().unwrap_or(LogIndex::MAX);
        if self.sharing == Sharing::FromFiles {
            files_end = files_end.max(log.durable_end);
        }
        // The ring comes second, because it goes on where the files and the cache end.
        if (files_end..end).contains(&self.next) && !self.full {
            log.ring.copy_from(self.next, |e| e.id().index < end && self.fits(e), &mut entries);
        }
        self.entries = entries;
        if self.next >= end || self.full {
            return Plan::Done;
        }
        let Some(segment) = log.ledger.segment_of(self.next) else {
            return Plan::Done;
        };
        let Some(points) = &segment.points else {
            return Plan::Points(Points::of(segment));
        };
        let readable_end = files_end.min(segment.next_index);
        let readable = log.ledger.first_index()..readable_end;
        let most = if self.sharing == Sharing::Shared { SHARED_CHUNK_BYTES } else { CHUNK_BYTES };
        let want = most.min(self.max_bytes.saturating_sub(self.bytes) as u64);
        Plan::Chunk(Chunk::plan(segment, points, self.next..end.min(readable_end), readable, want))
    }
}

impl Points {
    pub(crate) fn of(segment: &Segment) -> Points {
        Points { seq: segment.header.seq, salt: segment.header.salt, seal: segment.used }
    }

    /// Does nothing if the log was cut since the read was planned, when `cuts` was counted.
    pub(crate) async fn load(&self, core: &Core, cuts: Option<u64>) -> Result<(), ReadError> {
        reachable!(Mark::PointsLoaded);
        let segment = self.seq;
        let path = || core.dir.join(segment.file_name());
        let read = async { seal::read(&core.files.get(self.seq).await?, self.seal).await };
        let bytes = read.await.map_err(|error| ReadError::Io { segment, file: path(), error })?;
        let summary = match seal::decode(self.salt, self.seal, &bytes) {
            Ok((_, _, summary)) => summary.ok_or(FrameError::NoSummary),
            Err(why) => Err(why),
        };
        let summary = summary.map_err(|why| ReadError::Damaged { segment, file: path(), byte: self.seal, why })?;
        let mut log = core.lock();
        if cuts == Some(log.cuts) {
            log.ledger.keep_points(segment, summary.points);
        }
        Ok(())
    }
}

impl Chunk {
    fn plan(
        segment: &Segment,
        points: &[Point],
        mut wanted: Range<LogIndex>,
        mut readable: Range<LogIndex>,
        want_bytes: u64,
    ) -> Chunk {
        assert!(!wanted.is_empty(), "entries {wanted:?} of segment {}", segment.header.seq);
        let from =
            points.partition_point(|p| p.index <= wanted.start).checked_sub(1).expect("a live entry has a point");
        let start = points[from].offset;
        let enough = start + want_bytes;
        // Read at least up to the point after the first entry wanted, then further until there are enough bytes.
        let mut to = from + 1;
        while to < points.len() && points[to].index < wanted.end && points[to].offset < enough {
            to += 1;
        }
        let mut stop = segment.used - segment.gap;
        if let Some(next) = points.get(to) {
            stop = next.offset;
            wanted.end = wanted.end.min(next.index);
            readable.end = readable.end.min(next.index);
        }
        let points = points[from..to].to_vec();
        let SegmentHeader { seq, salt, .. } = segment.header;
        Chunk { seq, salt, bytes: start..stop, points, wanted, readable }
    }

    /// Takes the wanted entries. Returns all that were read, for other readers.
    async fn load(&self, core: &Core, taken: &mut Taken) -> Result<Vec<Entry>, ReadError> {
        let len = (self.bytes.end - self.bytes.start) as usize;
        let read = async { core.files.get(self.seq).await?.read_at(self.bytes.start, len).await };
        let (segment, file) = (self.seq, || core.dir.join(self.seq.file_name()));
        let bytes = read.await.map_err(|error| ReadError::Io { segment, file: file(), error })?;
        let range = if taken.sharing == Sharing::Shared { &self.readable } else { &self.wanted };
        let mut found = Vec::new();
        let outcome = self.decode(core, &bytes, range, &mut found);
        let wanted = found.iter().filter(|entry| self.wanted.contains(&entry.id().index));
        let complete = !wanted.cloned().all(|entry| taken.take(entry)) || taken.next >= self.wanted.end;
        match outcome {
            // A damaged entry concerns only readers that want it.
            Err(error) if !complete => Err(error),
            _ => Ok(found),
        }
    }

    /// Adds the entries of `range` to `found`, up to the first damaged one.
    ///
    /// Walks from point to point. Between two points, the frames of live entries are contiguous except for control
    /// frames. Everything after the last of them and before the next point was truncated.
    fn decode(
        &self,
        core: &Core,
        bytes: &Bytes,
        range: &Range<LogIndex>,
        found: &mut Vec<Entry>,
    ) -> Result<(), ReadError> {
        for (i, point) in self.points.iter().enumerate() {
            let end = self.points.get(i + 1).map_or(range.end, |next| next.index.min(range.end));
            let mut index = point.index;
            let mut at = (point.offset - self.bytes.start) as usize;
            while index < end {
                let damaged = |why| ReadError::Damaged {
                    segment: self.seq,
                    file: core.dir.join(self.seq.file_name()),
                    byte: self.bytes.start + at as u64,
                    why,
                };
                let rest = bytes.get(at..).unwrap_or_default();
                let salt = salt_at(self.salt, self.bytes.start + at as u64);
                let header = FrameHeader::decode(rest, salt).map_err(damaged)?;
                let need = HEADER + header.payload_len as usize;
                if rest.len() < need {
                    return Err(damaged(FrameError::Short { have: rest.len(), need }));
                }
                if header.kind.is_entry() {
                    if header.id().index != index {
                        return Err(damaged(FrameError::NotAnEntry { kind: header.kind as u8 }));
                    }
                    if index >= range.start {
                        let payload = bytes.slice(at + HEADER..at + need);
                        found.push(Entry::from_frame(&header, payload).map_err(damaged)?);
                    }
                    index = index.next();
                }
                at += header.disk_len() as usize;
            }
        }
        Ok(())
    }
}

/// Open segment files, the most recently used ones.
pub(crate) struct Files {
    dir: PathBuf,
    open: Mutex<OpenFiles>,
}

#[derive(Default)]
struct OpenFiles {
    files: VecDeque<(SegmentSeq, File)>,
    /// Counts the files that another one replaced.
    replaced: u64,
}

impl OpenFiles {
    fn insert(&mut self, seq: SegmentSeq, file: File) {
        self.files.retain(|(s, _)| *s != seq);
        self.files.push_front((seq, file));
        self.files.truncate(FILES_MAX);
    }
}

impl Files {
    pub(crate) fn new(dir: PathBuf) -> Files {
        Files { dir, open: Mutex::default() }
    }

    fn open(&self) -> MutexGuard<'_, OpenFiles> {
        self.open.lock().expect("no panic while locked")
    }

    pub(crate) fn insert(&self, seq: SegmentSeq, file: File) {
        self.open().insert(seq, file);
    }

    /// From now on, the segment is read from `file`.
    pub(crate) fn replace(&self, seq: SegmentSeq, file: File) {
        let mut open = self.open();
        open.insert(seq, file);
        open.replaced += 1;
    }

    pub(crate) fn forget(&self, seq: SegmentSeq) {
        self.open().files.retain(|(s, _)| *s != seq);
    }

    pub(crate) async fn get(&self, seq: SegmentSeq) -> io::Result<File> {
        loop {
            let (known, replaced) = {
                let open = self.open();
                (open.files.iter().find(|(s, _)| *s == seq).map(|(_, file)| file.clone()), open.replaced)
            };
            let file = match known {
                Some(file) => file,
                None => File::open(self.dir.join(seq.file_name()), Open::Read).await?,
            };
            let mut open = self.open();
            // 1. a reader opens a damaged file; 2. a repair replaces it; 3. the reader must not put the old one back here.
            if open.replaced == replaced {
                open.insert(seq, file.clone());
                return Ok(file);
            }
        }
    }
}
