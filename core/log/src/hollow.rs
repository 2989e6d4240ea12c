//! Writes a full segment anew without the bytes that nobody reads any more.
//!
//! ```text
//!   old   header │ frame │ ██ entry ██░░░░░░░░░██ │ frame │ … │ Seal        ░ nobody reads this
//!   new   header │ frame │ ██ entry ████ │ frame │ … │ Gap      │ Seal
//! ```
//!
//! A purge frees whole segments, and only the oldest ones. A segment may hold much that is of no use long before that.
//!
//! Invariants:
//! - Only entries that are known to be committed change, and only where the caller says: there they have zeroes. The file
//!   does not store these (`pack.rs`). For everybody who reads an entry, each byte is where it always was.
//! - Such an entry has a flag, and the checksum of what it is now. So it is intact, here and on a replica that receives it.
//! - A refill is the way back, for bytes that should not have been freed. It overwrites only zeroes.
//! - A damaged segment stays as it is: its repair comes first.

use std::collections::BTreeMap;
use std::ops::Range;

use braid_env::disk::{File, Open};
use braid_probe::{Mark, reachable};
use bytes::Bytes;

use crate::check::Frames;
use crate::entry::Entry;
use crate::frame::{FrameError, FrameHeader, Kind};
use crate::id::{LogIndex, SegmentSeq};
use crate::log::{Log, invalid};
use crate::reader::ReadError;
use crate::recovery::Refusal;
use crate::rewrite::{Rewrite, Rewritten};
use crate::segment::{Control, HEADER_BLOCK};

/// For each entry, by its index: the bytes of its payload that nobody reads any more, in ascending order.
pub type Unread = BTreeMap<LogIndex, Vec<Range<usize>>>;

/// For each entry, by its index: positions in its payload, and the bytes that belong there in place of zeroes.
pub type Refill = BTreeMap<LogIndex, Vec<(usize, Bytes)>>;

/// What the new file has instead of a frame of the old one.
type Edit<'a> = &'a (dyn Fn(FrameHeader, Bytes) -> (FrameHeader, Bytes) + Sync);

/// Why the segment is not written anew.
enum Stopped {
    Damaged(u64, FrameError),
    Io(std::io::Error),
}

impl From<std::io::Error> for Stopped {
    fn from(error: std::io::Error) -> Stopped {
        Stopped::Io(error)
    }
}

impl From<Refusal> for Stopped {
    fn from(why: Refusal) -> Stopped {
        Stopped::Io(invalid(why.to_string()))
    }
}

pub(crate) async fn hollow(log: &Log, segment: SegmentSeq, unread: &Unread) -> Result<u64, ReadError> {
    let freed = edit_segment(log, segment, &|header, payload| without_unread(log, header, payload, unread)).await?;
    if freed.is_some() {
        reachable!(Mark::SegmentHollowed);
    }
    Ok(freed.unwrap_or(0))
}

pub(crate) async fn refill(log: &Log, segment: SegmentSeq, refill: &Refill) -> Result<bool, ReadError> {
    let edited = edit_segment(log, segment, &|header, payload| refilled(log, header, payload, refill)).await?;
    Ok(edited.is_some())
}

/// Returns the bytes freed. `None`: the segment is not full, was purged, or may still be truncated.
async fn edit_segment(log: &Log, segment: SegmentSeq, edit: Edit<'_>) -> Result<Option<u64>, ReadError> {
    let core = log.core();
    let known = {
        let log = core.lock();
        log.check_open().map_err(ReadError::Stopped)?;
        log.ledger.sealed(segment).filter(|_| log.ledger.is_committed(segment))
    };
    let Some(known) = known else { return Ok(None) };
    let path = core.dir.join(segment.file_name());
    let rewritten = async {
        let mut frames = Frames::new(Some(File::open(&path, Open::Read).await?), known);
        let header = frames.segment_header().await.map_err(|why| Stopped::Damaged(0, why))?;
        let mut new = Rewrite::begin(log.clone(), &known, header).await?;
        let rewritten = rewrite(&mut frames, &mut new, edit).await;
        if !matches!(rewritten, Ok((Rewritten::Replaced | Rewritten::Purged, _))) {
            new.abandon().await;
        }
        rewritten
    };
    match rewritten.await {
        Ok((Rewritten::Replaced, gap)) => Ok(Some(gap.saturating_sub(known.gap))),
        Ok((Rewritten::Purged, _)) => Ok(None),
        Ok((Rewritten::Differs, _)) => {
            let error = invalid("the new file would not have the same entries".into());
            Err(ReadError::Io { segment, file: path, error })
        }
        // A purge may have removed the file in the meantime.
        Err(_) if core.lock().ledger.sealed(segment).is_none() => Ok(None),
        Err(Stopped::Damaged(byte, why)) => Err(ReadError::Damaged { segment, file: path, byte, why }),
        Err(Stopped::Io(error)) => Err(ReadError::Io { segment, file: path, error }),
    }
}

/// Returns also how long the gap is.
async fn rewrite(old: &mut Frames, new: &mut Rewrite, edit: Edit<'_>) -> Result<(Rewritten, u64), Stopped> {
    let (mut at, end) = (HEADER_BLOCK, new.next.prev_end);
    while at < end {
        let (frame, payload) = old.frame(at).await.map_err(|why| Stopped::Damaged(at, why))?;
        at += frame.header.disk_len();
        // There may be one already. The new file gets its own.
        if matches!(frame.control, Some(Control::Gap { .. })) {
            continue;
        }
        let (header, payload) = edit(frame.header, payload);
        new.put(&header, &payload)?;
        if new.is_due() {
            new.write().await?;
        }
    }
    let gap = end - new.at;
    Ok((new.take_place().await?, gap))
}

fn without_unread(log: &Log, header: FrameHeader, payload: Bytes, unread: &Unread) -> (FrameHeader, Bytes) {
    let id = header.id();
    let ranges = unread.get(&id.index).filter(|_| header.kind == Kind::Normal);
    // An entry that was truncated may have the index of one that is live.
    let Some(ranges) = ranges.filter(|_| log.id_at(id.index) == Some(id)) else { return (header, payload) };
    let entry = Entry::from_frame(&header, payload.clone()).expect("its checksum is right");
    entry.hollow(ranges).packed().unwrap_or((header, payload))
}

/// Unpacks every entry, so that the frames fill the file as they did at first. A gap that only shrank might be too short for its header.
fn refilled(log: &Log, header: FrameHeader, payload: Bytes, refill: &Refill) -> (FrameHeader, Bytes) {
    if header.kind != Kind::Normal {
        return (header, payload);
    }
    // The repair of a truncated entry leaves a payload that can't be unpacked.
    let Ok(mut entry) = Entry::from_frame(&header, payload.clone()) else { return (header, payload) };
    let id = entry.id();
    if let Some(parts) = refill.get(&id.index)
        && log.id_at(id.index) == Some(id)
    {
        entry = entry.refilled(parts);
    }
    (entry.frame_header(), entry.payload().clone())
}
