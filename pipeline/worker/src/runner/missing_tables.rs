//! Finds the tables that a source has sent, and that its copy has no event of: the copy began later, was reset, or has lost them.

use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::Delivery;
use braid_runner::sinks::NO_SNAPSHOT;
use tokio::time::sleep;

use super::health::Part;
use super::{Runner, barrier, stopped_tables};
use crate::context::Worker;
use crate::stall::Stall;

const INTERVAL: Duration = Duration::from_secs(2);

#[async_trait]
pub trait CopiedTables: Sync {
    /// Those of these tables that the copy has no event of.
    async fn lacking(&self, names: Vec<String>) -> Result<Vec<String>, Stall>;
}

/// Never returns.
pub async fn watch(copy: &dyn CopiedTables, worker: &Worker, spec: &Delivery, runner: &Runner) {
    loop {
        // The destination's check reports an error.
        if let Ok(missing) = find(copy, worker, spec, runner).await {
            let reasons = Vec::from_iter(missing.into_iter().map(|name| (name, Some(NO_SNAPSHOT))));
            match stopped_tables::describe(worker, spec, reasons) {
                Some(stall) => runner.health.stall(Part::MissingTables, &stall),
                None => runner.health.clear(Part::MissingTables),
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn find(
    copy: &dyn CopiedTables,
    worker: &Worker,
    spec: &Delivery,
    runner: &Runner,
) -> Result<Vec<String>, Stall> {
    let tables = worker.peers.tracked_tables(spec.copied_source().unwrap_or_default()).unwrap_or_default();
    let sent = tables.into_iter().filter(|(_, table)| table.generation > 0).map(|(name, _)| name);
    let suspected = copy.lacking(sent.collect()).await?;
    if suspected.is_empty() {
        return Ok(suspected);
    }
    barrier::wait(&runner.client, &runner.resource, spec).await?;
    copy.lacking(suspected).await
}
