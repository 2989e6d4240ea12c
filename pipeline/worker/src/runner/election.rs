//! Elects the worker that runs a query, a source or a mirror, and stores its checkpoint.
//!
//! All workers join the resource's consumer group on its *error stream*, which it owns and which has one shard. The lease
//! of the shard with hash key 0 is the right to run the resource, and its metadata is the checkpoint. If that stream is
//! resharded, as a restore does, the holder finishes the closed shard, and the holder of its child takes the checkpoint over.
//!
//! Invariant: at most one such lease is held, because a child is leased only after its parents are finished.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, GroupOptions, Leases, Position, Resource, Shard, ShardLease};
use braid_env::time::from_unix_ms;
use braid_env::watch;
use braid_pipeline::Progress;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};
use tracing::info;

use super::health::{Health, Part};
use super::ledger::decode_progress;
use super::shard::{BACKOFF, GRACE};
use super::{LEASE, RETRY_INTERVAL, stopped};
use crate::context::Context;
use crate::stall::Stall;

/// How often a holder checks whether its shard of the error stream was closed.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A worker that offers to run one version of a resource.
pub struct Candidate {
    pub client: Client,
    pub member: String,
    pub context: Context,
    pub resource: Resource,
    pub health: Arc<Health>,
    pub stop: watch::Receiver<bool>,
}

/// Ready when the elected worker should hand over.
pub type End<'a> = BoxFuture<'a, ()>;

/// What the elected worker does.
pub trait Job: Sync {
    /// After an error, it is called again with the stored checkpoint. `succeeded` says that the last error is over.
    fn lead(
        &self,
        lease: &ShardLease,
        checkpoint: Progress,
        end: End<'_>,
        succeeded: impl FnMut() + Send,
    ) -> impl Future<Output = Result<(), Stall>> + Send;
}

impl Candidate {
    /// Repeats a check until it passes, so that only a worker that can run the resource gets the lease. `None` if it is stopped.
    pub async fn qualify<T, F: Future<Output = Result<T, Stall>>>(&self, check: impl Fn() -> F) -> Option<T> {
        let passed = async {
            loop {
                match check().await {
                    Ok(passed) => return passed,
                    Err(stall) => self.health.checked(Err(stall)),
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            passed = passed => Some(passed),
            () = stopped(&self.stop) => None,
        }
    }

    /// Needs no lease.
    pub async fn newest_checkpoint(&self) -> Result<Progress, Stall> {
        let (stream, group) = (&self.resource.error_stream, &self.resource.consumer_group);
        let shards = self.client.consumer_groups(stream, Some(group)).await?.into_iter().flat_map(|group| group.shards);
        decode_progress(shards.map(|shard| shard.metadata).rfind(|metadata| !metadata.is_empty()).unwrap_or_default())
    }

    /// Returns when it is stopped.
    pub async fn run(&self, job: &impl Job) {
        info!("version {} starts", self.resource.version);
        while let Err(stall) = compete(self, job).await {
            self.health.stall(Part::ConsumerGroup { replay: true }, &stall);
            if timeout(RETRY_INTERVAL, stopped(&self.stop)).await.is_ok() {
                break;
            }
        }
        info!("stopped");
    }
}

async fn compete(runner: &Candidate, job: &impl Job) -> Result<(), Stall> {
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
            lease = leases.next() => held.push(hold(runner, job, lease?).boxed()),
        }
    }
    held.count().await;
    let _ = timeout(RETRY_INTERVAL, leases.leave()).await; // or the leases expire
    Ok(())
}

pub async fn join(runner: &Candidate, stream: &str, start_ms: u64) -> Result<Leases, Stall> {
    let mut options = GroupOptions::default().member(&runner.member).session(LEASE);
    if start_ms > 0 {
        options.start = Position::AtTimestamp(from_unix_ms(start_ms));
    }
    Ok(runner.client.stream(stream).leases(&runner.resource.consumer_group, options).await?)
}

/// Like a shard of a delivery, it handles every failure by starting again from what is stored.
async fn hold(runner: &Candidate, job: &impl Job, lease: ShardLease) {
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
            let stall = match AssertUnwindSafe(serve(runner, job, &lease, succeeded)).catch_unwind().await {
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

async fn recalled(runner: &Candidate, lease: &ShardLease) {
    tokio::select! {
        () = lease.recalled() => {}
        () = stopped(&runner.stop) => {}
    }
}

/// Returns when the lease is recalled or its shard is finished.
async fn serve(
    runner: &Candidate,
    job: &impl Job,
    lease: &ShardLease,
    succeeded: impl FnMut() + Send,
) -> Result<(), Stall> {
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
        job.lead(lease, checkpoint(runner, lease).await?, is_closed.clone().map(drop).boxed(), succeeded).await?;
    }
    if is_closed.await {
        lease.commit(None, true, lease.metadata()).await?;
    }
    Ok(())
}

async fn listed(runner: &Candidate, lease: &ShardLease) -> Result<Shard, Stall> {
    let shards = runner.client.stream(&runner.resource.error_stream).shards().await?;
    let shard = shards.into_iter().find(|shard| shard.id == lease.shard());
    shard.ok_or_else(|| Stall(format!("the error stream does not list {} yet", lease.shard())))
}

/// The lease's own, or else that of its newest ancestor.
async fn checkpoint(runner: &Candidate, lease: &ShardLease) -> Result<Progress, Stall> {
    let metadata = lease.metadata();
    if metadata.is_empty() { runner.newest_checkpoint().await } else { decode_progress(metadata) }
}
