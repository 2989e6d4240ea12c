//! The replicas of each group: a section of the catalog.
//!
//! Invariant: a group has as many replicas as the cluster's settings require, each in its own zone. Group ids are never
//! reused.
//!
//! Not here: how a replica moves to another node (`moving.rs`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::moving::Standing;
use super::{Catalog, CatalogReply, GroupError};
use crate::catalog_command::CreateGroup;
use crate::ids::{GroupId, NodeId};
use crate::limits::GROUPS_MAX;
use crate::moves::Move;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Replicas {
    /// The data groups, without the catalog's own group 0.
    pub(super) groups: BTreeMap<GroupId, Vec<NodeId>>,
    pub(super) next_group: u32,
    /// The voters of the catalog itself. Empty until its first leader has named them.
    pub(super) voters: Vec<NodeId>,
    /// Groups with a replica that has moved since they were created.
    pub(super) moved: BTreeSet<GroupId>,
    /// The replica move in progress.
    pub(super) moving: Option<Move>,
    /// Whether replicas are being balanced among the nodes.
    pub(super) rebalancing: bool,
}

impl Default for Replicas {
    fn default() -> Replicas {
        Replicas {
            groups: BTreeMap::new(),
            next_group: GroupId::CATALOG.0 + 1,
            voters: Vec::new(),
            moved: BTreeSet::new(),
            moving: None,
            rebalancing: false,
        }
    }
}

impl Catalog {
    /// Each data group's replicas.
    pub fn groups(&self) -> &BTreeMap<GroupId, Vec<NodeId>> {
        &self.replicas.groups
    }

    /// The id that the next `CreateGroup` must have.
    pub fn next_group(&self) -> GroupId {
        GroupId(self.replicas.next_group)
    }

    pub(super) fn create_group(&mut self, command: &CreateGroup) -> Result<CatalogReply, GroupError> {
        let group = command.group;
        let created = CatalogReply::GroupCreated { group };
        match self.replicas.groups.get(&group) {
            Some(replicas) if *replicas == command.replicas => return Ok(created),
            _ if group != self.next_group() => {
                return Err(GroupError::Id { given: group, next: self.next_group() });
            }
            _ if self.replicas.groups.len() >= GROUPS_MAX => return Err(GroupError::TooMany),
            _ => {}
        }
        let wanted = usize::from(self.settings().replicas);
        if command.replicas.len() != wanted {
            return Err(GroupError::Replicas { given: command.replicas.len(), wanted });
        }
        self.check_replicas(&command.replicas)?;
        self.replicas.groups.insert(group, command.replicas.clone());
        self.replicas.next_group += 1;
        Ok(created)
    }

    /// Whether these nodes can hold a group's replicas.
    pub(super) fn check_replicas(&self, replicas: &[NodeId]) -> Result<(), GroupError> {
        let mut zones = BTreeSet::new();
        for &node in replicas {
            let known = self.members.nodes.get(&node).filter(|_| !self.members.replaced.contains_key(&node));
            let Some(known) = known.filter(|_| self.standing(node) != Some(Standing::Removed)) else {
                return Err(GroupError::UnknownNode { node });
            };
            if !zones.insert(&known.zone) {
                return Err(GroupError::SharedZone { node, zone: known.zone.clone() });
            }
        }
        Ok(())
    }
}
