//! How far an operator's procedures have got: a section of the catalog, and the command that advances them.
//!
//! Invariant: the section is empty below level 17, and in a cluster that was just restored.
//!
//! Not here: the steps themselves (`replicating.rs`, `stream_keys.rs`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, CatalogReply, ClusterKeyName};
use crate::ids::{GroupId, NodeId, StreamId};
use crate::level::{Level, LevelError};
use crate::moves::Placement;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Procedures {
    /// The groups that go from one replica to three, each with the node that has its only complete copy.
    pub(super) replicating: BTreeMap<GroupId, NodeId>,
    active_cluster_key: Option<ClusterKeyName>,
}

/// The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ProcedureStep {
    /// Gives each group of a cluster with one copy, and its catalog, these three replicas.
    BeginReplication(Placement),
    /// The group has committed a membership with its three replicas as voters.
    EndReplication(GroupId),
    /// Every node has just reported that it has this cluster key.
    ActivateClusterKey(ClusterKeyName),
    /// Replaces a stream's key with the same key, encrypted with the active cluster key. It does nothing if the stream's key is
    /// gone, or if another cluster key is active by now.
    RewrapStreamKey { stream: StreamId, number: u32, sealed: Vec<u8>, sealed_with: ClusterKeyName },
}

impl Catalog {
    /// The cluster key with which all nodes make new keys and encrypt new secrets. `None`: each uses the first in its file.
    pub fn active_cluster_key(&self) -> Option<ClusterKeyName> {
        self.procedures.active_cluster_key
    }

    pub(super) fn advance_procedure(&mut self, step: &ProcedureStep) -> Result<CatalogReply, CatalogError> {
        if self.level() < Level::OPERATIONS {
            return Err(LevelError::NotInForce { needs: Level::OPERATIONS, in_force: self.level() }.into());
        }
        match *step {
            ProcedureStep::BeginReplication(ref placement) => self.begin_replication(placement)?,
            ProcedureStep::EndReplication(group) => {
                self.procedures.replicating.remove(&group);
            }
            ProcedureStep::ActivateClusterKey(name) => self.procedures.active_cluster_key = Some(name),
            ProcedureStep::RewrapStreamKey { stream, number, ref sealed, sealed_with } => {
                self.rewrap_stream_key(stream, number, sealed, sealed_with);
            }
        }
        Ok(CatalogReply::ProcedureAdvanced)
    }
}
