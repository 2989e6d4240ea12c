//! A batch: numbered records, and the state of the flow's files after them. This is its format on disk:
//!
//! ```text
//!  "BRAIDAG" version=1 | length, hash, header (postcard) | length, hash, records: (length, data)…
//! ```
//! Lengths have 4 bytes and hashes (XXH64) 8, little-endian. Random and MD5 keys are not stored, so their derivation is part of the format.
//! Version 2 keeps this layout and its version byte, and adds an extension inside the header (`extension.rs`).
//! Version 3 has the version byte 3, and a [`Trailer`] after the header, in the same frame. Earlier releases would lose or repeat lines
//! without the trailer, so they must refuse it. A batch that needs none is written as version 2.

use braid_env::random;
use bytes::{Buf, Bytes};
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use crate::config::Destination;
use crate::container::Held;
use crate::extension;
use crate::tail::FileState;
use crate::tracker::History;

const MAGIC: &[u8] = b"BRAIDAG";
const VERSION: u8 = 1;
const TRAILER_VERSION: u8 = 3;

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
    /// Identifies the batch's producer. A restart may continue a run (`run.rs`).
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
    #[serde(skip)]
    pub trailer: Trailer,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trailer {
    /// For [`Keys::Origin`]. A resent record must reach the shard that may have it, even if its host or file was renamed.
    pub keys: KeyRuns,
    /// Text from before the files' positions that is in no record yet.
    pub held: Vec<Held>,
}

/// Partition keys, each with the number of consecutive records that have it.
pub type KeyRuns = Vec<(String, u32)>;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Keys {
    Random,
    Md5,
    Origin,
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
    pub keys: KeyRuns,
    /// Where the last record starts.
    last: usize,
}

impl Buffer {
    /// Appends `data` to the last record if that has the same key and stays within `aggregate_bytes`, and otherwise as a new one.
    pub fn push(&mut self, key: Option<&str>, data: &[u8], aggregate_bytes: usize) {
        let new_key = key.filter(|key| self.keys.last().is_none_or(|(last, _)| last != key));
        self.keys.extend(new_key.map(|key| (key.to_owned(), 0)));
        if self.count == 0 || new_key.is_some() || self.bytes.len() - self.last - 4 + data.len() > aggregate_bytes {
            if let Some((_, count)) = self.keys.last_mut() {
                *count += 1;
            }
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
        let mut keys =
            self.header.trailer.keys.iter().flat_map(|(key, count)| std::iter::repeat_n(key, *count as usize));
        (self.header.first_number..).take(self.header.count as usize).map(move |number| {
            let length = rest.get_u32_le() as usize;
            let data = rest.split_to(length);
            let key = match self.header.keys {
                Keys::Random => HEXLOWER.encode(&(self.header.run as u64).wrapping_add(number).to_be_bytes()),
                Keys::Md5 => HEXLOWER.encode(&Md5::digest(&data)),
                Keys::Origin => keys.next().expect("each record has a key").clone(),
            };
            (number, key, data)
        })
    }

    /// The file's content up to the records, which follow it.
    pub fn encode_start(&self) -> Vec<u8> {
        assert!(self.header.has_all_keys());
        let (header, trailer) = (extension::embed(&self.header), &self.header.trailer);
        let (version, header) = if header.keys == Keys::Origin || !trailer.held.is_empty() {
            (TRAILER_VERSION, postcard::to_vec(&(header, trailer)))
        } else {
            (VERSION, postcard::to_vec(&header))
        };
        let header = header.expect("a header can be encoded");
        [MAGIC, &[version], &frame_start(&header), &header, &frame_start(&self.records)].concat()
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
        const MALFORMED: &str = "its header is malformed";
        let version = match bytes.strip_prefix(MAGIC) {
            Some(&[version @ (VERSION | TRAILER_VERSION), ..]) => version,
            Some([_, ..]) => return Err(LATER_RELEASE),
            _ => return Err("it does not start like a checkpoint"),
        };
        bytes.advance(MAGIC.len() + 1);
        let frame = frame(bytes)?;
        let (mut header, mut rest) = postcard::take_from_bytes::<Header>(&frame).map_err(|_| MALFORMED)?;
        if version == TRAILER_VERSION {
            (header.trailer, rest) = postcard::take_from_bytes(rest).map_err(|_| MALFORMED)?;
        }
        // No checksum covers the version byte, and the two versions differ in one bit.
        if rest.is_empty() && header.has_all_keys() { extension::extract(header) } else { Err(MALFORMED) }
    }

    fn has_all_keys(&self) -> bool {
        let stored: u64 = self.trailer.keys.iter().map(|(_, count)| u64::from(*count)).sum();
        stored == if self.keys == Keys::Origin { self.count } else { 0 }
    }

    pub fn producer(&self) -> String {
        format!("agent-{:032x}", self.run)
    }
}

/// A name that no later start continues.
pub fn new_run() -> u128 {
    u128::from(random::u64()) << 64 | u128::from(random::u64())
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
    use crate::container::{Stdio, Text};
    use crate::content::Content;

    pub fn batch(sequence: u64) -> Batch {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a\nb\nc\n").unwrap();
        let position = Content::open(file.path()).unwrap().end().unwrap();
        let state = FileState { path: "/a".into(), position, size: 7, is_rotated: true, ..FileState::default() };
        let mut buffer = Buffer::default();
        [b"a\n", b"b\n", b"c\n"].iter().for_each(|line| buffer.push(None, *line, 5));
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
            trailer: Trailer::default(),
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

    fn batch_with_trailer() -> Batch {
        let mut buffer = Buffer::default();
        ["k", "k", "k", "l"].into_iter().for_each(|key| buffer.push(Some(key), b"a\n", 5));
        let text = |bytes: &str| Some(Text { time: "1".into(), modified_ns: 2, bytes: bytes.into() });
        let held = |stream| Held { log: "/l".into(), target: "/t".into(), stream, record: text("r"), line: text("p") };
        let trailer = Trailer { keys: buffer.keys, held: [Stdio::Stdout, Stdio::Stderr].map(held).into() };
        let header =
            Header { count: buffer.count, keys: Keys::Origin, trailer, scanned_ns: Some(6), ..batch(1).header };
        Batch { sequence: 1, header, records: buffer.bytes.into() }
    }

    #[test]
    fn version_3_has_golden_bytes_and_aggregates_only_within_a_key() {
        let golden = "4252414944414703790000001de8092b3fe9b9ec022f2a00017380020903020200022f6100000606610a620a630ab4c4\
                      8de1f0dbfaa61a00000007000001000000000000000b02800206000001000000000000000000000000010002016b0201\
                      6c010200022f6c00022f740001013102017201013102017000022f6c00022f7401010131020172010131020170140000\
                      002feef8c77f0bc21404000000610a610a02000000610a02000000610a";
        let batch = batch_with_trailer();
        assert_eq!(HEXLOWER.encode(&[&batch.encode_start()[..], &batch.records].concat()), golden);
        assert_eq!(Batch::decode(1, HEXLOWER.decode(golden.as_bytes()).unwrap().into()).as_ref(), Ok(&batch));
        let expected = [(9, "k", "a\na\n"), (10, "k", "a\n"), (11, "l", "a\n")];
        assert_eq!(
            batch.records().collect::<Vec<_>>(),
            expected.map(|(number, key, data)| (number, key.into(), data.into()))
        );
    }

    #[test]
    fn every_flipped_bit_and_every_missing_end_is_found() {
        let mut only_held = batch(1);
        only_held.header.trailer.held = batch_with_trailer().header.trailer.held;
        [batch(1), batch_with_trailer(), only_held].iter().for_each(assert_corruption_is_found);
    }

    fn assert_corruption_is_found(batch: &Batch) {
        let bytes = [&batch.encode_start()[..], &batch.records].concat();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Batch::decode(1, flipped.into()).is_err(), "bit {bit}");
            assert!(Batch::decode(1, bytes[..bit / 8].to_vec().into()).is_err(), "{} bytes", bit / 8);
        }
    }
}
