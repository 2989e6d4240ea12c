//! Writes the file of a full segment anew, when the old one is damaged.
//!
//! ```text
//!   old   header │ frame │ frame │ ▒▒▒▒▒ │ frame │ … │ Seal
//!                    │       │       │       │
//!   new   header │ frame │ frame │ entry │ frame │ … │ Seal      the entry comes from another replica
//! ```
//!
//! Invariants:
//! - Every intact frame keeps its place. So the new file is the old one as it was before the damage, in almost every case
//!   byte for byte. Only in a segment with a gap, frames may move: another replica may have more or less of an entry
//!   (`hollow.rs`).
//! - Only committed entries are replaced: they mean the same on every replica. The id of each is known, from the log or
//!   from the entry's own header, and only the entry with this id is taken.
//! - A lost Mark or Vote needs no other replica. In a full segment, Marks mean nothing any more, and of the votes only the
//!   last one counts, which the next segment's header has. Truncated entries need only their length. What says that they
//!   were truncated can't be replaced, nor can a purge: the caller gets [`RepairError::Lost`], and the old file stays.
//!
//! This file asks no other replica. The caller does that, and decides how fast the work goes on. `rewrite.rs` writes the new
//! file.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use braid_env::disk::{File, Open};
use braid_probe::{Mark, reachable};
use bytes::{Bytes, BytesMut};

use crate::check::Frames;
use crate::entry::Entry;
use crate::frame::{ALIGN, FrameError, FrameHeader, Kind};
use crate::id::{LogId, LogIndex, Position, SegmentSeq, end_of};
use crate::log::{Log, invalid};
use crate::rewrite::{Rewrite, Rewritten};
use crate::segment::{Control, HEADER_BLOCK};

/// Why a segment is not repaired. Its file is as it was.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The log does not know yet that all of the segment's entries are committed. Try again later.
    #[error("its entries are not known to be committed yet")]
    NotCommitted,
    /// Another replica gave an entry that is not the lost one. Ask the next replica.
    #[error("got entry {found}, which is not the lost one at {lost}")]
    WrongEntry { found: LogId, lost: LogIndex },
    /// No replica has what is lost here.
    #[error("{} can't be repaired at byte {byte}: {why}", file.display())]
    Lost { file: PathBuf, byte: u64, why: String },
    #[error("{0}")]
    Io(io::Error),
}

impl From<io::Error> for RepairError {
    fn from(error: io::Error) -> RepairError {
        RepairError::Io(error)
    }
}

/// What a repair needs to go on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Need {
    /// A part of the file is written. The rest can wait until the disk has time.
    Time,
    /// Some of these entries, from the first on: see [`Repair::supply`].
    Entries(Range<LogIndex>),
}

/// A segment whose file is written anew. Call [`Repair::advance`] until it needs nothing more, or [`Repair::abandon`].
pub struct Repair {
    log: Log,
    old: Frames,
    /// The byte of the old file up to which everything is in the new one. The new one is as long, unless frames may move.
    at: u64,
    /// Whether the segment has a gap.
    frames_may_move: bool,
    new: Rewrite,
    loss: Option<Loss>,
}

/// Damaged bytes, up to `end`, in which there were entries.
struct Loss {
    missing: Range<LogIndex>,
    end: u64,
    /// The entry's header, if that is intact.
    header: Option<FrameHeader>,
}

/// What follows damaged bytes.
struct After {
    /// Where they end.
    end: u64,
    /// The index after the last entry that may have been in them.
    next: LogIndex,
    /// An entry that was in the log when they were written: the one at `end`, or the segment's last one.
    known: Option<LogId>,
}

impl Repair {
    pub(crate) async fn begin(log: Log, seq: SegmentSeq) -> Result<Repair, RepairError> {
        let core = log.core();
        let known = {
            let shared = core.lock();
            shared.check_open()?;
            let known = shared.ledger.sealed(seq);
            let known = known.ok_or_else(|| invalid(format!("segment {seq} is not full, or was purged")))?;
            if !shared.ledger.is_committed(seq) {
                return Err(RepairError::NotCommitted);
            }
            known
        };
        let mut old = Frames::new(File::open(core.dir.join(seq.file_name()), Open::Read).await.ok(), known);
        let header = old.segment_header().await.unwrap_or(known.header);
        let new = Rewrite::begin(log.clone(), &known, header).await?;
        Ok(Repair { log, old, at: HEADER_BLOCK, frames_may_move: known.gap > 0, new, loss: None })
    }

    /// Goes on until something is needed. `None`: the segment is repaired, or was purged.
    pub async fn advance(&mut self) -> Result<Option<Need>, RepairError> {
        let end = self.new.next.prev_end;
        while self.loss.is_none() && self.at < end && !self.new.is_due() {
            match self.old.frame(self.at).await {
                // The new file gets its own.
                Ok((frame, _)) if frame.header.kind == Kind::Gap => self.at = end,
                Ok((frame, payload)) => {
                    self.put(frame.header, &payload)?;
                    self.at += frame.header.disk_len();
                }
                Err(why) => self.look_at_loss(&why).await?,
            }
        }
        if self.new.is_due() {
            self.new.write().await?;
            return Ok(Some(Need::Time));
        }
        match &self.loss {
            Some(loss) => Ok(Some(Need::Entries(loss.missing.clone()))),
            None => self.take_place().await.map(|()| None),
        }
    }

    /// Takes entries that another replica has, the first ones that [`Need::Entries`] named.
    pub fn supply(&mut self, entries: Vec<Entry>) -> Result<(), RepairError> {
        for entry in entries {
            let Some(Loss { missing, end, header }) = self.loss.take() else { break };
            let (lost, found) = (missing.start, entry.frame_header());
            // Of a hollow entry, the other replica may have more or less.
            let is_same = |it: FrameHeader| it == found || it.kind == found.kind && (it.is_set() || found.is_set());
            let is_lost_one = self.log.id_at(lost) == Some(entry.id()) && header.is_none_or(is_same);
            if !is_lost_one {
                self.loss = Some(Loss { missing, end, header });
                return Err(RepairError::WrongEntry { found: entry.id(), lost });
            }
            self.put_entry(&entry, end)?;
            let missing = lost.next()..missing.end;
            if missing.is_empty() {
                self.fill(end)?;
            } else {
                self.loss = Some(Loss { missing, end, header: None });
            }
        }
        Ok(())
    }

    /// Gives the repair up. The old file stays.
    pub async fn abandon(self) {
        self.new.abandon().await;
    }

    /// Finds out what the damaged bytes at `at` were.
    async fn look_at_loss(&mut self, why: &FrameError) -> Result<(), RepairError> {
        if why.is_unknown_format() {
            return Err(self.lost(why.to_string()));
        }
        if let Ok(header) = self.old.frame_header(self.at).await {
            return self.look_at_payload(header);
        }
        let After { end, next, known } = self.what_follows().await;
        let first = self.new.replayed.next_index();
        if next <= first {
            return self.fill(end);
        }
        // `known` is in the log to this day. So what was before it is there, too: a log has one past.
        if !self.is_live(first) || known.is_none_or(|id| self.log.id_at(id.index) != Some(id)) {
            return Err(self.lost(format!("the entries from {first} on were truncated or purged")));
        }
        self.loss = Some(Loss { missing: first..next, end, header: None });
        Ok(())
    }

    /// Only the payload is damaged. Its header says what it was.
    fn look_at_payload(&mut self, header: FrameHeader) -> Result<(), RepairError> {
        let (id, end) = (header.id(), self.at + header.disk_len());
        if !header.kind.is_entry() {
            return self.fill(end);
        }
        if self.is_live(id.index) && self.log.id_at(id.index) == Some(id) {
            self.loss = Some(Loss { missing: id.index..id.index.next(), end, header: Some(header) });
            return Ok(());
        }
        // It was truncated or purged: nobody reads it, and no replica may have it. Only its place counts.
        let payload = BytesMut::zeroed(header.payload_len as usize).freeze();
        self.put(FrameHeader { payload_crc: crc32fast::hash(&payload), ..header }, &payload)?;
        self.at = end;
        Ok(())
    }

    /// Looks behind the damaged bytes at `at` for the next frame that says which entries were before it.
    async fn what_follows(&mut self) -> After {
        let (mut at, end) = (self.at + ALIGN as u64, self.new.next.prev_end);
        let last = self.new.next.state.last;
        while at < end {
            let header = self.old.frame_header(at).await.ok();
            at += match header {
                Some(it) if it.kind.is_entry() => {
                    return After { end: at, next: it.id().index, known: Some(it.id()) };
                }
                // It may have cut off what was here. If not, recovery refuses what follows.
                Some(it) if matches!(it.kind, Kind::Truncate | Kind::Purge) => {
                    return After { end: at, next: LogIndex(0), known: None };
                }
                Some(it) if it.kind == Kind::Gap => return After { end: at, next: end_of(last), known: last },
                Some(it) => it.disk_len(),
                None => ALIGN as u64,
            };
        }
        After { end, next: end_of(last), known: last }
    }

    fn is_live(&self, index: LogIndex) -> bool {
        (self.log.first_index()..self.log.next_index()).contains(&index)
    }

    /// Adds an entry of another replica, whose place ends before `end`.
    fn put_entry(&mut self, entry: &Entry, end: u64) -> Result<(), RepairError> {
        let whole = entry.frame_header();
        if self.frames_may_move {
            let (header, payload) =
                entry.packed().filter(|_| entry.is_hollow()).unwrap_or((whole, entry.payload().clone()));
            return self.put(header, &payload);
        }
        if self.new.at + whole.disk_len() > end {
            return Err(self.lost(format!("entry {} does not fit", entry.id())));
        }
        self.put(whole, entry.payload())
    }

    /// Fills the place of lost control frames, up to `end`, with some that mean the same.
    fn fill(&mut self, end: u64) -> Result<(), RepairError> {
        self.at = end;
        let vote = self.new.next.state.vote.map(Control::Vote);
        if self.frames_may_move {
            // Its place may have been here.
            return vote.map_or(Ok(()), |vote| self.put(vote.frame().0, &Bytes::new()));
        }
        while self.new.at < end {
            let left = end - self.new.at;
            let synced = Position { seq: self.new.header.seq, offset: HEADER_BLOCK };
            // A vote has 32 bytes, and a Mark has 48.
            let control = match vote {
                Some(vote) if left.is_multiple_of(vote.disk_len()) => vote,
                _ => Control::Mark { committed: None, synced },
            };
            if control.disk_len() > left {
                return Err(self.lost(format!("the last {left} bytes here were no vote and no mark")));
            }
            let (header, payload) = control.frame();
            self.put(header, &payload.map_or_else(Bytes::new, |it| Bytes::copy_from_slice(&it)))?;
        }
        Ok(())
    }

    /// Adds a frame, if recovery accepts it there.
    fn put(&mut self, header: FrameHeader, payload: &Bytes) -> Result<(), RepairError> {
        self.new.put(&header, payload).map_err(|why| self.lost(why.to_string()))
    }

    async fn take_place(&mut self) -> Result<(), RepairError> {
        match self.new.take_place().await? {
            Rewritten::Replaced => reachable!(Mark::SegmentRepaired),
            Rewritten::Purged => {}
            Rewritten::Differs => return Err(self.lost("frames are missing that no other replica has".into())),
        }
        Ok(())
    }

    fn lost(&self, why: String) -> RepairError {
        RepairError::Lost { file: self.log.core().dir.join(self.new.header.seq.file_name()), byte: self.at, why }
    }
}
