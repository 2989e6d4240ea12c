//! Appends a source's records to its stream, each once.
//!
//! ```text
//! 1 wait     until the previous chunk is acknowledged
//! 2 commit   the position after that chunk, and how far this one goes    only the lease's holder can
//! 3 send     this chunk, while the next is read
//! ```
//! Invariant: from a stored position on, the database sends the same changes again, and they get the same numbers. So the numbers
//! tell a successor which records the stream has. The database is told only positions that are stored.

use std::time::Duration;

use braid_client::{Offset, Producer, ProducerOptions, PutAllFuture, PutRecord, SequenceNumber, ShardLease};
use braid_env::time::wall_ms;
use braid_pipeline::{Counts, Failure, SourceProgress, TableDefinitions};
use braid_stream::limits::{MIB, RECORD_BYTES_CEILING};

use super::SourceRunner;
use super::checkpoint::Checkpoints;
use super::event::{Event, Relation};
use crate::runner::election::Candidate;
use crate::runner::rows::error_record;
use crate::stall::{Stall, printable};

/// One shard takes a chunk within ten seconds. Two chunks are in memory.
pub const CHUNK_RECORDS_MAX: usize = 8_192;
const CHUNK_BYTES_MAX: usize = 4 * MIB as usize;
/// How far the numbers may fall behind the clock while records keep coming. Catching up ends a chunk early.
const CLOCK_LAG_MAX_US: u64 = 100_000;

pub struct Output<'a> {
    candidate: &'a Candidate,
    checkpoints: Checkpoints<'a>,
    producer: Producer,
    failure_producer: Producer,
    record_bytes_max: u64,
    /// Of the stream.
    pub retention: Duration,
    /// The checkpoint for the time when all pushed records are acknowledged.
    pub front: SourceProgress,
    pub stored: SourceProgress,
    chunk: Chunk,
    /// The front before the chunk. It is stored before the chunk is sent.
    before_chunk: SourceProgress,
    in_flight: Option<PutAllFuture>,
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
        runner: &'a SourceRunner<'a>,
        lease: &'a ShardLease,
        leased: SourceProgress,
    ) -> Result<Output<'a>, Stall> {
        let candidate @ Candidate { client, resource, .. } = runner.candidate;
        let options = ProducerOptions::default().exactly_once(format!("source.{}", resource.uid));
        let stream = client.stream(&resource.source).describe().await?;
        let producer = client.stream(&resource.source).producer(options.clone()).await?;
        let failure_producer = client.stream(&resource.error_stream).producer(options).await?;
        // Its commit proves that these producers are older than any successor's.
        let (checkpoints, stored) = Checkpoints::open(candidate, lease, leased, runner.spec.tracking.is_some()).await?;
        Ok(Output {
            candidate,
            checkpoints,
            producer,
            failure_producer,
            record_bytes_max: stream.limits.record_bytes_max,
            retention: stream.retention,
            front: stored.clone(),
            before_chunk: stored.clone(),
            stored,
            chunk: Chunk::default(),
            in_flight: None,
            scratch: Vec::new(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.chunk.records.is_empty() && self.chunk.failures.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.chunk.records.len() + self.chunk.failures.len() >= CHUNK_RECORDS_MAX || self.chunk.bytes >= CHUNK_BYTES_MAX
    }

    /// Lets the next number be the time in µs, so that upserts can order it among plain records and those of other sources. Only
    /// between two transactions.
    pub async fn follow_clock(&mut self) -> Result<(), Stall> {
        let now_us = wall_ms() * 1000;
        // An earlier attempt has given numbers to the changes that follow.
        let is_repeating = self.front.number < self.front.reserved_number;
        let lag_max_us = if self.is_empty() { 0 } else { CLOCK_LAG_MAX_US };
        if is_repeating || now_us <= self.front.number + lag_max_us {
            return Ok(());
        }
        if !self.is_empty() {
            self.flush().await?;
        }
        self.front.number = now_us;
        self.before_chunk.clone_from(&self.front);
        Ok(())
    }

    /// For an event that does not come from the WAL.
    pub fn next_number(&mut self) -> u64 {
        self.front.number += 1;
        self.front.number
    }

    pub async fn store_definitions(&mut self, definitions: TableDefinitions) -> Result<(), Stall> {
        self.checkpoints.store_definitions(definitions).await
    }

    /// Passes over an event that the stream has.
    pub fn push(&mut self, relation: &Relation, event: Event) -> Result<(), Stall> {
        if event.number <= self.front.acknowledged_number {
            return Ok(());
        }
        let undecodable = relation.undecodable(&event);
        if !undecodable.is_empty() {
            let key = relation.partition_key(if event.after.is_empty() { event.before } else { event.after });
            let message =
                format!("the row {key} is left out: UTF-8 has no character for a byte of {}", undecodable.join(", "));
            self.fail(&key, &event, "Source.UndecodableValue", message);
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
        self.count(Counts { delivered: 1, ..Counts::default() });
        if !omitted.is_empty() {
            let number = event.number;
            let omitted = omitted.join(", ");
            let message = format!("to fit into 10 MiB, the record with source.number {number} lacks {omitted}");
            self.fail(record.partition_key(), &event, "Source.ValueTooLarge", message);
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
        if let Some(outcome) = self.in_flight.take() {
            outcome.await.map_err(braid_client::Error::from)?;
        }
        self.front.reserved_number = self.front.reserved_number.max(self.front.acknowledged_number);
        let mut acknowledged = std::mem::replace(&mut self.before_chunk, self.front.clone());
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
        self.in_flight = Some(self.producer.enqueue_all(records).await);
        Ok(())
    }

    /// Returns when the front is stored.
    pub async fn drain(&mut self) -> Result<(), Stall> {
        self.flush().await?;
        self.flush().await
    }

    async fn commit(&mut self, checkpoint: SourceProgress) -> Result<(), Stall> {
        self.checkpoints.commit(&checkpoint).await?;
        let [before, after] = [&self.stored, &checkpoint].map(|progress| progress.counts.unwrap_or_default());
        self.candidate.health.count(Counts {
            delivered: after.delivered - before.delivered,
            failed: after.failed - before.failed,
            ..Counts::default()
        });
        self.stored = checkpoint;
        Ok(())
    }

    fn fail(&mut self, partition_key: &str, event: &Event, code: &str, message: String) {
        let failure = Failure {
            resource: self.candidate.resource.uid.clone(),
            error_output_type: "source-failed".into(),
            error_code: code.into(),
            error_message: printable(&message),
            attempts_made: 1,
            arrival_timestamp: event.commit_ms,
            attempt_ending_timestamp: event.read_ms,
            // Readers of failures need one, and the record has none yet.
            sequence_number: SequenceNumber { created_s: 0, shard_index: 0, offset: Offset(0), arrival_s: 0 }
                .to_string(),
            partition_key: partition_key.into(),
            ..Failure::default()
        };
        let record = error_record(&failure, RECORD_BYTES_CEILING).number(event.number);
        self.front.acknowledged_number = event.number;
        self.count(Counts { failed: 1, ..Counts::default() });
        if !self.failure_producer.has_stored(&record) {
            self.chunk.failures.push(record);
            self.chunk.has_snapshot |= event.xid.is_none();
        }
    }
}
