//! Nodes go down and come back, one by one or all at once.
//!
//! Invariant: when a node is back, its logs have every entry that was durable when it went down (`kept`), unless its
//! disk was damaged.

use braid_env::disk::sim::Survive;
use braid_stream::Level;
use braid_stream::ids::{GroupId, NodeId};

use super::Director;
use crate::checkers::kept;
use crate::executor::Pid;
use crate::fault::{Effect, Left};
use crate::plan::Stop;
use crate::story::Teller;
use crate::world::Crash;

impl Director {
    pub(super) fn take_down(&self, numbers: &[u64], effect: Effect, left: Left, for_ms: u64) -> bool {
        let mut any = false;
        for &number in numbers {
            if self.state().gone.contains(&number) {
                continue;
            }
            let (how, survive) = match effect {
                Effect::PowerLost => (Crash::PowerLost, left.survive()),
                Effect::Killed => (Crash::Killed, Survive::Everything),
                Effect::Paused => {
                    any |= self.pause(number, for_ms);
                    continue;
                }
                Effect::Death => {
                    // Not now: the code at a mark may hold the catalog's lock.
                    self.after(0, move |d| _ = d.kill_for_good(left));
                    return true;
                }
                Effect::HandsOver => {
                    // Not now: the code at a mark may hold a lock that looking at groups needs.
                    self.after(0, move |d| d.hand_over_from(number));
                    any = true;
                    continue;
                }
            };
            any = true;
            self.note_kept(number);
            self.world.crash(number, how, survive);
            self.state().down.insert(number);
            // The delay makes nodes come back one after the other.
            let spread = self.state().rng.below(for_ms.clamp(20, 1_000));
            self.after(for_ms + spread, move |d| d.bring_back(number));
        }
        any
    }

    /// A node of the unlucky zone dies, and nobody replaces it. `left` decides whether its machine still refuses connections.
    pub(super) fn kill_for_good(&self, left: Left) -> bool {
        // A cluster needs all its initial members to form.
        if self.state().terms.begun() <= self.plan.topology.groups as usize {
            return false;
        }
        let is_unlucky = |number: u64| self.zone_of(number) == self.plan.unlucky_zone;
        // The death of an idle node leaves nothing to repair.
        let in_use = self.any_node(|number| is_unlucky(number) && self.has_placed_replica(number));
        let Some(number) = in_use.or_else(|| self.any_node(is_unlucky)) else { return false };
        self.tell(format!("node {number} dies for good"));
        self.state().gone.insert(number);
        let how = if left == Left::Nothing { Crash::PowerLost } else { Crash::Killed };
        self.world.crash(number, how, left.survive());
        true
    }

    /// Whether some node's catalog places a replica on this one.
    fn has_placed_replica(&self, number: u64) -> bool {
        let mut catalogs = self.alive().into_iter().filter_map(|node| self.catalog_of(node));
        catalogs.any(|catalog| catalog.state(|c| !c.groups_on(NodeId(number)).is_empty()))
    }

    /// Stops a node gracefully. The watchman starts it again.
    pub(super) fn restart(&self, number: u64) -> bool {
        self.world.stop(number);
        true
    }

    fn bring_back(&self, number: u64) {
        {
            let mut state = self.state();
            state.down.remove(&number);
            if state.gone.contains(&number) {
                return;
            }
        }
        self.start(number);
    }

    pub(super) fn start(&self, number: u64) {
        if let Some(pid) = self.world.start(number) {
            self.story.name(pid, Teller::Node(number));
            self.tell(format!("node {number} starts"));
            self.forget_kept(number);
        }
    }

    /// An operator installs another version, or the same one, and restarts the node. Returns false if the node is down.
    /// The node is killed, not asked to stop: while stopping, it would still report its old version.
    pub fn restart_as(&self, number: u64, version: Level, for_ms: u64) -> bool {
        if self.state().over || self.world.node(number).is_none() {
            return false;
        }
        self.tell(format!("an operator restarts node {number} as the version that knows feature level {version}"));
        self.world.install(number, version);
        self.take_down(&[number], Effect::Killed, Left::Everything, for_ms)
    }

    /// Starts every node.
    pub fn start_all(&self) {
        for number in self.world.nodes() {
            self.start(number);
        }
    }

    /// The nodes that `stop` means.
    pub fn nodes_to_stop(&self, stop: Stop) -> Vec<u64> {
        match stop {
            Stop::Node(nth) => vec![self.nth(nth)],
            Stop::Zone(zone) => self.of_zone(zone),
        }
    }

    /// Whether bytes were damaged on a node that is neither in `nodes` nor lost.
    pub fn are_others_damaged(&self, nodes: &[u64]) -> bool {
        let state = self.state();
        state.damaged.keys().any(|it| !nodes.contains(it) && !state.gone.contains(it))
    }

    /// Cuts the nodes' power after the faults are over. They stay down until [`Director::power_on`].
    pub fn power_off(&self, nodes: &[u64]) {
        for &number in nodes {
            self.tell(format!("node {number} is switched off"));
            self.state().down.insert(number);
            self.world.crash(number, Crash::PowerLost, Survive::Nothing);
        }
    }

    pub fn power_on(&self, nodes: &[u64]) {
        nodes.iter().for_each(|number| self.bring_back(*number));
    }

    /// Kills these nodes for good.
    pub fn stop_for_good(&self, nodes: &[u64]) {
        self.tell(format!("nodes {nodes:?} are stopped for good, which is said to be safe"));
        for &number in nodes {
            self.state().gone.insert(number);
            self.world.crash(number, Crash::Killed, Survive::Everything);
        }
    }

    /// Ends every fault. The nodes of the zone `dead` never come back.
    pub fn heal(&self, dead: Option<usize>) {
        self.tell(format!("healed, but for zone {dead:?}"));
        if let Some(zone) = dead {
            for number in self.of_zone(zone) {
                self.world.crash(number, Crash::PowerLost, Survive::Nothing);
                self.state().gone.insert(number);
            }
        }
        {
            let mut state = self.state();
            state.over = true;
            state.down.clear();
            state.links.clear();
        }
        for number in self.world.nodes() {
            self.with_disk(number, |disk| {
                disk.set_stuck(false);
                disk.set_slowness(1);
                disk.set_capacity(None);
                disk.forget_ordered();
            });
            let pid = self.world.machines()[&number].process.as_ref().map(|p| p.pid);
            if let Some(pid) = pid {
                self.world.executor.drift(pid, 0);
                self.world.executor.pause(pid, false);
                self.world.executor.slow_down(pid, None);
            }
        }
        self.mend_links();
        for number in self.alive() {
            self.start(number);
        }
    }

    /// Records how far each of the node's logs is durable, as the node goes down.
    fn note_kept(&self, number: u64) {
        let Some(node) = self.world.node(number) else { return };
        // Not now: the code at a mark may hold a lock that looking at logs needs. Nothing runs on the node any more.
        self.after(0, move |d| {
            let replicas = node.groups().all().into_iter();
            let reach = replicas.filter_map(|it| Some((it.id().0, it.log().durable_index()?.0))).collect();
            d.state().kept.insert(number, reach);
        });
    }

    /// Drops the records of logs that the node no longer stores. A replica that was moved away may be deleted, and
    /// start anew later.
    pub(super) fn forget_kept(&self, number: u64) {
        let stored = |group: u32| self.stores(number, GroupId(group));
        if let Some(reach) = self.state().kept.get_mut(&number) {
            reach.retain(|group, _| stored(*group));
        }
    }

    /// The running process opened the log of `group`. The log ends with `last`.
    pub fn on_opened(&self, pid: Pid, group: u32, last: Option<u64>) {
        let Teller::Node(number) = self.story.teller(pid) else { return };
        let mut state = self.state();
        let Some(kept) = state.kept.get_mut(&number).and_then(|reach| reach.remove(&group)) else { return };
        if !state.damaged.contains_key(&number) {
            let wrong = kept::check(number, group, kept, last);
            state.wrong.extend(wrong);
        }
    }

    /// The running process has a checkpoint of `group` up to entry `last`. `is_durable`: its log holds all these
    /// entries durably.
    pub fn on_checkpointed(&self, pid: Pid, group: u32, last: u64, is_durable: bool) {
        let Teller::Node(number) = self.story.teller(pid) else { return };
        let wrong = kept::check_checkpoint(number, group, last, is_durable);
        self.state().wrong.extend(wrong);
    }
}
