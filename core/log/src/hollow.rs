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
    let core = log.core();
    let known = {
        let log = core.lock();
        log.check_open().map_err(ReadError::Stopped)?;
        log.ledger.sealed(segment).filter(|_| log.ledger.is_committed(segment))
    };
    let Some(known) = known else { return Ok(0) };
    let path = core.dir.join(segment.file_name());
    let rewritten = async {
        let mut frames = Frames::new(Some(File::open(&path, Open::Read).await?), known);
        let header = frames.segment_header().await.map_err(|why| Stopped::Damaged(0, why))?;
        let mut new = Rewrite::begin(log.clone(), &known, header).await?;
        let rewritten = rewrite(&mut frames, &mut new, unread).await;
        if !matches!(rewritten, Ok((Rewritten::Replaced | Rewritten::Purged, _))) {
            new.abandon().await;
        }
        rewritten
    };
    match rewritten.await {
        Ok((Rewritten::Replaced, gap)) => {
            reachable!(Mark::SegmentHollowed);
            Ok(gap.saturating_sub(known.gap))
        }
        Ok((Rewritten::Purged, _)) => Ok(0),
        Ok((Rewritten::Differs, _)) => {
            let error = invalid("the new file would not have the same entries".into());
            Err(ReadError::Io { segment, file: path, error })
        }
        // A purge may have removed the file in the meantime.
        Err(_) if core.lock().ledger.sealed(segment).is_none() => Ok(0),
        Err(Stopped::Damaged(byte, why)) => Err(ReadError::Damaged { segment, file: path, byte, why }),
        Err(Stopped::Io(error)) => Err(ReadError::Io { segment, file: path, error }),
    }
}

/// Returns also how long the gap is.
async fn rewrite(old: &mut Frames, new: &mut Rewrite, unread: &Unread) -> Result<(Rewritten, u64), Stopped> {
    let (mut at, end) = (HEADER_BLOCK, new.next.prev_end);
    while at < end {
        let (frame, payload) = old.frame(at).await.map_err(|why| Stopped::Damaged(at, why))?;
        at += frame.header.disk_len();
        // There may be one already. The new file gets its own.
        if matches!(frame.control, Some(Control::Gap { .. })) {
            continue;
        }
        let (header, payload) = without_unread(&new.log, frame.header, payload, unread);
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
