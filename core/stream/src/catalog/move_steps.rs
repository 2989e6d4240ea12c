//! Decides when a group's leader begins, ends or abandons the move of a replica.
//!
//! A copy to a node that is drained, perhaps because it is dead, is abandoned. That takes no command of its own:
//!
//! ```text
//!  BeginMove 3→4 ─▶ node 4 is drained ─▶ BeginMove 4→3 ─▶ EndMove 4→3 ─▶ BeginMove 3→5
//! ```
//!
//! Invariant: a move ends only if its source has no vote, or has left the cluster. The source then deletes its replica.

use std::collections::BTreeSet;

use braid_probe::{Bug, planted};

use super::{Catalog, ProcedureStep, Standing};
use crate::CatalogCommand;
use crate::catalog_command::SetRebalancing;
use crate::ids::{GroupId, NodeId};
use crate::moves::{self, Move, Rooms};

impl Catalog {
    /// The command that the group's leader has to propose now, if any. `voters` is the group's committed membership.
    pub fn move_step(&self, group: GroupId, voters: &BTreeSet<NodeId>, rooms: &Rooms) -> Option<CatalogCommand> {
        let wanted = BTreeSet::from_iter(self.placement().remove(&group)?);
        let abandoned = wanted.difference(voters).copied().find(|node| self.abandons_copy(group, *node));
        if wanted != *voters && abandoned.is_none() {
            return None;
        }
        if wanted == *voters && self.replication_source(group).is_some() {
            return Some(CatalogCommand::AdvanceProcedure(ProcedureStep::EndReplication(group)));
        }
        if let Some(moving) = self.move_of(group) {
            let needs_source = voters.contains(&moving.from) && self.departure(moving.from).is_none();
            if needs_source {
                return Some(CatalogCommand::BeginMove(moving.reverse()));
            }
            return Some(CatalogCommand::EndMove(moving));
        }
        if group == GroupId::CATALOG && self.has_needless_rebalance() {
            return Some(CatalogCommand::SetRebalancing(SetRebalancing { on: false }));
        }
        let next = match abandoned {
            Some(node) => self.move_off(group, node, rooms),
            None => self.next_move_of(group, rooms),
        };
        next.map(CatalogCommand::BeginMove)
    }

    /// The nodes that could take the group's replica from the draining node `from`. Empty for any other node.
    pub fn drain_targets(&self, group: GroupId, from: NodeId) -> BTreeSet<NodeId> {
        if self.standing(from) != Some(Standing::Draining) {
            return BTreeSet::new();
        }
        let replicas = self.placement().remove(&group).unwrap_or_default();
        moves::takers(&self.places(), &replicas, from).collect()
    }

    /// A rebalance ends with its last move. If a replaced or drained node has evened the others out, there is no such move.
    fn has_needless_rebalance(&self) -> bool {
        self.is_rebalancing() && self.moving().is_none() && !self.could_be_more_even()
    }

    fn abandons_copy(&self, group: GroupId, target: NodeId) -> bool {
        !self.drain_targets(group, target).is_empty() && !planted(Bug::DeadTargetAwaited)
    }

    /// The cluster's next move, if it is this group's turn.
    fn next_move_of(&self, group: GroupId, rooms: &Rooms) -> Option<Move> {
        let next = self.next_move()?.ok().filter(|next| next.group == group)?;
        if self.standing(next.from) == Some(Standing::Draining) {
            self.move_off(group, next.from, rooms)
        } else {
            Some(next)
        }
    }

    /// The move to the best target. `None` while that node receives another replica.
    fn move_off(&self, group: GroupId, from: NodeId, rooms: &Rooms) -> Option<Move> {
        let loads = moves::loads(&self.places(), &self.placement());
        let rank = |node: &NodeId| (rooms.get(node).copied().unwrap_or_default(), loads[node], *node);
        let to = self.drain_targets(group, from).into_iter().min_by_key(rank)?;
        let next = Move { group, from, to };
        self.blocker(next).is_none().then_some(next)
    }
}
