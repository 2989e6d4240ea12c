//! Reads a part of a large entry from its file, without the rest.
//!
//! An entry holds the records of many shards. A consumer that catches up alone needs those of one. If many catch up at the
//! same time, or if entries are small, it is cheaper to read whole entries, and to share them (`cache.rs`).
//!
//! Invariant: nothing here is checked: an entry's checksum covers all of it. The caller needs a checksum of the part. If the
//! part is not what it should be, reading the whole entry says why.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::disk::File;
use braid_env::time::Instant;
use braid_probe::{Mark, reachable};
use bytes::Bytes;

use crate::core::Core;
use crate::frame::{FrameHeader, HEADER, salt_at};
use crate::id::LogIndex;
use crate::ledger::{POINT_BYTES, Point};
use crate::reader::Points;
use crate::segment::SegmentHeader;

/// How long after its last read a reader still counts.
const RECENT: Duration = Duration::from_secs(2);
/// If all parts that are wanted together take more than one part in this many of an entry, it is read as a whole.
const PART: u64 = 2;
/// Parts of a log that are read at the same time. Other logs need the disk, too.
pub(crate) const AT_ONCE: usize = 8;

/// Whose parts were wanted lately.
#[derive(Default)]
pub(crate) struct CatchingUp(Mutex<Wanted>);

#[derive(Default)]
struct Wanted {
    last: BTreeMap<u64, Instant>,
    cleaned: Option<Instant>,
}

impl CatchingUp {
    /// Notes one of them. Returns how many there are.
    fn note(&self, whose: u64) -> u64 {
        let (now, mut wanted) = (Instant::now(), self.0.lock().expect("no panic while locked"));
        wanted.last.insert(whose, now);
        if wanted.cleaned.is_none_or(|at| now - at >= RECENT / 4) {
            wanted.cleaned = Some(now);
            wanted.last.retain(|_, at| now - *at < RECENT);
        }
        wanted.last.len() as u64
    }
}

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

/// See [`Log::read_part`](crate::Log::read_part).
pub(crate) async fn read(core: &Core, whose: u64, index: LogIndex, part: Range<u32>) -> Option<Bytes> {
    let len = u64::from(part.end.checked_sub(part.start)?);
    if core.lock().ring.first_index().is_some_and(|first| first <= index) {
        return None;
    }
    let readers = core.catching_up.note(whose);
    // The first round may have to read the entries' positions.
    for _ in 0..2 {
        let (cuts, place) = {
            let log = core.lock();
            log.check_open().ok()?;
            let segment = log.ledger.segment_of(index).filter(|it| !it.only_whole && !log.cache.contains(index))?;
            let place = match &segment.points {
                None => Err(Points::of(segment)),
                Some(points) => {
                    let after = points.partition_point(|it| it.index <= index);
                    let end = points.get(after).map_or(segment.used - segment.gap, |next| next.offset);
                    Ok((segment.header, points[after.checked_sub(1)?], end))
                }
            };
            (Some(log.cuts), place)
        };
        match place {
            Err(points) => points.load(core, cuts).await.ok()?,
            Ok((segment, point, end)) => {
                // The disk reads whole blocks. An entry without a point has to be found first.
                let blocks = if point.index == index { 0 } else { POINT_BYTES } + len.max(POINT_BYTES);
                if readers.saturating_mul(blocks * PART) > end - point.offset {
                    return None;
                }
                let _one_of_few = core.parts.acquire().await.ok()?;
                let file = core.files.get(segment.seq).await.ok()?;
                let entry =
                    if point.index == index { point.offset } else { find(&file, &segment, point, index).await? };
                let read = file.read_at(entry + HEADER as u64 + u64::from(part.start), len as usize).await.ok()?;
                reachable!(Mark::ReadPart);
                return Some(read);
            }
        }
    }
    None
}
