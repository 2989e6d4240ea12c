//! Lets a commit wait for the shards that have cut their batches at the same time, so that it takes them all.

use std::time::Duration;

use braid_env::time::{sleep, wall_ms};
use tokio::sync::RwLock;

use crate::sinks::{Leases, ShardProgress};
use crate::stall::Stall;

/// How long after the beginning of an interval a commit waits for other shards.
const WAIT_MS_MAX: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Gathering {
    /// With 0, nothing waits.
    pub interval_ms: u64,
    /// Locked for writing while a shard waits for the batches of the others.
    watching: RwLock<()>,
}

impl Gathering {
    pub fn new(interval_ms: u64) -> Gathering {
        Gathering { interval_ms, watching: RwLock::default() }
    }

    /// A batch that was cut by its size waits for no other.
    pub async fn wait(&self, leases: &dyn Leases) -> Result<(), Stall> {
        let is_early =
            || wall_ms().checked_rem(self.interval_ms).is_some_and(|ms| ms < WAIT_MS_MAX.min(self.interval_ms * 3 / 4));
        let is_writing =
            |shard: &ShardProgress| shard.progress.pending.as_ref().is_some_and(|pending| pending.decision.is_none());
        // One shard of each worker watches for all.
        let Ok(_watching) = self.watching.try_write() else {
            drop(self.watching.read().await);
            return Ok(());
        };
        while is_early() {
            sleep(POLL_INTERVAL).await;
            if !leases.read().await?.iter().any(is_writing) {
                break;
            }
        }
        Ok(())
    }
}
