//! One shard's records in the stored encoding (`batch.rs`), as they travel between clients and nodes.
//!
//! Invariant: [`EncodedRecords`] exist only if every length, key and metadata in them is valid, and no record is encrypted. `Group::apply`
//! never looks at records, so this is the only check between a client's bytes and the log.
//!
//! Not here: limits on sizes, and whether the records belong to the shard.

use std::iter;

use bytes::{BufMut, Bytes};

use crate::batch::{BatchError, array_at, u32_at};
use crate::compression;
use crate::hash::HashKey;
use crate::limits::PARTITION_KEY_CHARS_MAX;
use crate::md5_lanes::Hashes;
use crate::metadata::{self, Metadata, MetadataError, MetadataRef};
use crate::name::PartitionKey;
use crate::record::{Record, Stored};

pub(crate) const RECORD_HEADER: usize = 8;
pub(crate) const HASH_BYTES: usize = 16;
const RECORD_FLAG_HASH: u8 = 1;
pub(crate) const RECORD_FLAG_SEALED: u8 = 2;
const RECORD_FLAG_METADATA: u8 = 4;
const METADATA_LENGTH_BYTES: usize = 2;

const _: () = assert!(RECORD_HEADER == 1 + 1 + 2 + 4);

/// A record that borrows its key and data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct RecordView<'a> {
    pub partition_key: &'a str,
    pub explicit_hash: Option<HashKey>,
    pub data: &'a [u8],
    pub metadata: MetadataRef<'a>,
}

impl RecordView<'_> {
    /// The hash key that chooses the record's shard.
    pub fn hash_key(&self) -> HashKey {
        self.explicit_hash.unwrap_or_else(|| HashKey::of_partition_key(self.partition_key))
    }

    /// The size that counts towards limits: data, partition key and metadata, in bytes.
    pub fn size(&self) -> u64 {
        (self.partition_key.len() + self.data.len() + self.metadata.as_bytes().len()) as u64
    }

    /// The number of bytes that [`RecordView::encode`] writes.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        let metadata_length = if self.metadata.is_empty() { 0 } else { METADATA_LENGTH_BYTES };
        RECORD_HEADER + self.explicit_hash.map_or(0, |_| HASH_BYTES) + metadata_length + self.size() as usize
    }

    /// Panics if the key has 64 KiB or the data 4 GiB.
    #[inline]
    pub fn encode(&self, out: &mut impl BufMut) {
        let key_bytes = u16::try_from(self.partition_key.len()).expect("a key has at most 1,024 bytes");
        let data_bytes = u32::try_from(self.data.len()).expect("a record is far below 4 GiB");
        let metadata = self.metadata.as_bytes();
        let metadata_flag = if metadata.is_empty() { 0 } else { RECORD_FLAG_METADATA };
        let flags = self.explicit_hash.map_or(0, |_| RECORD_FLAG_HASH) | metadata_flag;
        out.put_u64_le(u64::from(flags) | u64::from(key_bytes) << 16 | u64::from(data_bytes) << 32);
        if let Some(hash) = self.explicit_hash {
            out.put_u128_le(hash.0);
        }
        if !metadata.is_empty() {
            out.put_u16_le(u16::try_from(metadata.len()).expect("metadata is within its limit"));
            out.put_slice(metadata);
        }
        out.put_slice(self.partition_key.as_bytes());
        out.put_slice(self.data);
    }
}

impl Record {
    pub fn view(&self) -> RecordView<'_> {
        RecordView {
            partition_key: self.partition_key.as_str(),
            explicit_hash: self.explicit_hash,
            data: &self.data,
            metadata: self.metadata.view(),
        }
    }
}

/// One or more valid records in one buffer. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedRecords {
    bytes: Bytes,
    count: u32,
    size: u64,
    largest: u64,
    /// The union of the records' flags.
    flags: u8,
    /// The same bytes as zstd frames, if they came like that.
    compressed: Option<Bytes>,
}

impl EncodedRecords {
    /// Checks every record, and allocates nothing.
    pub fn parse(bytes: Bytes) -> Result<EncodedRecords, BatchError> {
        if u32::try_from(bytes.len()).is_err() {
            return Err(BatchError::TooLong { bytes: bytes.len() });
        }
        let mut records = EncodedRecords::none();
        let mut at = 0;
        while records.count == 0 || at < bytes.len() {
            let record = Spans::checked(&bytes, at)?;
            records.add(&record);
            at = record.end;
        }
        Ok(EncodedRecords { bytes, ..records })
    }

    /// The same for records as a message carries them. If `plain_bytes` is not 0, they are compressed, and have that length
    /// once decompressed.
    pub fn parse_received(bytes: Bytes, plain_bytes: u32) -> Result<EncodedRecords, BatchError> {
        if plain_bytes == 0 {
            return EncodedRecords::parse(bytes);
        }
        let mut records = EncodedRecords::parse(compression::decompress(&bytes, plain_bytes as usize)?)?;
        // Limits count plain bytes, so padded frames must not reach the log.
        if compression::saves_enough(records.bytes.len(), bytes.len()) {
            records.compressed = Some(bytes);
        }
        Ok(records)
    }

    fn none() -> EncodedRecords {
        EncodedRecords { bytes: Bytes::new(), count: 0, size: 0, largest: 0, flags: 0, compressed: None }
    }

    #[inline]
    fn add(&mut self, record: &Spans) {
        self.count += 1;
        self.size += record.size();
        self.largest = self.largest.max(record.size());
        self.flags |= record.flags;
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The same bytes as zstd frames, if they came like that.
    pub fn compressed(&self) -> Option<&Bytes> {
        self.compressed.as_ref()
    }

    /// The number of records; at least 1.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The sum of the records' [sizes](RecordView::size).
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The size of the largest record.
    pub fn largest(&self) -> u64 {
        self.largest
    }

    pub fn has_explicit_hashes(&self) -> bool {
        self.flags & RECORD_FLAG_HASH != 0
    }

    pub fn has_metadata(&self) -> bool {
        self.flags & RECORD_FLAG_METADATA != 0
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = RecordView<'_>> {
        self.spans().map(|spans| RecordView {
            // SAFETY: both constructors pass every record through `Spans::checked`, and the bytes are immutable.
            partition_key: unsafe { std::str::from_utf8_unchecked(spans.key(&self.bytes)) },
            explicit_hash: spans.explicit_hash(&self.bytes),
            data: &self.bytes[spans.data..spans.end],
            metadata: spans.metadata(&self.bytes),
        })
    }

    /// Each record's partition key, as UTF-8, and its [size](RecordView::size).
    pub fn keys_and_sizes(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.spans().map(|spans| (spans.key(&self.bytes), spans.size()))
    }

    /// The [hash keys](RecordView::hash_key) of all records of `slices`, in order. Several times faster than one by one.
    pub fn hash_keys<'a>(slices: impl Iterator<Item = &'a EncodedRecords> + Clone) -> Vec<HashKey> {
        let mut hashes = Hashes::with_capacity(slices.clone().map(|slice| slice.count as usize).sum());
        for slice in slices {
            slice.spans().for_each(|spans| match spans.explicit_hash(&slice.bytes) {
                Some(hash) => hashes.push_explicit(hash),
                None => hashes.push_key(spans.key(&slice.bytes)),
            });
        }
        hashes.finish()
    }

    #[inline]
    fn spans(&self) -> impl Iterator<Item = Spans> {
        let mut at = 0;
        iter::repeat_n((), self.count as usize).map(move |()| {
            let spans = Spans::at(&self.bytes, at).expect("checked when parsed");
            at = spans.end;
            spans
        })
    }

    /// The records one by one. They share the buffer.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.iter().map(|record| Record {
            partition_key: PartitionKey::new(self.bytes.slice_ref(record.partition_key.as_bytes()))
                .expect("checked when parsed"),
            explicit_hash: record.explicit_hash,
            data: self.bytes.slice_ref(record.data),
            metadata: record.metadata.shared_with(&self.bytes),
        })
    }
}

/// The records of one slice, in offset order. The iterator ends after the first error.
#[derive(Clone, Debug)]
pub struct Records {
    region: Bytes,
    at: usize,
    left: u32,
    /// `region` as zstd frames, if the slice is compressed.
    compressed: Option<Bytes>,
}

/// The positions of a record's parts, relative to the start of its slice's records.
struct Spans {
    flags: u8,
    start: usize,
    metadata: usize,
    key: usize,
    data: usize,
    end: usize,
}

impl Spans {
    /// Reads the header of the record that starts at byte `at` of `region`.
    #[inline]
    fn at(region: &[u8], at: usize) -> Result<Spans, BatchError> {
        if region.len() - at < RECORD_HEADER {
            return Err(BatchError::Truncated { at });
        }
        let [flags, zero] = array_at(region, at);
        let hash_bytes = usize::from(flags & RECORD_FLAG_HASH) * HASH_BYTES;
        let key_bytes = u16::from_le_bytes(array_at(region, at + 2)) as usize;
        let is_clear = flags & !(RECORD_FLAG_HASH | RECORD_FLAG_METADATA) == 0;
        let known = is_clear || flags == RECORD_FLAG_SEALED && key_bytes == 0;
        if !known || zero != 0 {
            return Err(BatchError::UnknownFlags { at });
        }
        let data_bytes = u32_at(region, at + 4) as usize;
        let mut metadata = at + RECORD_HEADER + hash_bytes;
        let mut key = metadata;
        if flags & RECORD_FLAG_METADATA != 0 {
            let length = region.get(metadata..).and_then(<[u8]>::first_chunk).ok_or(BatchError::Truncated { at })?;
            metadata += METADATA_LENGTH_BYTES;
            key = metadata + usize::from(u16::from_le_bytes(*length));
        }
        let data = key + key_bytes;
        // With a 32-bit `usize`, a damaged length could overflow.
        let end = data.saturating_add(data_bytes);
        if end > region.len() {
            return Err(BatchError::Truncated { at });
        }
        Ok(Spans { flags, start: at, metadata, key, data, end })
    }

    /// The same for a record that must be in clear text, with a valid key. [`EncodedRecords::iter`] relies on its being UTF-8.
    #[inline(always)]
    fn checked(region: &[u8], at: usize) -> Result<Spans, BatchError> {
        let spans = Spans::at(region, at)?;
        if spans.flags == RECORD_FLAG_SEALED {
            return Err(BatchError::UnknownFlags { at });
        }
        let key = spans.key(region);
        if !((1..=PARTITION_KEY_CHARS_MAX).contains(&key.len()) && key.is_ascii()) {
            PartitionKey::check(key).map_err(|error| BatchError::Key { at, error })?;
        }
        if spans.flags & RECORD_FLAG_METADATA != 0 {
            spans.check_metadata(region).map_err(|error| BatchError::Metadata { at, error })?;
        }
        Ok(spans)
    }

    fn check_metadata(&self, region: &[u8]) -> Result<(), MetadataError> {
        let bytes = &region[self.metadata..self.key];
        if bytes.is_empty() {
            return Err(MetadataError::Malformed);
        }
        metadata::check(bytes)?;
        self.metadata(region).check_data(&region[self.data..self.end])
    }

    /// Only for a record that was [checked](Spans::checked).
    #[inline]
    fn metadata<'a>(&self, region: &'a [u8]) -> MetadataRef<'a> {
        Metadata::checked(&region[self.metadata..self.key])
    }

    #[inline]
    fn key<'a>(&self, region: &'a [u8]) -> &'a [u8] {
        &region[self.key..self.data]
    }

    #[inline]
    fn size(&self) -> u64 {
        (self.end - self.metadata) as u64
    }

    #[inline]
    fn explicit_hash(&self, region: &[u8]) -> Option<HashKey> {
        let has_hash = self.flags & RECORD_FLAG_HASH != 0;
        has_hash.then(|| HashKey(u128::from_le_bytes(array_at(region, self.start + RECORD_HEADER))))
    }
}

impl Records {
    pub(crate) fn new(region: Bytes, count: u32, compressed: Option<Bytes>) -> Records {
        Records { region, at: 0, left: count, compressed }
    }

    /// Number of records that are left.
    pub fn left(&self) -> u32 {
        self.left
    }

    /// Skips up to `count` records. Reads only their headers.
    pub fn skip_records(&mut self, count: u32) -> Result<(), BatchError> {
        for _ in 0..count.min(self.left) {
            let spans = Spans::at(&self.region, self.at).inspect_err(|_| self.left = 0)?;
            self.at = spans.end;
            self.left -= 1;
        }
        Ok(())
    }

    /// Takes the next records without copying them, for as long as `fits` accepts their [sizes](RecordView::size). Stops before a
    /// record that is encrypted or invalid, and leaves it to the iterator.
    pub fn take_encoded(&mut self, mut fits: impl FnMut(u64) -> bool) -> Option<EncodedRecords> {
        let start = self.at;
        let mut taken = EncodedRecords::none();
        while self.left > 0
            && let Ok(record) = Spans::checked(&self.region, self.at)
            && (self.left > 1 || record.end == self.region.len())
            && fits(record.size())
        {
            taken.add(&record);
            (self.at, self.left) = (record.end, self.left - 1);
        }
        if taken.count == 0 {
            return None;
        }
        taken.bytes = self.region.slice(start..self.at);
        if taken.bytes.len() == self.region.len() {
            taken.compressed.clone_from(&self.compressed);
        }
        Some(taken)
    }

    fn take(&mut self) -> Result<Stored, BatchError> {
        let at = self.at;
        let spans = Spans::at(&self.region, self.at)?;
        if self.left == 1 && spans.end != self.region.len() {
            return Err(BatchError::TrailingBytes { bytes: self.region.len() - spans.end });
        }
        if spans.flags == RECORD_FLAG_SEALED {
            self.at = spans.end;
            return Ok(Stored::Sealed(self.region.slice(spans.data..spans.end)));
        }
        let key = PartitionKey::new(self.region.slice(spans.key..spans.data))
            .map_err(|error| BatchError::Key { at, error })?;
        if spans.flags & RECORD_FLAG_METADATA != 0 {
            spans.check_metadata(&self.region).map_err(|error| BatchError::Metadata { at, error })?;
        }
        self.at = spans.end;
        Ok(Stored::Clear(Record {
            partition_key: key,
            explicit_hash: spans.explicit_hash(&self.region),
            data: self.region.slice(spans.data..spans.end),
            metadata: spans.metadata(&self.region).shared_with(&self.region),
        }))
    }
}

impl Iterator for Records {
    type Item = Result<Stored, BatchError>;

    fn next(&mut self) -> Option<Result<Stored, BatchError>> {
        if self.left == 0 {
            return None;
        }
        let record = self.take();
        self.left = match record {
            Ok(_) => self.left - 1,
            Err(_) => 0,
        };
        Some(record)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.left as usize))
    }
}
