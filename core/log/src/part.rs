//! Reads parts of large entries from their file, without the rest.
//!
//! An entry holds the records of many shards, and a consumer needs those of one. If many catch up at the same time, the log
//! reads ahead (`read_ahead.rs`), into buffers (`read_buffers.rs`) or into the page cache. Only small entries are cheaper to
//! read whole, and to share (`cache.rs`).
//!
//! Invariant: nothing here is checked: an entry's checksum covers all of it. The caller needs a checksum of the part. If the
//! part is not what it should be, reading the whole entry says why.

use std::ops::Range;

use braid_env::disk::File;
use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use bytes::Bytes;

use crate::core::Core;
use crate::frame::{FrameHeader, HEADER, salt_at};
use crate::id::{LogIndex, SegmentSeq};
use crate::ledger::{POINT_BYTES, Point, Segment};
use crate::read_ahead::{self, WINDOW_BYTES};
use crate::reader::Points;
use crate::segment::SegmentHeader;

/// If readers want more than this fraction (1/N) of an entry, it is cheaper to read all of it.
const PART: u64 = 2;
/// Jobs for the disk that one log has at the same time. Other logs need the disk, too.
pub(crate) const AT_ONCE: usize = 4;
/// The permits that a read of prefetched bytes takes. It needs only CPU time, and appends wait behind the results of all jobs.
const CACHED_WEIGHT: u32 = 2;

/// An entry, and some bytes of its payload.
pub type EntryPart = (LogIndex, Range<u32>);

/// Where an entry begins that has no point of its own: then it begins less than [`POINT_BYTES`] after the one before.
async fn find(file: &File, segment: &SegmentHeader, point: Point, index: LogIndex) -> Option<u64> {
    let bytes = file.read_at(point.offset, POINT_BYTES as usize + HEADER).await.ok()?;
    let mut at = 0;
    while at < POINT_BYTES {
        let salt = salt_at(segment.salt, point.offset + at);
        let header = FrameHeader::decode(bytes.get(at as usize..)?, salt).ok()?;
        if header.kind.is_entry() && header.id().index == index {
            return Some(point.offset + at);
        }
        at += header.disk_len();
    }
    None
}

/// A part, and the stretch of its segment from the point before its entry to the next point.
struct Located {
    index: LogIndex,
    part: Range<u32>,
    point: Point,
    stretch_bytes: u64,
}

impl Located {
    fn new(segment: &Segment, points: &[Point], (index, part): EntryPart) -> Option<Located> {
        let after = points.partition_point(|point| point.index <= index);
        let point = points[after.checked_sub(1)?];
        let end = points.get(after).map_or(segment.used - segment.gap, |next| next.offset);
        Some(Located { index, part, point, stretch_bytes: end - point.offset })
    }

    fn has_own_point(&self) -> bool {
        self.point.index == self.index
    }

    /// Whether it is cheaper for `readers` to read one such part each than to read the whole stretch. A part costs at least a
    /// block, and another block if its entry has no point and must be found first.
    fn is_sparse(&self, readers: u64) -> bool {
        let search = if self.has_own_point() { 0 } else { POINT_BYTES };
        readers.saturating_mul((search + (self.part.len() as u64).max(POINT_BYTES)) * PART) <= self.stretch_bytes
    }

    /// The part's bytes in the file, if its entry begins at `entry`.
    fn bytes(&self, entry: u64) -> Range<u64> {
        let payload = entry + HEADER as u64;
        payload + u64::from(self.part.start)..payload + u64::from(self.part.end)
    }
}

/// The first parts that are worth reading alone, all of one segment. The error says which points have to be read first.
fn plan(
    core: &Core,
    whose: u64,
    wanted: impl Iterator<Item = EntryPart>,
    bytes_max: usize,
) -> Option<Result<Plan, (Points, u64)>> {
    let log = core.lock();
    log.check_open().ok()?;
    let in_memory = log.ring.first_index().unwrap_or(LogIndex::MAX);
    let mut wanted = wanted.take_while(|(index, _)| *index < in_memory && !log.cache.contains(*index)).peekable();
    let segment = log.ledger.segment_of(wanted.peek()?.0).filter(|segment| !segment.only_whole)?;
    let Some(points) = &segment.points else { return Some(Err((Points::of(segment), log.cuts))) };
    let (readers, mut bytes) = (core.catching_up.note(whose), 0);
    let parts: Vec<Located> = wanted
        .take_while(|(index, _)| *index < segment.next_index)
        .map_while(|part| Located::new(segment, points, part))
        .take_while(|located| {
            let has_room = bytes < bytes_max.max(1);
            bytes += located.part.len();
            has_room && located.is_sparse(if located.has_own_point() { 1 } else { readers })
        })
        .collect();
    if parts.first()?.is_sparse(readers) {
        return Some(Ok(Plan { segment: segment.header, parts, crowd: None }));
    }
    let onward = [Some(segment), log.ledger.segment_of(segment.next_index)].into_iter().flatten();
    let full = onward.filter(|segment| segment.seal_len > 0 && segment.next_index <= in_memory && !segment.only_whole);
    let full = full.map(|segment| (segment.header.seq, segment.used - segment.gap)).collect();
    Some(Ok(Plan { segment: segment.header, parts, crowd: Some(Crowd { readers, full }) }))
}

struct Plan {
    segment: SegmentHeader,
    parts: Vec<Located>,
    crowd: Option<Crowd>,
}

/// Other readers want most of the rest of the entries.
struct Crowd {
    readers: u64,
    /// This segment and the next, with their lengths, unless some of their entries are still in memory.
    full: Vec<(SegmentSeq, u64)>,
}

/// See [`Log::read_parts`](crate::Log::read_parts).
pub(crate) async fn read<T: Sync>(
    core: &Core,
    whose: u64,
    wanted: &[T],
    locate: fn(&T) -> Option<EntryPart>,
    bytes_max: usize,
) -> Option<Vec<Bytes>> {
    let planned = || plan(core, whose, wanted.iter().map_while(locate), bytes_max);
    let Plan { segment, parts, crowd } = match planned()? {
        Ok(plan) => plan,
        Err((points, cuts)) => {
            points.load(core, Some(cuts)).await.ok()?;
            planned()?.ok()?
        }
    };
    let is_crowded = crowd.is_some();
    let _one_of_few = core.parts.acquire_many(if is_crowded { CACHED_WEIGHT } else { 1 }).await.ok()?;
    let file = core.files.get(segment.seq).await.ok()?;
    let mut ranges = Vec::with_capacity(parts.len());
    for located in parts {
        let Located { point, index, .. } = located;
        let entry = if located.has_own_point() { point.offset } else { find(&file, &segment, point, index).await? };
        ranges.push(located.bytes(entry));
    }
    if let Some(crowd) = crowd {
        start_reading_ahead(core, segment.seq, &ranges, crowd).await;
    }
    let buffered = core.buffers.copy(whose, segment.seq, &ranges).await;
    let missing =
        Vec::from_iter(ranges.into_iter().zip(&buffered).filter_map(|(range, copy)| copy.is_none().then_some(range)));
    let mut read = Vec::new().into_iter();
    if !missing.is_empty() {
        read = file.read_in_background(missing, !is_crowded).await.ok()?.into_iter();
    }
    reachable!(Mark::ReadPart);
    buffered.into_iter().map(|copy| copy.or_else(|| read.next())).collect()
}

async fn start_reading_ahead(core: &Core, seq: SegmentSeq, parts: &[Range<u64>], Crowd { readers, full }: Crowd) {
    let (mut windows, now) = (read_ahead::windows(seq, parts), Instant::now());
    let is_scan = !full.is_empty() && read_ahead::is_dense(parts, readers);
    if is_scan {
        windows = read_ahead::scan(&windows, &full);
    }
    windows.retain(|&(seq, nth)| !core.buffers.want(seq, nth * WINDOW_BYTES, is_scan, now));
    for (seq, window) in core.catching_up.claim(windows) {
        let Ok(file) = core.files.get(seq).await else { break };
        file.prefetch(window);
    }
}
