//! Appends a resource's failures to its error stream, and reads them back.

use braid_client::{Checkpoint, ConsumerOptions, Position, Producer, ProducerOptions, SequenceNumber, StreamHandle};
use braid_env::time::from_unix_ms;
use braid_pipeline::Failure;
use braid_stream::limits::MIB;

use super::commit::Failures;
use super::{Runner, rows};
use crate::batch::RowId;
use crate::stall::Stall;

/// A failure arrives after its record, but by the clock of another Raft group.
const CLOCK_MARGIN_S: u64 = 600;

pub struct ErrorStream<'a> {
    runner: &'a Runner,
    stream: StreamHandle,
}

pub enum Start {
    /// Early enough for the failures of this record and of later ones.
    Record(SequenceNumber),
    Checkpoint(Checkpoint),
}

impl<'a> ErrorStream<'a> {
    pub fn new(runner: &'a Runner) -> ErrorStream<'a> {
        ErrorStream { runner, stream: runner.client.stream(&runner.resource.error_stream) }
    }

    /// Fences the resource's earlier writers of this name.
    pub async fn open(&self, name: &str) -> Result<Producer, Stall> {
        let name = format!("{}.{name}", self.runner.resource.uid);
        let options = ProducerOptions::default().exactly_once(&name).max_buffered_bytes(2 * MIB as usize);
        self.stream.producer(options).await.map_err(|error| unusable(&self.stream, error))
    }

    pub async fn append(&self, producer: Producer, failures: &Failures) -> Result<(), Stall> {
        let _turn = self.runner.error_stream_turns.acquire().await;
        let limits = self.stream.describe().await.map_err(|error| unusable(&self.stream, error))?.limits;
        let mut puts = Vec::new();
        for failure in failures.values() {
            let record = rows::error_record(failure, limits.record_bytes_max);
            puts.push(producer.reserve(&record).await.map_err(|error| unusable(&self.stream, error))?.put(record));
        }
        for put in puts {
            put.await.map_err(|error| unusable(&self.stream, error))?;
        }
        Ok(())
    }

    pub async fn scan(&self, start: Start, visit: impl FnMut(RowId, Failure)) -> Result<Checkpoint, Stall> {
        let _turn = self.runner.error_stream_turns.acquire().await;
        scan(&self.stream, &self.runner.resource.uid, start, visit).await
    }
}

/// Visits a resource's failures up to the stream's end. Returns where to continue.
pub async fn scan(
    stream: &StreamHandle,
    uid: &str,
    start: Start,
    mut visit: impl FnMut(RowId, Failure),
) -> Result<Checkpoint, Stall> {
    let options = ConsumerOptions::default().name("").until_tip(true).max_buffered(1);
    let options = match start {
        Start::Record(record) => {
            options.start(Position::AtTimestamp(from_unix_ms(record.arrival_s.saturating_sub(CLOCK_MARGIN_S) * 1000)))
        }
        Start::Checkpoint(checkpoint) => options.resume(checkpoint),
    };
    let mut consumer = stream.consumer(options).await.map_err(|error| unusable(stream, error))?;
    while let Some(read) = consumer.next().await {
        for record in read.map_err(|error| unusable(stream, error))?.records {
            if let Some((id, failure)) = rows::parse_failure(uid, &record.data) {
                visit(id, failure);
            }
        }
    }
    Ok(consumer.checkpoint())
}

fn unusable(stream: &StreamHandle, error: impl Into<braid_client::Error>) -> Stall {
    Stall(format!("error stream {}: {}", stream.name(), error.into()))
}
