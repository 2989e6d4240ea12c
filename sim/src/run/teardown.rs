//! The last phase of a small world: it uses each feature once more, lets the older records expire, and then all.
//!
//! The history lacks its records, so it follows the last recorded read.

use std::time::Duration;

use braid_env::time;
use braid_stream::tier::manifest::Listing;

use super::aftermath::{Checked, require_none};
use super::{LIVENESS, Run};
use crate::checkers::cleanup::Chores;
use crate::director::bucket::spoil_object;
use crate::inspect;
use crate::plan::Feature;
use crate::rng::Rng;
use crate::workload::{self, Chore};

/// Longer than any run.
const LONG_RETENTION: Duration = Duration::from_secs(3_600);

/// Besides two periods of the trim, a new retention may take this long: to reach the groups, and for a change of their leaders.
const TRIM_DELAY: Duration = Duration::from_secs(3);

impl Run {
    pub(super) async fn tear_down(&self) -> Checked {
        let mut rng = Rng::of(self.plan.seed, "teardown");
        if self.plan.features.contains(&Feature::Compaction) && !self.plan.topology.tiered {
            self.try_compaction(&mut rng).await?;
        }
        self.try_features().await?;
        if self.plan.topology.tiered || rng.chance(500) {
            self.expire_older_records(&mut rng).await?;
            if self.plan.topology.tiered && rng.chance(500) {
                self.count_objects().await;
                self.lose_object(rng.u64()).await?;
            }
        }
        let last = if rng.chance(500) { Chore::SetRetention(self.shortest_retention()) } else { Chore::DeleteStreams };
        self.do_chore(last).await;
        self.await_removals().await
    }

    /// Most records of some full segments end, after a round of compaction has found nothing to free there.
    async fn try_compaction(&self, rng: &mut Rng) -> Checked {
        self.do_chore(Chore::Interleave).await;
        time::sleep(Duration::from_millis(self.plan.topology.trim_every_ms).max(self.shortest_retention())).await;
        self.do_chore(Chore::EndLargerStream(rng.chance(500).then(|| self.shortest_retention()))).await;
        self.await_jobs(&Chores::default()).await?;
        require_none(inspect::logs(&self.world, &self.director.alive()).await)
    }

    async fn try_features(&self) -> Checked {
        let workload = &self.plan.workload;
        let has = |feature| self.plan.features.contains(&feature);
        // If faults kept the cluster from forming in time, no client has created the stream.
        let Some(stream) = workload.streams.first().map(|stream| &stream.name) else { return Ok(()) };
        if !inspect::has_stream(&self.world, &self.director.alive(), stream) {
            return Ok(());
        }
        // Then an object or a sealed extent has both old and young records.
        if has(Feature::ShardMoves) || has(Feature::Tiering) {
            self.do_chore(Chore::Put(stream.clone())).await;
        }
        if has(Feature::ShardMoves) {
            self.do_chore(Chore::MoveShard(stream.clone())).await;
        }
        if has(Feature::Migrations) {
            self.do_chore(Chore::Migrate).await;
        }
        // A crowd may have used up the room for producers.
        if workload.crowds.is_empty() && (has(Feature::Fencing) || !workload.importers.is_empty()) {
            self.do_chore(Chore::Produce(stream.clone())).await;
        }
        if has(Feature::Fencing) || has(Feature::Migrations) {
            self.do_chore(Chore::Consume(stream.clone())).await;
        }
        let heals = self.plan.topology.replace_after_ms.is_some();
        require_none(inspect::operations(&self.world, &self.director.alive(), heals).await)
    }

    /// Shortens the retention until the older records are trimmed. The others then stay, so the jobs must free what lies between them.
    async fn expire_older_records(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let age_ms = self.world.executor.now() / 1_000_000 - rng.below(self.plan.duration_ms);
        let retention = Duration::from_millis(age_ms).max(self.shortest_retention());
        self.do_chore(Chore::SetRetention(retention)).await;
        let bound = 2 * Duration::from_millis(self.plan.topology.trim_every_ms) + TRIM_DELAY;
        require_none(inspect::trimmed(&self.world, &alive, &self.heard, retention, bound).await)?;
        self.do_chore(Chore::SetRetention(LONG_RETENTION)).await;
        self.await_removals().await?;
        require_none(inspect::logs(&self.world, &alive).await)
    }

    async fn count_objects(&self) {
        let mut objects = self.world.bucket.objects();
        objects.retain(|key, content| !key.ends_with("/marker") && Listing::decode(content).is_err());
        let bytes = objects.values().map(|content| content.len() as u64).sum();
        self.do_chore(Chore::CountObjects { objects: objects.len() as u64, bytes }).await;
    }

    /// The object store loses the only copy of some records, and gets it back.
    async fn lose_object(&self, seed: u64) -> Checked {
        let read = |recorder, answering| async move { workload::read_all(&recorder, &answering, LIVENESS).await };
        let Some(expected) = self.as_client(read).await.flatten() else { return Ok(()) };
        let Some((key, content)) = spoil_object(&self.world.bucket, seed) else { return Ok(()) };
        self.cycle_power().await?;
        let lost = key.clone();
        let read = |recorder, answering| async move {
            workload::read_despite_loss(&recorder, &answering, LIVENESS, &lost, &expected).await
        };
        self.as_client(read).await;
        self.world.bucket.set(&key, Some(content));
        require_none(inspect::bucket(&self.world, &self.director.alive()).await)
    }

    async fn await_removals(&self) -> Checked {
        self.await_jobs(&Chores::default()).await?;
        if self.plan.topology.tiered {
            require_none(inspect::bucket(&self.world, &self.director.alive()).await)?;
        }
        Ok(())
    }

    fn shortest_retention(&self) -> Duration {
        Duration::from_millis(self.plan.topology.retention_floor_ms)
    }
}
