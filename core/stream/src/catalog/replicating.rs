//! Turns a cluster that keeps one copy of each group into one that keeps three.
//!
//! ```text
//!  BeginReplication ─▶ in each group: two learners ─▶ they catch up ─▶ one change to three voters ─▶ EndReplication
//! ```
//! Invariant: until `EndReplication`, the node with a group's only complete copy stays among its replicas. No group ever has two
//! voters, which would stop if either node failed.
//!
//! Not here: how a membership changes. The groups' leaders do that, as for a move.

use std::collections::{BTreeMap, BTreeSet};

use super::{Catalog, Violation};
use crate::ids::{GroupId, NodeId};
use crate::moves::{self, Move, Placement};

/// The number of replicas in a replicated cluster.
const REPLICAS: u8 = 3;

/// Why a cluster can't be replicated now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplicationError {
    #[error("three replicas need nodes in three zones, and those that are not drained are in {}: add nodes first", .0.join(" and "))]
    TooFewZones(Vec<String>),
    #[error("a replica is moving ({0}): try again when it has arrived")]
    Moving(Move),
    #[error("the cluster's nodes or Raft groups have just changed: try again")]
    Outdated,
}

impl Catalog {
    /// Whether each group has three replicas, or is getting them.
    pub fn is_replicated(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.settings.replicas == REPLICAS)
    }

    /// The node with the group's only complete copy, while the group gets its other replicas.
    pub fn replication_source(&self, group: GroupId) -> Option<NodeId> {
        self.procedures.replicating.get(&group).copied()
    }

    /// The new replicas of the groups that don't have three voters yet. Each is copied `from` a node that keeps its own.
    pub fn replica_copies(&self) -> Vec<Move> {
        let placement = self.placement();
        let mut copies = Vec::new();
        for (&group, &from) in &self.procedures.replicating {
            let targets = placement[&group].iter().filter(|node| **node != from);
            copies.extend(targets.map(|&to| Move { group, from, to }));
        }
        copies
    }

    /// Each group's replicas once the cluster is replicated: its present one, and the least loaded nodes of two other zones.
    pub fn plan_replication(&self) -> Result<Placement, ReplicationError> {
        let places = self.places();
        let mut placement = self.placement();
        let mut loads = moves::loads(&places, &placement);
        let staying: BTreeMap<_, _> = places.iter().filter(|(_, place)| !place.emptied).collect();
        let zones: BTreeSet<String> = staying.values().map(|place| place.zone.to_string()).collect();
        if zones.len() < usize::from(REPLICAS) {
            return Err(ReplicationError::TooFewZones(zones.into_iter().collect()));
        }
        for (group, replicas) in &mut placement {
            while replicas.len() < usize::from(REPLICAS) {
                let taken: BTreeSet<_> = replicas.iter().map(|node| &self.nodes()[node].zone).collect();
                let free = staying.iter().filter(|(_, place)| !taken.contains(&place.zone)).map(|(node, _)| **node);
                let target = free.min_by_key(|node| (loads[node], *node)).expect("two replicas leave a zone free");
                loads.entry(target).and_modify(|load| *load += u32::from(*group != GroupId::CATALOG));
                replicas.push(target);
            }
            replicas.sort_unstable();
        }
        Ok(placement)
    }

    /// The proposer has checked the groups and nodes of `placement`. So the command is refused if the plan is another by now: a
    /// group that was added since may have no log yet, and nobody would start it.
    pub(super) fn begin_replication(&mut self, placement: &Placement) -> Result<(), ReplicationError> {
        if self.is_replicated() {
            return Ok(());
        }
        if let Some(moving) = self.moving() {
            return Err(ReplicationError::Moving(moving));
        }
        if self.voters().len() != 1 || self.plan_replication()? != *placement {
            return Err(ReplicationError::Outdated);
        }
        self.procedures.replicating = self.placement().into_iter().map(|(group, old)| (group, old[0])).collect();
        // The new replicas are empty, and must not start their groups anew.
        self.replicas.moved.extend(placement.keys());
        self.replicas.groups = placement.clone();
        self.replicas.voters = self.replicas.groups.remove(&GroupId::CATALOG).expect("the catalog has a voter");
        self.replicas.rebalancing &= self.could_be_more_even();
        self.members.cluster.as_mut().expect("apply asks first").settings.replicas = REPLICAS;
        Ok(())
    }

    pub(super) fn check_replication(&self, found: &mut Vec<Violation>) {
        for (&group, &node) in &self.procedures.replicating {
            if !self.groups_on(node).contains(&group) {
                found.push(Violation::NodeMismatch { node });
            }
        }
    }
}
