//! The part of the cleanup checker for nodes: those that return are readmitted, and an operator's removals and rebalances take effect.

use braid_stream::{GroupId, NodeId};

use super::ClusterFacts;
use crate::checkers::effects::nodes::{imbalance, loads_by_zone};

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

    fn check_rebalanced(&self) -> Result<(), String> {
        if self.catalog.is_rebalancing() || self.catalog.moving().is_some() {
            return Err("the moves of replicas don't end".to_owned());
        }
        let Some(rebalanced) = &self.chores.rebalanced else { return Ok(()) };
        // The balancer may remove an unused group after the rebalance, and takes a replica from one node of each zone.
        // It may have added that group while the request for the rebalance was still being retried.
        let first_added = rebalanced.iter().map(|group| group.0 + 1).max().unwrap_or(1);
        let added = (first_added..self.catalog.next_group().0).map(GroupId);
        let groups = rebalanced.iter().copied().chain(added);
        let tolerance = 1 + groups.filter(|group| self.catalog.was_removed(*group)).count();
        if imbalance(&self.catalog) > tolerance {
            return Err(format!(
                "after a rebalance, the zones' nodes have {:?} replicas",
                loads_by_zone(&self.catalog)
            ));
        }
        Ok(())
    }

    pub(super) fn are_all_alive(&self) -> bool {
        self.catalog.places().keys().all(|node| self.alive.contains(node))
    }
}
