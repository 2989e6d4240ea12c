//! Members, leaders and replication lag.
//!
//! Every node knows the members, but only a group's leader knows how far the group's replicas are. So this asks each node
//! about itself, and shows each group as its leader sees it.

use std::collections::BTreeMap;

use braid_client::{Client, ClusterNode, ClusterStatus, GroupStatus, NodeId, NodeStanding, NodeStatus, StorageStatus};
use braid_health::facts::Facts;
pub use braid_health::statuses::GroupView;
pub(crate) use braid_health::statuses::wall_ahead_ms;
use braid_health::statuses::{self, Statuses};

use crate::Error;

/// The cluster's status, put together from the answers of its nodes.
#[non_exhaustive]
pub struct ClusterView {
    pub cluster: ClusterStatus,
    /// Each node's own status, by node id. Nodes that did not answer are missing.
    pub nodes: BTreeMap<NodeId, NodeStatus>,
    /// The state of the object store, if some node is too old to report that in its status.
    storage: Option<StorageStatus>,
}

impl ClusterView {
    pub async fn fetch(client: &Client) -> Result<ClusterView, Error> {
        let Statuses { cluster, nodes, storage } = Statuses::fetch(client).await?;
        Ok(ClusterView { cluster, nodes, storage })
    }

    /// Each group as its leader sees it. If no leader answers: as the replica does that knows most.
    pub fn groups(&self) -> Vec<GroupView<'_>> {
        statuses::groups(&self.cluster, &self.nodes)
    }

    pub(crate) fn facts(&self) -> Facts {
        Facts::new(&self.cluster, &self.nodes, self.storage.as_ref())
    }

    /// The group's leader. Other replicas may still name a leader that no longer answers.
    pub fn leader(&self, view: &GroupView<'_>) -> Option<NodeId> {
        let answers = |id: &NodeId| self.cluster.nodes.iter().any(|node| node.id == *id && node.live);
        view.status.leader.filter(|id| view.by_leader || self.nodes.contains_key(id) || answers(id))
    }

    /// By the node's own word, or else by that of its peers.
    pub fn version(&self, node: &ClusterNode) -> Option<String> {
        self.nodes.get(&node.id).map(|own| own.version.clone()).or_else(|| node.version.clone())
    }

    /// `ready`, `starting`, `no answer here` or `DOWN`.
    pub fn state(&self, node: &ClusterNode) -> String {
        match self.nodes.get(&node.id) {
            Some(own) if own.ready => "ready".to_string(),
            Some(_) => "starting".to_string(),
            None if node.live => "no answer here".to_string(),
            None => "DOWN".to_string(),
        }
    }
}

/// How many log entries the group's slowest replica lacks. `None` if that is not known of one of them.
pub fn replica_lag(group: &GroupStatus) -> Option<u64> {
    group.replicas.iter().all(|replica| replica.lag_known).then_some(group.lag)
}

/// As in JSON.
pub fn standing_name(standing: NodeStanding) -> &'static str {
    match standing {
        NodeStanding::Member => "member",
        NodeStanding::Draining => "draining",
        NodeStanding::Removed => "removed",
        NodeStanding::Replaced => "replaced",
        _ => "-",
    }
}
