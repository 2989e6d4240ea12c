//! The commit protocol's durable state, in the cluster: a shard's lease, and the resource's error stream.

use async_trait::async_trait;
use braid_client::{ConsumerOptions, Position, Producer, ProducerOptions, SequenceNumber, ShardLease, StreamHandle};
use braid_env::time::from_unix_ms;
use braid_pipeline::{Counts, Message, Progress};
use braid_stream::limits::MIB;

use super::commit::{Advance, Failures, Ledger};
use super::health::Part;
use super::{Runner, rows};
use crate::batch::BatchId;
use crate::stall::Stall;

/// A failure arrives after its record, but by the clock of another Raft group.
const CLOCK_MARGIN_S: u64 = 600;

pub(super) struct ClusterLedger<'a> {
    runner: &'a Runner,
    lease: &'a ShardLease,
    error_stream: StreamHandle,
}

impl<'a> ClusterLedger<'a> {
    pub fn new(runner: &'a Runner, lease: &'a ShardLease) -> ClusterLedger<'a> {
        ClusterLedger { runner, lease, error_stream: runner.client.stream(&runner.resource.error_stream) }
    }

    async fn commit(&self, after: Option<SequenceNumber>, finished: bool, progress: Progress) -> Result<(), Stall> {
        let result = self.lease.commit(after, finished, progress.encode_to_vec().into()).await;
        result.map_err(Stall::from).inspect_err(|stall| self.runner.health.stall(Part::Commit, stall))
    }

    fn unusable(&self, error: impl Into<braid_client::Error>) -> Stall {
        Stall(format!("error stream {}: {}", self.error_stream.name(), error.into()))
    }
}

#[async_trait]
impl Ledger for ClusterLedger<'_> {
    type Writer = Producer;

    fn progress(&self) -> Result<Progress, Stall> {
        Progress::decode(self.lease.metadata())
            .map_err(|error| Stall::caused_by("the stored progress is corrupt", &error))
    }

    async fn store(&self, progress: Progress) -> Result<(), Stall> {
        self.commit(None, false, progress).await
    }

    async fn advance(&self, to: Advance, progress: Progress, added: Counts) -> Result<(), Stall> {
        match to {
            Advance::After(last) => self.commit(Some(last), false, progress).await?,
            Advance::End => self.commit(None, true, progress).await?,
        }
        self.runner.health.count(added);
        Ok(())
    }

    async fn open_failures(&self, batch: BatchId) -> Result<Producer, Stall> {
        let name = format!("{}.{}", self.runner.resource.uid, batch.shard());
        let options = ProducerOptions::default().exactly_once(&name).max_buffered_bytes(2 * MIB as usize);
        self.error_stream.producer(options).await.map_err(|error| self.unusable(error))
    }

    async fn append_failures(&self, producer: Producer, failures: &Failures) -> Result<(), Stall> {
        let _turn = self.runner.error_stream_turns.acquire().await;
        let limits = self.error_stream.describe().await.map_err(|error| self.unusable(error))?.limits;
        let mut puts = Vec::new();
        for failure in failures.values() {
            let record = rows::error_record(failure, limits.record_bytes_max);
            puts.push(producer.reserve(&record).await.map_err(|error| self.unusable(error))?.put(record));
        }
        for put in puts {
            put.await.map_err(|error| self.unusable(error))?;
        }
        Ok(())
    }

    async fn read_failures(&self, batch: BatchId) -> Result<Failures, Stall> {
        let _turn = self.runner.error_stream_turns.acquire().await;
        let since = from_unix_ms(batch.last.arrival_s.saturating_sub(CLOCK_MARGIN_S) * 1000);
        let options = ConsumerOptions::default().name("").start(Position::AtTimestamp(since));
        let consumer = self.error_stream.consumer(options.until_tip(true).max_buffered(1)).await;
        let (mut consumer, batch) = (consumer.map_err(|error| self.unusable(error))?, batch.to_string());
        let mut failures = Failures::new();
        while let Some(read) = consumer.next().await {
            for record in read.map_err(|error| self.unusable(error))?.records {
                let failure = rows::parse_failure(&self.runner.resource.uid, &record.data);
                failures.extend(failure.filter(|(_, failure)| failure.batch == batch));
            }
        }
        Ok(failures)
    }
}
