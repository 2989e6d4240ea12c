//! Sequence numbers in requests: decodes numbers of every Kinesis version, and says why one can't be used.
//!
//! ```text
//! version 2: 2 | creation second 9 | index mod 16 | offset 16 | 00 | arrival second 9 | shard index 8 | 2
//! version 1: 2 | creation second 9 | index mod 16 | 00 | arrival second 9 | … 16      | shard index 8 | 1
//! version 0: 1 | creation second 9 | … 18                                             | shard index 4
//! ```
//! The widths are in hex digits. Braid's own numbers are version 2. In version 0 the leading 1 may be missing, so `5`
//! is a number of shard 5. Kinesis issued all three versions over the years. It gives each kind of misuse its own
//! message, as the tests of kinesalite recorded. Invariant: no number causes an internal error.
//!
//! Not here: a number's position in its shard (`braid_stream::shard`), which only the shard's leader knows.

use braid_stream::sequence::{SequenceNumber, hex_of_decimal};

use super::error::Subject;
use crate::aws::wire::fault::Fault;

/// Kinesis accepts creation seconds below this, up to the year 2477.
const CREATED_S_END: u64 = 16_025_175_000;

/// A decoded number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Given {
    version: u8,
    created_s: u64,
    /// Negative if its first bit is set, as in Kinesis.
    shard_index: i32,
    /// In seconds; only versions 1 and 2 have it.
    arrival_s: Option<u64>,
}

impl Given {
    /// `None`: the number matches no version.
    fn read(number: &str) -> Option<Given> {
        let mut hex = hex_of_decimal(number)?;
        if hex.len() < 32 {
            hex = format!("1{hex:0>31}");
        }
        let digits = |from: usize, to: usize| u64::from_str_radix(&hex[from..to], 16).ok();
        let version = match (hex.len(), hex.as_bytes()[0], hex.as_bytes()[hex.len() - 1]) {
            (32, b'1', _) => 0,
            (47, b'2', b'1') => 1,
            (47, b'2', b'2') => 2,
            _ => return None,
        };
        let (index, arrival_s) = match version {
            0 => (digits(28, 32)?, None),
            1 => (digits(38, 46)?, Some(digits(13, 22)?)),
            _ => (digits(38, 46)?, Some(digits(29, 38)?)),
        };
        let created_s = digits(1, 10)?;
        let offset_is_small = version != 2 || digits(11, 27)? <= u64::MAX >> 1;
        let shard_index = u32::try_from(index).ok()?.cast_signed();
        (created_s < CREATED_S_END && offset_is_small).then_some(Given { version, created_s, shard_index, arrival_s })
    }
}

/// The sequence number at which a reader wants to begin.
pub struct Beginning<'a> {
    /// The number as the caller sent it.
    pub number: &'a str,
    /// Whether to begin after this number's record, not at it.
    pub after: bool,
    /// The operation in which it is used.
    pub operation: &'static str,
    /// The shard for which it is used.
    pub on: &'a Subject,
}

impl Beginning<'_> {
    /// The number, if it belongs to its shard. `created_s`: the second in which the shard was created.
    pub fn read(&self, created_s: u64) -> Result<SequenceNumber, Fault> {
        let Some(given) = Given::read(self.number) else { return Err(self.invalid()) };
        let (encoded, shard) = (format!("shardId-{:012}", given.shard_index), self.on.shard_name());
        if encoded != shard {
            return Err(Fault::argument(format!(
                "Invalid StartingSequenceNumber. It encodes {encoded}, while it was used in a call to a shard with {shard}"
            )));
        }
        if given.version != 2 || given.created_s != created_s {
            return Err(self.refused(" because it did not come from this stream."));
        }
        match SequenceNumber::parse(self.number) {
            Ok(number) if self.after && number.is_ending() => Err(Fault::argument(
                "Invalid SequenceNumber for ShardIteratorType AFTER_SEQUENCE_NUMBER, SequenceNumber has reached max possible \
                 value for the shard.",
            )),
            Ok(number) => Ok(number),
            Err(_) => Err(self.invalid()),
        }
    }

    /// The refusal of a number that no shard issued, or that this shard has not issued yet.
    pub fn invalid(&self) -> Fault {
        self.refused(".")
    }

    fn refused(&self, why: &str) -> Fault {
        let (number, operation) = (self.number, self.operation);
        Fault::argument(format!("StartingSequenceNumber {number} used in {operation} on {} is invalid{why}", self.on))
    }
}

/// Checks PutRecord's SequenceNumberForOrdering: whether a number issued in the second `now_s` can be greater than this
/// one. Numbers of any shard and version are accepted: Braid's own numbers only grow, so the new number is greater
/// whenever that is possible.
pub fn check_ordering(number: &str, now_s: u64, on: &Subject) -> Result<(), Fault> {
    match Given::read(number) {
        Some(given) if given.arrival_s.is_none_or(|second| second <= now_s) => Ok(()),
        _ => Err(Fault::argument(format!(
            "ExclusiveMinimumSequenceNumber {number} used in PutRecord on {on} is invalid."
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::super::names::Home;
    use super::*;
    use braid_stream::ids::Offset;

    /// Converts hex digits to decimal by hand, so that the tests' numbers don't come from the code under test.
    fn decimal(hex: &str) -> String {
        let mut digits = vec![0u32];
        for nibble in hex.chars().map(|it| it.to_digit(16).unwrap()) {
            let mut carry = nibble;
            for digit in &mut digits {
                carry += *digit * 16;
                *digit = carry % 10;
                carry /= 10;
            }
            while carry > 0 {
                digits.push(carry % 10);
                carry /= 10;
            }
        }
        digits.iter().rev().map(|it| char::from_digit(*it, 10).unwrap()).collect()
    }

    const CREATED_S: u64 = 1_700_000_000;

    fn own(offset: u64) -> String {
        SequenceNumber { created_s: CREATED_S, shard_index: 0, offset: Offset(offset), arrival_s: CREATED_S + 5 }
            .to_string()
    }

    #[test]
    fn a_number_that_is_not_the_shards_is_told_apart() {
        let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
        let stream = home.name("000000000000", "us-east-1", "s").unwrap();
        let on = &Subject::shard(&stream, 0);
        let place =
            "used in GetShardIterator on shard shardId-000000000000 in stream s under account 000000000000 is invalid";
        let invalid = |number: &str| format!("StartingSequenceNumber {number} {place}.");
        let stranger =
            |number: &str| format!("StartingSequenceNumber {number} {place} because it did not come from this stream.");
        let encodes = |shard: &str| {
            format!(
                "Invalid StartingSequenceNumber. It encodes {shard}, while it was used in a call to a shard with shardId-000000000000"
            )
        };
        let ending = SequenceNumber::ending(CREATED_S, 0, CREATED_S + 9).to_string();
        let at_end = "Invalid SequenceNumber for ShardIteratorType AFTER_SEQUENCE_NUMBER, SequenceNumber has reached max possible value for the shard.";
        let of = |created_s, shard_index| {
            SequenceNumber { created_s, shard_index, offset: Offset(1), arrival_s: 1 }.to_string()
        };
        let (too_late, old_index) =
            (decimal("13bb2cc3d80000000000000000000000"), decimal("1000000000000000000000000000000ff"));
        let (large_offset, negative) = (
            decimal("20000000000800000000000000000000000000000000002"),
            decimal("20000000000000000000000000000000000000800000002"),
        );
        let (first, version_3) = (
            decimal("20000000000000000000000000000000000000000000001"),
            decimal("20000000000000000000000000000000000000000000003"),
        );
        let largest = "9".repeat(129);
        // From kinesalite's test/getShardIterator.js, recorded from Kinesis, unless a row says otherwise.
        let rows: &[(&str, bool, Option<String>)] = &[
            (&own(0), false, None),
            (&own(7), true, None),
            (&ending, false, None),
            ("5", false, Some(encodes("shardId-000000000005"))),
            // Kinesis answers this with an InternalFailure. Braid never answers a number with a 500.
            ("0", false, Some(stranger("0"))),
            (&too_late, false, Some(invalid(&too_late))),
            (&large_offset, false, Some(invalid(&large_offset))),
            (&negative, false, Some(encodes("shardId--02147483648"))),
            (&first, false, Some(stranger(&first))),
            (&version_3, false, Some(invalid(&version_3))),
            (&largest, true, Some(invalid(&largest))),
            (&old_index, false, Some(invalid(&old_index))),
            (&of(CREATED_S, 16), false, Some(encodes("shardId-000000000016"))),
            // aws-kinesis-connectors, issue 8: a stream that was deleted and created again.
            (&of(CREATED_S - 1, 0), true, Some(stranger(&of(CREATED_S - 1, 0)))),
            // kinesis-mock, pull request 1536.
            (&ending, true, Some(at_end.to_string())),
        ];
        for (number, after, text) in rows {
            let beginning = Beginning { number, after: *after, operation: "GetShardIterator", on };
            let told = beginning.read(CREATED_S).err().and_then(|it| it.message);
            assert_eq!(&told, text, "{number}");
        }
    }

    #[test]
    fn any_shards_number_orders_but_not_one_of_the_future() {
        let home = Home { account: "000000000000".into(), region: "us-east-1".into() };
        let on = Subject::stream(&home.name("000000000000", "us-east-1", "s").unwrap());
        let (now_s, all_f) = (CREATED_S + 5, decimal(&format!("2{}2", "f".repeat(45))));
        // From kinesalite's test/putRecord.js, recorded from Kinesis.
        let rows: &[(&str, bool)] = &[
            (&own(3), true),
            ("5", true),
            (&decimal("20000000000000000000000000000000000000000000002"), true),
            (&decimal("20000000000000000000000000000000000000000000001"), true),
            (&decimal("20000000000000000000000000000000000000800000002"), true),
            (&decimal("20000000000800000000000000000000000000000000002"), false),
            (&all_f, false),
            (&decimal("2000000000000000000000000000000000000000000000"), false),
            (
                &SequenceNumber { created_s: 1, shard_index: 9, offset: Offset(1), arrival_s: now_s + 1 }.to_string(),
                false,
            ),
        ];
        for (number, good) in rows {
            let text = format!(
                "ExclusiveMinimumSequenceNumber {number} used in PutRecord on stream s under account 000000000000 is invalid."
            );
            let told = check_ordering(number, now_s, &on).err().and_then(|it| it.message);
            assert_eq!(told, (!good).then_some(text), "{number}");
        }
    }
}
