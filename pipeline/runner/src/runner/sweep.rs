//! Periodically lets each output delete what it has staged in vain.
//!
//! A shard's recovery discards its earlier attempts. But no recovery follows a reset, an upload that completes after its
//! timeout, or one from a worker that was frozen past its lease.

use std::time::Duration;

use async_trait::async_trait;
use braid_env::time::sleep;
use tracing::debug;

use super::ledger::ClusterLeases;
use super::{Companion, Runner};

/// A sweep costs each worker one listing for each output. This makes it a minute by default.
const INTERVALS_PER_SWEEP: u32 = 6;
const PAUSE_MIN: Duration = Duration::from_secs(2);

pub(super) struct Sweeper;

#[async_trait]
impl Companion for Sweeper {
    async fn run(&self, runner: &Runner) {
        let Runner { client, member, resource, pipeline, .. } = runner;
        let leases = ClusterLeases { client: client.clone(), member: member.clone(), resource: resource.clone() };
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
