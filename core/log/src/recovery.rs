//! Decides what the data found on disk means. Pure: takes scans, returns verdicts and a ledger.
//!
//! The table is [`judge`], one row per case. It relies on the writer's order of work:
//! 1. a batch begins with a Mark, which says up to where the log was durable when the batch was written;
//! 2. a batch is acknowledged after its fdatasync, and only then is the next one written;
//! 3. a segment gets its final name when its header and size are durable; by then, all of its predecessor is durable;
//! 4. the predecessor's Seal is durable before the new segment gets its first frame.
//!
//! So a power cut can tear only what comes after the last position that a Mark claims as durable. Damage before that
//! position, in a header, or in a segment whose successor is in use has another cause, and is refused: this replica no
//! longer has all the data that it promised to keep.

use std::fmt;

use braid_probe::{Bug, Mark, planted, reachable};

use crate::checkpoint::CheckpointInfo;
use crate::frame::FrameError;
use crate::id::{Identity, SegmentSeq, end_of};
use crate::ledger::Ledger;
use crate::scan::{FrameAt, Scan, Stop};
use crate::segment::{Control, HEADER_BLOCK, SegmentHeader};

/// Why a log can't be opened. `byte` counts from the start of the segment's file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    Damaged { seq: SegmentSeq, byte: u64, why: String },
    Missing { seq: SegmentSeq, why: String },
    WrongIdentity { seq: SegmentSeq, found: Identity },
    UnknownFormat { seq: SegmentSeq, byte: u64, why: FrameError },
}

/// What to do with one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Continue after the last frame.
    Clean,
    /// Nothing to do: the segment is full and has a successor.
    Sealed,
    /// Its successor is durable but unused: write the Seal (again), and cut the file to its length.
    FinishRoll,
    /// Overwrite everything after the last frame with zeroes, durably, before writing anything new there.
    CutTail {
        survivors: usize,
    },
    Refuse(Refusal),
}

/// What the next segment, if there is one, says about this one.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Next {
    pub prev_end: u64,
    /// The next segment is the last one, and nothing was written after its header.
    pub unused: bool,
}

/// Checks a segment's header, before its frames are trusted.
pub(crate) fn judge_header(
    seq: SegmentSeq,
    identity: Identity,
    decoded: Result<SegmentHeader, FrameError>,
) -> Result<SegmentHeader, Refusal> {
    match decoded {
        Err(why) if why.is_unknown_format() => Err(Refusal::UnknownFormat { seq, byte: 0, why }),
        Err(why) => Err(Refusal::Damaged { seq, byte: 0, why: format!("segment header: {why}") }),
        Ok(h) if h.identity != identity => Err(Refusal::WrongIdentity { seq, found: h.identity }),
        Ok(h) if h.seq != seq => {
            Err(Refusal::Damaged { seq, byte: 0, why: format!("the header is that of segment {}", h.seq) })
        }
        Ok(h) => Ok(h),
    }
}

/// The recovery table. `len` is the file's length in bytes.
pub(crate) fn judge(header: &SegmentHeader, len: u64, scan: &Scan, next: Option<Next>) -> Verdict {
    let seq = header.seq;
    let end = scan.end;
    let damaged = |byte, why: String| Verdict::Refuse(Refusal::Damaged { seq, byte, why });
    let claimed = scan.claim.filter(|c| c.seq == seq).map_or(HEADER_BLOCK, |c| c.offset);
    match (&scan.stop, next) {
        // An intact frame that a newer program wrote, anywhere.
        (Stop::Unknown { why }, _) => Verdict::Refuse(Refusal::UnknownFormat { seq, byte: end, why: why.clone() }),

        // The last segment.
        (Stop::Sealed { next, .. }, None) => Verdict::Refuse(Refusal::Missing {
            seq: *next,
            why: format!("segment {seq} was sealed, so segment {next} was durable"),
        }),
        (_, None) if len < header.capacity => {
            damaged(len, format!("the file was allocated with {} bytes and has {len}", header.capacity))
        }
        (Stop::Zeroes | Stop::Invalid { .. }, None) if claimed > end => {
            damaged(end, format!("no frame here, and a later one says that byte {claimed} was reached durably"))
        }
        (Stop::Zeroes, None) => Verdict::Clean,
        (Stop::Invalid { survivors }, None) => Verdict::CutTail { survivors: *survivors },

        // A segment with a successor.
        (_, Some(n)) if end != n.prev_end => {
            damaged(end, format!("frames end here, the next segment says at byte {}", n.prev_end))
        }
        (_, Some(n)) if n.unused => Verdict::FinishRoll,
        (Stop::Sealed { next, .. }, Some(_)) if *next == seq.next() => Verdict::Sealed,
        (Stop::Sealed { .. } | Stop::Zeroes | Stop::Invalid { .. }, Some(_)) => {
            damaged(end, "no seal here, and the next segment is in use".into())
        }
    }
}

/// Splits the segments into those to open (ascending) and the leftovers before the last gap. A purge removes files
/// oldest first, but a power cut may bring any of them back. So everything before a gap must have been purged;
/// `check_whole` verifies that.
pub(crate) fn newest_run(seqs: &[SegmentSeq]) -> (&[SegmentSeq], &[SegmentSeq]) {
    let gap = seqs.windows(2).rposition(|pair| pair[0].next() != pair[1]);
    let (leftovers, run) = seqs.split_at(gap.map_or(0, |at| at + 1));
    (run, leftovers)
}

/// Adds the segment to the ledger of those before it, if there are any.
pub(crate) fn begin<'a>(ledger: &'a mut Option<Ledger>, header: &SegmentHeader) -> Result<&'a mut Ledger, Refusal> {
    let Some(ledger) = ledger else { return Ok(ledger.insert(Ledger::starting_at(header))) };
    if ledger.state().last != header.state.last {
        let why = format!("it continues {:?}, the log ends at {:?}", header.state.last, ledger.state().last);
        return Err(Refusal::Damaged { seq: header.seq, byte: 0, why });
    }
    ledger.add_segment(header);
    // A batch that begins with a new segment has no Mark.
    ledger.set_committed(header.state.committed);
    Ok(ledger)
}

/// Applies the frames of the ledger's last segment, as the running log did. Intact frames that contradict each other
/// also count as damage.
pub(crate) fn replay(ledger: &mut Ledger, scan: &Scan) -> Result<(), Refusal> {
    scan.frames.iter().try_for_each(|frame| replay_frame(ledger, frame))
}

/// Applies the next frame of the ledger's last segment.
pub(crate) fn replay_frame(ledger: &mut Ledger, frame: &FrameAt) -> Result<(), Refusal> {
    let seq = ledger.last_segment().header.seq;
    let damaged = |why: String| Err(Refusal::Damaged { seq, byte: frame.offset, why });
    let len = frame.header.disk_len();
    let state = ledger.state();
    if ledger.last_segment().gap > 0 {
        return damaged("a frame between the gap and the seal".into());
    }
    let Some(control) = frame.control else {
        let id = frame.header.id();
        if id.index != ledger.next_index() || state.last.is_some_and(|l| l.term > id.term) {
            return damaged(format!("entry {id} after {:?}", state.last));
        }
        ledger.push(id, len);
        return Ok(());
    };
    if let Control::Gap { len } = control {
        ledger.push_gap(len);
    } else {
        ledger.push_control(len);
    }
    match control {
        Control::Vote(vote) => ledger.set_vote(vote),
        Control::Mark { committed, .. } => ledger.set_committed(committed),
        Control::Purge { upto } => ledger.purge(upto),
        Control::Truncate { kept } => {
            let end = end_of(kept);
            if end > ledger.next_index() || end < ledger.first_index() {
                return damaged(format!("truncation to {kept:?} of a log that ends at {:?}", state.last));
            }
            ledger.truncate(kept);
        }
        Control::Seal { .. } => return damaged("a seal before the end".into()),
        Control::Gap { .. } => {}
    }
    Ok(())
}

/// The final check of the whole log: no entry between the purge point and the end is missing, and no checkpoint is
/// ahead of the log. Then it lowers `committed` to the log's end: openraft must not be told that a missing entry is
/// committed.
pub(crate) fn check_whole(ledger: &mut Ledger, checkpoints: &[CheckpointInfo]) -> Result<(), Refusal> {
    let first = ledger.segments()[0].header.seq;
    if let Some(index) = ledger.missing() {
        let why = format!("entry {index} is not purged and in no segment from {first} on");
        return Err(Refusal::Missing { seq: SegmentSeq(first.0.saturating_sub(1)), why });
    }
    let last = ledger.last_segment();
    for checkpoint in checkpoints {
        if checkpoint.seq > last.header.seq {
            let why = format!("its checkpoint is here, and the log ends with segment {}", last.header.seq);
            return Err(Refusal::Missing { seq: checkpoint.seq, why });
        }
        if checkpoint.last.index >= ledger.next_index() {
            let why = format!(
                "the log ends here at {:?}, and checkpoint {} says that {} was durable",
                ledger.state().last,
                checkpoint.seq,
                checkpoint.last
            );
            return Err(Refusal::Damaged { seq: last.header.seq, byte: last.used, why });
        }
    }
    let state = ledger.state();
    if end_of(state.committed) > end_of(state.last) && !planted(Bug::CommittedNotClamped) {
        reachable!(Mark::CommittedClamped);
        ledger.set_committed(state.last);
    }
    Ok(())
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Damaged { seq, byte, why } => {
                write!(f, "{} is corrupt at byte {byte}: {why}", seq.file_name())
            }
            Refusal::Missing { seq, why } => write!(f, "{} is missing: {why}", seq.file_name()),
            Refusal::WrongIdentity { seq, found } => write!(f, "{} belongs to {found}", seq.file_name()),
            Refusal::UnknownFormat { seq, byte, why } => {
                write!(f, "{} has a format this program can't read at byte {byte}: {why}", seq.file_name())
            }
        }
    }
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
