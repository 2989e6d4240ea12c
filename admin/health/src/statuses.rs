//! Asks the cluster and each of its nodes for their status.
//!
//! Only a group's leader knows how far the group's replicas are. So each group is shown as its leader sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{
    Client, ClusterStatus, Error, GroupId, GroupStatus, NodeDetails, NodeId, NodeStatus, StorageStatus,
};
use braid_env::time::{self, Instant};
use futures_util::future::join_all;

use crate::facts::Facts;
use crate::replicas;

/// A node that does not answer within this time is shown as silent.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A little longer than a node waits for the others' object stores.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(6);

/// A leadership changes hands, and a new Raft group elects its first leader, within this time.
const CHANGE_MAX: Duration = Duration::from_secs(3);

const ASK_AGAIN: Duration = Duration::from_millis(250);

/// The responses of a cluster's nodes.
pub struct Statuses {
    pub cluster: ClusterStatus,
    /// Each node's own status. Nodes that did not answer are missing.
    pub nodes: BTreeMap<NodeId, NodeStatus>,
    /// The state of the object store, if some node is too old to report that in its status.
    pub storage: Option<StorageStatus>,
}

/// A group as one of its replicas sees it.
#[non_exhaustive]
pub struct GroupView<'a> {
    pub status: &'a GroupStatus,
    /// Whether that replica leads the group.
    pub by_leader: bool,
}

impl Statuses {
    /// Fails if no node describes the cluster.
    ///
    /// The nodes respond at different moments. So in the middle of a planned move, a group seems to lack its leader, a
    /// replica or some entries. Then this asks again, for up to three seconds.
    pub async fn fetch(client: &Client) -> Result<Statuses, Error> {
        let until = Instant::now() + CHANGE_MAX;
        loop {
            let statuses = Statuses::fetch_once(client).await?;
            if Instant::now() >= until || !replicas::may_be_changing(&statuses.facts()) {
                return Ok(statuses);
            }
            time::sleep(ASK_AGAIN).await;
        }
    }

    async fn fetch_once(client: &Client) -> Result<Statuses, Error> {
        let cluster = client.cluster_status().await?;
        let statuses = cluster.nodes.iter().map(|node| async {
            let status = client.node_status(&node.client_address);
            match time::timeout(NODE_TIMEOUT, status).await {
                Ok(Ok(status)) => Some((node.id, status)),
                _ => None,
            }
        });
        let nodes: BTreeMap<NodeId, NodeStatus> = join_all(statuses).await.into_iter().flatten().collect();
        let mut storage = None;
        if nodes.values().filter_map(|node| node.details.as_ref()).any(has_unchecked_object_store) {
            storage = time::timeout(STORAGE_TIMEOUT, client.storage()).await.ok().and_then(Result::ok);
        }
        Ok(Statuses { cluster, nodes, storage })
    }

    pub fn facts(&self) -> Facts {
        Facts::new(&self.cluster, &self.nodes, self.storage.as_ref())
    }
}

/// Each group as its leader sees it. If no leader answers: as the replica does that knows most.
pub fn groups<'a>(cluster: &'a ClusterStatus, nodes: &'a BTreeMap<NodeId, NodeStatus>) -> Vec<GroupView<'a>> {
    // The node that gave the cluster's status may reach other nodes than this program does. Only a leader knows how
    // long ago it heard from the others.
    let hears = |status: &GroupStatus| status.replicas.iter().any(|replica| replica.heard_ago.is_some());
    let reported = cluster.groups.iter().map(|status| GroupView { by_leader: hears(status), status });
    let own = nodes.iter().flat_map(|(node, own)| own.groups.iter().map(move |status| (node, status)));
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
        let rank =
            |view: &GroupView<'_>| (!is_candidate(view), view.status.term, view.by_leader, view.status.applied_index);
        if best.get(&view.status.id).is_none_or(|other| rank(&view) > rank(other)) {
            best.insert(view.status.id, view);
        }
    }
    best.into_values().collect()
}

fn has_unchecked_object_store(details: &NodeDetails) -> bool {
    details.failed_checks.is_none() && has_object_store(&details.settings)
}

/// Whether a node with these settings has an object store.
pub(crate) fn has_object_store(settings: &BTreeMap<String, String>) -> bool {
    settings.get("object_store").is_some_and(|url| url != "none")
}

/// How far a node's wall clock is ahead of the time that the zones agree on; negative if it is behind.
pub fn wall_ahead_ms(details: &NodeDetails) -> i64 {
    details.wall_ahead.as_millis() as i64 - details.wall_behind.as_millis() as i64
}
