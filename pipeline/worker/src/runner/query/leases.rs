//! Elects the worker that runs a query, and stores its checkpoint.
//!
//! All workers join the query's consumer group on its *error stream*, which the query owns and which has one shard. The lease
//! of the shard with hash key 0 is the right to run the query, and its metadata is the checkpoint. If that stream is
//! resharded, as a restore does, the holder finishes the closed shard, and the holder of its child takes the checkpoint over.
//!
//! Invariant: at most one such lease is held, because a child is leased only after its parents are finished.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use braid_client::{GroupOptions, Leases, Position, Shard, ShardLease};
use braid_env::time::from_unix_ms;
use braid_pipeline::{Message, Progress, QueryProgress};
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::QueryRunner;
use super::execution::Execution;
use super::state::number;
use crate::runner::health::Part;
use crate::runner::shard::{BACKOFF, GRACE};
use crate::runner::{LEASE, RETRY_INTERVAL, stopped};
use crate::stall::Stall;

/// How often a holder checks whether its shard of the error stream was closed.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The source's consumer group is at most this far behind the checkpoint.
const MIRROR_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when the runner is stopped.
pub async fn compete(runner: &QueryRunner) -> Result<(), Stall> {
    let mut leases = tokio::select! {
        leases = join(runner, &runner.resource.error_stream, 0) => leases?,
        () = stopped(&runner.stop) => return Ok(()),
    };
    runner.health.clear(Part::ConsumerGroup { replay: true });
    let mut held = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = stopped(&runner.stop) => break,
            Some(()) = held.next() => {}
            lease = leases.next() => held.push(hold(runner, lease?).boxed()),
        }
    }
    held.count().await;
    let _ = timeout(RETRY_INTERVAL, leases.leave()).await; // or the leases expire
    Ok(())
}

async fn join(runner: &QueryRunner, stream: &str, start_ms: u64) -> Result<Leases, Stall> {
    let mut options = GroupOptions::default().member(&runner.member).session(LEASE);
    if start_ms > 0 {
        options.start = Position::AtTimestamp(from_unix_ms(start_ms));
    }
    Ok(runner.client.stream(stream).leases(&runner.resource.consumer_group, options).await?)
}

/// Like a shard of a delivery, it handles every failure by starting again from what is stored.
async fn hold(runner: &QueryRunner, lease: ShardLease) {
    let part = Part::Shard { replay: true, shard: lease.shard() };
    let _held = runner.health.hold(part);
    let retry = async {
        // A lease that was lost by a failed commit comes back at once.
        if runner.health.commits_fail() {
            sleep(RETRY_INTERVAL).await;
        }
        let mut failures = 0_u32;
        loop {
            let succeeded = || {
                runner.health.clear(part);
                failures = 0;
            };
            let stall = match AssertUnwindSafe(serve(runner, &lease, succeeded)).catch_unwind().await {
                Ok(Ok(())) => return,
                Ok(Err(stall)) => stall,
                Err(_) => Stall("the worker has panicked, which is a bug: see its log".to_owned()),
            };
            runner.health.stall(part, &stall);
            failures = failures.saturating_add(1);
            if timeout(BACKOFF.delay(failures), recalled(runner, &lease)).await.is_ok() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = retry => {}
        () = lease.lost() => {}
        () = recalled(runner, &lease).then(|()| sleep(GRACE)) => {}
    }
}

async fn recalled(runner: &QueryRunner, lease: &ShardLease) {
    tokio::select! {
        () = lease.recalled() => {}
        () = stopped(&runner.stop) => {}
    }
}

/// Returns when the lease is recalled or its shard is finished.
async fn serve(runner: &QueryRunner, lease: &ShardLease, succeeded: impl FnMut()) -> Result<(), Stall> {
    let shard = listed(runner, lease).await?;
    let closed = async {
        let mut is_open = shard.is_open();
        while is_open {
            sleep(CLOSED_CHECK_INTERVAL).await;
            is_open = listed(runner, lease).await.map_or(true, |shard| shard.is_open());
        }
    };
    let is_closed = async {
        tokio::select! {
            () = closed => true,
            () = recalled(runner, lease) => false,
        }
    };
    let is_closed = is_closed.boxed().shared();
    if shard.is_open() && shard.keys.start().0 == 0 {
        let stored = watch::Sender::new(checkpoint(runner, lease).await?);
        let mut source_leases = join(runner, &runner.resource.source, runner.spec.start_ms()).await?;
        let result = tokio::select! {
            result = execute(runner, lease, &stored, is_closed.clone().map(drop), succeeded) => result,
            stall = mirror(runner, &mut source_leases, &stored) => Err(stall),
        };
        let _ = timeout(RETRY_INTERVAL, source_leases.leave()).await; // or they expire
        result?;
    }
    if is_closed.await {
        lease.commit(None, true, lease.metadata()).await?;
    }
    Ok(())
}

async fn listed(runner: &QueryRunner, lease: &ShardLease) -> Result<Shard, Stall> {
    let shards = runner.client.stream(&runner.resource.error_stream).shards().await?;
    let shard = shards.into_iter().find(|shard| shard.id == lease.shard());
    shard.ok_or_else(|| Stall(format!("the error stream does not list {} yet", lease.shard())))
}

/// The lease's own, or else that of its newest ancestor.
async fn checkpoint(runner: &QueryRunner, lease: &ShardLease) -> Result<QueryProgress, Stall> {
    let mut metadata = lease.metadata();
    if metadata.is_empty() {
        let (stream, group) = (&runner.resource.error_stream, &runner.resource.consumer_group);
        let shards =
            runner.client.consumer_groups(stream, Some(group)).await?.into_iter().flat_map(|group| group.shards);
        metadata = shards.map(|shard| shard.metadata).rfind(|metadata| !metadata.is_empty()).unwrap_or_default();
    }
    let progress =
        Progress::decode(metadata).map_err(|error| Stall::caused_by("the stored progress is corrupt", &error))?;
    Ok(progress.query.unwrap_or_default())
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
    let _held = runner.health.hold(Part::Shard { replay: false, shard: lease.shard() });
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
