//! zstd for slices: when compressing pays, and decompression within a bound.
//!
//! Invariant: [`decompress`] allocates only what its caller has declared, and at most [`PLAIN_BYTES_MAX`], whatever the frames say.
//! Frames are independent of one another, so the frames of several calls can be joined into one slice.

use std::cell::RefCell;

use bytes::Bytes;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx};

/// The most bytes that a compressed slice holds. A batch is full at 1 MiB, and its last call has at most 10 MiB of records.
pub const PLAIN_BYTES_MAX: usize = 16 << 20;

/// Fewer bytes hardly shrink, and each frame costs some microseconds.
const PLAIN_BYTES_MIN: usize = 512;

/// Higher levels gain a tenth on JSON, and take twice the time.
const LEVEL: i32 = 1;

/// Of this many random bytes, about 162 differ. Text has fewer than 100 values.
const SAMPLE: usize = 256;
const DISTINCT_MAX: u32 = 120;

thread_local! {
    // Creating a context takes longer than compressing a small slice. A context keeps nothing from one frame to the next.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(compressor());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

fn compressor() -> CCtx<'static> {
    let mut context = CCtx::create();
    for parameter in [CParameter::CompressionLevel(LEVEL), CParameter::ChecksumFlag(true)] {
        context.set_parameter(parameter).expect("zstd knows the parameter");
    }
    context
}

/// One frame with a checksum, if that saves at least an eighth.
pub fn compress(plain: &[u8]) -> Option<Bytes> {
    if !is_promising(plain) {
        return None;
    }
    let frame = frame(plain);
    saves_enough(plain.len(), frame.len()).then(|| Bytes::copy_from_slice(&frame))
}

/// Whether `plain` is long enough, and a sample of it does not look like random or compressed data.
pub fn is_promising(plain: &[u8]) -> bool {
    (PLAIN_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&plain.len()) && !looks_random(plain)
}

/// Whether a sample of `plain` looks like random or compressed data. False if it is too short to tell.
pub(crate) fn looks_random(plain: &[u8]) -> bool {
    if plain.len() < SAMPLE {
        return false;
    }
    // Runs of bytes, since single ones at a fixed distance could all fall into the headers of equal records.
    const RUN: usize = 32;
    let mut seen = [0u64; 4];
    for part in plain.chunks_exact(plain.len() / (SAMPLE / RUN)).take(SAMPLE / RUN) {
        for byte in &part[part.len() - RUN..] {
            seen[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
    }
    seen.iter().map(|bits| bits.count_ones()).sum::<u32>() > DISTINCT_MAX
}

/// Whether the smaller form is worth decompressing for every reader.
pub(crate) fn saves_enough(plain_bytes: usize, compressed_bytes: usize) -> bool {
    compressed_bytes <= plain_bytes - plain_bytes.div_ceil(8)
}

/// One frame with a checksum, even if it is longer than `plain`.
pub(crate) fn frame(plain: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    COMPRESSOR.with_borrow_mut(|context| context.compress2(&mut frame, plain)).expect("there is room for any frame");
    frame
}

/// The content of one or more frames, which must have exactly `plain_bytes`.
pub fn decompress(frames: &[u8], plain_bytes: usize) -> Result<Bytes, DecompressError> {
    if plain_bytes > PLAIN_BYTES_MAX {
        return Err(DecompressError::TooLong { bytes: plain_bytes });
    }
    let mut plain = Vec::with_capacity(plain_bytes);
    let found = DECOMPRESSOR.with_borrow_mut(|context| context.decompress(&mut plain, frames));
    match found {
        Ok(found) if found == plain_bytes => Ok(plain.into()),
        Ok(found) => Err(DecompressError::WrongLength { declared: plain_bytes, found }),
        Err(code) => Err(DecompressError::Corrupt { declared: plain_bytes, why: zstd_safe::get_error_name(code) }),
    }
}

/// Why compressed records can't be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecompressError {
    #[error("compressed records declare {bytes} bytes: at most {PLAIN_BYTES_MAX} are allowed")]
    TooLong { bytes: usize },
    #[error("compressed records have {found} bytes, but declare {declared}")]
    WrongLength { declared: usize, found: usize },
    #[error("compressed records are corrupt, or have more than their declared {declared} bytes (zstd: {why})")]
    Corrupt { declared: usize, why: &'static str },
}
