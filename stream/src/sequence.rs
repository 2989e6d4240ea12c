//! Sequence numbers: a record's position and age as one 56-digit decimal number, as in Kinesis.
//!
//! ```text
//! hex digits  1     9               1               16       2     9              8            1
//!             '2' | creation second | index mod 16 | offset | 00 | arrival second | shard index | '2'
//! ```
//!
//! Invariant: three orders are the same: the numeric order of the decimals, the order of [`SequenceNumber`], and the
//! order in which a consumer must read. Within a shard that is the order of offsets. A child's numbers come after all
//! those of its parents, because its creation second is greater. The leading hex digit 2 makes every number 56 digits
//! long, so the order of the strings is the same too.
//!
//! Not here: finding the record with a number, and positions such as "oldest" (`iterator.rs`).

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::Offset;

/// The offset in a closed shard's ending number, which no record has. Kinesis uses the same 16 hex digits: the greatest
/// number whose first bit is 0.
const OFFSET_ENDING: Offset = Offset(u64::MAX >> 1);

/// The maximum number of seconds since the Unix epoch that fits into nine hex digits.
pub const SECOND_MAX: u64 = (1 << 36) - 1;

const DIGITS: usize = 56;
/// 47 hex digits are 188 bits, which need six 32-bit limbs.
const LIMBS: usize = 6;
/// Every record that is put or read has its number converted. So digits are converted eight at a time, in one word.
const CHUNK_DIGITS: usize = 8;
const CHUNK_BASE: u64 = 100_000_000;
const ASCII_ZEROS: u64 = 0x3030_3030_3030_3030;

#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct SequenceNumber {
    /// When the shard was created, in seconds; at most [`SECOND_MAX`].
    pub created_s: u64,
    pub shard_index: u32,
    pub offset: Offset,
    /// When the record arrived, in seconds of group time; at most [`SECOND_MAX`].
    pub arrival_s: u64,
}

impl SequenceNumber {
    /// The start of the shard's numbers, before its first record. No record has this number, because none arrived in
    /// 1970.
    pub fn beginning(created_s: u64, shard_index: u32) -> SequenceNumber {
        SequenceNumber { created_s, shard_index, offset: Offset::ZERO, arrival_s: 0 }
    }

    /// Whether this is a shard's [`SequenceNumber::beginning`].
    pub fn is_beginning(&self) -> bool {
        self.offset == Offset::ZERO && self.arrival_s == 0
    }

    /// The end of a closed shard's numbers, after its last record. `closed_s` is the second in which it was closed.
    pub fn ending(created_s: u64, shard_index: u32, closed_s: u64) -> SequenceNumber {
        SequenceNumber { created_s, shard_index, offset: OFFSET_ENDING, arrival_s: closed_s }
    }

    /// Whether this is a shard's [`SequenceNumber::ending`], whatever its arrival second.
    pub fn is_ending(&self) -> bool {
        self.offset == OFFSET_ENDING
    }

    /// Parses the output of [`fmt::Display`]: exactly 56 digits, with every fixed digit in place.
    pub fn parse(text: &str) -> Result<SequenceNumber, SequenceNumberError> {
        let refused = |reason| SequenceNumberError { text: text.chars().take(64).collect(), reason };
        if text.len() != DIGITS || !is_decimal(text) {
            return Err(refused("not 56 decimal digits"));
        }
        let words = words_of_decimal(text.as_bytes()).ok_or_else(|| refused("out of range"))?;
        SequenceNumber::from_words(words).map_err(refused)
    }

    /// Splits the number's 188 bits into three parts: 44 bits before the offset, the offset, and 80 bits after it.
    fn words(&self) -> (u64, u64, u128) {
        assert!(
            self.created_s <= SECOND_MAX && self.arrival_s <= SECOND_MAX,
            "seconds of {self:?} exceed {SECOND_MAX}"
        );
        let top = (0x2 << 40) | (self.created_s << 4) | u64::from(self.shard_index & 0xf);
        let tail = (u128::from(self.arrival_s) << 36) | (u128::from(self.shard_index) << 4) | 0x2;
        (top, self.offset.0, tail)
    }

    fn from_words((top, offset, tail): (u64, u64, u128)) -> Result<SequenceNumber, &'static str> {
        let shard_index = ((tail >> 4) & 0xffff_ffff) as u32;
        let fixed = top >> 40 == 0x2 && tail & 0xf == 0x2 && tail >> 72 == 0;
        if !fixed {
            return Err("its fixed digits are wrong");
        }
        if top & 0xf != u64::from(shard_index & 0xf) {
            return Err("its two shard indexes disagree");
        }
        Ok(SequenceNumber {
            created_s: (top >> 4) & SECOND_MAX,
            shard_index,
            offset: Offset(offset),
            arrival_s: (tail >> 36) as u64 & SECOND_MAX,
        })
    }
}

impl Ord for SequenceNumber {
    fn cmp(&self, other: &SequenceNumber) -> Ordering {
        self.words().cmp(&other.words())
    }
}

impl PartialOrd for SequenceNumber {
    fn partial_cmp(&self, other: &SequenceNumber) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut limbs = limbs_of_words(self.words());
        let mut digits = [b'0'; DIGITS];
        for (done, chunk) in digits.rchunks_exact_mut(CHUNK_DIGITS).enumerate() {
            // Each division removes more than 26 bits, so the leading limbs become zero.
            let rest = divide(&mut limbs[done * 26 / 32..], CHUNK_BASE);
            chunk.copy_from_slice(&chunk_to_ascii(rest));
        }
        f.write_str(std::str::from_utf8(&digits).expect("digits are ascii"))
    }
}

/// Returns the most significant limb first.
fn limbs_of_words((top, offset, tail): (u64, u64, u128)) -> [u32; LIMBS] {
    let high = (u128::from(top) << 64) | u128::from(offset);
    // The number is high * 2^80 + tail. 2^80 is two and a half limbs, hence the shifts by 16.
    [
        (high >> 80) as u32,
        (high >> 48) as u32,
        (high >> 16) as u32,
        ((high << 16) as u32) | (tail >> 64) as u32,
        (tail >> 32) as u32,
        tail as u32,
    ]
}

fn words_of_decimal(digits: &[u8]) -> Option<(u64, u64, u128)> {
    let [a, b, c, d, e, g] = limbs_of_decimal(digits)?.map(u128::from);
    let high = (a << 80) | (b << 48) | (c << 16) | (d >> 16);
    let tail = ((d & 0xffff) << 64) | (e << 32) | g;
    Some(((high >> 64) as u64, high as u64, tail))
}

/// The hex digits of any decimal number, without leading zeros. `None` if `text` is not decimal, or if the number is
/// 2^192 or more.
pub fn hex_of_decimal(text: &str) -> Option<String> {
    let padded = "0".repeat(text.len().next_multiple_of(CHUNK_DIGITS) - text.len()) + text;
    let limbs = is_decimal(text).then(|| limbs_of_decimal(padded.as_bytes()))??;
    let hex: String = limbs.iter().map(|limb| format!("{limb:08x}")).collect();
    Some(hex.trim_start_matches('0').to_string())
}

/// Without an early exit, so that the compiler can vectorize it.
fn is_decimal(text: &str) -> bool {
    text.bytes().fold(true, |all, byte| all & byte.is_ascii_digit())
}

/// Takes whole chunks of digits. Returns the most significant limb first.
fn limbs_of_decimal(digits: &[u8]) -> Option<[u32; LIMBS]> {
    let mut limbs = [0u32; LIMBS];
    for chunk in digits.as_chunks().0 {
        let mut carry = chunk_from_ascii(*chunk);
        for limb in limbs.iter_mut().rev() {
            carry += u64::from(*limb) * CHUNK_BASE;
            *limb = carry as u32;
            carry >>= 32;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(limbs)
}

/// Each step joins neighbouring lanes of the word: eight digits, four pairs, two halves, one number.
fn chunk_from_ascii(digits: [u8; CHUNK_DIGITS]) -> u64 {
    let ones = u64::from_be_bytes(digits) - ASCII_ZEROS;
    let pairs = ((ones >> 8) & 0x00ff_00ff_00ff_00ff) * 10 + (ones & 0x00ff_00ff_00ff_00ff);
    let halves = ((pairs >> 16) & 0x0000_ffff_0000_ffff) * 100 + (pairs & 0x0000_ffff_0000_ffff);
    (halves >> 32) * 10_000 + (halves & 0xffff_ffff)
}

/// The reverse. Within a lane's range, `* 10_486 >> 20` divides by 100, and `* 103 >> 10` by 10.
fn chunk_to_ascii(chunk: u64) -> [u8; CHUNK_DIGITS] {
    let halves = ((chunk / 10_000) << 32) | (chunk % 10_000);
    let hundreds = ((halves * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let pairs = (hundreds << 16) | (halves - hundreds * 100);
    let tens = ((pairs * 103) >> 10) & 0x000f_000f_000f_000f;
    ((tens << 8) | (pairs - tens * 10) | ASCII_ZEROS).to_be_bytes()
}

/// Divides in place and returns the remainder.
fn divide(limbs: &mut [u32], by: u64) -> u64 {
    let mut rest = 0u64;
    for limb in limbs {
        let value = (rest << 32) | u64::from(*limb);
        *limb = (value / by) as u32;
        rest = value % by;
    }
    rest
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{:?} is not a sequence number: {}", self.text, self.reason)]
pub struct SequenceNumberError {
    /// The refused text, cut to 64 characters.
    pub text: String,
    pub reason: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_half_of_a_chunk_is_converted_in_both_places() {
        for chunk in (0..10_000).flat_map(|half| [half * 10_000 + 9_999, 99_990_000 + half, half]) {
            assert_eq!(chunk_to_ascii(chunk), format!("{chunk:08}").as_bytes());
            assert_eq!(chunk_from_ascii(chunk_to_ascii(chunk)), chunk);
        }
    }
}
