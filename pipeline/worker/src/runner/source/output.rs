//! Appends a source's records to its stream, each once.
//!
//! ```text
//! 1 wait     until the previous chunk is acknowledged
//! 2 commit   the position after that chunk, and how far this one goes    only the lease's holder can
//! 3 send     this chunk, while the next is read
//! ```
//! Invariant: from a stored position on, the database sends the same changes again, and they get the same numbers. So the numbers
//! tell a successor which records the stream has. The database is told only positions that are stored.

use braid_client::{Offset, Producer, ProducerOptions, PutAllFuture, PutRecord, SequenceNumber, ShardLease};
use braid_pipeline::{Counts, Failure, Message, Progress, SourceProgress};
use braid_stream::limits::{MIB, RECORD_BYTES_CEILING};

use super::event::{Event, Relation};
use crate::runner::election::Candidate;
use crate::runner::health::Part;
use crate::runner::rows::error_record;
use crate::stall::Stall;

/// One shard takes a chunk within ten seconds. Two chunks are in memory.
pub const CHUNK_RECORDS_MAX: usize = 8_192;
const CHUNK_BYTES_MAX: usize = 4 * MIB as usize;

pub struct Output<'a> {
    candidate: &'a Candidate,
    lease: &'a ShardLease,
    producer: Producer,
    failure_producer: Producer,
    record_bytes_max: u64,
    /// The checkpoint for the time when all pushed records are acknowledged.
    pub front: SourceProgress,
    pub stored: SourceProgress,
    chunk: Chunk,
    /// With the front after it.
    in_flight: Option<(PutAllFuture, SourceProgress)>,
    scratch: Vec<u8>,
}

#[derive(Default)]
struct Chunk {
    records: Vec<PutRecord>,
    failures: Vec<PutRecord>,
    bytes: usize,
    has_snapshot: bool,
}

impl<'a> Output<'a> {
    /// Fences the producers of earlier holders.
    pub async fn open(
        candidate: &'a Candidate,
        lease: &'a ShardLease,
        stored: SourceProgress,
    ) -> Result<Output<'a>, Stall> {
        let Candidate { client, resource, .. } = candidate;
        let options = ProducerOptions::default().exactly_once(format!("source.{}", resource.uid));
        let mut output = Output {
            candidate,
            lease,
            record_bytes_max: client.stream(&resource.source).describe().await?.limits.record_bytes_max,
            producer: client.stream(&resource.source).producer(options.clone()).await?,
            failure_producer: client.stream(&resource.error_stream).producer(options).await?,
            front: stored.clone(),
            stored,
            chunk: Chunk::default(),
            in_flight: None,
            scratch: Vec::new(),
        };
        // A commit after opening proves that these producers are older than any successor's.
        output.commit(output.front.clone()).await.map(|()| output)
    }

    pub fn is_empty(&self) -> bool {
        self.chunk.records.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.chunk.records.len() >= CHUNK_RECORDS_MAX || self.chunk.bytes >= CHUNK_BYTES_MAX
    }

    /// Passes over an event that the stream has.
    pub fn push(&mut self, relation: &Relation, event: Event) -> Result<(), Stall> {
        if event.number <= self.front.acknowledged_number {
            return Ok(());
        }
        let (record, omitted) = relation.record(event, &mut self.scratch);
        let bytes = record.partition_key().len() + record.data().len();
        if bytes as u64 > self.record_bytes_max {
            let stream = &self.candidate.resource.source;
            return Err(Stall(format!(
                "a row has {bytes} bytes, more than the stream takes: braid stream update {stream} --max-record-bytes 10MiB"
            )));
        }
        self.front.acknowledged_number = event.number;
        self.count(Counts { delivered: 1, failed: (!omitted.is_empty()).into(), ..Counts::default() });
        if !omitted.is_empty() {
            let failure = self.failure(&record, &event, &omitted);
            self.chunk.failures.extend((!self.failure_producer.has_stored(&failure)).then_some(failure));
            self.scratch = Vec::new();
        }
        if !self.producer.has_stored(&record) {
            self.chunk.records.push(record);
            self.chunk.bytes += bytes;
            self.chunk.has_snapshot |= event.xid.is_none();
        }
        Ok(())
    }

    pub fn count(&mut self, added: Counts) {
        self.front.counts = Some(self.front.counts.unwrap_or_default() + added);
    }

    /// Steps 1 to 3. Without a record, it stores the front.
    pub async fn flush(&mut self) -> Result<(), Stall> {
        let Chunk { records, failures, has_snapshot, .. } = std::mem::take(&mut self.chunk);
        let mut acknowledged = match self.in_flight.take() {
            Some((outcome, front)) => outcome.await.map(|()| front).map_err(braid_client::Error::from)?,
            None => self.stored.clone(),
        };
        self.front.reserved_number = self.front.reserved_number.max(self.front.acknowledged_number);
        if records.is_empty() && failures.is_empty() {
            return if self.front == self.stored { Ok(()) } else { self.commit(self.front.clone()).await };
        }
        (acknowledged.reserved_number, acknowledged.reserved_lsn) =
            (self.front.reserved_number, self.front.reserved_lsn);
        if has_snapshot {
            // No later snapshot has the same rows, so these numbers are never used again.
            acknowledged.number = self.front.reserved_number;
        }
        self.commit(acknowledged).await?;
        self.failure_producer.put_all(failures).await.map_err(braid_client::Error::from)?;
        self.in_flight = Some((self.producer.enqueue_all(records).await, self.front.clone()));
        Ok(())
    }

    /// Returns when the front is stored.
    pub async fn drain(&mut self) -> Result<(), Stall> {
        self.flush().await?;
        self.flush().await
    }

    async fn commit(&mut self, checkpoint: SourceProgress) -> Result<(), Stall> {
        let (health, progress) =
            (&self.candidate.health, Progress { source: Some(checkpoint.clone()), ..Progress::default() });
        let result = self.lease.commit(None, false, progress.encode_to_vec().into()).await;
        result.map_err(Stall::from).inspect_err(|stall| health.stall(Part::Commit, stall))?;
        let [before, after] = [&self.stored, &checkpoint].map(|progress| progress.counts.unwrap_or_default());
        health.count(Counts {
            delivered: after.delivered - before.delivered,
            failed: after.failed - before.failed,
            ..Counts::default()
        });
        self.stored = checkpoint;
        Ok(())
    }

    fn failure(&self, record: &PutRecord, event: &Event, omitted: &[String]) -> PutRecord {
        let failure = Failure {
            resource: self.candidate.resource.uid.clone(),
            error_output_type: "source-failed".into(),
            error_code: "Source.ValueTooLarge".into(),
            error_message: format!(
                "to fit into 10 MiB, the record with source.number {} lacks {}",
                event.number,
                omitted.join(", ")
            ),
            attempts_made: 1,
            arrival_timestamp: event.commit_ms,
            attempt_ending_timestamp: event.read_ms,
            // Readers of failures need one, and the record has none yet.
            sequence_number: SequenceNumber { created_s: 0, shard_index: 0, offset: Offset(0), arrival_s: 0 }
                .to_string(),
            partition_key: record.partition_key().into(),
            ..Failure::default()
        };
        error_record(&failure, RECORD_BYTES_CEILING).number(event.number)
    }
}
