//! PutRecord and PutRecordBatch: they append to the stream that a DirectPut delivery owns.
//!
//! A call's records go to one random shard, where they keep their order. A batch may be larger than a shard's limit per
//! second, so throttled records move on to other shards. Invariant: only a throttled record is sent again.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_env::random;
use braid_env::time::{self, Instant};
use braid_stream::hash::HashKey;
use braid_stream::name::{PartitionKey, StreamName};
use braid_stream::record::Record;
use braid_stream::sequence::SequenceNumber;
use bytes::Bytes;
use serde_json::{Value, json};

use super::{BODY_BYTES_MAX, FirehoseCall};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::members::Member;
use crate::call::{Certainty, Error, Freshness, PutOptions, Reason};

/// Firehose's limits.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;
const BATCH_RECORDS_MAX: usize = 500;
const RECORD_BYTES_MAX: usize = 1_024_000;

/// A round tries this many evenly spaced hash keys: enough shards for the largest batch.
const ROUND_KEYS: u128 = 4;
/// A new shard starts with empty token buckets. The pauses between the rounds add up to the second that fills them.
const ROUNDS: u128 = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

type Outcome = Result<SequenceNumber, Error>;

impl FirehoseCall<'_> {
    pub(super) async fn put_record(&self) -> Result<Value, Fault> {
        let data = self.read(|request| read_data(&request.get("Record")))?;
        let (mut outcomes, encrypted) = self.put(&[data]).await?;
        let number = outcomes.remove(0).map_err(|error| self.fault(error))?;
        Ok(json!({"RecordId": number.to_string(), "Encrypted": encrypted}))
    }

    pub(super) async fn put_record_batch(&self) -> Result<Value, Fault> {
        let records: Vec<Bytes> = self.read(|request| {
            request.get("Records").required()?.list(1..=BATCH_RECORDS_MAX)?.iter().map(read_data).collect()
        })?;
        if records.iter().map(Bytes::len).sum::<usize>() > BATCH_BYTES_MAX {
            return Err(Fault::argument("Records size exceeds 4 MB limit"));
        }
        let (outcomes, encrypted) = self.put(&records).await?;
        Ok(json!({
            "FailedPutCount": outcomes.iter().filter(|outcome| outcome.is_err()).count(),
            "Encrypted": encrypted,
            "RequestResponses": outcomes.iter().map(entry).collect::<Value>(),
        }))
    }

    /// Returns one outcome per record, and whether they are encrypted.
    async fn put(&self, records: &[Bytes]) -> Result<(Vec<Outcome>, bool), Fault> {
        let stream = self.direct_put(Freshness::Known).await?.source.name;
        let outcomes = self.spread(&stream, records).await.map_err(|error| match error.reason {
            Reason::StreamNotFound | Reason::StreamNotActive(_) => Error { reason: Reason::ResourceNotFound, ..error },
            _ => error,
        });
        Ok((outcomes.map_err(|error| self.fault(error))?, self.api.service.streams.is_encrypted(&stream)))
    }

    async fn spread(&self, stream: &StreamName, records: &[Bytes]) -> Result<Vec<Outcome>, Error> {
        let start = u128::from(random::u64()) << 64;
        let mut outcomes = self.append(stream, start, records.to_vec()).await?;
        for attempt in 1..ROUNDS * ROUND_KEYS {
            let is_throttled =
                |index: &usize| matches!(outcomes[*index], Err(Error { reason: Reason::Throttled { .. }, .. }));
            let throttled: Vec<usize> = (0..records.len()).filter(is_throttled).collect();
            // At the deadline the whole call would fail, and an SDK would repeat the stored records, too.
            if throttled.is_empty() || Instant::now() + 4 * ROUND_PAUSE > self.call.deadline {
                break;
            }
            if attempt % ROUND_KEYS == 0 {
                time::sleep(ROUND_PAUSE).await;
            }
            // Reversed bits give 1/2, 1/4, 3/4, 1/8, … of the hash range.
            let hash = start.wrapping_add(attempt.reverse_bits());
            let rest = throttled.iter().map(|index| records[*index].clone()).collect();
            let Ok(again) = self.append(stream, hash, rest).await else { break };
            for (index, outcome) in throttled.into_iter().zip(again) {
                outcomes[index] = outcome;
            }
        }
        Ok(outcomes)
    }

    async fn append(&self, stream: &StreamName, hash: u128, records: Vec<Bytes>) -> Result<Vec<Outcome>, Error> {
        let key = PartitionKey::new(Bytes::from(format!("{:08x}", hash >> 96))).expect("eight digits are a key");
        let record = |data| Record { explicit_hash: Some(HashKey(hash)), ..Record::new(key.clone(), data) };
        let records = records.into_iter().map(record).collect();
        let verdicts = self.api.service.writes.put(&self.call, stream, records, &PutOptions::default()).await?;
        Ok(verdicts.into_iter().map(|verdict| verdict.outcome).collect())
    }
}

fn read_data(record: &Member) -> Result<Bytes, Fault> {
    let member = record.get("Data");
    let data =
        STANDARD.decode(member.required_text(0..=BODY_BYTES_MAX)?).map_err(|_| member.malformed("must be base64"))?;
    if data.len() > RECORD_BYTES_MAX {
        return Err(member.malformed(format!("has {} bytes; the limit is {RECORD_BYTES_MAX}", data.len())));
    }
    Ok(data.into())
}

fn entry(outcome: &Outcome) -> Value {
    match outcome {
        Ok(number) => json!({"RecordId": number.to_string()}),
        Err(error) => {
            let may_be_stored = error.certainty == Certainty::Unknown;
            let code = if may_be_stored { "InternalFailure" } else { FaultKind::ServiceUnavailable.name() };
            json!({"ErrorCode": code, "ErrorMessage": error.message})
        }
    }
}
