//! The periodic work on a table: notices lost commits, also of idle shards, merges files, and cleans up.
//!
//! The worker with the first leased shard does it. That only saves work: each step is safe beside another worker's.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_env::time::{Instant, sleep};
use tracing::warn;

use super::catalog::Table;
use super::compaction::Compactor;
use super::{IcebergSink, ShardProgress};
use crate::runner::health::Part;
use crate::runner::{Companion, Runner};
use crate::stall::Stall;

pub struct Maintenance {
    sink: Arc<IcebergSink>,
    compactor: Compactor,
    next_cleanup: Instant,
}

#[async_trait]
impl Companion for IcebergSink {
    async fn run(&self, runner: &Runner) {
        let mut maintenance = self.maintenance();
        loop {
            sleep(pause(self.gathering.interval_ms)).await;
            match maintenance.run().await {
                Ok(()) => runner.health.clear(Part::Maintenance),
                Err(stall) => runner.health.stall(Part::Maintenance, &stall),
            }
        }
    }
}

impl IcebergSink {
    pub(super) fn maintenance(&self) -> Maintenance {
        let sink = self.this.upgrade().expect("the caller has the sink");
        Maintenance { compactor: Compactor::new(sink.clone()), sink, next_cleanup: Instant::now() }
    }
}

impl Maintenance {
    pub async fn run(&mut self) -> Result<(), Stall> {
        let shards = self.sink.leases.read().await?;
        if !is_maintainer(&shards) {
            return Ok(());
        }
        let Some(table) = self.sink.load_checked(&shards).await? else { return Ok(()) };
        self.maintain(&table).await
    }

    pub async fn maintain(&mut self, table: &Table) -> Result<(), Stall> {
        let compacted =
            self.compactor.run(table).await.map_err(|stall| Stall(format!("can't merge small files: {stall}")));
        if Instant::now() < self.next_cleanup {
            return compacted;
        }
        for property in table.unusable_directories() {
            let location = table.metadata.location();
            warn!(
                "{property} of {location} is not within the delivery's URL, so new files go to the default directory"
            );
        }
        if table.metadata.properties().get("gc.enabled").is_none_or(|value| value.eq_ignore_ascii_case("true")) {
            self.sink.expire_snapshots().await?;
            self.sink.delete_orphans(table).await?;
        }
        // It reads all manifests, so it is rare.
        self.next_cleanup = Instant::now() + Duration::from_millis(self.sink.keep_snapshots_ms / 4);
        compacted
    }
}

/// A few intervals, so that most commits are appends.
pub fn pause(interval_ms: u64) -> Duration {
    Duration::from_millis((3 * interval_ms).clamp(1_000, 60_000))
}

pub fn is_maintainer(shards: &[ShardProgress]) -> bool {
    shards.iter().find_map(|shard| shard.is_held_here) == Some(true)
}
