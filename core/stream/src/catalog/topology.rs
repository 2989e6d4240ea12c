//! How the cluster grows, shrinks and heals: a section of the catalog, and the command that changes it.
//!
//! ```text
//!  AddGroup ─▶ takes shards ─▶ RetireGroup ─▶ its open shards leave; retention empties it ─▶ RemoveGroup
//! ```
//! Invariant: a retired group never gets a shard again, so a group that was once seen empty stays empty. The groups that the
//! cluster was founded with are never retired.
//!
//! Not here: when any of this happens (`balance.rs`, `healing.rs`).

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Mark, reachable};
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, HomeChange, Hop, Hops, Standing};
use crate::catalog_command::{CreateGroup, SetStanding};
use crate::ids::{GroupId, NodeId, ShardId, StreamId};
use crate::moves::Move;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Topology {
    /// The groups that were added to the running cluster, each with its first replicas.
    added: BTreeMap<GroupId, Vec<NodeId>>,
    retired: BTreeSet<GroupId>,
    /// Whether the balancer follows the load.
    automatic: bool,
    /// Whether an operator's rebalance still adds groups or spreads shards.
    spreading: bool,
    /// The moves of replicas in progress, beside the one that older feature levels know.
    pub(super) replica_moves: BTreeMap<GroupId, Move>,
    /// The nodes that are drained because they are dead.
    pub(super) evacuated: BTreeSet<NodeId>,
    maintenance_until_ms: u64,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TopologyChange {
    BeginShardMoves {
        stream: StreamId,
        hops: Hops,
    },
    /// The hop's target is the home of its shards.
    EndShardMoves {
        stream: StreamId,
        revision: u64,
        hop: Hop,
    },
    AddGroup(CreateGroup),
    RetireGroup(GroupId),
    /// The group was found to store nothing, after the catalog had stopped using it.
    RemoveGroup(GroupId),
    SetBalancer {
        automatic: bool,
    },
    SetSpreading {
        on: bool,
    },
    /// Drains dead nodes.
    Evacuate(BTreeSet<NodeId>),
    /// An evacuated node is back, and may have replicas again.
    Readmit(NodeId),
    /// No node is evacuated before this time, in milliseconds since the Unix epoch.
    SetMaintenance {
        until_ms: u64,
    },
    Homes(HomeChange),
}

/// Why a [`TopologyChange`] was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TopologyError {
    #[error("there is no data group {0}")]
    NoSuchGroup(GroupId),
    #[error("Raft group {0} is retired, and takes no shards or keyed state")]
    Retired(GroupId),
    #[error("Raft group {0} is still needed")]
    Needed(GroupId),
    #[error("other shards of the stream are moving: try again in a moment")]
    ShardsMoving,
    #[error("{} is in Raft group {group} by now", ShardId::name_of(*shard))]
    ShardElsewhere { shard: u32, group: GroupId },
    #[error("the keyed state is migrating: try again in a moment")]
    SlotsMoving,
}

impl Topology {
    /// For a cluster that is restored on other nodes. Its groups all have logs, so none needs first replicas.
    pub(super) fn restored(self) -> Topology {
        let added = self.added.into_keys().map(|group| (group, Vec::new())).collect();
        Topology { added, retired: self.retired, automatic: self.automatic, ..Topology::default() }
    }
}

impl Catalog {
    /// The replicas that start a group which was added to the running cluster. `None` for the other groups.
    pub fn first_replicas(&self, group: GroupId) -> Option<&[NodeId]> {
        self.topology.added.get(&group).map(Vec::as_slice)
    }

    /// Whether the group takes no more shards, and will be removed.
    pub fn is_retired(&self, group: GroupId) -> bool {
        self.topology.retired.contains(&group)
    }

    /// Whether there was such a data group. Its id is never used again.
    pub fn was_removed(&self, group: GroupId) -> bool {
        group != GroupId::CATALOG && group < self.next_group() && !self.groups().contains_key(&group)
    }

    /// The retired groups that no stream, slot or move uses. Only they know whether they still store sealed extents.
    pub fn unused_groups(&self) -> BTreeSet<GroupId> {
        if self.topology.retired.is_empty() {
            return BTreeSet::new();
        }
        let targets = self.shard_moves.values().flat_map(|moves| moves.hops.keys()).map(|hop| hop.to);
        let copied = self.replica_moves().map(|moving| moving.group);
        let used = self
            .streams()
            .flat_map(|stream| self.groups_of(stream))
            .chain(targets)
            .chain(copied)
            .chain(self.keyed_groups());
        &self.topology.retired - &used.collect()
    }

    /// Whether the balancer follows the load.
    pub fn balances_automatically(&self) -> bool {
        self.topology.automatic
    }

    /// Whether an operator's rebalance still adds groups or spreads shards.
    pub fn is_spreading(&self) -> bool {
        self.topology.spreading
    }

    /// The nodes that are drained because they are dead.
    pub fn evacuated(&self) -> &BTreeSet<NodeId> {
        &self.topology.evacuated
    }

    /// The end of the announced maintenance, in milliseconds since the Unix epoch.
    pub fn maintenance_until_ms(&self) -> u64 {
        self.topology.maintenance_until_ms
    }

    /// Whether shards and slots may move to the group.
    pub fn check_takes_shards(&self, group: GroupId) -> Result<(), TopologyError> {
        if !self.groups().contains_key(&group) {
            return Err(TopologyError::NoSuchGroup(group));
        }
        if self.is_retired(group) { Err(TopologyError::Retired(group)) } else { Ok(()) }
    }

    pub(super) fn change_topology(&mut self, change: &TopologyChange) -> Result<CatalogReply, CatalogError> {
        match *change {
            TopologyChange::BeginShardMoves { stream, ref hops } => self.begin_shard_moves(stream, hops)?,
            TopologyChange::EndShardMoves { stream, revision, hop } => self.end_shard_moves(stream, revision, hop),
            TopologyChange::AddGroup(ref create) => self.add_group(create)?,
            TopologyChange::RetireGroup(group) if self.topology.added.contains_key(&group) => {
                reachable!(Mark::GroupRetired);
                self.topology.retired.insert(group);
            }
            TopologyChange::RemoveGroup(group) if self.unused_groups().contains(&group) => self.remove_group(group),
            TopologyChange::RetireGroup(group) | TopologyChange::RemoveGroup(group) => {
                return Err(TopologyError::Needed(group).into());
            }
            TopologyChange::SetBalancer { automatic } => self.topology.automatic = automatic,
            TopologyChange::SetSpreading { on } => self.topology.spreading = on,
            TopologyChange::Evacuate(ref nodes) => self.evacuate(nodes)?,
            TopologyChange::Readmit(node) if self.topology.evacuated.contains(&node) => {
                self.set_standing(&SetStanding { node, standing: None })?;
            }
            TopologyChange::Readmit(_) => {}
            TopologyChange::SetMaintenance { until_ms } => self.topology.maintenance_until_ms = until_ms,
            TopologyChange::Homes(ref change) => self.change_homes(change)?,
        }
        Ok(CatalogReply::TopologyChanged)
    }

    fn add_group(&mut self, create: &CreateGroup) -> Result<(), CatalogError> {
        let is_new = create.group == self.next_group();
        self.create_group(create)?;
        if is_new {
            reachable!(Mark::GroupAdded);
            self.topology.added.insert(create.group, create.replicas.clone());
            self.replicas.rebalancing &= self.could_be_more_even();
        }
        Ok(())
    }

    fn remove_group(&mut self, group: GroupId) {
        reachable!(Mark::GroupRemoved);
        self.replicas.groups.remove(&group);
        self.replicas.moved.remove(&group);
        self.procedures.replicating.remove(&group);
        self.topology.added.remove(&group);
        self.topology.retired.remove(&group);
        self.replicas.rebalancing &= self.could_be_more_even();
    }

    fn evacuate(&mut self, nodes: &BTreeSet<NodeId>) -> Result<(), CatalogError> {
        nodes.iter().try_for_each(|node| self.moves_to_drain(*node).map(drop))?;
        for &node in nodes {
            // A node that an operator drains stays drained when it returns.
            if self.members.standing.insert(node, Standing::Draining).is_none() {
                reachable!(Mark::NodeEvacuated);
                self.topology.evacuated.insert(node);
            }
        }
        Ok(())
    }
}
