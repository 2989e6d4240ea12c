//! Appends a step's results or failures to a stream, each once.
//!
//! Invariant: a record's number is made of its step's id and its index there. Every attempt at a step makes the same
//! records, so the numbers tell a successor which of them the stream has.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_client::{Client, Producer, ProducerOptions, PutRecord, ShardId};
use braid_pipeline::{Failure, metadata};
use braid_stream::limits::MIB;

use super::record::{Input, NO_DATA, Refusal, in_stream};
use crate::runner::rows::error_record;
use crate::stall::{Stall, printable};

/// A step's id is a time in ms, which leaves this many bits of a producer's number for the index.
const INDEX_BITS: u32 = 21;

pub struct Output {
    /// For errors.
    title: String,
    producer: Producer,
    record_bytes_max: u64,
}

impl Output {
    /// Fences every earlier output of this query to the stream.
    pub async fn open(client: &Client, role: &str, stream: &str, uid: &str) -> Result<Output, Stall> {
        let title = format!("{role} stream {stream}");
        let failed = |error| Stall(format!("{title}: {error}"));
        let record_bytes_max = client.stream(stream).describe().await.map_err(failed)?.limits.record_bytes_max;
        let options =
            ProducerOptions::default().exactly_once(format!("query.{uid}")).max_buffered_bytes(8 * MIB as usize);
        let producer = client.stream(stream).producer(options).await.map_err(failed)?;
        Ok(Output { title, producer, record_bytes_max })
    }

    pub fn error_record(&self, failure: &Failure) -> PutRecord {
        error_record(failure, self.record_bytes_max)
    }

    /// Finds what the stream would refuse, before a part of the step is written.
    pub fn check(&self, records: &[PutRecord]) -> Result<(), Stall> {
        let Output { title, record_bytes_max, .. } = self;
        let largest = records.iter().map(|record| record.data().len() + record.partition_key().len()).max();
        if let Some(bytes) = largest.filter(|bytes| *bytes as u64 > *record_bytes_max) {
            return Err(Stall(format!(
                "{title} takes records of up to {record_bytes_max} bytes, but a row has {bytes}"
            )));
        }
        if records.len() >> INDEX_BITS > 0 {
            return Err(Stall(format!("{title}: {} records are too many for one step", records.len())));
        }
        Ok(())
    }

    /// After an error, the output is closed.
    pub async fn append(&self, step: u64, records: Vec<PutRecord>) -> Result<(), Stall> {
        let numbered =
            records.into_iter().zip((step << INDEX_BITS) + 1..).map(|(record, number)| record.number(number));
        self.send(numbered.filter(|record| !self.producer.has_stored(record)).collect()).await
    }

    /// Gives records without numbers the next ones, so a successor can't tell which of them the stream has.
    pub async fn send(&self, records: Vec<PutRecord>) -> Result<(), Stall> {
        let (mut puts, mut refused) = (Vec::new(), Ok(()));
        for record in records {
            match self.producer.reserve(&record).await {
                Ok(room) => puts.push(room.put(record)),
                Err(error) => {
                    refused = Err(error);
                    break;
                }
            }
        }
        // The first failed put has the cause. It closes the producer, and later refusals say only that.
        let outcome = async {
            for put in puts {
                put.await?;
            }
            refused
        };
        outcome.await.map_err(|error| Stall(format!("{}: {error}", self.title)))
    }
}

/// What the error stream says about a record that a step of the resource with this uid has refused.
pub fn failure_record(uid: &str, step: u64, input: Input, Refusal { code, message }: Refusal) -> Failure {
    let number = in_stream(input.number);
    Failure {
        resource: uid.to_owned(),
        batch: step.to_string(),
        error_output_type: "query-failed".to_owned(),
        error_code: code.to_owned(),
        error_message: printable(&message),
        attempts_made: 1,
        arrival_timestamp: input.arrival_ms,
        attempt_ending_timestamp: step,
        shard_id: ShardId(number.shard_index).to_string(),
        sequence_number: number.to_string(),
        sub_sequence_number: input.sub_sequence,
        partition_key: input.key,
        raw_data: (code != NO_DATA).then(|| BASE64_STANDARD.encode(&input.data)),
        details: metadata::to_json(&input.metadata),
        ..Failure::default()
    }
}
