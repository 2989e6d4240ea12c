//! The task of one leased shard.
//!
//! It has one way to handle a failure: forget everything, wait, and start from the stored progress, as another worker
//! would. So recovery runs often, and a destination that is down holds no memory: the stream is the buffer.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use braid_client::{Position, Record, ShardLease};
use braid_env::backoff::Backoff;
use braid_env::time::{from_unix_ms, sleep, timeout};
use futures_util::FutureExt;

use super::buffer::{Buffer, Next};
use super::commit::{Committer, Cut};
use super::health::Part;
use super::ledger::ClusterLedger;
use super::{RETRY_INTERVAL, Runner, rows, stopped};
use crate::batch::BatchId;
use crate::stall::Stall;

pub const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// While the destination's check fails, a shard tries only this often. It does try, because a check can be wrong.
const UNCHECKED_RETRY: Duration = Duration::from_secs(60);
/// How long a batch in progress may take once the shard is to be given back. The cluster takes it after 30 s.
pub const GRACE: Duration = Duration::from_secs(20);
/// How far the clocks of two Raft groups may differ.
const CLOCK_SKEW: Duration = Duration::from_secs(2);

struct Shard<'a> {
    runner: &'a Runner,
    lease: &'a ShardLease,
    replay: bool,
    part: Part,
    committer: Committer<'a, ClusterLedger<'a>>,
    /// Since the last success.
    failures: u32,
}

pub(super) async fn run(runner: Arc<Runner>, lease: ShardLease, replay: bool) {
    let part = Part::Shard { replay, shard: lease.shard() };
    let _held = runner.health.hold(part);
    let committer = Committer::new(&runner.pipeline, ClusterLedger::new(&runner, &lease), lease.epoch(), replay);
    let shard = Shard { runner: &runner, lease: &lease, replay, part, committer, failures: 0 };
    tokio::select! {
        biased;
        () = lease.lost() => {}
        () = recalled(&runner, &lease).then(|()| sleep(GRACE)) => {}
        () = shard.retry().boxed() => {}
    }
}

async fn recalled(runner: &Runner, lease: &ShardLease) {
    tokio::select! {
        biased;
        () = lease.recalled() => {}
        () = stopped(&runner.stop) => {}
    }
}

impl Shard<'_> {
    async fn retry(mut self) {
        let Runner { health, pipeline, .. } = self.runner;
        // A lease that was lost by a failed commit comes back at once.
        if health.commits_fail() {
            sleep(RETRY_INTERVAL).await;
        }
        loop {
            let stall = match AssertUnwindSafe(self.deliver()).catch_unwind().await {
                Ok(Ok(())) => return,
                Ok(Err(stall)) => stall,
                Err(_) => Stall("the worker has panicked, which is a bug: see its log".to_owned()),
            };
            health.stall(self.part, &stall);
            self.failures = self.failures.saturating_add(1);
            let delay = BACKOFF.delay(self.failures);
            let wait = async {
                sleep(delay).await;
                if pipeline.give_up.is_none() {
                    let _ = timeout(UNCHECKED_RETRY, health.check_passed()).await;
                }
            };
            if self.unless_recalled(wait).await.is_none() {
                return;
            }
        }
    }

    /// Runs until the shard ends or is recalled. Its next holder reads the buffered records again.
    async fn deliver(&mut self) -> Result<(), Stall> {
        let Runner { pipeline, memory, resource, .. } = self.runner;
        let unfinished = self.committer.recover().await?;
        // A replay with no end would send its own failures again, for ever.
        let until = from_unix_ms(pipeline.input.replay_until_ms).min(resource.updated + CLOCK_SKEW);
        let reader = self.lease.reader(self.lease.position());
        let mut buffer = Buffer::new(reader, &pipeline.input, memory, self.replay.then_some(until));
        if let Some((id, bytes)) = unfinished {
            let Some(records) = self.unless_recalled(buffer.reread(id.last, bytes)).await else { return Ok(()) };
            let records = records?;
            let newest = records.last().map(|record| record.sequence_number.offset.0);
            let expired = self.write(id, bytes, records, buffer.first_offset()).await?;
            // The buffer counts only the records that it has missed after the newest.
            buffer.discount_missed(newest.map_or(expired, |newest| id.last.offset.0 - newest));
        } else if self.failures > 0 && buffer.is_caught_up().await? {
            self.succeeded();
        }
        while let Some(next) = self.unless_recalled(buffer.next()).await {
            let records = match next? {
                Next::Batch(records) => records,
                Next::ShardEnd { expired } => return self.committer.finish(expired).await,
            };
            let (first, last) = (records[0].sequence_number, records[records.len() - 1].sequence_number);
            let bytes = records.iter().map(|record| buffer.cost(record)).sum();
            let id = BatchId { replay: self.replay, pass: pipeline.input.pass, first, last };
            self.write(id, bytes, records, buffer.first_offset()).await?;
        }
        Ok(())
    }

    /// `start` is the offset at which the reader has started. Returns the number of the batch's records that have expired.
    async fn write(&mut self, id: BatchId, bytes: u64, records: Vec<Record>, start: Option<u64>) -> Result<u64, Stall> {
        // Offsets have no gaps, so those that are missing have expired.
        let mut next = match self.lease.position() {
            Position::AfterSequence(after) => after.offset.0 + u64::from(!after.is_beginning()),
            _ => start.unwrap_or(id.first.offset.0),
        };
        // A reader starts after a pending batch's first record if that has expired, and no heartbeat had reported the earlier start.
        next = next.min(id.first.offset.0);
        let present = records.chunk_by(|a, b| a.sequence_number == b.sequence_number).count() as u64;
        let mut cut = Cut::new(id, bytes);
        let expired = (id.last.offset.0 + 1 - next).saturating_sub(present);
        cut.expired = expired;
        if self.replay {
            rows::from_failures(self.runner, records, &mut cut).await?;
        } else {
            rows::from_source(&self.runner.pipeline, records, &mut cut);
        }
        self.committer.write(cut).boxed().await?;
        self.succeeded();
        Ok(expired)
    }

    fn succeeded(&mut self) {
        if std::mem::take(&mut self.failures) > 0 {
            self.runner.health.clear(self.part);
        }
    }

    async fn unless_recalled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = recalled(self.runner, self.lease) => None,
            result = work => Some(result),
        }
    }
}
