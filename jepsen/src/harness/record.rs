//! The workloads' records. Each is unique and has a checksum, so a checker can trace every record that was read to the
//! operation that wrote it.

use std::fmt;
use std::io::Write;

use serde::{Deserialize, Serialize};

/// The smallest record: the writer, the number and the checksum, as eight hexadecimal digits each.
pub const BYTES_MIN: usize = 24;

/// The `n`-th record of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordId {
    pub writer: u32,
    pub n: u32,
}

impl RecordId {
    /// Stands for data that no writer can have written.
    pub const CORRUPT: RecordId = RecordId { writer: u32::MAX, n: u32::MAX };

    /// The writer's record that comes `count` later.
    pub fn plus(self, count: usize) -> RecordId {
        RecordId { n: self.n + count as u32, ..self }
    }

    /// The writer's partition key.
    pub fn key(self) -> String {
        format!("w{}", self.writer)
    }

    /// A register value that is unique to this record, and never 0.
    pub fn value(self) -> u64 {
        (u64::from(self.writer) << 32 | u64::from(self.n)).saturating_add(1)
    }

    /// The record's data: one line of ASCII, `bytes` long.
    pub fn encode(self, bytes: usize) -> Vec<u8> {
        assert!(bytes >= BYTES_MIN, "{bytes} bytes can't hold an id and a checksum");
        let mut data = Vec::with_capacity(bytes);
        write!(data, "{:08x}{:08x}", self.writer, self.n).expect("a vector grows");
        // Random letters: slices are compressed, and still fill segments and disks.
        let mut state = u64::from(self.writer) << 32 | u64::from(self.n);
        data.resize_with(bytes - 8, || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            b'a' + ((state >> 40) % 26) as u8
        });
        let checksum = crc32fast::hash(&data);
        write!(data, "{checksum:08x}").expect("a vector grows");
        data
    }

    /// The id in `data`, or [`RecordId::CORRUPT`].
    pub fn decode(data: &[u8]) -> RecordId {
        let word = |at: usize| u32::from_str_radix(std::str::from_utf8(data.get(at..at + 8)?).ok()?, 16).ok();
        let end = data.len().max(BYTES_MIN) - 8;
        match (word(0), word(8), word(end)) {
            (Some(writer), Some(n), Some(sum)) if sum == crc32fast::hash(&data[..end]) => RecordId { writer, n },
            _ => RecordId::CORRUPT,
        }
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == RecordId::CORRUPT {
            f.write_str("a corrupt record")
        } else {
            write!(f, "record {} of writer {}", self.n, self.writer)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_or_truncated_data_is_corrupt() {
        let id = RecordId { writer: 3, n: 70_000 };
        let data = id.encode(40);
        assert_eq!((data.len(), RecordId::decode(&data)), (40, id));
        for at in 0..data.len() {
            let mut changed = data.clone();
            changed[at] ^= 1;
            assert_eq!(RecordId::decode(&changed), RecordId::CORRUPT, "byte {at} changed");
            assert_eq!(RecordId::decode(&data[..at]), RecordId::CORRUPT, "cut at {at}");
        }
    }
}
