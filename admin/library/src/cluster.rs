//! Members, leaders and replication lag.
//!
//! Every node knows the members, but only a group's leader knows how far the group's replicas are. So this asks each node
//! about itself, and shows each group as its leader sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{
    Client, ClusterNode, ClusterStatus, GroupId, GroupStatus, NodeDetails, NodeId, NodeStanding, NodeStatus,
    StorageStatus,
};
use futures_util::future::join_all;

use crate::Error;

/// A node that does not answer within this time is shown as silent.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A little longer than a node waits for the others' object stores.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(6);

/// The cluster's status, put together from the answers of its nodes.
#[non_exhaustive]
pub struct ClusterView {
    pub cluster: ClusterStatus,
    /// Each node's own status, by node id. Nodes that did not answer are missing.
    pub nodes: BTreeMap<NodeId, NodeStatus>,
    /// The state of the object store, if some node is too old to report that in its status.
    pub(crate) storage: Option<StorageStatus>,
}

/// A group as one of its replicas sees it.
#[non_exhaustive]
pub struct GroupView<'a> {
    pub status: &'a GroupStatus,
    /// Whether that replica leads the group.
    pub by_leader: bool,
}

impl ClusterView {
    pub async fn fetch(client: &Client) -> Result<ClusterView, Error> {
        let cluster = client.cluster_status().await?;
        let statuses = cluster.nodes.iter().map(|node| async {
            let status = client.node_status(&node.client_address);
            match tokio::time::timeout(NODE_TIMEOUT, status).await {
                Ok(Ok(status)) => Some((node.id, status)),
                _ => None,
            }
        });
        let nodes: BTreeMap<NodeId, NodeStatus> = join_all(statuses).await.into_iter().flatten().collect();
        let mut storage = None;
        if nodes.values().filter_map(|node| node.details.as_ref()).any(has_unchecked_object_store) {
            storage = tokio::time::timeout(STORAGE_TIMEOUT, client.storage()).await.ok().and_then(Result::ok);
        }
        Ok(ClusterView { cluster, nodes, storage })
    }

    /// Each group as its leader sees it. If no leader answers: as the replica does that knows most.
    pub fn groups(&self) -> Vec<GroupView<'_>> {
        // The node that gave the cluster's status may reach other nodes than this program does. Only a leader knows how
        // long ago it heard from the others.
        let hears = |status: &GroupStatus| status.replicas.iter().any(|replica| replica.heard_ago.is_some());
        let reported = self.cluster.groups.iter().map(|status| GroupView { by_leader: hears(status), status });
        let own = self.nodes.iter().flat_map(|(node, own)| own.groups.iter().map(move |status| (node, status)));
        let own = own.map(|(node, status)| {
            let leads = status.leader == Some(*node) && status.stopped_reason.is_none();
            GroupView { by_leader: leads, status }
        });
        let views: Vec<GroupView<'_>> = reported.chain(own).collect();
        let led: BTreeSet<GroupId> = views.iter().filter(|view| view.by_leader).map(|view| view.status.id).collect();
        let mut best: BTreeMap<GroupId, GroupView<'_>> = BTreeMap::new();
        for view in views {
            // A replica that can't reach the others may stand for election in ever newer terms.
            let is_candidate = |view: &GroupView<'_>| view.status.leader.is_none() && led.contains(&view.status.id);
            let rank = |view: &GroupView<'_>| {
                (!is_candidate(view), view.status.term, view.by_leader, view.status.applied_index)
            };
            if best.get(&view.status.id).is_none_or(|other| rank(&view) > rank(other)) {
                best.insert(view.status.id, view);
            }
        }
        best.into_values().collect()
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

fn has_unchecked_object_store(details: &NodeDetails) -> bool {
    details.failed_checks.is_none() && has_object_store(&details.settings)
}

/// Whether a node with these settings has an object store.
pub(crate) fn has_object_store(settings: &BTreeMap<String, String>) -> bool {
    settings.get("object_store").is_some_and(|url| url != "none")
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

/// How far a node's wall clock is ahead of the time that the zones agree on; negative if it is behind.
pub(crate) fn wall_ahead_ms(details: &NodeDetails) -> i64 {
    details.wall_ahead.as_millis() as i64 - details.wall_behind.as_millis() as i64
}
