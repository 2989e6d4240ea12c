//! Records that stay in their response's buffer, for programs that look at each record once.
//!
//! Invariant: a [`RecordSlice`] has the same records, whichever way its node has sent them.

use std::iter::repeat_n;
use std::time::SystemTime;

use braid_env::time::from_unix_ms;
use braid_proto::v1;
use braid_stream::SequenceNumber;
use braid_stream::slice::EncodedRecords;
use bytes::Bytes;

use crate::aggregate;
use crate::consumer::Record;
use crate::wire::{self, Unreadable};

/// Consecutive records of one shard, from [`Client::fetch_slice`](crate::Client::fetch_slice).
#[derive(Clone, Debug, Default)]
pub struct RecordSlice {
    encoded: Option<Encoded>,
    /// From a node before version 0.2.0.
    single: Vec<Record>,
}

#[derive(Clone, Debug)]
struct Encoded {
    records: EncodedRecords,
    first: SequenceNumber,
    /// For each run of records that arrived together: their number, and the time in milliseconds.
    runs: Vec<(u32, u64)>,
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
}

impl RecordSlice {
    /// The records of an event.
    pub(crate) fn decode(single: Vec<v1::Record>, encoded: Option<v1::EncodedRecords>) -> Result<Self, Unreadable> {
        Ok(match encoded {
            Some(encoded) => RecordSlice { encoded: Some(Encoded::decode(encoded)?), single: Vec::new() },
            None => {
                RecordSlice { encoded: None, single: single.into_iter().map(wire::record).collect::<Result<_, _>>()? }
            }
        })
    }

    /// The number of records. An aggregate is one.
    pub fn len(&self) -> usize {
        self.encoded.as_ref().map_or(self.single.len(), |encoded| encoded.records.count() as usize)
    }

    /// Whether it has no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// In the shard's order. Aggregates are still [packed](RecordRef::unpack).
    pub fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        self.encoded.iter().flat_map(Encoded::iter).chain(self.single.iter().map(RecordRef::from))
    }

    /// The records share one buffer, which is freed only when the last of them is dropped.
    pub(crate) fn into_records(self) -> Vec<Record> {
        let Some(encoded) = &self.encoded else { return self.single };
        let mut records = Vec::with_capacity(self.len());
        records.extend(encoded.iter().map(|record| record.with_data(encoded.records.bytes().slice_ref(record.data))));
        records
    }
}

impl Encoded {
    fn decode(message: v1::EncodedRecords) -> Result<Encoded, Unreadable> {
        let records = EncodedRecords::parse(message.records).map_err(Unreadable::because)?;
        let (count, lengths) = (records.count() as usize, message.run_lengths);
        let timed: usize = lengths.iter().map(|length| *length as usize).sum();
        if timed != count || lengths.len() != message.run_arrival_ms.len() {
            return Err(Unreadable::because(format!("the arrival times don't match {count} records")));
        }
        let first = message.first.ok_or_else(|| Unreadable::because("records without a position"))?;
        let runs = lengths.into_iter().zip(message.run_arrival_ms).collect();
        Ok(Encoded { records, first: wire::sequence_at(first, count)?, runs })
    }

    fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        let first = self.first;
        let times =
            self.runs.iter().flat_map(|(length, ms)| repeat_n((ms / 1_000, from_unix_ms(*ms)), *length as usize));
        self.records.iter().zip(times).zip(0..).map(move |((record, (arrival_s, arrival)), nth)| RecordRef {
            sequence_number: SequenceNumber { offset: first.offset.advance(nth), arrival_s, ..first },
            arrival,
            partition_key: record.partition_key,
            data: record.data,
        })
    }
}

impl RecordRef<'_> {
    /// Copies its key and data.
    pub fn to_record(&self) -> Record {
        self.with_data(Bytes::copy_from_slice(self.data))
    }

    /// The records in it, if it is a KPL aggregate. Other records are not copied.
    pub fn unpack(&self) -> Option<Vec<Record>> {
        let records = self.data.starts_with(&aggregate::MAGIC).then(|| self.to_record().unpack())?;
        records[0].place.is_some().then_some(records)
    }

    fn with_data(&self, data: Bytes) -> Record {
        let RecordRef { sequence_number, arrival, partition_key, .. } = *self;
        Record { sequence_number, arrival, place: None, partition_key: partition_key.to_owned(), data }
    }
}

impl<'a> From<&'a Record> for RecordRef<'a> {
    fn from(record: &'a Record) -> RecordRef<'a> {
        let Record { sequence_number, arrival, ref partition_key, ref data, .. } = *record;
        RecordRef { sequence_number, arrival, partition_key, data }
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::slice::RecordView;

    use super::*;

    const FIRST: v1::RecordPosition =
        v1::RecordPosition { shard_index: 3, shard_created_s: 1, offset: 7, arrival_s: 5 };

    fn encoded(data: &[&[u8]], run_lengths: &[u32], run_arrival_ms: &[u64]) -> Result<RecordSlice, Unreadable> {
        let mut records = Vec::new();
        data.iter().for_each(|data| RecordView { partition_key: "é", explicit_hash: None, data }.encode(&mut records));
        let (run_lengths, run_arrival_ms) = (run_lengths.to_vec(), run_arrival_ms.to_vec());
        let message = v1::EncodedRecords { records: records.into(), first: Some(FIRST), run_lengths, run_arrival_ms };
        RecordSlice::decode(Vec::new(), Some(message))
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
            }
        });
        let old = RecordSlice::decode(single.into(), None).unwrap();
        let new = encoded(&[b"a", b"", b"c"], &[2, 1], &[5_001, 6_500]).unwrap();
        assert_eq!((old.len(), new.len()), (3, 3));
        assert!(old.iter().eq(new.iter()));
        assert_eq!(Vec::from_iter(new.iter().map(|record| record.to_record())), old.clone().into_records());
        assert_eq!(new.into_records(), old.into_records());
    }

    #[test]
    fn every_record_needs_one_arrival_time() {
        for (lengths, times) in [(&[1][..], &[5][..]), (&[3], &[5]), (&[1, 1], &[5])] {
            assert!(encoded(&[b"a", b"b"], lengths, times).is_err(), "{lengths:?} at {times:?}");
        }
    }

    #[test]
    fn only_a_valid_aggregate_is_unpacked() {
        let part =
            |key: &str| aggregate::Part { partition_key: key.to_owned(), explicit_hash_key: None, data: "x".into() };
        let packed = aggregate::pack(&[part("a"), part("b")]);
        let slice = encoded(&[&packed, &packed[..packed.len() - 1], b"plain"], &[3], &[5_000]).unwrap();
        let keys = |records: Vec<Record>| Vec::from_iter(records.into_iter().map(|record| record.partition_key));
        let unpacked = Vec::from_iter(slice.iter().map(|record| record.unpack().map(keys)));
        assert_eq!(unpacked, [Some(vec!["a".to_owned(), "b".to_owned()]), None, None]);
    }
}
