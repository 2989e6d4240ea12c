//! Records that stay in their response's buffer, for programs that look at each record once.
//!
//! Invariant: a [`RecordSlice`] has the same records, whichever way its node has sent them.

use std::time::SystemTime;

use braid_env::time::from_unix_ms;
use braid_proto::v1;
use braid_stream::SequenceNumber;
use braid_stream::metadata::{Metadata, MetadataRef};
use braid_stream::slice::EncodedRecords;
use bytes::Bytes;

use crate::aggregate;
use crate::consumer::Record;
use crate::wire::{self, Unreadable};

/// Consecutive records of one shard, from [`Client::fetch_slice`](crate::Client::fetch_slice).
#[derive(Clone, Debug, Default)]
pub struct RecordSlice {
    runs: Vec<Run>,
    /// From a node before version 0.2.0.
    single: Vec<Record>,
}

/// Records that arrived together.
#[derive(Clone, Debug)]
struct Run {
    records: EncodedRecords,
    first: SequenceNumber,
    arrival: SystemTime,
}

/// A [`Record`] that borrows its key and data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RecordRef<'a> {
    /// Its sequence number, which contains its offset in the shard.
    pub sequence_number: SequenceNumber,
    /// When the leader received it. Never decreases within a shard.
    pub arrival: SystemTime,
    /// The partition key that the producer sent.
    pub partition_key: &'a str,
    /// The bytes that the producer sent.
    pub data: &'a [u8],
    /// Its headers and its producer's time.
    pub metadata: MetadataRef<'a>,
}

impl RecordSlice {
    /// The records of an event.
    pub(crate) fn decode(single: Vec<v1::Record>, encoded: Option<v1::EncodedRecords>) -> Result<Self, Unreadable> {
        Ok(match encoded {
            Some(encoded) => RecordSlice { runs: decode_runs(encoded)?, single: Vec::new() },
            None => RecordSlice {
                runs: Vec::new(),
                single: single.into_iter().map(wire::record).collect::<Result<_, _>>()?,
            },
        })
    }

    /// The number of records. An aggregate is one.
    pub fn len(&self) -> usize {
        self.single.len() + self.runs.iter().map(|run| run.records.count() as usize).sum::<usize>()
    }

    /// Whether it has no records.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.single.is_empty()
    }

    /// In the shard's order. Aggregates are still [packed](RecordRef::unpack).
    pub fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        self.runs.iter().flat_map(Run::iter).chain(self.single.iter().map(RecordRef::from))
    }

    /// The records share one buffer, which is freed only when the last of them is dropped.
    pub(crate) fn into_records(self) -> Vec<Record> {
        let (count, mut records) = (self.len(), self.single);
        records.reserve_exact(count - records.len());
        for run in &self.runs {
            let buffer = run.records.bytes();
            let share =
                |record: RecordRef<'_>| record.with(buffer.slice_ref(record.data), record.metadata.shared_with(buffer));
            records.extend(run.iter().map(share));
        }
        records
    }
}

fn decode_runs(v1::EncodedRecords { first, runs }: v1::EncodedRecords) -> Result<Vec<Run>, Unreadable> {
    let mut next =
        first.filter(|_| !runs.is_empty()).ok_or_else(|| Unreadable::because("no position, or no records"))?;
    let decode = |v1::EncodedRun { records, arrival_ms, plain_bytes }| {
        let records = EncodedRecords::parse_received(records, plain_bytes).map_err(Unreadable::because)?;
        next.arrival_s = arrival_ms / 1_000;
        let first = wire::sequence_at(next, records.count() as usize)?;
        next.offset += u64::from(records.count());
        Ok(Run { records, first, arrival: from_unix_ms(arrival_ms) })
    };
    runs.into_iter().map(decode).collect()
}

impl Run {
    fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        self.records.iter().zip(0..).map(|(record, nth)| RecordRef {
            sequence_number: SequenceNumber { offset: self.first.offset.advance(nth), ..self.first },
            arrival: self.arrival,
            partition_key: record.partition_key,
            data: record.data,
            metadata: record.metadata,
        })
    }
}

impl RecordRef<'_> {
    /// Copies its key and data.
    pub fn to_record(&self) -> Record {
        self.with(Bytes::copy_from_slice(self.data), self.metadata.to_metadata())
    }

    /// The records in it, if it is a KPL aggregate. Other records are not copied.
    pub fn unpack(&self) -> Option<Vec<Record>> {
        let records = self.data.starts_with(&aggregate::MAGIC).then(|| self.to_record().unpack())?;
        records[0].place.is_some().then_some(records)
    }

    fn with(&self, data: Bytes, metadata: Metadata) -> Record {
        let RecordRef { sequence_number, arrival, partition_key, .. } = *self;
        Record { sequence_number, arrival, place: None, partition_key: partition_key.to_owned(), data, metadata }
    }
}

impl<'a> From<&'a Record> for RecordRef<'a> {
    fn from(record: &'a Record) -> RecordRef<'a> {
        let Record { sequence_number, arrival, ref partition_key, ref data, .. } = *record;
        RecordRef { sequence_number, arrival, partition_key, data, metadata: record.metadata.view() }
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::slice::RecordView;

    use super::*;

    const FIRST: v1::RecordPosition =
        v1::RecordPosition { shard_index: 3, shard_created_s: 1, offset: 7, arrival_s: 5 };

    fn run(data: &[&[u8]], arrival_ms: u64) -> v1::EncodedRun {
        let mut records = Vec::new();
        data.iter().for_each(|data| {
            RecordView { partition_key: "é", explicit_hash: None, data, metadata: Default::default() }
                .encode(&mut records)
        });
        v1::EncodedRun { records: records.into(), arrival_ms, plain_bytes: 0 }
    }

    fn encoded(runs: Vec<v1::EncodedRun>) -> Result<RecordSlice, Unreadable> {
        RecordSlice::decode(Vec::new(), Some(v1::EncodedRecords { first: Some(FIRST), runs }))
    }

    #[test]
    fn old_and_new_nodes_give_the_same_records() {
        let single = [(7, 5_001, "a"), (8, 5_001, ""), (9, 6_500, "c")].map(|(offset, ms, data)| {
            let position = v1::RecordPosition { offset, arrival_s: ms / 1_000, ..FIRST };
            v1::Record {
                sequence_number: wire::sequence_at(position, 1).unwrap().to_string(),
                approximate_arrival_timestamp_ms: ms,
                partition_key: "é".to_owned(),
                data: data.into(),
                offset: None,
                metadata: None,
            }
        });
        let old = RecordSlice::decode(single.into(), None).unwrap();
        let new = encoded(vec![run(&[b"a", b""], 5_001), run(&[b"c"], 6_500)]).unwrap();
        assert_eq!((old.len(), new.len()), (3, 3));
        assert!(old.iter().eq(new.iter()));
        assert_eq!(Vec::from_iter(new.iter().map(|record| record.to_record())), old.clone().into_records());
        assert_eq!(new.into_records(), old.into_records());
    }

    #[test]
    fn missing_records_and_impossible_times_are_refused() {
        for runs in [vec![], vec![run(&[], 5)], vec![run(&[b"a"], 5), run(&[b"b"], u64::MAX)]] {
            assert!(encoded(runs.clone()).is_err(), "{runs:?}");
        }
    }

    #[test]
    fn only_a_valid_aggregate_is_unpacked() {
        let part =
            |key: &str| aggregate::Part { partition_key: key.to_owned(), explicit_hash_key: None, data: "x".into() };
        let packed = aggregate::pack(&[part("a"), part("b")]);
        let slice = encoded(vec![run(&[&packed, &packed[..packed.len() - 1], b"plain"], 5_000)]).unwrap();
        let keys = |records: Vec<Record>| Vec::from_iter(records.into_iter().map(|record| record.partition_key));
        let unpacked = Vec::from_iter(slice.iter().map(|record| record.unpack().map(keys)));
        assert_eq!(unpacked, [Some(vec!["a".to_owned(), "b".to_owned()]), None, None]);
    }
}
