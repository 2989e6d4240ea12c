//! The records of one answer, in the encoding in which the log stores them.
//!
//! Invariant: the records are consecutive.

use braid_stream::record::Record;
use braid_stream::sequence::SequenceNumber;
use braid_stream::slice::{EncodedRecords, RecordView};
use bytes::Bytes;

/// Counted for each record besides its data and key, so that a full answer of small records fits into a message.
const RECORD_OVERHEAD: u64 = 64;

/// What `count` records with `size` bytes of data and keys take of an answer's memory.
pub(super) fn cost(count: usize, size: u64) -> u64 {
    size + count as u64 * RECORD_OVERHEAD
}

/// A record with its position and arrival time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// Its sequence number.
    pub sequence_number: SequenceNumber,
    /// When the leader received it, in milliseconds since the Unix epoch.
    pub arrival_ms: u64,
    /// Its data and partition key.
    pub record: Record,
}

/// Consecutive records of a shard.
#[derive(Clone, Debug, Default)]
pub struct StoredRecords {
    runs: Vec<Run>,
    count: usize,
    size: u64,
}

/// Consecutive records that arrived at the same time.
#[derive(Clone, Debug)]
pub struct Run {
    /// The sequence number of the first one.
    pub first: SequenceNumber,
    /// When the leader received them, in milliseconds since the Unix epoch.
    pub arrival_ms: u64,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    /// Part of a slice.
    Encoded(EncodedRecords),
    /// This node has decrypted it, or another node has sent it as a message of its own.
    Single(Record),
}

impl StoredRecords {
    /// The number of records.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Bytes of data and keys.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Bytes that they take of the memory for answers.
    pub fn cost(&self) -> u64 {
        cost(self.count, self.size)
    }

    /// In offset order.
    pub fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The sequence number of the last record.
    pub fn last_number(&self) -> Option<SequenceNumber> {
        self.runs.last().map(|run| run.number(run.count() - 1))
    }

    /// The records one by one. They share the buffers.
    pub fn iter(&self) -> impl Iterator<Item = StoredRecord> {
        self.runs.iter().flat_map(|run| {
            let (encoded, single) = match &run.content {
                Content::Encoded(records) => (Some(records.records()), None),
                Content::Single(record) => (None, Some(record.clone())),
            };
            let stored =
                |(record, nth)| StoredRecord { sequence_number: run.number(nth), arrival_ms: run.arrival_ms, record };
            encoded.into_iter().flatten().chain(single).zip(0..).map(stored)
        })
    }

    /// The records without their explicit hash keys, which no reader gets, in pieces with one arrival time each. Copies only the
    /// records that the log stores in another way.
    pub fn encode(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let share_a_copy = |a: &Run, b: &Run| a.arrival_ms == b.arrival_ms && a.verbatim().or(b.verbatim()).is_none();
        let encode = |runs: &[Run]| runs[0].verbatim().cloned().unwrap_or_else(|| copy_without_hashes(runs));
        self.runs.chunk_by(share_a_copy).map(move |runs| (runs[0].arrival_ms, encode(runs)))
    }

    pub(super) fn push(&mut self, StoredRecord { sequence_number, arrival_ms, record }: StoredRecord) {
        (self.count, self.size) = (self.count + 1, self.size + record.size());
        self.runs.push(Run { first: sequence_number, arrival_ms, content: Content::Single(record) });
    }

    pub(crate) fn push_encoded(&mut self, first: SequenceNumber, arrival_ms: u64, records: EncodedRecords) {
        (self.count, self.size) = (self.count + records.count() as usize, self.size + records.size());
        self.runs.push(Run { first, arrival_ms, content: Content::Encoded(records) });
    }
}

impl FromIterator<StoredRecord> for StoredRecords {
    fn from_iter<I: IntoIterator<Item = StoredRecord>>(singles: I) -> StoredRecords {
        let mut records = StoredRecords::default();
        singles.into_iter().for_each(|record| records.push(record));
        records
    }
}

impl Run {
    /// The number of its records; at least 1.
    pub fn count(&self) -> u32 {
        match &self.content {
            Content::Encoded(records) => records.count(),
            Content::Single(_) => 1,
        }
    }

    /// Its records, as a slice stores them.
    pub(super) fn encode(&self) -> Vec<u8> {
        match &self.content {
            Content::Encoded(records) => records.bytes().to_vec(),
            Content::Single(record) => {
                let mut bytes = Vec::with_capacity(record.view().encoded_len());
                record.view().encode(&mut bytes);
                bytes
            }
        }
    }

    /// Its stored bytes, if readers can have them as they are.
    fn verbatim(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Encoded(records) if !records.has_explicit_hashes() => Some(records.bytes()),
            _ => None,
        }
    }

    fn number(&self, nth: u32) -> SequenceNumber {
        SequenceNumber { offset: self.first.offset.advance(nth.into()), ..self.first }
    }
}

fn copy_without_hashes(runs: &[Run]) -> Bytes {
    let stored_len = |run: &Run| match &run.content {
        Content::Encoded(records) => records.bytes().len(),
        Content::Single(record) => record.view().encoded_len(),
    };
    let mut bytes = Vec::with_capacity(runs.iter().map(stored_len).sum());
    let mut copy = |record: RecordView<'_>| RecordView { explicit_hash: None, ..record }.encode(&mut bytes);
    for run in runs {
        match &run.content {
            Content::Encoded(records) => records.iter().for_each(&mut copy),
            Content::Single(record) => copy(record.view()),
        }
    }
    bytes.into()
}
