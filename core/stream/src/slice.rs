//! One shard's records in the stored encoding (`batch.rs`), as they travel between clients and nodes.
//!
//! Invariant: [`EncodedRecords`] exist only if every length and key in them is valid, and no record is encrypted. `Group::apply`
//! never looks at records, so this is the only check between a client's bytes and the log.
//!
//! Not here: limits on sizes, and whether the records belong to the shard.

use std::iter;

use bytes::{BufMut, Bytes};

use crate::batch::{BatchError, array_at, u32_at};
use crate::hash::HashKey;
use crate::limits::PARTITION_KEY_CHARS_MAX;
use crate::md5_lanes::Hashes;
use crate::name::PartitionKey;
use crate::record::{Record, Stored};

pub(crate) const RECORD_HEADER: usize = 8;
pub(crate) const HASH_BYTES: usize = 16;
const RECORD_FLAG_HASH: u8 = 1;
pub(crate) const RECORD_FLAG_SEALED: u8 = 2;

const _: () = assert!(RECORD_HEADER == 1 + 1 + 2 + 4);

/// A record that borrows its key and data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct RecordView<'a> {
    pub partition_key: &'a str,
    pub explicit_hash: Option<HashKey>,
    pub data: &'a [u8],
}

impl RecordView<'_> {
    /// The hash key that chooses the record's shard.
    pub fn hash_key(&self) -> HashKey {
        self.explicit_hash.unwrap_or_else(|| HashKey::of_partition_key(self.partition_key))
    }

    /// The size that counts towards limits: data plus partition key, in bytes.
    pub fn size(&self) -> u64 {
        (self.partition_key.len() + self.data.len()) as u64
    }

    /// The number of bytes that [`RecordView::encode`] writes.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        RECORD_HEADER + self.explicit_hash.map_or(0, |_| HASH_BYTES) + self.size() as usize
    }

    /// Panics if the key has 64 KiB or the data 4 GiB.
    #[inline]
    pub fn encode(&self, out: &mut impl BufMut) {
        let key_bytes = u16::try_from(self.partition_key.len()).expect("a key has at most 1,024 bytes");
        let data_bytes = u32::try_from(self.data.len()).expect("a record is far below 4 GiB");
        let flags = self.explicit_hash.map_or(0, |_| RECORD_FLAG_HASH);
        out.put_u64_le(u64::from(flags) | u64::from(key_bytes) << 16 | u64::from(data_bytes) << 32);
        if let Some(hash) = self.explicit_hash {
            out.put_u128_le(hash.0);
        }
        out.put_slice(self.partition_key.as_bytes());
        out.put_slice(self.data);
    }
}

impl Record {
    pub fn view(&self) -> RecordView<'_> {
        RecordView { partition_key: self.partition_key.as_str(), explicit_hash: self.explicit_hash, data: &self.data }
    }
}

/// One or more valid records in one buffer. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedRecords {
    bytes: Bytes,
    count: u32,
    size: u64,
    largest: u64,
}

impl EncodedRecords {
    /// Checks every record, and allocates nothing.
    pub fn parse(bytes: Bytes) -> Result<EncodedRecords, BatchError> {
        if u32::try_from(bytes.len()).is_err() {
            return Err(BatchError::TooLong { bytes: bytes.len() });
        }
        let (mut at, mut count, mut size, mut largest) = (0, 0, 0, 0);
        while count == 0 || at < bytes.len() {
            let record = Spans::checked(&bytes, at)?;
            (at, count, size, largest) = (record.end, count + 1, size + record.size(), largest.max(record.size()));
        }
        Ok(EncodedRecords { bytes, count, size, largest })
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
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
        self.bytes.len() != self.count as usize * RECORD_HEADER + self.size as usize
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = RecordView<'_>> {
        self.spans().map(|spans| RecordView {
            // SAFETY: both constructors pass every record through `Spans::checked`, and the bytes are immutable.
            partition_key: unsafe { std::str::from_utf8_unchecked(spans.key(&self.bytes)) },
            explicit_hash: spans.explicit_hash(&self.bytes),
            data: &self.bytes[spans.data..spans.end],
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
        })
    }
}

/// The records of one slice, in offset order. The iterator ends after the first error.
#[derive(Clone, Debug)]
pub struct Records {
    region: Bytes,
    at: usize,
    left: u32,
}

/// The positions of a record's parts, relative to the start of its slice's records.
struct Spans {
    flags: u8,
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
        let known = flags <= RECORD_FLAG_HASH || flags == RECORD_FLAG_SEALED && key_bytes == 0;
        if !known || zero != 0 {
            return Err(BatchError::UnknownFlags { at });
        }
        let data_bytes = u32_at(region, at + 4) as usize;
        let key = at + RECORD_HEADER + hash_bytes;
        let data = key + key_bytes;
        // With a 32-bit `usize`, a damaged length could overflow.
        let end = data.saturating_add(data_bytes);
        if end > region.len() { Err(BatchError::Truncated { at }) } else { Ok(Spans { flags, key, data, end }) }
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
        Ok(spans)
    }

    #[inline]
    fn key<'a>(&self, region: &'a [u8]) -> &'a [u8] {
        &region[self.key..self.data]
    }

    #[inline]
    fn size(&self) -> u64 {
        (self.end - self.key) as u64
    }

    #[inline]
    fn explicit_hash(&self, region: &[u8]) -> Option<HashKey> {
        let has_hash = self.flags & RECORD_FLAG_HASH != 0;
        has_hash.then(|| HashKey(u128::from_le_bytes(array_at(region, self.key - HASH_BYTES))))
    }
}

impl Records {
    pub(crate) fn new(region: Bytes, count: u32) -> Records {
        Records { region, at: 0, left: count }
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
        let (start, mut count, mut size, mut largest) = (self.at, 0, 0, 0);
        while self.left > 0
            && let Ok(record) = Spans::checked(&self.region, self.at)
            && (self.left > 1 || record.end == self.region.len())
            && fits(record.size())
        {
            (count, size, largest) = (count + 1, size + record.size(), largest.max(record.size()));
            (self.at, self.left) = (record.end, self.left - 1);
        }
        (count > 0).then(|| EncodedRecords { bytes: self.region.slice(start..self.at), count, size, largest })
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
        self.at = spans.end;
        Ok(Stored::Clear(Record {
            partition_key: key,
            explicit_hash: spans.explicit_hash(&self.region),
            data: self.region.slice(spans.data..spans.end),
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
