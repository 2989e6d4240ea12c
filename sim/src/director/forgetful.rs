//! Disks that forget without an error: an older copy takes a disk's place, or a group's directory is gone.
//!
//! Invariant: only nodes of the unlucky zone forget, and only what they or others can know better. Such a node must
//! refuse to take part, and is replaced.

use std::path::Path;

use braid_node::Node;
use braid_stream::ids::{GroupId, NodeId};
use serde_json::Value;

use super::Director;
use super::disks::dir_of;
use crate::checkers::{Violation, kept};
use crate::fault::{Effect, Fault, Kind, Left};

/// What a node remembers of its earlier processes.
const PAST: &str = "/data/past.json";

/// How long after a copy was made it takes the disk's place, in milliseconds. Nodes count their age every ten seconds,
/// and others store every ten seconds what they have heard.
const COPY_AGE_MS: u64 = 32_000;

/// The refusal of an older copy.
const OLDER: &str = "older copy";

impl Director {
    /// Copies the disk of a node in the unlucky zone, and brings the copy back later.
    pub(super) fn copy_disk(&self, fault: &Fault) {
        let has_past = |n: u64| self.past_of(n).is_some();
        let unlucky = |n: u64| self.zone_of(n) == self.plan.unlucky_zone;
        let Some(number) = self.any_node(|n| unlucky(n) && has_past(n)) else { return };
        let copy = self.world.machines()[&number].disk.copy();
        let (age, for_ms) = (self.age_of(number), fault.for_ms);
        self.after(COPY_AGE_MS, move |d| {
            let is_known =
                d.alive().into_iter().any(|it| d.zone_of(it) != d.plan.unlucky_zone && d.heard(it, number) > age);
            if !is_known || !d.take_down(&[number], Effect::PowerLost, Left::Nothing, for_ms) {
                return;
            }
            d.tell(format!("an older copy takes the place of node {number}'s disk"));
            d.with_disk(number, |disk| disk.replace_by(copy));
            // The index was on the same disk.
            d.world.machines()[&number].index.lose();
            let mut state = d.state();
            state.kept.remove(&number);
            state.forgets(number);
            state.older.insert(number, false);
            // The copy may be from before the node had that log.
            state.lost.retain(|(node, _)| *node != number);
            drop(state);
            d.count(Kind::OlderCopy);
        });
    }

    /// Records that a node refuses its disk as an older copy.
    pub(super) fn note_refused_copy(&self, number: u64, why: &str) {
        if let Some(refused) = self.state().older.get_mut(&number) {
            *refused |= why.contains(OLDER);
        }
    }

    /// The older copies that take part as if nothing had happened.
    pub(super) fn accepted_copies(&self) -> Vec<Violation> {
        let state = self.state();
        let accepted = state.older.iter().filter(|(number, refused)| !**refused && !state.gone.contains(number));
        accepted.map(|(number, _)| kept::older_copy(*number)).collect()
    }

    /// Kills a node of the unlucky zone, and removes the directory of one of its replicas.
    pub(super) fn lose_directory(&self, fault: &Fault) -> bool {
        let unlucky = |n: u64| self.zone_of(n) == self.plan.unlucky_zone;
        let Some(number) = self.any_node(|n| unlucky(n) && self.world.node(n).is_some()) else { return false };
        let reached = self.past_of(number).and_then(|past| past["reached"].as_object().cloned()).unwrap_or_default();
        // The node can tell a loss only beyond the promises of an earlier replica.
        let promised = |group: &str| {
            let promise = self.world.machines()[&number].disk.durable(format!("/data/groups/{group}.left"))?;
            serde_json::from_slice::<Value>(&promise).ok()?["last"][1].as_u64()
        };
        let known = reached.iter().filter(|(group, index)| index.as_u64() > promised(group).or(Some(0)));
        let known = known.filter_map(|(group, _)| group.parse().ok()).map(GroupId);
        let groups: Vec<GroupId> = known.filter(|group| self.stores(number, *group)).collect();
        let Some(group) = self.state().rng.pick(&groups).copied() else { return false };
        if !self.take_down(&[number], Effect::Killed, Left::Everything, fault.for_ms) {
            return false;
        }
        self.tell(format!("node {number} loses the directory of group {group}"));
        self.with_disk(number, |disk| disk.lose_dir(dir_of(group)));
        if self.state().rng.chance(500) {
            // Then only the node's own notes show that there was a log.
            self.world.machines()[&number].index.lose();
        }
        let mut state = self.state();
        state.forgets(number);
        state.lost.insert((number, group));
        true
    }

    /// Reports replicas that were opened although their directory was lost.
    pub(super) fn check_lost(&self, number: u64, node: &Node) {
        let catalog = self.catalog_of(number);
        let has_left =
            |group| catalog.as_ref().is_some_and(|catalog| catalog.state(|c| c.has_left(NodeId(number), group)));
        let mut state = self.state();
        // A replica that is moved away before its rebuild may come back empty.
        state.lost.retain(|(owner, group)| *owner != number || !has_left(*group));
        let open: Vec<GroupId> = node.groups().all().into_iter().map(|replica| replica.id()).collect();
        for group in open.into_iter().filter(|group| state.lost.remove(&(number, *group))).collect::<Vec<_>>() {
            state.wrong.push(kept::begun_anew(number, group.0));
        }
    }

    /// What a node's disk says about its past.
    fn past_of(&self, number: u64) -> Option<Value> {
        let bytes = self.world.machines()[&number].disk.durable(Path::new(PAST))?;
        serde_json::from_slice(&bytes).ok()
    }

    fn age_of(&self, number: u64) -> u64 {
        let age = |past: Value| past["processes"].as_array()?.last()?["age"].as_u64();
        self.past_of(number).and_then(age).unwrap_or_default()
    }

    /// The age of node `other` that `number` remembers, even after a restart.
    fn heard(&self, number: u64, other: u64) -> u64 {
        self.past_of(number).and_then(|past| past["heard"][other.to_string()]["age"].as_u64()).unwrap_or_default()
    }
}
