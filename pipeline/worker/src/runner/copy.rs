//! The periodic work on a database copy in PostgreSQL: reports the tables that have stopped, and completes reloads.
//!
//! No shard knows when the others have delivered their part of a snapshot. But the stream has all of it before the event that
//! announces its end. So once that event is applied, a [barrier](barrier::wait) shows that all rows are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_pipeline::{Blocker, Delivery};
use braid_runner::runner::Companion;
use tokio::sync::watch;
use tokio::time::sleep;

use super::health::Part;
use super::reload::Shards;
use super::{Runner, barrier};
use crate::change::reload_command;
use crate::context::Worker;
use crate::sinks::postgres::PostgresSink;
use crate::sinks::postgres::database::TableState;
use crate::stall::{Stall, one_line};

const INTERVAL: Duration = Duration::from_secs(1);
/// A reason to wait has 1,000 bytes.
const TABLES_NAMED_MAX: usize = 3;
const REASON_BYTES_MAX: usize = 190;
/// A source that has just been created needs some time for its first event.
const FIRST_TABLE_TIMEOUT: Duration = Duration::from_secs(20);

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
                    match self.trouble(runner, &states) {
                        Some(stall) => runner.health.stall(Part::Maintenance, &stall),
                        None => runner.health.clear(Part::Maintenance),
                    }
                    states.retain(|_, state| state.awaits_barrier());
                    awaiting.send_replace(states);
                }
                sleep(INTERVAL).await;
            }
        };
        tokio::join!(report, self.conclude_all(runner, due));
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

    fn trouble(&self, runner: &Runner, states: &BTreeMap<String, TableState>) -> Option<Stall> {
        let source = self.spec.copied_source().unwrap_or_default();
        if !self.worker.peers.has_source(source) {
            return Some(Stall(format!("source {source} does not exist, so the copy gets no changes")));
        }
        if states.is_empty() && runner.resource.updated.elapsed().is_ok_and(|age| age >= FIRST_TABLE_TIMEOUT) {
            let (blocker, command) = (Blocker::StoppedTables, reload_command(source, []));
            return Some(Stall(format!(
                "{blocker}: none has come from source {source}, which must run with --track. \
                 If it does, its snapshots have expired, or came before the delivery's start: `{command}`"
            )));
        }
        // Nobody can reload a table that the source no longer reads.
        let tracked = self.worker.peers.tracked_tables(source);
        let is_read = |name: &str| tracked.as_ref().is_none_or(|tracked| tracked.contains(name));
        let stopped = states.iter().filter_map(|(name, state)| Some((name, state.reason()?)));
        let stopped = Vec::from_iter(stopped.filter(|(name, _)| is_read(name)));
        let named = &stopped[..stopped.len().min(TABLES_NAMED_MAX)];
        let reasons = Vec::from_iter(
            named.iter().map(|(name, reason)| format!("{name}: {}", one_line(reason, REASON_BYTES_MAX))),
        );
        let has_more = stopped.len() > named.len();
        let more =
            if has_more { format!("; {} tables in all (see braid.tables)", stopped.len()) } else { String::new() };
        let needs_all = has_more || named.iter().any(|(name, _)| states[*name].has_missed_snapshot());
        let command = reload_command(source, named.iter().filter(|_| !needs_all).map(|(name, _)| (*name).clone()));
        (!stopped.is_empty())
            .then(|| Stall(format!("{}: {}{more}. Then run `{command}`", Blocker::StoppedTables, reasons.join("; "))))
    }
}
