//! Scans a segment file's bytes: frames up to some point, and what comes after it. Pure: `open.rs` reads the file.
//!
//! It only describes. `recovery.rs` decides whether the point is a clean end, a torn tail or damage.

use braid_probe::{Bug, planted};

use crate::frame::{ALIGN, FrameError, FrameHeader, HEADER, Kind, salt_at};
use crate::id::{Position, SegmentSeq};
use crate::segment::{Control, HEADER_BLOCK};

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct FrameAt {
    pub offset: u64,
    pub header: FrameHeader,
    /// `None` for an entry.
    pub control: Option<Control>,
}

/// Why the sequence of frames ends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// The last frame is a Seal of `len` bytes, which names the next segment.
    Sealed { next: SegmentSeq, len: u64 },
    /// After the last frame there are only zeroes, or nothing.
    Zeroes,
    /// After the last frame there are bytes that are not a frame, and somewhere after them `survivors` intact frames.
    Invalid { survivors: usize },
    /// An intact frame of an unknown version or kind.
    Unknown { why: FrameError },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Scan {
    pub frames: Vec<FrameAt>,
    /// Where the frames end: the first byte after the last one, or the start of the Seal.
    pub end: u64,
    pub stop: Stop,
    /// The greatest position that any intact Mark in the file, before or after `end`, claims as durable.
    pub claim: Option<Position>,
    /// One past the last byte that is not zero.
    pub written: u64,
}

/// Scans a file that is given to it in parts, because a full segment would take much memory.
pub(crate) struct Scanner {
    salt: u64,
    scan: Scan,
    /// What it looks at next.
    at: u64,
    /// After an invalid frame: how many intact ones came later.
    survivors: Option<usize>,
}

impl Scanner {
    /// `salt`: that of the segment. `written`: one past the last byte of the file that is not zero.
    pub(crate) fn new(salt: u64, written: u64) -> Scanner {
        let scan = Scan { frames: Vec::new(), end: HEADER_BLOCK, stop: Stop::Zeroes, claim: None, written };
        Scanner { salt, scan, at: HEADER_BLOCK, survivors: None }
    }

    /// Where the next part has to begin.
    pub(crate) fn at(&self) -> u64 {
        self.at
    }

    /// Takes in the next part. `is_last`: the file ends with it. Returns how many bytes the part after it needs at least,
    /// or `None` if the scan is complete.
    pub(crate) fn take_in(&mut self, part: &[u8], is_last: bool) -> Option<usize> {
        let start = self.at;
        while self.at < self.scan.written {
            let rest = part.get((self.at - start) as usize..).unwrap_or_default();
            match (frame_at(self.salt, rest, self.at), self.survivors) {
                (Err(FrameError::Short { need, .. }), _) if !is_last => return Some(need),
                (Ok(frame), None) => {
                    self.scan.note_claim(&frame);
                    if let Some(Control::Seal { next }) = frame.control {
                        self.scan.stop = Stop::Sealed { next, len: frame.header.disk_len() };
                        return None;
                    }
                    self.at += frame.header.disk_len();
                    self.scan.end = self.at;
                    self.scan.frames.push(frame);
                }
                (Err(why), None) if why.is_unknown_format() => {
                    self.scan.stop = Stop::Unknown { why };
                    return None;
                }
                // Looks for a frame at every possible offset after the invalid one. The salt prevents a record's bytes from
                // being read as a frame; the offset in the salt does the same for copies of frames elsewhere in the file.
                (Err(_), None) => {
                    self.survivors = Some(0);
                    self.at += ALIGN as u64;
                }
                (Ok(frame), Some(found)) => {
                    self.scan.note_claim(&frame);
                    self.survivors = Some(found + 1);
                    self.at += frame.header.disk_len();
                }
                (Err(_), Some(_)) => self.at += ALIGN as u64,
            }
        }
        match self.survivors {
            Some(survivors) => self.scan.stop = Stop::Invalid { survivors },
            None if planted(Bug::LastBatchDropped) => self.scan.drop_last_batch(),
            None => {}
        }
        None
    }

    /// What it found in all parts.
    pub(crate) fn finish(self) -> Scan {
        self.scan
    }
}

impl Scan {
    fn note_claim(&mut self, frame: &FrameAt) {
        if let Some(Control::Mark { synced, .. }) = frame.control
            && !planted(Bug::DamageCutAsTorn)
        {
            self.claim = self.claim.max(Some(synced));
        }
    }

    /// Only used by a planted bug.
    fn drop_last_batch(&mut self) {
        if let Some(mark) = self.frames.iter().rposition(|f| matches!(f.control, Some(Control::Mark { .. }))) {
            self.end = self.frames[mark].offset;
            self.frames.truncate(mark);
        }
    }
}

/// Decodes the frame at `offset` of a segment with this salt. `rest` has the bytes from there on.
pub(crate) fn frame_at(salt: u64, rest: &[u8], offset: u64) -> Result<FrameAt, FrameError> {
    let header = FrameHeader::decode(rest, salt_at(salt, offset))?;
    let need = HEADER + header.payload_len as usize;
    let Some(payload) = rest.get(HEADER..need) else {
        return Err(FrameError::Short { have: rest.len(), need });
    };
    if !planted(Bug::TornTailAccepted) {
        header.check_payload(payload)?;
    }
    let control = Control::of(&header, payload);
    if header.kind == Kind::SegmentHeader || (control.is_none() && !header.kind.is_entry()) {
        return Err(FrameError::Kind(header.kind as u8));
    }
    Ok(FrameAt { offset, header, control })
}

/// One past the last byte that is not zero.
pub(crate) fn written(part: &[u8]) -> u64 {
    // A block at a time: a preallocated segment is mostly zeroes.
    const ZEROES: [u8; 4096] = [0; 4096];
    let mut end = part.len();
    while end >= ZEROES.len() && part[end - ZEROES.len()..end] == ZEROES {
        end -= ZEROES.len();
    }
    while end > 0 && part[end - 1] == 0 {
        end -= 1;
    }
    end as u64
}
