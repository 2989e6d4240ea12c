//! One shard's records in the stored encoding (`batch.rs`), as they travel between clients and nodes.
//!
//! Invariant: [`EncodedRecords`] exist only if every length and key in them is valid, and no record is encrypted. `Group::apply`
//! never looks at records, so this is the only check between a client's bytes and the log.
//!
//! Not here: limits on sizes, and whether the records belong to the shard.

use std::iter;

use bytes::{BufMut, Bytes};

use crate::batch::{BatchError, HASH_BYTES, RECORD_FLAG_HASH, RECORD_FLAG_SEALED, RECORD_HEADER, Spans};
use crate::hash::HashKey;
use crate::name::PartitionKey;
use crate::record::Record;

/// A record that borrows its key and data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct RecordView<'a> {
    pub partition_key: &'a str,
    pub explicit_hash: Option<HashKey>,
    pub data: &'a [u8],
}

impl<'a> RecordView<'a> {
    /// The hash key that chooses the record's shard.
    pub fn hash_key(&self) -> HashKey {
        self.explicit_hash.unwrap_or_else(|| HashKey::of_partition_key(self.partition_key))
    }

    /// The size that counts towards limits: data plus partition key, in bytes.
    pub fn size(&self) -> u64 {
        (self.partition_key.len() + self.data.len()) as u64
    }

    /// The number of bytes that [`RecordView::encode`] writes.
    pub fn encoded_len(&self) -> usize {
        RECORD_HEADER + self.explicit_hash.map_or(0, |_| HASH_BYTES) + self.size() as usize
    }

    /// Panics if the key has 64 KiB or the data 4 GiB.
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

    /// The record that starts at byte `at`, and where it ends.
    fn decode(bytes: &'a [u8], at: usize) -> Result<(RecordView<'a>, usize), BatchError> {
        let spans = Spans::at(bytes, at)?;
        if spans.flags == RECORD_FLAG_SEALED {
            return Err(BatchError::UnknownFlags { at });
        }
        let key = PartitionKey::check(&bytes[spans.key..spans.data]).map_err(|error| BatchError::Key { at, error })?;
        let data = &bytes[spans.data..spans.end];
        Ok((RecordView { partition_key: key, explicit_hash: spans.explicit_hash(bytes), data }, spans.end))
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
            let (record, end) = RecordView::decode(&bytes, at)?;
            (at, count, size, largest) = (end, count + 1, size + record.size(), largest.max(record.size()));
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

    pub fn iter(&self) -> impl Iterator<Item = RecordView<'_>> {
        let mut at = 0;
        iter::repeat_n((), self.count as usize).map(move |()| {
            let (record, end) = RecordView::decode(&self.bytes, at).expect("checked when parsed");
            at = end;
            record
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
