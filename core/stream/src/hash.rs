//! Hash keys and hash ranges: positions in the 128-bit space that choose a record's shard.
//!
//! Invariant: a [`HashRange`] is never empty or inverted (`start <= end`, both inclusive). Its constructor and its
//! decoder refuse anything else.
//!
//! Not here: which shard covers which range (`shard_map.rs`).

use std::fmt;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

/// A number in `[0, 2^128)`. Formatted and parsed as a decimal without leading zeros.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct HashKey(pub u128);

impl HashKey {
    pub const MIN: HashKey = HashKey(0);
    pub const MAX: HashKey = HashKey(u128::MAX);

    /// The MD5 of the key's UTF-8 bytes, read as a big-endian number, as in Kinesis.
    pub fn of_partition_key(key: &str) -> HashKey {
        HashKey::of_key_bytes(key.as_bytes())
    }

    pub(crate) fn of_key_bytes(key: &[u8]) -> HashKey {
        HashKey(u128::from_be_bytes(Md5::digest(key).into()))
    }

    /// Parses `0` or a decimal number below 2^128 without a sign or leading zeros (Kinesis' pattern
    /// `0|([1-9]\d{0,38})`).
    pub fn parse(text: &str) -> Result<HashKey, HashKeyError> {
        let canonical =
            text == "0" || (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0'));
        if !canonical {
            return Err(HashKeyError::NotDecimal { text: excerpt(text) });
        }
        match text.parse::<u128>() {
            Ok(key) => Ok(HashKey(key)),
            Err(_) => Err(HashKeyError::TooLarge { text: excerpt(text) }),
        }
    }
}

impl fmt::Display for HashKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The beginning of a caller's text, for an error message. The text may be very long.
fn excerpt(text: &str) -> String {
    text.chars().take(64).collect()
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HashKeyError {
    #[error("hash key {text:?} is not a decimal number: digits only, no sign, no leading zeros")]
    NotDecimal { text: String },
    #[error("hash key {text:?} is too large: at most {} is allowed", u128::MAX)]
    TooLarge { text: String },
}

/// The hash keys from `start` to `end`, both inclusive.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "(HashKey, HashKey)", into = "(HashKey, HashKey)")]
pub struct HashRange {
    start: HashKey,
    end: HashKey,
}

impl HashRange {
    pub const FULL: HashRange = HashRange { start: HashKey::MIN, end: HashKey::MAX };

    pub fn new(start: HashKey, end: HashKey) -> Result<HashRange, HashRangeError> {
        if start > end {
            return Err(HashRangeError { start, end });
        }
        Ok(HashRange { start, end })
    }

    pub fn start(&self) -> HashKey {
        self.start
    }

    pub fn end(&self) -> HashKey {
        self.end
    }

    pub fn contains(&self, key: HashKey) -> bool {
        self.start <= key && key <= self.end
    }

    pub fn overlaps(&self, other: &HashRange) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    /// The keys that are in both ranges.
    pub fn intersection(&self, other: &HashRange) -> Option<HashRange> {
        HashRange::new(self.start.max(other.start), self.end.min(other.end)).ok()
    }

    /// The first key of the range's upper half. If the range has only one key, that key.
    pub fn middle(&self) -> HashKey {
        HashKey(self.start.0 + (self.end.0 - self.start.0).div_ceil(2))
    }

    /// Whether one range starts right after the other ends, in either order.
    pub fn adjacent(&self, other: &HashRange) -> bool {
        self.end.0.checked_add(1) == Some(other.start.0) || other.end.0.checked_add(1) == Some(self.start.0)
    }

    /// Divides the whole space into `shards` ranges, in order. Each has floor(2^128 / shards) keys, and the last one
    /// also gets the remainder. Kinesis divides a new stream in the same way.
    ///
    /// Panics if `shards` is 0: the caller must validate the client's request.
    pub fn split_even(shards: u32) -> Vec<HashRange> {
        assert!(shards > 0, "a stream has at least one shard");
        if shards == 1 {
            return vec![HashRange::FULL];
        }
        let shards = u128::from(shards);
        // floor(2^128 / n) without 129 bits: 2^128 = u128::MAX + 1.
        let exact = u128::from(u128::MAX % shards == shards - 1);
        let width = u128::MAX / shards + exact;
        let start = |nth: u128| nth * width;
        (0..shards)
            .map(|nth| HashRange {
                start: HashKey(start(nth)),
                end: match nth + 1 == shards {
                    true => HashKey::MAX,
                    false => HashKey(start(nth + 1) - 1),
                },
            })
            .collect()
    }
}

impl fmt::Display for HashRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {}]", self.start, self.end)
    }
}

impl TryFrom<(HashKey, HashKey)> for HashRange {
    type Error = HashRangeError;

    fn try_from((start, end): (HashKey, HashKey)) -> Result<HashRange, HashRangeError> {
        HashRange::new(start, end)
    }
}

impl From<HashRange> for (HashKey, HashKey) {
    fn from(range: HashRange) -> (HashKey, HashKey) {
        (range.start, range.end)
    }
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("hash range starts at {} after its end {}: the start must not exceed the end", self.start, self.end)]
pub struct HashRangeError {
    pub start: HashKey,
    pub end: HashKey,
}
