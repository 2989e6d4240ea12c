//! The Seal: the last frame of a full segment. Its summary saves a start and a reader from reading the whole segment.
//!
//! ```text
//!  0 version u32 │ 4 runs u32 │ 8 points u32 │ 12 length of the Gap / 8 u32 │ 16 first index u64
//! 24 runs × (first index u64, term u64) │ points × (index u64, offset u64)            little endian
//! ```
//!
//! Invariant: the summary describes the segment as it was when the next one began, which is what replaying its frames
//! gives. Later truncations are in later segments. Segments that older programs sealed have no summary, and those
//! programs ignore it.

use std::io;

use braid_env::disk::File;
use bytes::Bytes;

use crate::frame::{ALIGN, FrameError, FrameHeader, HEADER, Kind, disk_len, salt_at, u32_at, u64_at};
use crate::id::{LogIndex, SegmentSeq, Term};
use crate::ledger::Point;

const VERSION: u32 = 1;
const FIXED: usize = 24;
/// Length in bytes of a run of terms, and of a point.
const PAIR: usize = 16;

/// What is needed to use a segment, besides its header and the next one's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Summary {
    /// The first index that was not truncated. Lower than where the segment began if it truncates earlier entries.
    pub first: LogIndex,
    /// The first index of each run of entries with the same term, ascending.
    pub terms: Vec<(LogIndex, Term)>,
    pub points: Vec<Point>,
    /// Length in bytes of the gap before the Seal.
    pub gap: u64,
}

/// Bytes on disk of a Seal whose summary has this many runs and points.
pub(crate) fn len(runs: usize, points: usize) -> u64 {
    disk_len(FIXED + (runs + points) * PAIR)
}

impl Summary {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FIXED + (self.terms.len() + self.points.len()) * PAIR);
        let gap = u32::try_from(self.gap / ALIGN as u64).expect("a segment has less than 32 GiB");
        for number in [VERSION, self.terms.len() as u32, self.points.len() as u32, gap] {
            out.extend(number.to_le_bytes());
        }
        out.extend(self.first.0.to_le_bytes());
        let runs = self.terms.iter().map(|(index, term)| (index.0, term.0));
        for (a, b) in runs.chain(self.points.iter().map(|p| (p.index.0, p.offset))) {
            out.extend(a.to_le_bytes());
            out.extend(b.to_le_bytes());
        }
        out
    }

    /// `None` if the Seal has no summary, or one in a format that this program does not know.
    fn decode(payload: &[u8]) -> Option<Summary> {
        if payload.len() < FIXED || u32_at(payload, 0) != VERSION {
            return None;
        }
        let (runs, points) = (u32_at(payload, 4) as usize, u32_at(payload, 8) as usize);
        let pairs: Vec<(u64, u64)> =
            payload[FIXED..].as_chunks::<PAIR>().0.iter().map(|pair| (u64_at(pair, 0), u64_at(pair, 8))).collect();
        if pairs.len() != runs.checked_add(points)? {
            return None;
        }
        let (terms, points) = pairs.split_at(runs);
        Some(Summary {
            gap: u64::from(u32_at(payload, 12)) * ALIGN as u64,
            first: LogIndex(u64_at(payload, 16)),
            terms: terms.iter().map(|&(index, term)| (LogIndex(index), Term(term))).collect(),
            points: points.iter().map(|&(index, offset)| Point { index: LogIndex(index), offset }).collect(),
        })
    }
}

/// Encodes the frame for `offset` in a segment with this salt.
pub(crate) fn encode(segment_salt: u64, offset: u64, next: SegmentSeq, summary: Option<&Summary>) -> Vec<u8> {
    let payload = summary.map(Summary::encode).unwrap_or_default();
    let header = FrameHeader {
        kind: Kind::Seal,
        flags: 0,
        payload_len: payload.len() as u32,
        term: 0,
        index: next.0,
        payload_crc: crc32fast::hash(&payload),
    };
    [&header.encode(salt_at(segment_salt, offset))[..], &payload].concat()
}

/// Reads the Seal at `offset`: the next segment, the frame's length and the summary.
pub(crate) fn decode(
    segment_salt: u64,
    offset: u64,
    bytes: &[u8],
) -> Result<(SegmentSeq, u64, Option<Summary>), FrameError> {
    let header = FrameHeader::decode(bytes, salt_at(segment_salt, offset))?;
    if header.kind != Kind::Seal {
        return Err(FrameError::Kind(header.kind as u8));
    }
    let need = HEADER + header.payload_len as usize;
    let payload = bytes.get(HEADER..need).ok_or(FrameError::Short { have: bytes.len(), need })?;
    header.check_payload(payload)?;
    Ok((SegmentSeq(header.index), header.disk_len(), Summary::decode(payload)))
}

/// Seals a segment whose bytes before `end` are durable. Returns the Seal's length in bytes.
///
/// The next segment is already durable, and gets no frame before this returns. So a segment without a Seal has at most
/// an unused successor, and a segment with a Seal must have a successor.
pub(crate) async fn write(
    file: &File,
    salt: u64,
    end: u64,
    next: SegmentSeq,
    summary: Option<&Summary>,
) -> io::Result<u64> {
    let frame = encode(salt, end, next, summary);
    let len = frame.len() as u64;
    file.set_len(end + len).await?;
    file.write_at_sync(end, vec![Bytes::from(frame)]).await?;
    Ok(len)
}

/// Reads the Seal at `offset` of a sealed segment's file, and everything after it.
pub(crate) async fn read(file: &File, offset: u64) -> io::Result<Bytes> {
    let len = file.len().await?.saturating_sub(offset);
    file.read_at(offset, len as usize).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::Control;

    fn summary() -> Summary {
        Summary {
            first: LogIndex(7),
            terms: vec![(LogIndex(7), Term(2)), (LogIndex(9), Term(5))],
            points: vec![Point { index: LogIndex(7), offset: 4096 }, Point { index: LogIndex(10), offset: 90_000 }],
            gap: 1 << 20,
        }
    }

    #[test]
    fn summaries_round_trip_and_every_flipped_bit_is_noticed() {
        let frame = encode(77, 4096, SegmentSeq(4), Some(&summary()));
        assert_eq!(frame.len() as u64, len(2, 2));
        assert_eq!(decode(77, 4096, &frame), Ok((SegmentSeq(4), frame.len() as u64, Some(summary()))));
        for bit in 0..frame.len() * 8 {
            let mut bad = frame.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(77, 4096, &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_seal_of_an_older_program_has_no_summary_and_an_older_program_reads_ours() {
        let next = SegmentSeq(4);
        let mut old = Vec::new();
        Control::Seal { next }.encode_to(77, 4096, &mut old);
        assert_eq!(old, encode(77, 4096, next, None));
        assert_eq!(decode(77, 4096, &old), Ok((next, old.len() as u64, None)));
        // What version 0.1 did with a frame of this kind.
        let new = encode(77, 4096, next, Some(&summary()));
        let header = FrameHeader::decode(&new, salt_at(77, 4096)).unwrap();
        header.check_payload(&new[HEADER..]).unwrap();
        assert_eq!(Control::of(&header, &new[HEADER..]), Some(Control::Seal { next }));
    }
}
