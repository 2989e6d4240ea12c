//! The workloads: what clients do during a run. Each has its own stream, and any set of them can run together.

mod append;
mod delivery;
mod final_read;
mod groups;
mod idempotent;
mod probe;
mod registers;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use braid_client::{Reason, StreamSettings};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

pub use self::final_read::read_every_replica;
pub use self::probe::SHARDS as PROBE_SHARDS;
use super::checker::availability::Service;
use super::client::Session;
use super::history::{Action, Outcome, RegisterCall};
use super::testbed::{Testbed, retry};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub enum Workload {
    /// Write, read and subscribe to every shard through every node, to measure availability
    Probe,
    /// Append and read through both APIs, while shards split and merge
    Append,
    /// Append small records in large batches, at --rate
    Bulk,
    /// Idempotent producers that crash and send their records again
    Idempotent,
    /// Clients that race to append after a shard's last record
    Conditional,
    /// Members of a consumer group that join, leave and crash
    Groups,
    /// Start reading at a timestamp
    Timestamps,
    /// Clients that race to take leases in a DynamoDB table, as the KCL does
    Leases,
    /// Deliver a stream to files, with a worker that is killed
    Delivery,
    /// Clients that race to update items of the device store; not with --released
    Store,
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::name(self))
    }
}

impl Workload {
    /// The number of shards that its stream starts with; `None` if it has no stream.
    pub fn shards(self) -> Option<u32> {
        match self {
            Workload::Probe => Some(PROBE_SHARDS),
            Workload::Bulk => Some(6),
            Workload::Append | Workload::Idempotent | Workload::Groups | Workload::Delivery => Some(3),
            Workload::Conditional | Workload::Timestamps => Some(1),
            Workload::Leases | Workload::Store => None,
        }
    }

    pub fn has_keyed_state(self) -> bool {
        matches!(self, Workload::Groups | Workload::Leases | Workload::Store | Workload::Delivery)
    }

    /// Creates what the workload needs, before the first fault.
    pub async fn prepare(self, testbed: &Testbed) -> Result<()> {
        let Some(shards) = self.shards() else { return registers::create_items(testbed, self).await };
        let stream = testbed.client.stream(&self.to_string());
        retry("a new stream", || async {
            match stream.create(shards, StreamSettings::default()).await {
                Err(error) if error.reason() == Some(Reason::StreamExists) => Ok(stream.wait_active().await?),
                created => Ok(created?),
            }
        })
        .await?;
        if self == Workload::Delivery { delivery::create(testbed).await } else { Ok(()) }
    }

    /// Runs until `stop`, which comes after the last fault. Then it completes its open operations.
    pub async fn run(self, testbed: &Testbed, stop: &CancellationToken) -> Result<()> {
        let clients = Clients { testbed, stream: self, stop };
        match self {
            Workload::Probe => probe::run(clients).await,
            Workload::Append => append::across_reshards(clients).await,
            Workload::Bulk => append::bulk(clients).await,
            Workload::Idempotent => idempotent::run(clients).await,
            Workload::Conditional => registers::conditional_appends(clients).await,
            Workload::Groups => groups::run(clients).await,
            Workload::Timestamps => append::timestamps(clients).await,
            Workload::Leases | Workload::Store => registers::leases(clients).await,
            Workload::Delivery => delivery::run(clients).await,
        }
        .with_context(|| format!("workload {self}"))
    }
}

/// Waits until writes that start from now on succeed: to every shard through every node if the probe runs, otherwise
/// any one. So each fault meets a working cluster, with fresh records to lose.
pub async fn wait_until_served(testbed: &Testbed) -> Result<()> {
    let since = testbed.recorder.now();
    retry("successful writes", || async {
        let history = testbed.recorder.history();
        let recent = history.ops.iter().rev().take_while(|op| op.completed >= since);
        let mut successes = recent.filter(|op| op.invoked >= since && op.outcome == Outcome::Ok);
        if testbed.plan.workloads.contains(&Workload::Probe) {
            let probes = successes.filter_map(|op| Some((op.node, Service::probed_by(op)?)));
            let served: BTreeSet<_> = probes.filter(|(_, (service, _))| *service == Service::Write).collect();
            ensure!(served.len() == testbed.nodes.len() * PROBE_SHARDS as usize, "a node does not serve every shard");
        } else {
            let writes = |action: &Action| {
                matches!(action, Action::Append { .. } | Action::Register { call: RegisterCall::Swap { .. }, .. })
            };
            ensure!(successes.any(|op| writes(&op.action)), "there was none");
        }
        Ok(())
    })
    .await
}

/// What the clients of one workload share.
#[derive(Clone, Copy)]
struct Clients<'a> {
    testbed: &'a Testbed,
    stream: Workload,
    stop: &'a CancellationToken,
}

impl Clients<'_> {
    /// The time between two calls of a client.
    fn pace(&self) -> Duration {
        self.testbed.plan.pace
    }

    /// Waits until a client's next call is due. Returns whether the workload goes on.
    async fn next_call(&self) -> bool {
        self.pause(self.pace()).await
    }

    /// Waits for `pause`. Returns whether the workload goes on.
    async fn pause(&self, pause: Duration) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some()
    }

    /// A session with a random node, through a random API.
    fn any_session(&self) -> Session {
        self.testbed.sessions[below(self.testbed.sessions.len())].alternate(below(2))
    }
}

/// A random number below `bound`. Clients race with real time, so a seed could not repeat their choices anyway.
fn below(bound: usize) -> usize {
    braid_env::random::below(bound as u64) as usize
}

/// A random time below `bound`.
fn up_to(bound: Duration) -> Duration {
    Duration::from_millis(braid_env::random::below(bound.as_millis() as u64))
}
