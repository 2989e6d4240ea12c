//! The periodic work on a database copy in PostgreSQL: reports the tables that have stopped, and completes reloads.
//!
//! No shard knows when the others have delivered their part of a snapshot. But the stream has all of it before the event that
//! announces its end. So once that event is applied, a [barrier](barrier::wait) shows that all rows are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::Delivery;
use braid_runner::runner::Companion;
use tokio::sync::watch;
use tokio::time::sleep;

use super::health::Part;
use super::missing_tables::{self, CopiedTables};
use super::reload::Shards;
use super::{Runner, barrier, stopped_tables};
use crate::context::Worker;
use crate::sinks::postgres::PostgresSink;
use crate::sinks::postgres::database::TableState;
use crate::stall::Stall;

const INTERVAL: Duration = Duration::from_secs(1);

pub struct CopyMaintenance {
    pub sink: Arc<PostgresSink>,
    pub spec: Delivery,
    pub worker: Arc<Worker>,
}

#[async_trait]
impl Companion for CopyMaintenance {
    async fn run(&self, runner: &Runner) {
        // A barrier may take as long as the delivery is behind, and must not hold up the reports.
        let (awaiting, due) = watch::channel(BTreeMap::new());
        let report = async {
            loop {
                // The destination's check reports an error.
                if let Ok(mut states) = self.sink.table_states().await {
                    let reasons = Vec::from_iter(states.iter().map(|(name, state)| (name.clone(), state.reason())));
                    match stopped_tables::describe(&self.worker, &self.spec, reasons) {
                        Some(stall) => runner.health.stall(Part::Maintenance, &stall),
                        None => runner.health.clear(Part::Maintenance),
                    }
                    states.retain(|_, state| state.awaits_barrier());
                    awaiting.send_replace(states);
                }
                sleep(INTERVAL).await;
            }
        };
        let missing = missing_tables::watch(&*self.sink, &self.worker, &self.spec, runner);
        tokio::join!(report, missing, self.conclude_all(runner, due));
    }
}

#[async_trait]
impl CopiedTables for PostgresSink {
    async fn lacking(&self, mut names: Vec<String>) -> Result<Vec<String>, Stall> {
        let states = self.table_states().await?;
        names.retain(|name| !states.contains_key(name));
        Ok(names)
    }
}

impl CopyMaintenance {
    async fn conclude_all(&self, runner: &Runner, mut due: watch::Receiver<BTreeMap<String, TableState>>) {
        let mut shards = Shards::default();
        while due.changed().await.is_ok() {
            let states = due.borrow_and_update().clone();
            let conclude = async {
                barrier::wait(&runner.client, &runner.resource, &self.spec).await?;
                let claims = shards.refresh(runner).await?;
                for (name, awaited) in &states {
                    while !self.sink.conclude_table(name, awaited, &claims).await? {}
                }
                Ok(())
            };
            match if states.is_empty() { Ok(()) } else { conclude.await } {
                Ok(()) => runner.health.clear(Part::Barrier),
                Err(Stall(reason)) => {
                    runner.health.stall(Part::Barrier, &Stall(format!("can't complete a reload: {reason}")));
                }
            }
        }
    }
}
