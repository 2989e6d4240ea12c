//! The part of the cleanup checker for nodes: those that return are readmitted, and an operator's removals and rebalances take effect.

use std::collections::BTreeMap;

use braid_stream::{GroupId, NodeId};

use super::ClusterFacts;

/// What the operator has asked for after the faults.
#[derive(Clone, Default)]
pub struct Chores {
    /// The dead nodes without replicas, whose removal the cluster must accept.
    pub removed: Vec<NodeId>,
    /// The data groups at the time of a rebalance, if there was one.
    pub rebalanced: Option<Vec<GroupId>>,
}

impl ClusterFacts {
    pub(super) fn check_nodes(&self) -> Result<(), String> {
        if let Some(node) = self.catalog.evacuated().intersection(&self.alive).next() {
            return Err(format!("node {node} has returned, and is not readmitted"));
        }
        if let Some(node) = self.catalog.places().into_keys().find(|node| self.chores.removed.contains(node)) {
            return Err(format!("node {node} was removed, and is still a member"));
        }
        if self.are_all_alive() {
            return self.check_rebalanced();
        }
        Ok(())
    }

    /// With three zones, a replica can only move within its zone.
    fn check_rebalanced(&self) -> Result<(), String> {
        if self.catalog.is_rebalancing() || self.catalog.moving().is_some() {
            return Err("the moves of replicas don't end".to_owned());
        }
        let Some(rebalanced) = &self.chores.rebalanced else { return Ok(()) };
        let mut by_zone = BTreeMap::<_, Vec<usize>>::new();
        for (node, place) in self.catalog.places().into_iter().filter(|(_, place)| !place.emptied) {
            let data_groups = self.catalog.groups_on(node).into_iter().filter(|group| *group != GroupId::CATALOG);
            by_zone.entry(place.zone).or_default().push(data_groups.count());
        }
        // The balancer may remove an unused group after the rebalance, and takes a replica from one node of each zone.
        let tolerance = 1 + rebalanced.iter().filter(|group| self.catalog.was_removed(**group)).count();
        let is_even =
            |loads: &Vec<usize>| loads.iter().all(|load| loads.iter().all(|other| load.abs_diff(*other) <= tolerance));
        if !by_zone.values().all(is_even) {
            return Err(format!("after a rebalance, the zones' nodes have {by_zone:?} replicas"));
        }
        Ok(())
    }

    pub(super) fn are_all_alive(&self) -> bool {
        self.catalog.places().keys().all(|node| self.alive.contains(node))
    }
}
