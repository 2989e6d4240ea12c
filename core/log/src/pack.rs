//! Stores a payload without its runs of zeroes.
//!
//! ```text
//!  0 length of the payload u32 │ 4 runs u32 │ runs × (offset u32, length u32) │ all bytes outside of the runs
//! ```
//! All numbers are little endian. The runs are in ascending order and don't touch.
//!
//! Only payloads in which zeroes have replaced much are worth it (`hollow.rs`). Nothing else is stored like this.

use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::{FrameError, PAYLOAD_BYTES_MAX, u32_at};

/// Shorter runs stay as they are: each one costs `RUN` bytes.
const RUN_MIN: usize = 16;
const FIXED: usize = 8;
const RUN: usize = 8;

/// `None` if that is not shorter.
pub(crate) fn pack(payload: &[u8]) -> Option<Bytes> {
    let runs = runs(payload);
    let saved: usize = runs.iter().map(|(_, len)| len - RUN).sum();
    if saved <= FIXED {
        return None;
    }
    let mut packed = BytesMut::with_capacity(payload.len() + FIXED - saved);
    packed.put_u32_le(payload.len() as u32);
    packed.put_u32_le(runs.len() as u32);
    for (at, len) in &runs {
        packed.put_u32_le(*at as u32);
        packed.put_u32_le(*len as u32);
    }
    let mut from = 0;
    for (at, len) in runs {
        packed.put_slice(&payload[from..at]);
        from = at + len;
    }
    packed.put_slice(&payload[from..]);
    Some(packed.freeze())
}

/// Offset and length of each run of zeroes.
fn runs(payload: &[u8]) -> Vec<(usize, usize)> {
    let mut runs = Vec::new();
    let mut at = 0;
    while at < payload.len() {
        let len = payload[at..].iter().take_while(|byte| **byte == 0).count();
        if len >= RUN_MIN {
            runs.push((at, len));
        }
        at += len;
        at += payload[at..].iter().take_while(|byte| **byte != 0).count();
    }
    runs
}

pub(crate) fn unpack(packed: &[u8]) -> Result<Bytes, FrameError> {
    let malformed = FrameError::Packed;
    if packed.len() < FIXED {
        return Err(malformed);
    }
    let (len, runs) = (u32_at(packed, 0) as usize, u32_at(packed, 4) as usize);
    let rest = runs.checked_mul(RUN).and_then(|it| packed.get(FIXED + it..)).ok_or(FrameError::Packed)?;
    if len > PAYLOAD_BYTES_MAX {
        return Err(FrameError::TooLong { bytes: len });
    }
    let mut payload = BytesMut::with_capacity(len);
    let mut rest = rest.iter().as_slice();
    let mut copy = |payload: &mut BytesMut, count: usize| {
        let (now, later) = rest.split_at_checked(count)?;
        payload.put_slice(now);
        rest = later;
        Some(())
    };
    for run in packed[FIXED..FIXED + runs * RUN].as_chunks::<RUN>().0 {
        let (at, zeroes) = (u32_at(run, 0) as usize, u32_at(run, 4) as usize);
        let before = at.checked_sub(payload.len()).ok_or(FrameError::Packed)?;
        copy(&mut payload, before).ok_or(FrameError::Packed)?;
        if zeroes > len - payload.len().min(len) {
            return Err(FrameError::Packed);
        }
        payload.put_bytes(0, zeroes);
    }
    let left = len.checked_sub(payload.len()).ok_or(FrameError::Packed)?;
    copy(&mut payload, left).ok_or(FrameError::Packed)?;
    if rest.is_empty() { Ok(payload.freeze()) } else { Err(malformed) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_what_gets_shorter_is_packed() {
        assert_eq!(pack(&[0; 16]), None);
        assert_eq!(pack(&[7; 100]), None);
        let payload = [&[1; 5][..], &[0; 1_000], &[2; 5]].concat();
        let packed = pack(&payload).unwrap();
        assert_eq!(packed.len(), 8 + 8 + 10);
        assert_eq!(unpack(&packed).unwrap(), payload);
    }

    proptest! {
        #[test]
        fn packing_loses_nothing(parts in prop::collection::vec((any::<u8>(), 0usize..60, any::<bool>()), 0..20)) {
            let parts = parts.iter().flat_map(|&(byte, len, zero)| vec![if zero { 0 } else { byte }; len]);
            let payload: Vec<u8> = parts.collect();
            if let Some(packed) = pack(&payload) {
                prop_assert!(packed.len() < payload.len());
                prop_assert_eq!(unpack(&packed).unwrap(), payload);
            }
        }

        #[test]
        fn any_bytes_are_refused_or_unpacked(mut bytes in prop::collection::vec(any::<u8>(), 0..80), len in 0u32..200, runs in 0u32..4) {
            let _ = unpack(&bytes);
            if bytes.len() >= 8 {
                bytes[..4].copy_from_slice(&len.to_le_bytes());
                bytes[4..8].copy_from_slice(&runs.to_le_bytes());
                if let Ok(payload) = unpack(&bytes) {
                    prop_assert_eq!(payload.len(), len as usize);
                }
            }
        }
    }
}
