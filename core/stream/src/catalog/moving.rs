//! The moves of replicas between nodes: nodes that are drained and removed, and the moves in progress.
//!
//! ```text
//!  drain, rebalance ─▶ next move (`moves.rs`) ─▶ BeginMove ─▶ learner ─▶ voter, old replica out ─▶ EndMove ─▶ next …
//! ```
//!
//! Invariant: a group moves one replica at a time, and a node receives one. Below level 10, the whole cluster moves one.
//! A group's list of replicas is the desired
//! state: the group's leader changes the membership to match it and then proposes EndMove. Only after that may the old
//! node delete its replica. If a group's list ever changed, an empty replica never starts the group anew.
//!
//! Not here: which move is next (`moves.rs`), when it begins and ends (`move_steps.rs`), and how a membership changes.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogReply, GroupError, NodeError};
use crate::catalog_command::{NameVoters, SetRebalancing, SetStanding};
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::moves::{self, Move, Moves, NoPlace, Place, Placement};

/// A node's standing, if it is not an ordinary member.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// Its replicas move to other nodes, and it gets no new ones.
    Draining,
    /// It was removed for good. Its id is never reused.
    Removed,
}

impl Catalog {
    /// A node's standing. `None` for an ordinary member.
    pub fn standing(&self, node: NodeId) -> Option<Standing> {
        self.members.standing.get(&node).copied()
    }

    /// The catalog's own voters. Empty until the first leader has named them.
    pub fn voters(&self) -> &[NodeId] {
        &self.replicas.voters
    }

    /// One of the moves in progress.
    pub fn moving(&self) -> Option<Move> {
        self.replica_moves().next()
    }

    /// The moves in progress.
    pub fn replica_moves(&self) -> impl Iterator<Item = Move> {
        self.replicas.moving.into_iter().chain(self.topology.replica_moves.values().copied())
    }

    /// The group's move in progress.
    pub fn move_of(&self, group: GroupId) -> Option<Move> {
        self.replica_moves().find(|moving| moving.group == group)
    }

    /// The move that has to end before `next` can begin.
    pub(super) fn blocker(&self, next: Move) -> Option<Move> {
        let is_serial = self.level() < Level::EXTENTS;
        self.replica_moves().find(|moving| is_serial || moving.group == next.group || moving.to == next.to)
    }

    fn clear_move(&mut self, group: GroupId) {
        self.replicas.moving.take_if(|moving| moving.group == group);
        self.topology.replica_moves.remove(&group);
    }

    /// Whether replicas are being balanced among the nodes.
    pub fn is_rebalancing(&self) -> bool {
        self.replicas.rebalancing
    }

    /// Whether a replica of the group ever moved. An empty replica then gets its state from the others.
    pub fn was_moved(&self, group: GroupId) -> bool {
        self.replicas.moved.contains(&group)
    }

    /// Whether `node` has no replica of the data group, and no move of the group is in progress.
    pub fn has_left(&self, node: NodeId, group: GroupId) -> bool {
        let elsewhere = self.replicas.groups.get(&group).is_some_and(|replicas| !replicas.contains(&node));
        elsewhere && self.move_of(group).is_none() || self.was_removed(group)
    }

    /// The nodes that may lead the data group: those with a replica and, during a move, the node that the replica
    /// leaves.
    pub fn may_lead(&self, group: GroupId) -> BTreeSet<NodeId> {
        let replicas = self.replicas.groups.get(&group).into_iter().flatten().copied();
        let moving = self.move_of(group).filter(|_| !planted(Bug::SourceReplicaNotAsked));
        replicas.chain(moving.map(|it| it.from)).collect()
    }

    /// The nodes in the cluster: neither replaced nor removed.
    pub fn places(&self) -> BTreeMap<NodeId, Place> {
        let present = self.members.nodes.iter().filter(|(id, _)| self.is_present(**id));
        let place = |(id, node): (&NodeId, &super::Node)| {
            (*id, Place { zone: node.zone.clone(), emptied: self.standing(*id) == Some(Standing::Draining) })
        };
        present.map(place).collect()
    }

    /// Each group's replicas, including the catalog's voters.
    pub fn placement(&self) -> Placement {
        let mut placement = self.replicas.groups.clone();
        if !self.replicas.voters.is_empty() {
            placement.insert(GroupId::CATALOG, self.replicas.voters.clone());
        }
        placement
    }

    /// The groups with a replica on a node, including the catalog if the node votes there.
    pub fn groups_on(&self, node: NodeId) -> BTreeSet<GroupId> {
        let placement = self.placement();
        placement.into_iter().filter(|(_, replicas)| replicas.contains(&node)).map(|(group, _)| group).collect()
    }

    /// The next move to begin. [`Catalog::move_step`] may choose a target with more free space.
    pub fn next_move(&self) -> Option<Result<Move, NoPlace>> {
        let (places, placement) = (self.places(), self.placement());
        let is_free = |next: Move| self.blocker(next).is_none();
        match moves::next_free_to_empty(&places, &placement, is_free) {
            Some(Ok(next)) => Some(Ok(next)),
            stuck => {
                // New groups come first, because they even the nodes out without a copy.
                let evens = self.replicas.rebalancing && !crate::balance::lacks_groups(self);
                let even = evens.then(|| moves::next_free_to_even(&places, &placement, is_free)).flatten();
                even.map(Ok).or(stuck.filter(|_| self.moving().is_none()))
            }
        }
    }

    /// All planned moves, as things stand now. With `even`, this includes the moves of a rebalancing.
    pub fn planned_moves(&self, even: bool) -> Moves {
        moves::plan(&self.places(), &self.placement(), even || self.replicas.rebalancing)
    }

    /// As [`Catalog::moves_to_drain`], but it also fails if another draining node's replica without a place hides one of `node`.
    /// `apply` keeps the weaker rule, which older versions have, so a node checks this before it proposes a drain.
    pub fn check_drain(&self, node: NodeId) -> Result<Vec<Move>, NodeError> {
        let planned = self.moves_to_drain(node)?;
        let mut placement = self.placement();
        for next in &planned {
            placement.entry(next.group).and_modify(|replicas| *replicas = next.carry_out(replicas));
        }
        match placement.iter().find(|(_, replicas)| replicas.contains(&node)) {
            Some((&group, replicas)) => Err(NodeError::NoPlace(moves::no_place(&self.places(), group, replicas, node))),
            None => Ok(planned),
        }
    }

    /// The moves that draining `node` would take, if nothing else moves. An error if the first replica without a place is its own.
    pub fn moves_to_drain(&self, node: NodeId) -> Result<Vec<Move>, NodeError> {
        self.present(node)?;
        let mut places = self.places();
        places.entry(node).and_modify(|place| place.emptied = true);
        let planned = moves::plan(&places, &self.placement(), false);
        match planned.stuck.filter(|stuck| stuck.from == node) {
            Some(stuck) => Err(NodeError::NoPlace(stuck)),
            None => Ok(planned.moves),
        }
    }

    /// The replicas that `to` would get if it took the place of `from`, which is lost.
    ///
    /// # Errors
    /// `from` has left the cluster already, or `to` can't take its place. `ReplaceNode` alone would accept a node that was
    /// removed, so ask this first.
    pub fn moves_to_replace(&self, from: NodeId, to: NodeId) -> Result<Vec<Move>, NodeError> {
        self.present(from)?;
        self.may_replace(from, to)?;
        Ok(self.groups_on(from).into_iter().map(|group| Move { group, from, to }).collect())
    }

    /// Why a node that was a member is none any more.
    pub fn departure(&self, node: NodeId) -> Option<NodeError> {
        self.present(node).err().filter(|why| !matches!(why, NodeError::Unknown { .. }))
    }

    pub(super) fn name_voters(&mut self, command: &NameVoters) -> Result<CatalogReply, NodeError> {
        if self.replicas.voters.is_empty() {
            for &node in &command.voters {
                self.present(node)?;
            }
            self.replicas.voters = command.voters.clone();
            self.replicas.voters.sort_unstable();
        }
        Ok(CatalogReply::VotersNamed)
    }

    pub(super) fn set_standing(&mut self, command: &SetStanding) -> Result<CatalogReply, NodeError> {
        let SetStanding { node, standing } = *command;
        if self.standing(node) == Some(Standing::Removed) && standing == Some(Standing::Removed) {
            return Ok(CatalogReply::NodePut);
        }
        self.present(node)?;
        match standing {
            None => {
                self.members.standing.remove(&node);
            }
            Some(Standing::Draining) => {
                self.moves_to_drain(node)?;
                self.members.standing.insert(node, Standing::Draining);
            }
            Some(Standing::Removed) => {
                let groups = self.groups_on(node);
                let moving = self.replica_moves().filter(|it| it.from == node || it.to == node).map(|it| it.group);
                let groups: Vec<GroupId> = groups.into_iter().chain(moving).collect();
                if !groups.is_empty() {
                    return Err(NodeError::StillNeeded { node, groups });
                }
                self.members.standing.insert(node, Standing::Removed);
            }
        }
        self.topology.evacuated.remove(&node);
        Ok(CatalogReply::NodePut)
    }

    pub(super) fn set_rebalancing(&mut self, command: &SetRebalancing) -> CatalogReply {
        self.replicas.rebalancing = command.on && self.could_be_more_even();
        CatalogReply::RebalancingSet
    }

    pub(super) fn begin_move(&mut self, it: Move) -> Result<CatalogReply, GroupError> {
        let begun = CatalogReply::MoveBegun { group: it.group };
        if self.move_of(it.group) == Some(it) {
            return Ok(begun);
        }
        if let Some(moving) = self.blocker(it).filter(|_| self.move_of(it.group) != Some(it.reverse())) {
            return Err(GroupError::Moving(moving));
        }
        let replicas = match it.group {
            GroupId::CATALOG => &self.replicas.voters,
            group => self.replicas.groups.get(&group).ok_or(GroupError::NoSuchGroup { group })?,
        };
        let is_only_copy = self.replication_source(it.group) == Some(it.from);
        if !replicas.contains(&it.from) || replicas.contains(&it.to) || is_only_copy {
            return Err(GroupError::NotPossible(it));
        }
        let after = it.carry_out(replicas);
        self.check_replicas(&after)?;
        match it.group {
            GroupId::CATALOG => self.replicas.voters = after,
            group => drop(self.replicas.groups.insert(group, after)),
        }
        self.replicas.moved.insert(it.group);
        self.clear_move(it.group);
        if self.replicas.moving.is_none() {
            self.replicas.moving = Some(it);
        } else {
            self.topology.replica_moves.insert(it.group, it);
        }
        Ok(begun)
    }

    pub(super) fn end_move(&mut self, it: Move) -> Result<CatalogReply, GroupError> {
        match if self.level() < Level::EXTENTS { self.moving() } else { self.move_of(it.group) } {
            Some(moving) if moving == it => self.clear_move(it.group),
            Some(moving) => return Err(GroupError::Moving(moving)),
            // A repeated command.
            None => {}
        }
        self.replicas.rebalancing &= self.could_be_more_even();
        Ok(CatalogReply::MoveEnded { group: it.group })
    }

    /// Updates moves and voters when `to` replaces `from`.
    pub(super) fn take_over_moves(&mut self, from: NodeId, to: NodeId) {
        for voter in self.replicas.voters.iter_mut().filter(|voter| **voter == from) {
            *voter = to;
        }
        self.replicas.voters.sort_unstable();
        let moves = self.replicas.moving.iter_mut().chain(self.topology.replica_moves.values_mut());
        for moving in moves.filter(|moving| moving.to == from) {
            moving.to = to;
        }
        // A replica that was moving from `to` to `from` has arrived.
        self.replicas.moving = self.replicas.moving.filter(|it| it.from != it.to || planted(Bug::MoveToItself));
        self.topology.replica_moves.retain(|_, moving| moving.from != moving.to);
        self.topology.evacuated.remove(&from);
        self.members.standing.remove(&from);
    }

    pub(super) fn could_be_more_even(&self) -> bool {
        moves::next_to_even(&self.places(), &self.placement()).is_some()
    }

    fn is_present(&self, node: NodeId) -> bool {
        let left = self.members.replaced.contains_key(&node) || self.standing(node) == Some(Standing::Removed);
        self.members.nodes.contains_key(&node) && !left
    }

    fn present(&self, node: NodeId) -> Result<(), NodeError> {
        match (self.members.nodes.contains_key(&node), self.members.replaced.get(&node), self.standing(node)) {
            (false, ..) => Err(NodeError::Unknown { node }),
            (_, Some(&by), _) => Err(NodeError::AlreadyReplaced { node, by }),
            (.., Some(Standing::Removed)) => Err(NodeError::Removed { node }),
            _ => Ok(()),
        }
    }
}
