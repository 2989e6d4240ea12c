//! A digest of a stream's records, which is the same whether they come from a log or from an object.

use std::collections::BTreeMap;

use braid_stream::tier::{Object, Watermarks};
use braid_stream::{BatchView, Offset};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::format::{Corruption, ObjectIndex};

/// What is wrong with an object that a replica with erased records has uploaded.
pub const ERASED: Corruption = "it has zeroes instead of records";

/// By shard index: the CRC-32 of its slices, with their offsets and arrival times. Nodes exchange it, so a change needs a feature level.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Digest(BTreeMap<u32, u32>);

impl Digest {
    /// Adds the shard's next slice.
    pub(super) fn push(&mut self, shard: u32, first: Offset, time_ms: u64, slice: &[u8]) {
        let crc = self.0.entry(shard).or_default();
        let mut hasher = crc32fast::Hasher::new_with_initial(*crc);
        hasher.update(&first.0.to_le_bytes());
        hasher.update(&time_ms.to_le_bytes());
        hasher.update(slice);
        *crc = hasher.finalize();
    }
}

/// What a verified object holds.
pub struct Contents {
    pub digest: Digest,
    /// Where the stream's shards end in it, or in an earlier object.
    pub ends: Watermarks,
}

impl Contents {
    /// Verifies all of an object's checksums, and digests its slices with records from `starts` on. None of these may be zeroed.
    pub fn verify(object: &Object, bytes: &[u8], starts: &Watermarks) -> Result<Contents, Corruption> {
        let mut digest = Digest::default();
        let index = ObjectIndex::verify_with(object, bytes, |span, slice| {
            if span.end <= starts.of(span.shard) {
                return Ok(());
            }
            if is_zeroed(slice) {
                return Err(ERASED);
            }
            digest.push(span.shard, span.first, span.first_ms, slice);
            Ok(())
        })?;
        Ok(Contents { digest, ends: index.ends })
    }
}

/// Takes a slice's own bytes.
pub(crate) fn is_zeroed(slice: &Bytes) -> bool {
    BatchView::of_slice(slice).is_ok_and(|header| header.is_zeroed(slice))
}
