//! The cluster and its nodes: a section of the catalog.
//!
//! Invariant: a node's zone and incarnation never change, and no second incarnation can use its id. A node that was
//! replaced cannot replace another one.
//!
//! Not here: where replicas are (`replicas.rs`).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::moving::Standing;
use super::{Catalog, CatalogReply, InitError, NodeError};
use crate::catalog_command::{Init, PutNode, ReplaceNode};
use crate::ids::{ClusterId, Incarnation, NodeId, Zone};
use crate::limits::{
    ADDRESS_CHARS_MAX, NODES_MAX, RETENTION_MS_CEILING, RETENTION_MS_MAX, RETENTION_MS_MIN, TIME_MS_MAX,
};

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Members {
    pub(super) cluster: Option<Cluster>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// Nodes that are lost for good, with the nodes that replaced them.
    pub(super) replaced: BTreeMap<NodeId, NodeId>,
    /// Nodes that are being drained or were removed.
    pub(super) standing: BTreeMap<NodeId, Standing>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub token_key: TokenKey,
    pub settings: Settings,
}

/// The key that signs iterators and other tokens. Its debug output does not contain the key, so the key stays out of
/// logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey(pub [u8; 32]);

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

/// Cluster-wide settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The number of replicas of each group, each in its own zone: 3, or 1 in a cluster that began with one node
    /// and was not replicated.
    pub replicas: u8,
    /// The bounds for a stream's retention.
    pub retention_ms_min: u64,
    pub retention_ms_max: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { replicas: 3, retention_ms_min: RETENTION_MS_MIN, retention_ms_max: RETENTION_MS_MAX }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    pub incarnation: Incarnation,
    pub zone: Zone,
    pub addresses: Addresses,
}

/// A node's addresses, each `host:port` with at most 260 characters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Addresses {
    /// For clients and forwarded calls.
    pub client: String,
    /// For replication from and to the other nodes.
    pub peer: String,
}

impl Catalog {
    /// `None` until `Init`.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.members.cluster.as_ref()
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, Node> {
        &self.members.nodes
    }

    /// Nodes that are lost for good, with the nodes that replaced them.
    pub fn replaced(&self) -> &BTreeMap<NodeId, NodeId> {
        &self.members.replaced
    }

    /// The node that has the replicas of `node` now: `node` itself, or the last one in its chain of replacements.
    pub fn holder(&self, node: NodeId) -> NodeId {
        // There is no cycle: a node that was replaced cannot replace another one.
        std::iter::successors(Some(node), |it| self.members.replaced.get(it).copied()).last().expect("the node itself")
    }

    pub(super) fn settings(&self) -> &Settings {
        let cluster = self.members.cluster.as_ref();
        &cluster.expect("apply asks first").settings
    }

    pub(super) fn init(&mut self, command: &Init) -> Result<CatalogReply, InitError> {
        let cluster =
            Cluster { id: command.cluster, token_key: command.token_key.clone(), settings: command.settings.clone() };
        match &self.members.cluster {
            Some(known) if *known == cluster => return Ok(CatalogReply::Initialised),
            Some(known) => return Err(InitError::AlreadyInitialised { cluster: known.id }),
            None => {}
        }
        let Settings { replicas, retention_ms_min: min, retention_ms_max: max } = command.settings;
        if !matches!(replicas, 1 | 3) {
            return Err(InitError::Replicas { replicas });
        }
        if min == 0 || min > max || max > RETENTION_MS_CEILING {
            return Err(InitError::Retention { min, max });
        }
        self.head.last_time_ms = command.at_ms.min(TIME_MS_MAX);
        self.members.cluster = Some(cluster);
        Ok(CatalogReply::Initialised)
    }

    pub(super) fn put_node(&mut self, command: &PutNode) -> Result<CatalogReply, NodeError> {
        let node = command.node;
        if self.standing(node) == Some(Standing::Removed) {
            return Err(NodeError::Removed { node });
        }
        for address in [&command.addresses.client, &command.addresses.peer] {
            if address.len() > ADDRESS_CHARS_MAX || !address.contains(':') {
                return Err(NodeError::Address { address: address.chars().take(ADDRESS_CHARS_MAX).collect() });
            }
        }
        let full = self.members.nodes.len() >= NODES_MAX;
        match self.members.nodes.get_mut(&node) {
            Some(known) if known.incarnation != command.incarnation => {
                return Err(NodeError::Incarnation { node, known: known.incarnation, given: command.incarnation });
            }
            Some(known) if known.zone != command.zone => {
                return Err(NodeError::Zone { node, known: known.zone.clone(), given: command.zone.clone() });
            }
            Some(known) => known.addresses = command.addresses.clone(),
            None if full => return Err(NodeError::TooMany),
            None => {
                let new = Node {
                    incarnation: command.incarnation,
                    zone: command.zone.clone(),
                    addresses: command.addresses.clone(),
                };
                self.members.nodes.insert(node, new);
            }
        }
        Ok(CatalogReply::NodePut)
    }

    pub(super) fn replace_node(&mut self, command: &ReplaceNode) -> Result<CatalogReply, NodeError> {
        let ReplaceNode { from, to } = *command;
        let replaced = CatalogReply::NodeReplaced { from, to };
        if self.members.replaced.get(&from) == Some(&to) {
            return Ok(replaced);
        }
        self.may_replace(from, to)?;
        for node in self.replicas.groups.values_mut().flatten().filter(|node| **node == from) {
            *node = to;
        }
        self.take_over_moves(from, to);
        self.members.replaced.insert(from, to);
        Ok(replaced)
    }

    /// Whether `to` may take the place of `from`.
    pub(super) fn may_replace(&self, from: NodeId, to: NodeId) -> Result<(), NodeError> {
        if let Some(&by) = self.members.replaced.get(&from) {
            return Err(NodeError::AlreadyReplaced { node: from, by });
        }
        if let Some((&group, _)) = self.procedures.replicating.iter().find(|(_, source)| **source == from) {
            return Err(NodeError::OnlyCopy { node: from, group });
        }
        let zone = |node| self.members.nodes.get(&node).map(|it| &it.zone).ok_or(NodeError::Unknown { node });
        let (was, is) = (zone(from)?, zone(to)?);
        if let Some(&by) = self.members.replaced.get(&to) {
            return Err(NodeError::AlreadyReplaced { node: to, by });
        }
        if was != is {
            return Err(NodeError::Zone { node: to, known: is.clone(), given: was.clone() });
        }
        // `to` may already have replicas. They cannot be of the same groups: a group has only one replica per zone,
        // except during a move between these two nodes.
        if from == to {
            return Err(NodeError::Itself { node: to });
        }
        match self.standing(to) {
            Some(standing) => Err(NodeError::Leaving { node: to, standing }),
            None => Ok(()),
        }
    }
}
