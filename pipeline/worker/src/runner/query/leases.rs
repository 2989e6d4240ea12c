//! Runs a query on the elected worker, and shows its positions as the source's consumer group.

use std::time::Duration;

use braid_client::{Leases, Position, ShardLease};
use braid_pipeline::{Message, Progress, QueryProgress};
use braid_stream::limits::COMMIT_METADATA_BYTES_MAX;
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::QueryRunner;
use super::execution::Execution;
use super::state::number;
use crate::runner::RETRY_INTERVAL;
use crate::runner::election::{Candidate, End, Job, join};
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
        let execution = execute(self, lease, &stored, end, succeeded);
        with_mirror(&self.candidate, self.spec.start_ms(), &stored, execution).await
    }
}

/// Runs `execution`, and meanwhile keeps the source's consumer group at the checkpoints that it stores.
pub async fn with_mirror(
    candidate: &Candidate,
    start_ms: u64,
    stored: &watch::Sender<QueryProgress>,
    execution: impl Future<Output = Result<(), Stall>>,
) -> Result<(), Stall> {
    let mut source_leases = join(candidate, &candidate.resource.source, start_ms).await?;
    let result = tokio::select! {
        result = execution => result,
        stall = mirror(candidate, &mut source_leases, stored) => Err(stall),
    };
    let _ = timeout(RETRY_INTERVAL, source_leases.leave()).await; // or they expire
    result
}

/// Commits a checkpoint, which `progress.query` has, and reports what is new in it.
pub async fn store(
    candidate: &Candidate,
    lease: &ShardLease,
    stored: &watch::Sender<QueryProgress>,
    mut progress: Progress,
) -> Result<(), Stall> {
    let checkpoint = progress.query.clone().expect("the caller has set it");
    for warning in checkpoint.warnings.iter().filter(|warning| !stored.borrow().warnings.contains(warning)) {
        warn!("{warning}");
    }
    // The positions of the most shards leave no room for warnings.
    while progress.encoded_len() > COMMIT_METADATA_BYTES_MAX
        && progress.query.as_mut().and_then(|query| query.warnings.pop()).is_some()
    {}
    let committed = lease.commit(None, false, progress.encode_to_vec().into()).await;
    committed.map_err(Stall::from).inspect_err(|stall| candidate.health.stall(Part::Commit, stall))?;
    let after = checkpoint.counts.unwrap_or_default();
    let before = stored.send_replace(checkpoint).counts.unwrap_or_default();
    candidate.health.count(after - before);
    Ok(())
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
async fn mirror(candidate: &Candidate, leases: &mut Leases, stored: &watch::Sender<QueryProgress>) -> Stall {
    let mut shards = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(()) = shards.next() => {}
            lease = leases.next() => match lease {
                Ok(lease) => shards.push(mirror_shard(candidate, lease, stored)),
                Err(error) => return error.into(),
            },
        }
    }
}

/// After an error, the lease is lost and comes back.
async fn mirror_shard(candidate: &Candidate, lease: ShardLease, stored: &watch::Sender<QueryProgress>) {
    let _held = candidate.health.hold(Part::Shard { replay: false, shard: lease.shard() });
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
