//! A batch as an AppendSlices call: the records in the log's own encoding, and outcomes for runs of them.
//!
//! Pure. Not here: aggregated records, which travel as PutRecords (`pack.rs`).

use std::iter;

use braid_proto::v1;
use braid_stream::slice::EncodedRecords;
use braid_stream::{SequenceNumber, compression};
use bytes::{Bytes, BytesMut};

use super::pending::Pending;
use super::queue::Batch;
use super::record::{Ack, PutRecord};
use super::run::verdict_on;
use super::verdict::Verdict;
use crate::admin::shards::ShardId;
use crate::wire;

/// Copies the records into one buffer.
pub(super) fn request<T>(stream: &str, batch: &Batch<T>) -> v1::AppendSlicesRequest {
    let mut buffer = BytesMut::with_capacity(batch.records.iter().map(Pending::encoded_len).sum());
    let slices = batch.by_shard().map(|(shard, records)| {
        records.iter().for_each(|pending| pending.encode(&mut buffer));
        v1::Slice { shard_index: shard.0, records: buffer.split().freeze(), plain_bytes: 0 }
    });
    v1::AppendSlicesRequest { stream_name: stream.to_owned(), slices: slices.collect(), ..Default::default() }
}

/// The same with numbers; `next` gives one to a record that has none. The producer's name and epoch are still missing.
pub(super) fn numbered_request<T>(stream: &str, batch: &Batch<T>, next: impl Fn() -> u64) -> v1::AppendSlicesRequest {
    let records = || batch.records.iter().map(|pending| &pending.record);
    let bookmark = |record: &PutRecord| record.bookmark.as_ref().map(|bookmark| Bytes::copy_from_slice(&bookmark.0));
    let has_bookmarks = records().any(|record| record.bookmark.is_some());
    let hash_key_ranges = batch.ranges().map(wire::to_range).collect();
    v1::AppendSlicesRequest {
        producer: Some(v1::ProducerRun { hash_key_ranges, ..Default::default() }),
        numbers: records().map(|record| record.number.unwrap_or_else(&next)).collect(),
        bookmarks: records().filter(|_| has_bookmarks).map(|record| bookmark(record).unwrap_or_default()).collect(),
        ..request(stream, batch)
    }
}

/// Compresses the slices for which that pays.
pub(super) fn compress(request: &mut v1::AppendSlicesRequest) {
    for slice in &mut request.slices {
        if let Some(frame) = compression::compress(&slice.records) {
            slice.plain_bytes = slice.records.len() as u32;
            slice.records = frame;
        }
    }
}

/// The call that does the same as a [`numbered_request`], for a node that does not know AppendSlices.
pub(super) fn to_put_records(request: &v1::AppendSlicesRequest) -> v1::PutRecordsRequest {
    let mut records = Vec::with_capacity(request.numbers.len());
    for slice in &request.slices {
        let encoded = EncodedRecords::parse_received(slice.records.clone(), slice.plain_bytes)
            .expect("checked when they were put");
        for record in encoded.iter() {
            records.push(v1::PutRecordsRequestEntry {
                data: encoded.bytes().slice_ref(record.data),
                metadata: wire::to_metadata(record.metadata),
                partition_key: record.partition_key.to_owned(),
                explicit_hash_key: record.explicit_hash.map(|hash| hash.to_string()).unwrap_or_default(),
                number: request.numbers[records.len()],
                bookmark: request.bookmarks.get(records.len()).cloned().unwrap_or_default(),
            });
        }
    }
    let (stream_name, producer) = (request.stream_name.clone(), request.producer.clone());
    v1::PutRecordsRequest { stream_name, records, keep_order: true, producer, ..Default::default() }
}

/// The response to that call, as AppendSlices would give it.
pub(super) fn from_put_records(response: v1::PutRecordsResponse) -> v1::AppendSlicesResponse {
    let run = |result: v1::PutRecordsResultEntry| {
        let appended = wire::appended_at(&result).ok().filter(|_| result.outcome() == v1::Outcome::Appended);
        let first = appended.map(|(_, SequenceNumber { created_s, shard_index, offset, arrival_s })| {
            v1::RecordPosition { shard_index, shard_created_s: created_s, offset: offset.0, arrival_s }
        });
        v1::AppendRun { count: 1, failure: first.is_none().then(|| Box::new(result)), first }
    };
    v1::AppendSlicesResponse { runs: response.records.into_iter().map(run).collect(), ..Default::default() }
}

/// The results of the runs that were not appended.
pub(super) fn failures(response: &v1::AppendSlicesResponse) -> impl Iterator<Item = &v1::PutRecordsResultEntry> {
    response.runs.iter().filter_map(|run| run.failure.as_deref())
}

/// One acknowledgement for each of a batch's runs, which have `counts` records, if all were appended in one piece each.
pub(super) fn acks(
    appended: &[v1::AppendRun],
    mut counts: impl ExactSizeIterator<Item = usize>,
) -> Option<Vec<Verdict>> {
    let mut acks = Vec::with_capacity(counts.len());
    for result in appended {
        let (length, mut used) = (result.count as usize, 0);
        let first = wire::sequence_at(result.first.filter(|_| result.failure.is_none())?, length).ok()?;
        while used < length {
            acks.push(Verdict::Acked(Ack { shard: ShardId(first.shard_index), sequence_number: first }.advance(used)));
            used += counts.next().filter(|count| used + count <= length)?;
        }
    }
    counts.next().is_none().then_some(acks)
}

/// One verdict for each of `count` records.
pub(super) fn verdicts(runs: Vec<v1::AppendRun>, count: usize) -> Vec<Verdict> {
    let answered: u64 = runs.iter().map(|run| u64::from(run.count)).sum();
    if answered != count as u64 {
        return vec![Verdict::unknown(format!("{answered} results for {count} records")); count];
    }
    let mut verdicts = Vec::with_capacity(count);
    for run in runs {
        let length = run.count as usize;
        let failure = match (run.first.map(|first| wire::sequence_at(first, length)), run.failure) {
            (Some(Ok(first)), None) => {
                let first = Ack { shard: ShardId(first.shard_index), sequence_number: first };
                verdicts.extend((0..length).map(|nth| Verdict::Acked(first.advance(nth))));
                continue;
            }
            (None, Some(failure)) if failure.outcome() != v1::Outcome::Appended => verdict_on(*failure),
            (Some(Err(why)), _) => Verdict::unknown(why.to_string()),
            _ => Verdict::unknown("a result has either a position or a failure".to_owned()),
        };
        verdicts.extend(iter::repeat_n(failure, length));
    }
    verdicts
}

#[cfg(test)]
mod tests {
    use braid_stream::HashKey;

    use super::*;

    fn appended(count: u32, offset: u64) -> v1::AppendRun {
        let first = v1::RecordPosition { shard_index: 3, shard_created_s: 1, offset, arrival_s: 2 };
        v1::AppendRun { count, first: Some(first), failure: None }
    }

    fn outcomes(runs: Vec<v1::AppendRun>, count: usize) -> Vec<String> {
        let outcome = |verdict| match verdict {
            Verdict::Acked(ack) => format!("{}@{}", ack.shard.0, ack.sequence_number.offset.0),
            Verdict::Refused(_) => "refused".to_owned(),
            other => format!("{other:?}")[..7].to_lowercase(),
        };
        verdicts(runs, count).into_iter().map(outcome).collect()
    }

    #[test]
    fn each_record_of_a_run_gets_its_own_offset_or_the_runs_failure() {
        let failure = v1::PutRecordsResultEntry { outcome: v1::Outcome::Refused.into(), ..Default::default() };
        let refused = v1::AppendRun { count: 2, first: None, failure: Some(Box::new(failure)) };
        assert_eq!(outcomes(vec![appended(2, 7), refused], 4), ["3@7", "3@8", "refused", "refused"]);
    }

    #[test]
    fn runs_are_acknowledged_whole_only_if_each_lies_within_one_result() {
        let offsets = |results: &[v1::AppendRun], counts: &[usize]| {
            let offset =
                |verdict| if let Verdict::Acked(ack) = verdict { Some(ack.sequence_number.offset.0) } else { None };
            acks(results, counts.iter().copied()).map(|acks| Vec::from_iter(acks.into_iter().filter_map(offset)))
        };
        let results = [appended(3, 7), appended(2, 20)];
        assert_eq!(offsets(&results, &[2, 1, 2]), Some(vec![7, 9, 20]));
        for counts in [&[2, 2, 1][..], &[3, 1], &[3, 2, 1]] {
            assert_eq!(offsets(&results, counts), None, "{counts:?}");
        }
        assert_eq!(offsets(&[v1::AppendRun { failure: Some(Box::default()), ..appended(1, 0) }], &[1]), None);
    }

    #[test]
    fn an_older_node_gets_the_same_records_numbers_and_bookmarks() {
        let records = [PutRecord::new("a", "1"), PutRecord::new("b", "").explicit_hash_key(HashKey(5))];
        let slice = |record: &PutRecord| {
            let mut records = BytesMut::new();
            record.view().encode(&mut records);
            v1::Slice { shard_index: 0, records: records.freeze(), plain_bytes: 0 }
        };
        let request = v1::AppendSlicesRequest {
            stream_name: "s".into(),
            slices: records.iter().map(slice).collect(),
            producer: Some(v1::ProducerRun { name: "billing".into(), epoch: 7, ..Default::default() }),
            numbers: vec![9, 8],
            bookmarks: vec![Bytes::new(), "mark".into()],
        };
        let put = to_put_records(&request);
        let expected = [
            v1::PutRecordsRequestEntry { number: 9, ..records[0].entry() },
            v1::PutRecordsRequestEntry { number: 8, bookmark: "mark".into(), ..records[1].entry() },
        ];
        assert_eq!((&put.records[..], put.keep_order, put.producer), (&expected[..], true, request.producer));
    }

    #[test]
    fn a_response_that_makes_no_sense_leaves_the_outcome_unknown() {
        let empty = v1::AppendRun { count: 2, ..Default::default() };
        for run in [appended(1, 0), appended(u32::MAX, 0), appended(2, u64::MAX), empty] {
            assert_eq!(outcomes(vec![run], 2), ["unknown", "unknown"]);
        }
    }
}
