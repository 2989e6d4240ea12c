//! Runs a query on the elected worker, and shows its positions as the source's consumer group.

use std::time::Duration;

use braid_client::{Leases, Position, ShardLease};
use braid_pipeline::{Progress, QueryProgress};
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::QueryRunner;
use super::execution::Execution;
use super::state::number;
use crate::runner::RETRY_INTERVAL;
use crate::runner::election::{End, Job, join};
use crate::runner::health::Part;
use crate::stall::Stall;

/// The source's consumer group is at most this far behind the checkpoint.
const MIRROR_INTERVAL: Duration = Duration::from_secs(2);

impl Job for QueryRunner {
    async fn lead(
        &self,
        lease: &ShardLease,
        checkpoint: Progress,
        end: End<'_>,
        succeeded: impl FnMut() + Send,
    ) -> Result<(), Stall> {
        let stored = watch::Sender::new(checkpoint.query.unwrap_or_default());
        let mut source_leases = join(&self.candidate, &self.candidate.resource.source, self.spec.start_ms()).await?;
        let result = tokio::select! {
            result = execute(self, lease, &stored, end, succeeded) => result,
            stall = mirror(self, &mut source_leases, &stored) => Err(stall),
        };
        let _ = timeout(RETRY_INTERVAL, source_leases.leave()).await; // or they expire
        result
    }
}

/// Ends between two steps, once `end` is ready.
async fn execute(
    runner: &QueryRunner,
    lease: &ShardLease,
    stored: &watch::Sender<QueryProgress>,
    end: impl Future<Output = ()>,
    mut succeeded: impl FnMut(),
) -> Result<(), Stall> {
    let mut end = std::pin::pin!(end);
    let mut execution = tokio::select! {
        execution = Execution::recover(runner, lease, stored).boxed() => execution?,
        () = &mut end => return Ok(()),
    };
    loop {
        tokio::select! {
            biased;
            () = &mut end => return execution.hand_over().await,
            read = execution.read() => read?,
        }
        if execution.step().boxed().await? {
            succeeded();
        }
    }
}

/// Copies the checkpoint's positions to the source's consumer group, for its lag and the alerts on it. Only the worker that
/// runs the query is a member there, so it gets all shards.
async fn mirror(runner: &QueryRunner, leases: &mut Leases, stored: &watch::Sender<QueryProgress>) -> Stall {
    let mut shards = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(()) = shards.next() => {}
            lease = leases.next() => match lease {
                Ok(lease) => shards.push(mirror_shard(runner, lease, stored)),
                Err(error) => return error.into(),
            },
        }
    }
}

/// After an error, the lease is lost and comes back.
async fn mirror_shard(runner: &QueryRunner, lease: ShardLease, stored: &watch::Sender<QueryProgress>) {
    let _held = runner.candidate.health.hold(Part::Shard { replay: false, shard: lease.shard() });
    loop {
        let (after, finished) = {
            let (stored, index) = (stored.borrow(), lease.shard().0);
            let shard = stored.shards.iter().find(|shard| shard.index == index);
            (shard.and_then(|shard| Some(number(shard, shard.read?))), stored.finished.contains(&index))
        };
        let has_moved = after.is_some_and(|after| lease.position() != Position::AfterSequence(after));
        if (has_moved || finished) && lease.commit(after, finished, Bytes::new()).await.is_err() {
            return sleep(MIRROR_INTERVAL).await;
        }
        if timeout(MIRROR_INTERVAL, lease.recalled()).await.is_ok() {
            return;
        }
    }
}
