//! The records of one answer, in the encoding in which the log stores them.
//!
//! Invariant: the records are consecutive.

use braid_stream::metadata::MetadataRef;
use braid_stream::mirror::calls::MirroredSlice;
use braid_stream::producer::Numbered;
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
    /// Only in a read of whole slices.
    numbered: Option<Box<Numbered>>,
}

/// What a client can read in the stored encoding. Those before version 0.3.0 can read neither.
#[derive(Copy, Clone, Debug, Default)]
pub struct Accepted {
    /// Records with metadata.
    pub metadata: bool,
    /// zstd frames.
    pub compressed: bool,
}

/// Records with one arrival time, encoded for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// When the leader received them, in milliseconds since the Unix epoch.
    pub arrival_ms: u64,
    /// The records.
    pub bytes: Bytes,
    /// If they are compressed: their length once decompressed. Otherwise 0.
    pub plain_bytes: u32,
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

    /// The records without their explicit hash keys, which no reader gets. Copies only the records that the log stores in another
    /// way than the client accepts.
    pub fn encode(&self, accepted: Accepted) -> impl Iterator<Item = Piece> {
        let needs_copy = move |run: &Run| run.verbatim(accepted).is_none();
        let share_a_copy = move |a: &Run, b: &Run| a.arrival_ms == b.arrival_ms && needs_copy(a) && needs_copy(b);
        self.runs.chunk_by(share_a_copy).map(move |runs| {
            let (bytes, plain_bytes) = match runs[0].verbatim(accepted) {
                Some(records) => match records.compressed() {
                    Some(frames) if accepted.compressed => (frames.clone(), records.bytes().len() as u32),
                    _ => (records.bytes().clone(), 0),
                },
                None => (copy_for_client(runs, accepted), 0),
            };
            Piece { arrival_ms: runs[0].arrival_ms, bytes, plain_bytes }
        })
    }

    pub(super) fn push(&mut self, StoredRecord { sequence_number, arrival_ms, record }: StoredRecord) {
        (self.count, self.size) = (self.count + 1, self.size + record.size());
        self.runs.push(Run { first: sequence_number, arrival_ms, content: Content::Single(record), numbered: None });
    }

    pub(crate) fn push_encoded(&mut self, first: SequenceNumber, arrival_ms: u64, records: EncodedRecords) {
        (self.count, self.size) = (self.count + records.count() as usize, self.size + records.size());
        self.runs.push(Run { first, arrival_ms, content: Content::Encoded(records), numbered: None });
    }

    pub(super) fn push_slice(
        &mut self,
        first: SequenceNumber,
        arrival_ms: u64,
        records: EncodedRecords,
        numbered: Option<Numbered>,
    ) {
        self.push_encoded(first, arrival_ms, records);
        self.runs.last_mut().expect("it was just pushed").numbered = numbered.map(Box::new);
    }

    /// The result of a read of whole slices. Compressed ones stay so.
    pub fn to_slices(&self) -> Vec<MirroredSlice> {
        let to_slice = |run: &Run| {
            let Content::Encoded(records) = &run.content else { unreachable!("a whole slice is encoded") };
            MirroredSlice {
                first: run.first.offset,
                count: records.count(),
                arrival_ms: run.arrival_ms,
                numbered: run.numbered.as_deref().cloned(),
                plain_bytes: records.compressed().map_or(0, |_| records.bytes().len() as u32),
                records: records.compressed().unwrap_or(records.bytes()).clone(),
            }
        };
        self.runs.iter().map(to_slice).collect()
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

    /// Its stored records, if the client can have them as they are.
    fn verbatim(&self, accepted: Accepted) -> Option<&EncodedRecords> {
        let Content::Encoded(records) = &self.content else { return None };
        let is_readable = accepted.metadata || !records.has_metadata();
        (is_readable && !records.has_explicit_hashes()).then_some(records)
    }

    fn number(&self, nth: u32) -> SequenceNumber {
        SequenceNumber { offset: self.first.offset.advance(nth.into()), ..self.first }
    }
}

fn copy_for_client(runs: &[Run], accepted: Accepted) -> Bytes {
    let stored_len = |run: &Run| match &run.content {
        Content::Encoded(records) => records.bytes().len(),
        Content::Single(record) => record.view().encoded_len(),
    };
    let mut bytes = Vec::with_capacity(runs.iter().map(stored_len).sum());
    let mut copy = |record: RecordView<'_>| {
        let metadata = if accepted.metadata { record.metadata } else { MetadataRef::default() };
        RecordView { explicit_hash: None, metadata, ..record }.encode(&mut bytes);
    };
    for run in runs {
        match &run.content {
            Content::Encoded(records) => records.iter().for_each(&mut copy),
            Content::Single(record) => copy(record.view()),
        }
    }
    bytes.into()
}
