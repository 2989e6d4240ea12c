//! Keeps one runner for each resource that may run, and reports their health to the cluster.
//!
//! A runner never changes: a new spec or configuration stops it and starts another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_client::{Assignment, Client, WorkerReport};
use braid_env::time::{Instant, timeout};
use futures_util::future::BoxFuture;
use tracing::warn;

use crate::runner::{Assigned, Buffers, RunnerHandle};
use crate::stall::{Stall, printable};

/// The pause between two calls of [`Supervisor::heartbeat`].
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Without a response for this long, the worker no longer knows that the owners have their rights.
const ASSIGNMENT_LIFETIME: Duration = Duration::from_secs(10);

pub struct Supervisor {
    name: String,
    client: Client,
    buffers: Arc<Buffers>,
    /// By uid.
    runners: BTreeMap<String, RunnerHandle>,
    /// When the cluster last responded to a heartbeat.
    heard: Instant,
    cluster_problem: Option<Stall>,
}

impl Supervisor {
    pub fn new(name: String, client: Client, memory_bytes: u64) -> Supervisor {
        let buffers = Arc::new(Buffers::new(memory_bytes));
        Supervisor { name, client, buffers, runners: BTreeMap::new(), heard: Instant::now(), cluster_problem: None }
    }

    pub fn reports(&self) -> Vec<WorkerReport> {
        self.runners.values().map(|runner| runner.report(&self.name)).collect()
    }

    /// Returns all resources. `None` if the cluster does not respond; once its last response has expired, all runners stop.
    pub async fn heartbeat(&mut self, reports: Vec<WorkerReport>) -> Option<Vec<Assignment>> {
        let response = match timeout(ASSIGNMENT_LIFETIME, self.client.worker_heartbeat(&self.name, reports)).await {
            Ok(response) => response.map_err(Stall::from),
            Err(_) => Err(Stall("no node responds".to_owned())),
        };
        log_change(&mut self.cluster_problem, response.as_ref().err().cloned(), "waiting for the cluster");
        metrics::gauge!("braid_worker_buffered_bytes").set(self.buffers.used() as f64);
        let Ok(assignments) = response else {
            if self.heard.elapsed() >= ASSIGNMENT_LIFETIME {
                self.stop_runners();
                self.runners.retain(|_, runner| !runner.is_finished());
            }
            return None;
        };
        self.heard = Instant::now();
        Some(assignments)
    }

    /// Stops the runners of other resources and versions. Spawns `run` for each of these that may run, and has no runner.
    pub fn reconcile<W>(
        &mut self,
        mut assignments: Vec<Assignment>,
        worker: &Arc<W>,
        run: fn(Assigned<W>) -> BoxFuture<'static, ()>,
    ) {
        assignments.retain(may_run);
        let wanted: BTreeMap<&String, u64> =
            assignments.iter().map(|Assignment { resource, .. }| (&resource.uid, resource.version)).collect();
        self.runners.retain(|uid, runner| {
            if wanted.get(uid) != Some(&runner.version) {
                runner.stop();
            }
            !runner.is_finished()
        });
        for assignment in assignments {
            self.runners.entry(assignment.resource.uid.clone()).or_insert_with(|| {
                RunnerHandle::start(&self.client, &self.name, worker, &self.buffers, assignment, run)
            });
        }
    }

    /// Asks all runners to stop. Once one has, [`reconcile`](Supervisor::reconcile) starts it again.
    pub fn stop_runners(&self) {
        self.runners.values().for_each(RunnerHandle::stop);
    }

    /// Finishes the batches in progress, and gives the shards back.
    pub async fn stop(self) {
        self.stop_runners();
        for runner in self.runners.into_values() {
            runner.finished().await;
        }
        // Withdraws the reports, which would otherwise expire by themselves.
        let _ = timeout(HEARTBEAT_INTERVAL, self.client.worker_heartbeat(&self.name, Vec::new())).await;
    }
}

pub fn may_run(Assignment { resource, .. }: &Assignment) -> bool {
    !resource.paused && resource.denied.is_none()
}

/// Logs a lasting problem once.
pub fn log_change(known: &mut Option<Stall>, current: Option<Stall>, consequence: &str) {
    if let Some(problem) = current.as_ref().filter(|_| current != *known) {
        warn!("{consequence}: {}", printable(&problem.0));
    }
    *known = current;
}
