//! A batch: numbered records, and the state of the flow's files after them. This is its format on disk:
//!
//! ```text
//!  "BRAIDAG" version=1 | length, hash, header (postcard) | length, hash, records: (length, data)…
//! ```
//! Lengths have 4 bytes and hashes (XXH64) 8, little-endian. Keys are not stored, so the way they are derived is part of the format.
//! Version 2 keeps this layout and its version byte, and adds an extension inside the header (`extension.rs`).

use bytes::{Buf, Bytes};
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use crate::config::Destination;
use crate::extension;
use crate::tail::FileState;
use crate::tracker::History;

const MAGIC: &[u8] = b"BRAIDAG";
const VERSION: u8 = 1;

/// The bytes before a frame's content.
const FRAME_START_BYTES: usize = 12;

pub const LATER_RELEASE: &str = "it is corrupt, or a later release has written it";

/// A batch is full at either size: large enough to make its three fsyncs cheap, small enough to keep five in memory.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_RECORDS: u64 = 5_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    pub pattern: String,
    pub destination: Destination,
    /// Identifies the run of the agent that has read the batch, and so its producer.
    pub run: u128,
    pub first_number: u64,
    pub count: u64,
    pub keys: Keys,
    pub files: Vec<FileState>,
    /// When the scan started that has found the files. `None`: the batch has no extension.
    #[serde(skip)]
    pub scanned_ns: Option<u64>,
    #[serde(skip)]
    pub history: History,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Keys {
    Random,
    Md5,
}

#[derive(PartialEq, Eq, Debug)]
pub struct Batch {
    /// Its place in the journal.
    pub sequence: u64,
    pub header: Header,
    pub records: Bytes,
}

/// The records of the next batch.
#[derive(Default)]
pub struct Buffer {
    pub bytes: Vec<u8>,
    pub count: u64,
    /// Where the last record starts.
    last: usize,
}

impl Buffer {
    /// Appends `data` to the last record if that stays within `aggregate_bytes`, and otherwise as a new one.
    pub fn push(&mut self, data: &[u8], aggregate_bytes: usize) {
        if self.count == 0 || self.bytes.len() - self.last - 4 + data.len() > aggregate_bytes {
            self.last = self.bytes.len();
            self.count += 1;
            self.bytes.extend_from_slice(&[0; 4]);
        }
        self.bytes.extend_from_slice(data);
        let length = (self.bytes.len() - self.last - 4) as u32;
        self.bytes[self.last..self.last + 4].copy_from_slice(&length.to_le_bytes());
    }

    pub fn is_full(&self) -> bool {
        self.count >= BATCH_RECORDS || self.bytes.len() >= BATCH_BYTES
    }
}

impl Batch {
    /// The number, partition key and data of each record.
    pub fn records(&self) -> impl Iterator<Item = (u64, String, Bytes)> {
        let mut rest = self.records.clone();
        (self.header.first_number..).take(self.header.count as usize).map(move |number| {
            let length = rest.get_u32_le() as usize;
            let data = rest.split_to(length);
            let key = match self.header.keys {
                Keys::Random => HEXLOWER.encode(&(self.header.run as u64).wrapping_add(number).to_be_bytes()),
                Keys::Md5 => HEXLOWER.encode(&Md5::digest(&data)),
            };
            (number, key, data)
        })
    }

    /// The file's content up to the records, which follow it.
    pub fn encode_start(&self) -> Vec<u8> {
        let header = postcard::to_stdvec(&extension::embed(&self.header)).expect("a header can be encoded");
        [MAGIC, &[VERSION], &frame_start(&header), &header, &frame_start(&self.records)].concat()
    }

    /// The length of that start in a file. It may have been written by another release, which encodes the header otherwise.
    pub fn start_length(file: &mut impl std::io::Read) -> std::io::Result<u64> {
        let mut start = [0; MAGIC.len() + 1 + 4];
        file.read_exact(&mut start)?;
        Ok((MAGIC.len() + 1 + 2 * FRAME_START_BYTES) as u64 + u64::from((&start[MAGIC.len() + 1..]).get_u32_le()))
    }

    pub fn decode(sequence: u64, mut bytes: Bytes) -> Result<Batch, &'static str> {
        let header = Header::decode(&mut bytes)?;
        Ok(Batch { sequence, header, records: frame(&mut bytes)? })
    }
}

impl Header {
    /// Takes the header from the start of a file.
    pub fn decode(bytes: &mut Bytes) -> Result<Header, &'static str> {
        match bytes.strip_prefix(MAGIC) {
            Some([VERSION, ..]) => bytes.advance(MAGIC.len() + 1),
            Some([_, ..]) => return Err(LATER_RELEASE),
            _ => return Err("it does not start like a checkpoint"),
        }
        extension::extract(postcard::from_bytes(&frame(bytes)?).map_err(|_| "its header is malformed")?)
    }

    pub fn producer(&self) -> String {
        format!("agent-{:032x}", self.run)
    }
}

fn frame_start(content: &[u8]) -> Vec<u8> {
    [&(content.len() as u32).to_le_bytes()[..], &XxHash64::oneshot(0, content).to_le_bytes()].concat()
}

fn frame(bytes: &mut Bytes) -> Result<Bytes, &'static str> {
    let (Ok(length), Ok(hash)) = (bytes.try_get_u32_le(), bytes.try_get_u64_le()) else { return Err("it ends early") };
    if bytes.len() < length as usize {
        return Err("it ends early");
    }
    let content = bytes.split_to(length as usize);
    if XxHash64::oneshot(0, &content) == hash { Ok(content) } else { Err("its checksum is wrong") }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::content::Content;

    pub fn batch(sequence: u64) -> Batch {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a\nb\nc\n").unwrap();
        let position = Content::open(file.path()).unwrap().end().unwrap();
        let state = FileState { path: "/a".into(), position, size: 7, is_rotated: true, ..FileState::default() };
        let mut buffer = Buffer::default();
        [b"a\n", b"b\n", b"c\n"].iter().for_each(|line| buffer.push(*line, 5));
        let header = Header {
            pattern: "/*".into(),
            destination: Destination::Stream("s".into()),
            run: 0x100,
            first_number: 9,
            count: buffer.count,
            keys: Keys::Random,
            files: vec![state],
            scanned_ns: None,
            history: History::default(),
        };
        Batch { sequence, header, records: buffer.bytes.into() }
    }

    #[test]
    fn a_batch_has_golden_bytes_and_keys() {
        let golden = "42524149444147012c000000a2c4afe4ed9d3714022f2a00017380020902000100022f6100000606610a620a630a\
                      b4c48de1f0dbfaa61a0000000700000100000e000000227c83bd0787f7a604000000610a620a02000000630a";
        let mut batch = batch(1);
        assert_eq!(HEXLOWER.encode(&[&batch.encode_start()[..], &batch.records].concat()), golden);
        assert_eq!(Batch::decode(1, HEXLOWER.decode(golden.as_bytes()).unwrap().into()).as_ref(), Ok(&batch));
        assert_eq!(batch.header.producer(), "agent-00000000000000000000000000000100");
        let expected = [(9, "0000000000000109".into(), "a\nb\n".into()), (10, "000000000000010a".into(), "c\n".into())];
        assert_eq!(batch.records().collect::<Vec<_>>(), expected);
        batch.header.keys = Keys::Md5;
        assert_eq!(batch.records().last().unwrap().1, "2cd6ee2c70b0bde53fbe6cac3c8b8bb1");
    }

    #[test]
    fn every_flipped_bit_and_every_missing_end_is_found() {
        let batch = batch(1);
        let bytes = [&batch.encode_start()[..], &batch.records].concat();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Batch::decode(1, flipped.into()).is_err(), "bit {bit}");
            assert!(Batch::decode(1, bytes[..bit / 8].to_vec().into()).is_err(), "{} bytes", bit / 8);
        }
    }
}
