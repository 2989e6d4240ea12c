//! A batch as an AppendSlices call: the records in the log's own encoding, and outcomes for runs of them.
//!
//! Pure. Not here: aggregated and numbered records, which travel as PutRecords (`pack.rs`).

use std::iter;

use braid_proto::v1;
use braid_stream::SequenceNumber;
use bytes::BytesMut;

use super::queue::Batch;
use super::record::Ack;
use super::run::verdict_on;
use super::verdict::Verdict;
use crate::admin::shards::ShardId;
use crate::wire;

/// Copies the records once, into one buffer.
pub(super) fn request<T>(stream: &str, batch: &Batch<T>) -> v1::AppendSlicesRequest {
    let mut buffer =
        BytesMut::with_capacity(batch.records.iter().map(|pending| pending.record.view().encoded_len()).sum());
    let slices = batch.by_shard().map(|(shard, records)| {
        records.iter().for_each(|pending| pending.record.view().encode(&mut buffer));
        v1::Slice { shard_index: shard.0, records: buffer.split().freeze() }
    });
    v1::AppendSlicesRequest { stream_name: stream.to_owned(), slices: slices.collect() }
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
                verdicts.extend((0..length as u64).map(|nth| {
                    let sequence_number = SequenceNumber { offset: first.offset.advance(nth), ..first };
                    Verdict::Acked(Ack { shard: ShardId(first.shard_index), sequence_number })
                }));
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
    fn a_response_that_makes_no_sense_leaves_the_outcome_unknown() {
        let empty = v1::AppendRun { count: 2, ..Default::default() };
        for run in [appended(1, 0), appended(u32::MAX, 0), appended(2, u64::MAX), empty] {
            assert_eq!(outcomes(vec![run], 2), ["unknown", "unknown"]);
        }
    }
}
