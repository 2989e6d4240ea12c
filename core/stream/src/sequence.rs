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
        if text.len() != DIGITS || !text.bytes().all(|b| b.is_ascii_digit()) {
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
        let mut end = DIGITS;
        // Converts nine digits at a time: the remainder of a division by 10^9 fits into a limb.
        while end > 0 {
            let mut rest = divide(&mut limbs, 1_000_000_000);
            for digit in digits[end.saturating_sub(9)..end].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
            end = end.saturating_sub(9);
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
    let limbs = limbs_of_decimal(text.as_bytes())?;
    let hex: String = limbs.iter().map(|limb| format!("{limb:08x}")).collect();
    Some(hex.trim_start_matches('0').to_string())
}

/// Returns the most significant limb first.
fn limbs_of_decimal(digits: &[u8]) -> Option<[u32; LIMBS]> {
    let mut limbs = [0u32; LIMBS];
    // Nine digits at a time: they fit into a limb.
    for chunk in digits.chunks(9) {
        let (mut carry, mut scale) = (0u64, 1u64);
        for digit in chunk {
            carry = carry * 10 + u64::from(digit.checked_sub(b'0').filter(|it| *it < 10)?);
            scale *= 10;
        }
        for limb in limbs.iter_mut().rev() {
            carry += u64::from(*limb) * scale;
            *limb = carry as u32;
            carry >>= 32;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(limbs)
}

/// Divides in place and returns the remainder.
fn divide(limbs: &mut [u32; LIMBS], by: u64) -> u64 {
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
