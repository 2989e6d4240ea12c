//! Keeps one runner for each resource that may run, and reports their health to the cluster.
//!
//! A runner never changes: a new spec or configuration stops it and starts another.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use braid_client::{Assignment, Client, ErrorKind, Resource, WorkerReport};
use braid_pipeline::{Query, Spec};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::config::ConfigSource;
use crate::context::Worker;
use crate::runner::query::balance::{self, Yielded};
use crate::runner::{Buffers, RunnerHandle};
use crate::stall::{Stall, printable};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Without a response for this long, the worker no longer knows that the owners have their rights.
const ASSIGNMENT_LIFETIME: Duration = Duration::from_secs(10);

pub struct Supervisor {
    name: String,
    source: ConfigSource,
    worker: Arc<Worker>,
    buffers: Arc<Buffers>,
    client: Option<Client>,
    /// By uid.
    runners: BTreeMap<String, RunnerHandle>,
    queries: watch::Sender<Vec<Resource>>,
    yielded: watch::Sender<Yielded>,
}

impl Supervisor {
    pub fn new(name: String, source: ConfigSource, worker: Worker) -> Supervisor {
        let buffers = Arc::new(Buffers::new(worker.config.memory_bytes));
        Supervisor {
            name,
            source,
            worker: Arc::new(worker),
            buffers,
            client: None,
            runners: BTreeMap::new(),
            queries: Default::default(),
            yielded: Default::default(),
        }
    }

    /// Fails only if the environment names no usable cluster.
    pub async fn run(&mut self) -> Result<Infallible, Stall> {
        let client = connect().await?;
        self.client = Some(client.clone());
        tokio::spawn(balance::run(client.clone(), self.name.clone(), self.queries.subscribe(), self.yielded.clone()));
        info!("worker {} is connected", self.name);
        let (mut config_problem, mut cluster_problem, mut heard) = (None, None, Instant::now());
        loop {
            log_change(&mut config_problem, self.reload().err(), "the old configuration stays");
            let reports = self.reports(config_problem.as_ref());
            let response = match timeout(ASSIGNMENT_LIFETIME, client.worker_heartbeat(&self.name, reports)).await {
                Ok(response) => response.map_err(Stall::from),
                Err(_) => Err(Stall("no node responds".to_owned())),
            };
            log_change(&mut cluster_problem, response.as_ref().err().cloned(), "waiting for the cluster");
            if let Ok(assignments) = response {
                heard = Instant::now();
                self.reconcile(&client, assignments);
            } else if heard.elapsed() >= ASSIGNMENT_LIFETIME {
                self.reconcile(&client, Vec::new());
            }
            metrics::gauge!("braid_worker_buffered_bytes").set(self.buffers.used() as f64);
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Finishes the batches in progress, and gives the shards back.
    pub async fn stop(self) {
        self.runners.values().for_each(RunnerHandle::stop);
        for runner in self.runners.into_values() {
            runner.finished().await;
        }
        if let Some(client) = self.client {
            // Withdraws the reports, which would otherwise expire by themselves.
            let _ = timeout(HEARTBEAT_INTERVAL, client.worker_heartbeat(&self.name, Vec::new())).await;
        }
    }

    /// A resource may wait for a setting that the operator has added to a file with an error.
    fn reports(&self, config_problem: Option<&Stall>) -> Vec<WorkerReport> {
        let mut reports = Vec::from_iter(self.runners.values().map(|runner| runner.report(&self.name)));
        if let Some(problem) = config_problem {
            for reason in reports.iter_mut().flat_map(|report| &mut report.waiting) {
                *reason = printable(&format!("the worker can't reload its configuration ({problem}); {reason}"));
            }
        }
        reports
    }

    fn reconcile(&mut self, client: &Client, mut assignments: Vec<Assignment>) {
        assignments.retain(|Assignment { resource, .. }| !resource.paused && resource.denied.is_none());
        let resources = assignments.iter().map(|assignment| &assignment.resource);
        self.queries.send_replace(resources.filter(|resource| resource.kind == Query::KIND).cloned().collect());
        assignments.retain(|Assignment { resource, .. }| !self.yielded.borrow().contains(&resource.uid));
        let wanted: BTreeMap<&String, u64> =
            assignments.iter().map(|Assignment { resource, .. }| (&resource.uid, resource.version)).collect();
        self.runners.retain(|uid, runner| {
            if wanted.get(uid) != Some(&runner.version) {
                runner.stop();
            }
            !runner.is_finished()
        });
        for assignment in assignments {
            self.runners
                .entry(assignment.resource.uid.clone())
                .or_insert_with(|| RunnerHandle::start(client, &self.name, &self.worker, &self.buffers, assignment));
        }
    }

    fn reload(&mut self) -> Result<(), Stall> {
        let (new, old) = (self.source.load()?, &self.worker.config);
        if new == *old && self.worker.egress.has_current_cas(&new)? {
            return Ok(());
        }
        if (new.memory_bytes, new.metrics_listen) != (old.memory_bytes, old.metrics_listen) {
            return Err(Stall("a change of memory_bytes or metrics_listen needs a restart".to_owned()));
        }
        self.worker = Arc::new(Worker::new(new)?);
        self.runners.values().for_each(RunnerHandle::stop);
        info!("reloaded the configuration");
        Ok(())
    }
}

async fn connect() -> Result<Client, Stall> {
    let mut problem = None;
    loop {
        match Client::from_env().await {
            Ok(client) => return Ok(client),
            Err(error) if error.kind() == ErrorKind::InvalidArgument => return Err(error.into()),
            Err(error) => log_change(&mut problem, Some(error.into()), "waiting for the cluster"),
        }
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Logs a lasting problem once.
fn log_change(known: &mut Option<Stall>, current: Option<Stall>, consequence: &str) {
    if let Some(problem) = current.as_ref().filter(|_| current != *known) {
        warn!("{consequence}: {}", printable(&problem.0));
    }
    *known = current;
}
