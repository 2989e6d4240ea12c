//! A record: the data that a producer sends and a consumer receives unchanged.
//!
//! Invariant: a record's partition key is valid (see `name.rs`). Its size is checked against the stream's limits before
//! it goes into a batch, never after.
//!
//! Not here: offset and time. A record gets them only when it is applied.

use bytes::Bytes;

use crate::hash::HashKey;
use crate::limits::{Limits, PUT_RECORDS_MAX};
use crate::metadata::Metadata;
use crate::name::PartitionKey;

/// Cheap to clone: clones share the buffers of key and data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    pub partition_key: PartitionKey,
    /// If set, it chooses the shard instead of the hash of the partition key.
    pub explicit_hash: Option<HashKey>,
    pub data: Bytes,
    pub metadata: Metadata,
}

/// The first bytes of a record in which the Kinesis Producer Library has packed several, each with its own partition key.
pub const AGGREGATE_MAGIC: [u8; 4] = [0xf3, 0x89, 0x9a, 0xc2];

impl Record {
    /// A record without an explicit hash key and without metadata.
    pub fn new(partition_key: PartitionKey, data: impl Into<Bytes>) -> Record {
        Record { partition_key, explicit_hash: None, data: data.into(), metadata: Metadata::default() }
    }

    /// The hash key that chooses the record's shard.
    pub fn hash_key(&self) -> HashKey {
        match self.explicit_hash {
            Some(hash) => hash,
            None => HashKey::of_partition_key(self.partition_key.as_str()),
        }
    }

    /// The size that counts towards limits: data, partition key and metadata, in bytes.
    pub fn size(&self) -> u64 {
        (self.data.len() + self.partition_key.as_bytes().len() + self.metadata.as_bytes().len()) as u64
    }

    pub fn check(&self, limits: &Limits) -> Result<(), RecordError> {
        check_size(self.size(), limits)
    }
}

fn check_size(bytes: u64, limits: &Limits) -> Result<(), RecordError> {
    if bytes > limits.record_bytes_max { Err(RecordError { bytes, max: limits.record_bytes_max }) } else { Ok(()) }
}

/// A record as a batch holds it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stored {
    Clear(Record),
    /// Sealed with a key of its stream. Only a node that has the cluster's key can read it.
    Sealed(Bytes),
}

impl Stored {
    /// The record, if it is not sealed.
    pub fn into_clear(self) -> Option<Record> {
        match self {
            Stored::Clear(record) => Some(record),
            Stored::Sealed(_) => None,
        }
    }
}

impl From<Record> for Stored {
    fn from(record: Record) -> Stored {
        Stored::Clear(record)
    }
}

impl From<&Record> for Stored {
    fn from(record: &Record) -> Stored {
        Stored::Clear(record.clone())
    }
}

/// Checks the records of one PutRecords call: 1 to 500 records, each within the stream's maximum size, and together at
/// most 5 MiB (10 MiB if the stream allows large records). One invalid record refuses the whole call, as in Kinesis.
pub fn check_request(records: &[Record], limits: &Limits) -> Result<(), RequestError> {
    if records.is_empty() || records.len() > PUT_RECORDS_MAX {
        return Err(RequestError::Count { records: records.len() });
    }
    check_sizes(records.iter().map(Record::size), limits)
}

/// The part of [`check_request`] that concerns bytes, for records of these sizes.
pub fn check_sizes(sizes: impl Iterator<Item = u64>, limits: &Limits) -> Result<(), RequestError> {
    let mut bytes = 0;
    for (nth, size) in sizes.enumerate() {
        check_size(size, limits).map_err(|error| RequestError::Record { nth, error })?;
        bytes += size;
    }
    let max = limits.put_bytes_max();
    match bytes > max {
        true => Err(RequestError::Bytes { bytes, max }),
        false => Ok(()),
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("record of {} bytes is too large: data and partition key may have {} together", self.bytes, self.max)]
pub struct RecordError {
    pub bytes: u64,
    pub max: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    #[error("request of {records} records: 1 to {PUT_RECORDS_MAX} are allowed")]
    Count { records: usize },
    #[error("record {nth} (from 0): {error}")]
    Record { nth: usize, error: RecordError },
    #[error("request of {bytes} bytes is too large: {max} are allowed")]
    Bytes { bytes: u64, max: u64 },
}
