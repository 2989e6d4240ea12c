//! The end of a small world: an operator's chores, the background jobs, reads of what these have moved, and the removal of all records.
//!
//! The swarm has no such phase, because its wrong clocks and corrupt disks leave open what is due.

use std::time::Duration;

use braid_env::time;

use super::{LIVENESS, Run};
use crate::checkers::Violation;
use crate::checkers::cleanup::Chores;
use crate::director::bucket::spoil_object;
use crate::inspect;
use crate::plan::Feature;
use crate::rng::Rng;
use crate::workload::{self, Chore};

impl Run {
    /// Call it when all operations have finished.
    pub(super) async fn clean_up(&self) -> Vec<Violation> {
        let mut rng = Rng::of(self.plan.seed, "aftermath");
        let mut chores = Chores::default();
        if self.plan.topology.evicts_late {
            spoil_object(&self.world.bucket, rng.u64());
            // A leader trusts what it has read for a sixth of this time.
            time::sleep(Duration::from_millis(self.plan.topology.trim_every_ms)).await;
            self.do_chore(Chore::EndLocalRetention).await;
        }
        // Only the worlds with deaths have this setting.
        if self.plan.topology.replace_after_ms.is_some() {
            chores.removed = inspect::removable(&self.world, &self.director.alive());
            self.do_chore(Chore::Remove(self.nodes_to_remove())).await;
        }
        if self.plan.features.contains(&Feature::Healing) && rng.chance(500) {
            chores.rebalanced = Some(inspect::data_groups(&self.world, &self.director.alive()));
            self.do_chore(Chore::Rebalance(self.director.alive())).await;
        }
        let undone = inspect::cleanup(&self.world, &self.director, &self.plan.topology, &chores).await;
        self.seek(rng.u64()).await;
        undone
    }

    /// Uses each of the world's features once more. Call it after the last recorded read: the history lacks these records.
    async fn try_features(&self) -> Vec<Violation> {
        let workload = &self.plan.workload;
        let has = |feature| self.plan.features.contains(&feature);
        // If faults kept the cluster from forming in time, no client has created the stream.
        let Some(stream) = workload.streams.first().map(|stream| &stream.name) else { return Vec::new() };
        if !inspect::has_stream(&self.world, &self.director.alive(), stream) {
            return Vec::new();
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
        inspect::operations(&self.world, &self.director.alive(), self.plan.topology.replace_after_ms.is_some()).await
    }

    /// Call it last. It lets the older records expire, and then all, wherever the run has moved them.
    pub(super) async fn tear_down(&self) -> Vec<Violation> {
        let mut rng = Rng::of(self.plan.seed, "teardown");
        let shortest = Duration::from_millis(self.plan.topology.retention_floor_ms);
        let mut wrong = self.try_features().await;
        if wrong.is_empty() && rng.chance(500) {
            let age_ms = self.world.executor.now() / 1_000_000 - rng.below(self.plan.duration_ms);
            wrong.extend(self.await_chore(Chore::SetRetention(Duration::from_millis(age_ms).max(shortest))).await);
            wrong.extend(inspect::logs(&self.world, &self.director.alive()).await);
        }
        if wrong.is_empty() {
            let last = if rng.chance(500) { Chore::SetRetention(shortest) } else { Chore::DeleteStreams };
            wrong.extend(self.await_chore(last).await);
        }
        if wrong.is_empty() && self.plan.topology.tiered {
            wrong.extend(inspect::bucket(&self.world, &self.director.alive()).await);
        }
        wrong
    }

    async fn await_chore(&self, chore: Chore) -> Vec<Violation> {
        self.do_chore(chore).await;
        inspect::cleanup(&self.world, &self.director, &self.plan.topology, &Chores::default()).await
    }

    /// The dead nodes, and by mistake those of the other zones, which have replicas.
    fn nodes_to_remove(&self) -> Vec<u64> {
        let alive = self.director.alive();
        let mut nodes = self.world.nodes();
        nodes.retain(|node| !alive.contains(node) || self.world.machines()[node].zone != self.plan.unlucky_zone);
        nodes
    }

    async fn do_chore(&self, chore: Chore) {
        let recorder = self.recorder.clone();
        let answering = self.answering();
        let _ = self
            .clients
            .spawn(|| async move { workload::do_chore(&recorder, &answering, chore, LIVENESS).await })
            .await;
    }

    async fn seek(&self, seed: u64) {
        let recorder = self.recorder.clone();
        let answering = self.answering();
        let _ = self.clients.spawn(|| async move { workload::seek(&recorder, &answering, seed, LIVENESS).await }).await;
    }
}
