//! The periodic work on a table: notices lost commits, also of idle shards, merges files, and cleans up.
//!
//! The worker with the first leased shard does it. That only saves work: each step is safe beside another worker's.

use std::time::Duration;

use async_trait::async_trait;
use braid_env::time::{Instant, sleep};

use super::IcebergSink;
use super::compaction::Compactor;
use crate::runner::health::Part;
use crate::runner::{Companion, Runner};
use crate::stall::Stall;

pub struct Maintenance<'a> {
    sink: &'a IcebergSink,
    compactor: Compactor<'a>,
    next_cleanup: Instant,
}

#[async_trait]
impl Companion for IcebergSink {
    async fn run(&self, runner: &Runner) {
        let mut maintenance = self.maintenance();
        loop {
            sleep(maintenance.pause()).await;
            match maintenance.run().await {
                Ok(()) => runner.health.clear(Part::Maintenance),
                Err(stall) => runner.health.stall(Part::Maintenance, &stall),
            }
        }
    }
}

impl IcebergSink {
    pub(super) fn maintenance(&self) -> Maintenance<'_> {
        Maintenance { sink: self, compactor: Compactor::new(self), next_cleanup: Instant::now() }
    }
}

impl Maintenance<'_> {
    /// A few intervals, so that most commits are appends.
    pub fn pause(&self) -> Duration {
        Duration::from_millis((3 * self.sink.interval_ms).clamp(1_000, 60_000))
    }

    pub async fn run(&mut self) -> Result<(), Stall> {
        let (sink, shards) = (self.sink, self.sink.leases.read().await?);
        if shards.iter().find_map(|shard| shard.is_held_here) != Some(true) {
            return Ok(());
        }
        let Some(table) = sink.load_checked(&shards).await? else { return Ok(()) };
        let compacted =
            self.compactor.run(&table).await.map_err(|stall| Stall(format!("can't merge small files: {stall}")));
        let may_delete =
            table.metadata.properties().get("gc.enabled").is_none_or(|value| value.eq_ignore_ascii_case("true"));
        if may_delete && Instant::now() >= self.next_cleanup {
            sink.expire_snapshots().await?;
            sink.delete_orphans(&table).await?;
            // It reads all manifests, so it is rare.
            self.next_cleanup = Instant::now() + Duration::from_millis(sink.keep_snapshots_ms / 4);
        }
        compacted
    }
}
