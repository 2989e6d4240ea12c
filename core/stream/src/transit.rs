//! Compresses the short slices of a batch together, for the way to a follower.
//!
//! A slice of one or two records hardly shrinks alone. Each stream's short slices are cut out of the payload, and become one zstd frame
//! of such pieces:
//!
//! ```text
//! piece   bytes that were kept since the previous piece u32 | length u32 | consecutive slices, with their headers
//! ```
//! Invariant: [`unpack`] returns the payload that [`pack`] got, byte for byte. No frame has records of two streams, or of a stream
//! without compression, so its length tells nothing about them.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use crate::batch::{BatchView, u32_at};
use crate::compression::{self, DecompressError, PLAIN_BYTES_MAX};
use crate::ids::StreamId;

const PIECE_HEADER: usize = 8;

/// A payload in transit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packed {
    /// The payload without the pieces.
    pub kept: Bytes,
    /// One frame for each stream that has pieces.
    pub frames: Bytes,
    /// The length of the frames' content.
    pub plain_bytes: u32,
}

/// Why a packed payload can't be restored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnpackError {
    #[error(transparent)]
    Decompress(#[from] DecompressError),
    #[error("the compressed slices of an entry don't fit into it, from byte {at} of their frames' content")]
    Misplaced { at: usize },
}

/// `None` if the payload is no batch, or if none of its streams has short slices that shrink.
pub fn pack(payload: &Bytes) -> Option<Packed> {
    let runs = short_runs(&BatchView::decode(payload.clone()).ok()?);
    let mut kept = Vec::new();
    let mut frames = Vec::new();
    let mut plain_bytes = 0;
    let mut packed_up_to = 0;
    for stream in runs.chunk_by(|a, b| a.0 == b.0) {
        let mut pieces = Vec::new();
        let mut gaps = Vec::new();
        let mut end = packed_up_to;
        for (_, run) in stream {
            gaps.push(&payload[end..run.start]);
            pieces.put_u32_le((run.start - end) as u32);
            pieces.put_u32_le(run.len() as u32);
            pieces.put_slice(&payload[run.clone()]);
            end = run.end;
        }
        if let Some(frame) = compression::compress(&pieces) {
            kept.extend(gaps);
            frames.extend_from_slice(&frame);
            plain_bytes += pieces.len();
            packed_up_to = end;
        }
    }
    if frames.is_empty() || plain_bytes > PLAIN_BYTES_MAX {
        return None;
    }
    kept.push(&payload[packed_up_to..]);
    Some(Packed { kept: kept.concat().into(), frames: frames.into(), plain_bytes: plain_bytes as u32 })
}

/// The places of each stream's consecutive short slices, in the payload's order.
fn short_runs(batch: &BatchView) -> Vec<(StreamId, Range<usize>)> {
    let mut runs: Vec<(StreamId, Range<usize>)> = Vec::new();
    for slice in batch.slices().filter(|slice| slice.is_short()) {
        let place = slice.pos as usize..slice.records().end;
        match runs.last_mut() {
            Some((stream, run)) if *stream == slice.shard.stream && run.end == place.start => run.end = place.end,
            _ => runs.push((slice.shard.stream, place)),
        }
    }
    runs
}

/// Appends the payload to `out`. It is shorter than `kept` and `plain_bytes` together.
pub fn unpack(packed: &Packed, out: &mut BytesMut) -> Result<(), UnpackError> {
    let pieces = compression::decompress(&packed.frames, packed.plain_bytes as usize)?;
    out.reserve(packed.kept.len() + pieces.len());
    let mut kept = &packed.kept[..];
    let mut unread = &pieces[..];
    while !unread.is_empty() {
        let misplaced = UnpackError::Misplaced { at: pieces.len() - unread.len() };
        let (header, rest) = unread.split_at_checked(PIECE_HEADER).ok_or(misplaced.clone())?;
        let (gap, still_kept) = kept.split_at_checked(u32_at(header, 0) as usize).ok_or(misplaced.clone())?;
        let (slices, rest) = rest.split_at_checked(u32_at(header, 4) as usize).ok_or(misplaced)?;
        out.put_slice(gap);
        out.put_slice(slices);
        kept = still_kept;
        unread = rest;
    }
    out.put_slice(kept);
    Ok(())
}
