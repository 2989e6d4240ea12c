//! The worker's main loop: connects, reloads the configuration, and gives the supervisor the resources to run here.

use std::convert::Infallible;
use std::sync::Arc;

use braid_client::{Assignment, Client, ErrorKind, Resource, WorkerReport};
use braid_pipeline::{Alert, Query, Spec};
use braid_runner::supervisor::{HEARTBEAT_INTERVAL, Supervisor, log_change, may_run};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::info;

use crate::config::ConfigSource;
use crate::context::Worker;
use crate::runner;
use crate::runner::query::balance::{self, Yielded};
use crate::stall::{Stall, printable};

pub struct Service {
    name: String,
    source: ConfigSource,
    worker: Arc<Worker>,
    /// Once the worker is connected.
    supervisor: Option<Supervisor>,
    queries: watch::Sender<Vec<Resource>>,
    yielded: watch::Sender<Yielded>,
}

impl Service {
    pub fn new(name: String, source: ConfigSource, worker: Worker) -> Service {
        let worker = Arc::new(worker);
        Service { name, source, worker, supervisor: None, queries: Default::default(), yielded: Default::default() }
    }

    /// Fails only if the environment names no usable cluster.
    pub async fn run(&mut self) -> Result<Infallible, Stall> {
        let client = connect().await?;
        tokio::spawn(balance::run(client.clone(), self.name.clone(), self.queries.subscribe(), self.yielded.clone()));
        info!("worker {} is connected", self.name);
        let supervisor = Supervisor::new(self.name.clone(), client, self.worker.config.memory_bytes);
        let supervisor = self.supervisor.insert(supervisor);
        let mut config_problem = None;
        loop {
            let reloaded = reload(&self.source, &mut self.worker, supervisor);
            log_change(&mut config_problem, reloaded.err(), "the old configuration stays");
            let reports = reports(supervisor, config_problem.as_ref());
            if let Some(mut assignments) = supervisor.heartbeat(reports).await {
                self.worker.peers.replace(&assignments);
                assignments.retain(may_run);
                let resources = assignments.iter().map(|assignment| &assignment.resource);
                let queries = resources.filter(|resource| [Query::KIND, Alert::KIND].contains(&resource.kind.as_str()));
                self.queries.send_replace(queries.cloned().collect());
                assignments.retain(|Assignment { resource, .. }| !self.yielded.borrow().contains(&resource.uid));
                supervisor.reconcile(assignments, &self.worker, runner::run);
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Finishes the batches in progress, and gives the shards back.
    pub async fn stop(self) {
        if let Some(supervisor) = self.supervisor {
            supervisor.stop().await;
        }
    }
}

/// A resource may wait for a setting that the operator has added to a file with an error.
fn reports(supervisor: &Supervisor, config_problem: Option<&Stall>) -> Vec<WorkerReport> {
    let mut reports = supervisor.reports();
    if let Some(problem) = config_problem {
        for reason in reports.iter_mut().flat_map(|report| &mut report.waiting) {
            *reason = printable(&format!("the worker can't reload its configuration ({problem}); {reason}"));
        }
    }
    reports
}

fn reload(source: &ConfigSource, worker: &mut Arc<Worker>, supervisor: &Supervisor) -> Result<(), Stall> {
    let new = source.load()?;
    let old = &worker.config;
    if new == *old && worker.egress.has_current_cas(&new)? {
        return Ok(());
    }
    if (new.memory_bytes, new.metrics_listen) != (old.memory_bytes, old.metrics_listen) {
        return Err(Stall("a change of memory_bytes or metrics_listen needs a restart".to_owned()));
    }
    *worker = Arc::new(Worker::new(new)?);
    supervisor.stop_runners();
    info!("reloaded the configuration");
    Ok(())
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
