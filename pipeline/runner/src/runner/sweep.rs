//! Periodically lets each output delete what it has staged in vain.
//!
//! A shard's recovery discards its earlier attempts. But no recovery follows a reset, an upload that completes after its
//! timeout, or one from a worker that was frozen past its lease.

use std::time::Duration;

use async_trait::async_trait;
use braid_env::time::sleep;
use braid_pipeline::PendingBatch;
use tracing::debug;

use super::ledger::ClusterLeases;
use super::{Companion, Runner};
use crate::sinks::{Leases, ShardProgress};
use crate::stall::Stall;

/// A sweep costs each worker one listing for each output. This makes it a minute by default.
const INTERVALS_PER_SWEEP: u32 = 6;
const PAUSE_MIN: Duration = Duration::from_secs(2);

pub(super) struct Sweeper;

/// Reports a pending batch for each shard that has no totals. A node whose catalog lags describes leases without their progress,
/// and a sweep that took those for idle would delete the files of decided batches.
struct CautiousLeases<L>(L);

#[async_trait]
impl Companion for Sweeper {
    async fn run(&self, runner: &Runner) {
        let Runner { client, member, resource, pipeline, .. } = runner;
        let leases = ClusterLeases { client: client.clone(), member: member.clone(), resource: resource.clone() };
        let leases = CautiousLeases(leases);
        loop {
            sleep(PAUSE_MIN.max(INTERVALS_PER_SWEEP * pipeline.input.interval)).await;
            for (output, sink) in pipeline.outputs() {
                // No record waits for this. The next batch reports a destination that is down.
                if let Err(stall) = sink.sweep(&leases).await {
                    debug!("can't sweep the {output} output: {stall}");
                }
            }
        }
    }
}

#[async_trait]
impl<L: Leases> Leases for CautiousLeases<L> {
    async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
        let mut shards = self.0.read().await?;
        for shard in shards.iter_mut().filter(|shard| shard.progress.counts.is_none()) {
            shard.progress.pending.get_or_insert_with(PendingBatch::default);
        }
        Ok(shards)
    }
}

#[cfg(test)]
mod tests {
    use braid_pipeline::{Counts, Progress};
    use futures_util::FutureExt;

    use super::*;

    struct OneShard(Progress);

    #[async_trait]
    impl Leases for OneShard {
        async fn read(&self) -> Result<Vec<ShardProgress>, Stall> {
            Ok(vec![ShardProgress { replay: false, index: 0, is_held_here: None, progress: self.0.clone() }])
        }
    }

    #[test]
    fn only_a_shard_with_totals_counts_as_idle() {
        for (counts, is_idle) in [(None, false), (Some(Counts::default()), true)] {
            let leases = CautiousLeases(OneShard(Progress { counts, ..Progress::default() }));
            let shards = leases.read().now_or_never().unwrap().unwrap();
            assert_eq!(shards[0].progress.pending.is_none(), is_idle);
        }
    }
}
