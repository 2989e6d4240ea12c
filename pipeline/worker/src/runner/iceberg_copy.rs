//! Opens a database copy in Iceberg. Reports the tables that have stopped, and completes snapshots, as [`copy`](super::copy)
//! does for PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::{Delivery, TableName};
use braid_runner::runner::Companion;
use braid_runner::runner::pipeline::DataOutput;
use braid_runner::sinks::Leases;
use braid_runner::sinks::iceberg::{IcebergCopy, STEP};
use tokio::time::sleep;

use super::health::Part;
use super::missing_tables::{self, CopiedTables};
use super::{Runner, barrier, stopped_tables};
use crate::context::{Context, Worker};
use crate::stall::Stall;

/// Each look is at this worker's memory only.
const INTERVAL: Duration = Duration::from_millis(500);

struct Watcher {
    sink: Arc<IcebergCopy>,
    spec: Delivery,
    worker: Arc<Worker>,
}

pub fn open(context: &Context, spec: &Delivery, leases: Arc<dyn Leases>) -> Result<DataOutput, Stall> {
    let sink = IcebergCopy::open(&context.to_dyn(), spec, leases)?;
    let watcher = Arc::new(Watcher { sink: sink.clone(), spec: spec.clone(), worker: context.worker.clone() });
    Ok(DataOutput { sink: sink.clone(), step: STEP, is_aligned: true, companions: vec![sink, watcher] })
}

#[async_trait]
impl Companion for Watcher {
    async fn run(&self, runner: &Runner) {
        // A barrier may take as long as the delivery is behind, and must not hold up the reports.
        let missing = missing_tables::watch(&*self.sink, &self.worker, &self.spec, runner);
        tokio::join!(self.report(runner), missing, self.conclude_all(runner));
    }
}

#[async_trait]
impl CopiedTables for IcebergCopy {
    async fn lacking(&self, names: Vec<String>) -> Result<Vec<String>, Stall> {
        let mut lacking = Vec::new();
        for name in names {
            if !self.has_table(&TableName::parse(&name)?).await? {
                lacking.push(name);
            }
        }
        Ok(lacking)
    }
}

impl Watcher {
    async fn report(&self, runner: &Runner) {
        loop {
            match self.trouble() {
                Some(stall) => runner.health.stall(Part::Tables, &stall),
                None => runner.health.clear(Part::Tables),
            }
            sleep(INTERVAL).await;
        }
    }

    fn trouble(&self) -> Option<Stall> {
        let name = self.spec.copied_source().unwrap_or_default();
        let source = self.worker.peers.source(name);
        if source.is_some_and(|source| !source.tracking.is_some_and(|tracking| tracking.whole_rows)) {
            let command = format!("braid source update {name} --whole-rows");
            return Some(Stall(format!("the copy lacks large values and defaults until you run `{command}`")));
        }
        let tables = self.sink.progress()?;
        let reasons = tables.iter().map(|(name, progress)| (name.to_string(), progress.reason())).collect();
        stopped_tables::describe(&self.worker, &self.spec, reasons)
    }

    async fn conclude_all(&self, runner: &Runner) {
        loop {
            match self.conclude(runner).await {
                Ok(()) => runner.health.clear(Part::Barrier),
                Err(Stall(reason)) => {
                    runner.health.stall(Part::Barrier, &Stall(format!("can't complete a snapshot: {reason}")));
                }
            }
            sleep(INTERVAL).await;
        }
    }

    async fn conclude(&self, runner: &Runner) -> Result<(), Stall> {
        let mut awaited = self.sink.progress().unwrap_or_default();
        awaited.retain(|_, progress| progress.awaits_barrier());
        if awaited.is_empty() {
            return Ok(());
        }
        barrier::wait(&runner.client, &runner.resource, &self.spec).await?;
        self.sink.conclude(awaited).await
    }
}
