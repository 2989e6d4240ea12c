//! Does what a service manager and an operator do: restarts nodes that gave up, and replaces nodes that can't start.
//!
//! Invariant: a node is replaced only in the unlucky zone, or when it refuses a replica for good; one node at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_client::Reason;
use braid_env::disk::sim::Survive;
use braid_env::time;
use braid_node::Node;
use braid_stream::ids::{GroupId, NodeId};

use super::links::Change;
use super::{Director, Replacing, Then};
use crate::checkers::{Violation, levels};
use crate::world::{Crash, STOPPED};

/// How often the watchman looks.
const WATCH: Duration = Duration::from_millis(400);

/// How long a node that gave up stays down before it is started again, as with a service manager.
const START_AGAIN: Duration = Duration::from_secs(1);

/// A node that refuses a replica is started this often before it is replaced.
const REFUSALS: u32 = 3;

/// How long nobody hears a node before it is lost, in milliseconds.
const LOST_MS: u64 = 5_000;

/// At most this many healthy nodes are replaced.
pub(super) const REPLACED_MAX: u64 = 2;

/// Errors that faults cause: EIO, ENOSPC, and a disk without power.
const ORDERED: [&str; 3] = ["Input/output error", "No space left on device", "power is off"];

/// Whether a fault caused this error.
fn is_ordered(why: &str) -> bool {
    ORDERED.iter().any(|error| why.contains(error))
}

impl Director {
    /// Nodes that must answer now: all that were not removed for good, except one that is taking another's place or
    /// waits to be replaced. Never empty.
    pub fn answering(&self) -> Vec<u64> {
        let mut nodes = self.alive();
        let (coming, refusing) = {
            let state = self.state();
            (state.replacing.map(|it| it.new), state.refusals.keys().copied().collect::<BTreeSet<u64>>())
        };
        let is_whole = |number: u64| {
            self.world.node(number).is_some_and(|node| {
                let groups = node.groups();
                groups.failures().is_empty() && !groups.all().is_empty()
            })
        };
        nodes.retain(|n| coming != Some(*n) && (!refusing.contains(n) || is_whole(*n)));
        if nodes.is_empty() { self.alive() } else { nodes }
    }

    /// Looks after the nodes as a service manager and an operator would. Never returns.
    pub async fn watch(self) {
        loop {
            time::sleep(WATCH).await;
            let now = self.world.executor.now();
            for number in self.alive() {
                let is_down = self.state().down.contains(&number);
                let (running, why) = {
                    let machines = self.world.machines();
                    (machines[&number].process.is_some(), machines[&number].gave_up.clone())
                };
                if !running && !is_down {
                    let since = *self.state().since_down.entry(number).or_insert(now);
                    if now >= since + START_AGAIN.as_nanos() as u64 {
                        self.state().since_down.remove(&number);
                        if let Some(why) = why.filter(|why| why != STOPPED) {
                            self.note_refused_copy(number, &why);
                            self.tell(format!("node {number} had given up: {why}"));
                            self.note_refusal(number, None, &why);
                        }
                        self.start(number);
                    }
                } else if running {
                    self.state().since_down.remove(&number);
                    self.look_at(number);
                }
            }
            let replace = self.alive().into_iter().find(|number| self.refuses_for_good(*number));
            if let Some(number) = replace {
                self.begin_replacing(Some(number), Then::Nothing);
            }
        }
    }

    /// Restarts a node that does not open a replica because of damage. All other replicas are the node's own to heal.
    fn look_at(&self, number: u64) {
        let Some(node) = self.world.node(number) else { return };
        let failures = node.groups().failures();
        self.note_terms(number, &node);
        self.note_level(&node);
        self.check_lost(number, &node);
        // A group that opens is no longer refused.
        if let Some(said) = self.state().refusals.get_mut(&number) {
            said.retain(|group, _| node.groups().replica(group.unwrap_or(GroupId::CATALOG)).is_none());
        }
        drop(node);
        for (group, failure) in failures {
            let why = format!("group {group}: {}", failure.why);
            if failure.is_passing() {
                self.note_ended(number, &why);
            } else if !self.refuses_for_good(number) {
                self.note_refusal(number, Some(group), &why);
                self.world.crash(number, Crash::Killed, Survive::Everything);
                return;
            }
        }
    }

    /// Records a replica that ended although no fault touched its node.
    fn note_ended(&self, number: u64, why: &str) {
        let mut state = self.state();
        let wrong = format!("node {number} has a replica that ended, and nothing was done to it: {why}");
        let wrong = Violation::new("running", wrong);
        if !state.is_tampered(number) && !is_ordered(why) && !state.wrong.contains(&wrong) {
            state.wrong.push(wrong);
        }
    }

    /// Whether the node is damaged and has refused often enough. A node on which only reads fail is started again until
    /// they succeed: replacing it could lose data that only it has.
    fn refuses_for_good(&self, number: u64) -> bool {
        let state = self.state();
        let often = state.refusals.get(&number).is_some_and(|said| said.values().any(|times| *times >= REFUSALS));
        often && state.damaged.contains_key(&number)
    }

    /// Records who leads each group, and in which term.
    fn note_terms(&self, number: u64, node: &Node) {
        let now = self.world.executor.now();
        for replica in node.groups().all() {
            let (status, group) = (replica.status().replica, replica.id().0);
            let mut state = self.state();
            let life = state.life_of(number, &replica);
            if status.leader == Some(NodeId(number)) {
                let wrong = state.terms.leads(now, number, group, status.term.0);
                state.wrong.extend(wrong);
            }
            let committed = status.committed.map_or(0, |index| index.0);
            let wrong = state.terms.committed(now, number, life, group, committed);
            state.wrong.extend(wrong);
        }
    }

    /// Checks the feature level in the node's catalog against the installed versions.
    fn note_level(&self, node: &Node) {
        let Some(catalog) = node.groups().catalog().filter(|_| self.plan.topology.upgraded) else { return };
        let (in_force, places) = catalog.state(|c| (c.level(), c.places()));
        for number in self.alive().into_iter().filter(|number| places.contains_key(&NodeId(*number))) {
            let wrong = levels::check(number, self.world.installed(number), in_force);
            let mut state = self.state();
            let news = wrong.filter(|it| !state.wrong.contains(it));
            state.wrong.extend(news);
        }
    }

    fn note_refusal(&self, number: u64, group: Option<GroupId>, why: &str) {
        self.tell(format!("node {number} refuses: {why}"));
        if is_ordered(why) {
            return; // a fault caused this error, and it will pass
        }
        // What the node has repaired excuses nothing any more.
        let is_damaged = self.is_still_damaged(number);
        let mut state = self.state();
        let times = state.refusals.entry(number).or_default().entry(group).or_default();
        *times += 1;
        let often = *times == REFUSALS;
        if often && !is_damaged && !state.misread.contains(&number) {
            let wrong =
                format!("node {number} refuses to start three times, and nothing durable on it is damaged: {why}");
            state.wrong.push(Violation::new("start-up", wrong));
        }
    }

    /// Removes a node of the unlucky zone (or `which`) for ever. A node with an empty disk and a new id takes its
    /// place.
    pub(super) fn begin_replacing(&self, which: Option<u64>, then: Then) -> bool {
        if which.is_none() && self.state().replaced >= REPLACED_MAX {
            return false;
        }
        let victims = self.of_zone(self.plan.unlucky_zone);
        let victim = which.or_else(|| self.state().rng.pick(&victims).copied());
        victim.is_some_and(|old| self.replace_by(old, None, then))
    }

    /// Removes `old` for ever. `new` takes its place: an existing node, or else one with an empty disk and a new id.
    pub(super) fn replace_by(&self, old: u64, new: Option<u64>, then: Then) -> bool {
        let by = new.unwrap_or_else(|| self.world.machines().keys().max().expect("there are nodes") + 1);
        {
            let mut state = self.state();
            // Not before every group has its first membership on a majority: a group with it on only one disk would be
            // lost with that disk.
            if state.terms.begun() <= self.plan.topology.groups as usize || state.replacing.is_some() {
                return false;
            }
            // A lost node stays a voter until its successor has caught up, so a fault may choose it again. The cluster would
            // refuse that replacement for ever, and no other could begin.
            if !state.gone.insert(old) {
                return false;
            }
            state.replacing = Some(Replacing { old, new: by, then });
            state.replaced += 1;
            state.down.remove(&old);
            state.refusals.remove(&old);
        }
        self.tell(format!("node {old} is lost for ever; node {by} takes its place"));
        self.world.crash(old, Crash::PowerLost, Survive::Nothing);
        if new.is_none() {
            self.world.add_successor(old, by);
            self.prepare_disk(by);
            self.mend_links();
            self.start(by);
        }
        true
    }

    /// Whether some node's catalog lists it.
    fn is_registered(&self, number: u64) -> bool {
        let knows = |it: u64| Some(self.catalog_of(it)?.state(|c| c.nodes().contains_key(&NodeId(number))));
        self.alive().into_iter().any(|it| knows(it) == Some(true))
    }

    /// Asks the cluster to give a lost node's replicas to its successor, until that is done. Never returns.
    pub async fn replace(self, connect: impl AsyncFn(Vec<String>) -> Option<braid_client::Client>) {
        loop {
            time::sleep(WATCH).await;
            let Some(Replacing { old, new, then }) = self.state().replacing else { continue };
            let unheard_ms = match then {
                Then::LostToo => LOST_MS,
                Then::Unheard => self.plan.duration_ms,
                Then::Nothing | Then::Leads => 0,
            };
            if unheard_ms > 0 && !self.state().over && self.is_registered(new) {
                self.change_links(&self.around(&[new], 1), Change::Cut, unheard_ms);
            }
            let endpoints = self.world.endpoints_of(&self.alive());
            let Some(client) = connect(endpoints).await else { continue };
            match client.replace_node(NodeId(old), NodeId(new), false).await {
                Ok(()) => {
                    self.tell(format!("node {new} replaces node {old}"));
                    self.state().replacing = None;
                    self.go_on(new, then);
                }
                Err(e) => {
                    self.tell(format!("node {new} does not replace node {old} yet: {e}"));
                    // If an operator drains the successor meanwhile, the cluster refuses the replacement (seed
                    // 310000623).
                    if e.reason() == Some(Reason::InvalidArgument) {
                        let _ = client.cancel_drain(NodeId(new)).await;
                    }
                }
            }
        }
    }
}
