//! Once faults are over, every operation finishes, also if nodes stay dead.
//!
//! Runs at the end of a run. Only a copy to a dead node may wait for an operator: if nobody has drained that node, or if
//! its zone has no other.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::StreamStatus;
use braid_stream::{Catalog, GroupId, Level, NodeId};

use super::Violation;

pub const NAME: &str = "operations";
pub const PROMISE: &str = "after the faults, every move, migration, evacuation and change of a stream finishes";

/// The cluster at one moment.
pub struct ClusterFacts {
    pub catalog: Catalog,
    /// The nodes that are not dead for good.
    pub alive: BTreeSet<NodeId>,
    /// The voters of each group that has a leader.
    pub voters: BTreeMap<GroupId, Vec<NodeId>>,
    /// Whether the nodes have `replace_after`.
    pub heals: bool,
}

/// Reports the operations that are not finished, although they could be.
pub fn unfinished(facts: &ClusterFacts) -> Vec<Violation> {
    let operations = [data_operations(&facts.catalog), facts.replica_moves(), facts.evacuations()].concat();
    operations.into_iter().map(|what| Violation::new(NAME, format!("{what} does not finish"))).collect()
}

fn data_operations(catalog: &Catalog) -> Vec<String> {
    let mut operations = Vec::new();
    for stream in catalog.streams().filter(|stream| stream.status != StreamStatus::Active) {
        operations.push(format!("the change of stream {}, which is {:?},", stream.name, stream.status));
    }
    for (stream, moves) in catalog.shard_moves() {
        operations.push(format!("the move of stream {}'s shards {:?}", stream.0, moves.hops));
    }
    for stream in catalog.forgetting().keys() {
        operations.push(format!("the removal of stream {}'s expired shards", stream.0));
    }
    for migration in catalog.migrations().values() {
        operations.push(format!("the migration from group {} to group {}", migration.hop.from, migration.hop.to));
    }
    operations
}

impl ClusterFacts {
    fn replica_moves(&self) -> Vec<String> {
        let mut excused = self.catalog.placement();
        excused.retain(|group, replicas| replicas.iter().any(|node| self.needs_operator(*group, *node)));
        let next = self.catalog.next_move().and_then(Result::ok);
        let due = self.catalog.replica_moves().chain(next).filter(|due| !excused.contains_key(&due.group));
        let mut operations: Vec<String> = due.map(|due| format!("the move of {due}")).collect();
        // A move that waits for an operator may hold up those that have not begun.
        if excused.is_empty() {
            for (node, place) in self.catalog.places() {
                if place.emptied && self.has_live_spare(node) && !self.catalog.groups_on(node).is_empty() {
                    operations.push(format!("the drain of node {node}"));
                }
            }
        }
        operations
    }

    fn needs_operator(&self, group: GroupId, node: NodeId) -> bool {
        let votes = self.voters.get(&group).is_some_and(|voters| voters.contains(&node));
        let can_be_abandoned = self.catalog.standing(node).is_some() && self.has_live_spare(node);
        !self.alive.contains(&node) && !votes && !can_be_abandoned
    }

    fn evacuations(&self) -> Vec<String> {
        let mut dead = self.catalog.places();
        dead.retain(|node, place| !place.emptied && !self.alive.contains(node));
        let zones: BTreeSet<_> = dead.values().map(|place| &place.zone).collect();
        if !self.heals || self.catalog.level() < Level::EXTENTS || zones.len() > 1 {
            return Vec::new();
        }
        let due = dead.keys().filter(|node| self.has_live_spare(**node));
        due.map(|node| format!("the evacuation of the dead node {node}")).collect()
    }

    /// Whether the zone of a dead or drained node has a live node that takes replicas.
    fn has_live_spare(&self, node: NodeId) -> bool {
        let zone = &self.catalog.nodes()[&node].zone;
        self.catalog
            .places()
            .iter()
            .any(|(spare, place)| place.zone == *zone && !place.emptied && self.alive.contains(spare))
    }
}
