//! The end of a small world: an operator's chores, the background jobs, a restart, and reads of what the jobs have moved.
//!
//! The swarm has no such phase, because its wrong clocks and corrupt disks leave open what is due.

use std::ops::Range;
use std::time::Duration;

use braid_env::time;
use braid_probe::Mark;
use braid_stream::{GroupId, NodeId};

use super::{LIVENESS, Run};
use crate::checkers::Violation;
use crate::checkers::cleanup::Chores;
use crate::director::bucket::{choose_objects, spoil_object};
use crate::inspect;
use crate::plan::{Ending, Feature};
use crate::rng::Rng;
use crate::workload::{self, Chore};

/// Above the nodes' reserve, but so close to it that records must leave early.
const SHORT_DISK_BYTES: u64 = (1 << 30) + (128 << 20);

/// An upload waits for a segment's worth of records, and for the end of their segment. Their size is an estimate.
const BACKLOG_SEGMENTS: u64 = 4;

/// The period of the jobs that upload, evict and delete objects.
const TIERING_ROUND: Duration = Duration::from_secs(1);

/// A round of healing waits a second for the nodes' reports, and then commits its decision.
const HEALING_ROUND_MAX: Duration = Duration::from_secs(2);

/// The violations of the first step that has any. Later steps would only add their consequences.
pub(super) type Checked = Result<(), Vec<Violation>>;

pub(super) fn require_none(violations: Vec<Violation>) -> Checked {
    if violations.is_empty() { Ok(()) } else { Err(violations) }
}

pub(super) fn require(holds: bool, checker: &'static str, otherwise: String) -> Checked {
    if holds { Ok(()) } else { Err(vec![Violation::new(checker, otherwise)]) }
}

impl Run {
    /// Call it when all operations have finished.
    pub(super) async fn clean_up(&self) -> Checked {
        let mut rng = Rng::of(self.plan.seed, "aftermath");
        let has = |feature| self.plan.features.contains(&feature);
        // A replica that dies or moves could take the only intact copy with it.
        if self.has_all_founders() && rng.chance(300) {
            self.erase_and_verify(&mut rng).await;
        }
        if self.plan.topology.evicts_late {
            self.evict_now(&mut rng).await?;
        }
        if has(Feature::ReplicaMoves) {
            self.drain(&mut rng).await?;
        }
        let chores = self.tidy_nodes(&mut rng).await;
        self.await_jobs(&chores).await?;
        let samples = self.sample(rng.u64()).await;
        if self.plan.topology.tiered {
            self.try_sweep(rng.u64()).await?;
            self.await_jobs(&chores).await?;
        } else if rng.chance(300) {
            self.cycle_power().await?;
            self.await_jobs(&chores).await?;
        }
        self.seek(rng.u64(), samples).await;
        Ok(())
    }

    /// Whether the three founders are alive, and are the only nodes.
    pub(super) fn has_all_founders(&self) -> bool {
        self.plan.ending == Ending::Healed && self.plan.topology.nodes() == 3
    }

    /// Erases records on the replicas of one or two zones. The inspection of the logs later shows whether they are back.
    async fn erase_and_verify(&self, rng: &mut Rng) {
        let group = GroupId(rng.within(1..=u64::from(self.plan.topology.groups)) as u32);
        let first = rng.below(10) as usize;
        let appends = first..first + rng.within(1..=10) as usize;
        self.erase(group, appends, rng).await;
        self.do_chore(Chore::Verify(group)).await;
    }

    pub(super) async fn erase(&self, group: GroupId, appends: Range<usize>, rng: &mut Rng) {
        let mut nodes = self.director.alive();
        for _ in 0..rng.within(1..=2) {
            nodes.swap_remove(rng.below(nodes.len() as u64) as usize);
        }
        self.heard.excuse(Mark::ReplicasAgree);
        self.director.erase(&nodes, group, appends).await;
    }

    /// Spoils an object whose records are still in the logs, and then lets all records leave them.
    async fn evict_now(&self, rng: &mut Rng) -> Checked {
        require_none(inspect::kept_local(&self.world, &self.director.alive()))?;
        require_none(inspect::oversized(&self.world, &self.director.alive(), self.plan.topology.segment_bytes))?;
        let backlog_bytes = BACKLOG_SEGMENTS * self.plan.topology.segment_bytes;
        require_none(inspect::uploaded(&self.world, &self.director.alive(), backlog_bytes).await)?;
        // A replica that moves would leave the short disk, and would build a true index.
        let has_fixed_replicas = self.plan.topology.nodes() == 3;
        if has_fixed_replicas && rng.chance(500) {
            self.try_witnesses().await?;
            self.do_chore(Chore::EndLocalRetention).await;
            return Ok(());
        }
        for key in choose_objects(&self.world.bucket, 1, rng) {
            spoil_object(&self.world.bucket, &key, rng);
        }
        // A leader trusts what it has read for a sixth of this time.
        time::sleep(Duration::from_millis(self.plan.topology.trim_every_ms)).await;
        if has_fixed_replicas && rng.chance(500) {
            let node = *rng.pick(&self.director.alive()).expect("some nodes are alive");
            let disk = self.world.machines()[&node].disk.clone();
            disk.set_capacity(Some(SHORT_DISK_BYTES));
            require_none(inspect::evicted(&self.world, &self.director.alive()).await)?;
            disk.set_capacity(None);
        }
        self.do_chore(Chore::EndLocalRetention).await;
        Ok(())
    }

    /// Empties a node, which may be without power meanwhile.
    async fn drain(&self, rng: &mut Rng) -> Checked {
        let alive = self.director.alive();
        let Some(&node) = rng.pick(&inspect::drainable(&self.world, &alive)) else { return Ok(()) };
        self.do_chore(Chore::Drain { node, members: alive.clone() }).await;
        let away = Vec::from_iter(rng.chance(400).then_some(node));
        self.director.power_off(&away);
        require_none(inspect::drained(&self.world, &alive, NodeId(node)).await)?;
        self.director.power_on(&away);
        if !away.is_empty() && rng.chance(500) {
            // It then starts with replicas that its own catalog no longer gives it.
            require_none(inspect::drained(&self.world, &away, NodeId(node)).await)?;
            self.director.power_off(&away);
            self.director.power_on(&away);
        }
        require_none(inspect::restarted(&self.world, &away).await)?;
        if !away.is_empty() {
            // A round that began before the restart may still evacuate the node, and a rebalance would then pass it over.
            time::sleep(HEALING_ROUND_MAX).await;
        }
        self.await_jobs(&Chores::default()).await
    }

    /// Removes the dead nodes, and spreads the replicas over the others.
    async fn tidy_nodes(&self, rng: &mut Rng) -> Chores {
        let has = |feature| self.plan.features.contains(&feature);
        let mut chores = Chores::default();
        if has(Feature::Healing) {
            chores.removed = inspect::removable(&self.world, &self.director.alive());
            self.do_chore(Chore::Remove(self.nodes_to_remove())).await;
        }
        if has(Feature::ReplicaMoves) || has(Feature::Healing) && rng.chance(300) {
            chores.rebalanced = Some(inspect::data_groups(&self.world, &self.director.alive()));
            self.do_chore(Chore::Rebalance(self.director.alive())).await;
        }
        chores
    }

    /// The dead nodes, and by mistake those that are alone in their zone.
    fn nodes_to_remove(&self) -> Vec<u64> {
        let alive = self.director.alive();
        let mut nodes = self.world.nodes();
        let is_alone = |node: &u64| self.plan.topology.zones[self.world.machines()[node].zone] == 1;
        nodes.retain(|node| !alive.contains(node) || is_alone(node));
        nodes
    }

    /// All nodes lose their power. They come back with only what is durable, and with empty caches.
    pub(super) async fn cycle_power(&self) -> Checked {
        let alive = self.director.alive();
        self.director.power_off(&alive);
        time::sleep(Duration::from_millis(100)).await;
        self.director.power_on(&alive);
        require_none(inspect::restarted(&self.world, &alive).await)
    }

    /// Restarts all nodes without their record indexes.
    pub(super) async fn rebuild_indexes(&self) -> Checked {
        let alive = self.director.alive();
        self.director.power_off(&alive);
        alive.iter().for_each(|node| self.world.machines()[node].index.lose());
        self.cycle_power().await
    }

    /// All readable records. `None` if they can't be read, which the run reports.
    pub(super) async fn read_all(&self) -> Option<Vec<workload::Found>> {
        let read = |recorder, answering| async move { workload::read_all(&recorder, &answering, LIVENESS).await };
        self.as_client(read).await.flatten()
    }

    /// Gives the trim and each job of tiered storage time to run twice. For trials in which these must not act.
    pub(super) async fn await_two_rounds(&self) {
        time::sleep(self.two_rounds()).await;
    }

    pub(super) fn two_rounds(&self) -> Duration {
        Duration::from_millis(self.plan.topology.trim_every_ms).max(TIERING_ROUND) * 5 / 2
    }

    pub(super) async fn await_jobs(&self, chores: &Chores) -> Checked {
        require_none(inspect::cleanup(&self.world, &self.director, &self.plan.topology, chores).await)
    }

    pub(super) async fn do_chore(&self, chore: Chore) {
        self.as_client(move |recorder, answering| async move {
            workload::do_chore(&recorder, &answering, chore, LIVENESS).await
        })
        .await;
    }

    async fn sample(&self, seed: u64) -> Vec<workload::Sample> {
        let read =
            move |recorder, answering| async move { workload::sample(&recorder, &answering, seed, LIVENESS).await };
        self.as_client(read).await.unwrap_or_default()
    }

    async fn seek(&self, seed: u64, samples: Vec<workload::Sample>) {
        self.as_client(move |recorder, answering| async move {
            workload::seek(&recorder, &answering, seed, LIVENESS, &samples).await
        })
        .await;
    }
}
