//! `braid cluster status`, `braid node list`, and a node's report in a debug bundle.

use braid_client::{GroupStatus, LinkFault, NodeId};
use braid_stream::Level;
use serde::Serialize;
use ts_rs::TS;

use super::ms;
use crate::cluster::{ClusterView, replica_lag, standing_name, wall_ahead_ms};

#[derive(Serialize, TS)]
#[ts(rename = "ClusterStatus")]
pub struct Cluster {
    cluster_id: String,
    version: String,
    answered_by: u64,
    streams: u32,
    open_shards: u32,
    shards: u32,
    nodes: Vec<ClusterNode>,
    groups: Vec<RaftGroup>,
}

#[derive(Serialize, TS)]
pub struct ClusterNode {
    node: u64,
    zone: String,
    client_address: String,
    peer_address: String,
    live: bool,
    live_to_peers: bool,
    ready: bool,
    standing: &'static str,
    version: Option<String>,
    groups: Vec<u32>,
    groups_led: Vec<u32>,
    /// As text: it is beyond what JSON's readers keep exactly.
    incarnation: String,
    uptime_ms: Option<u64>,
    disk_used_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
    warnings: Vec<String>,
}

#[derive(Serialize, TS)]
pub struct RaftGroup {
    group: u32,
    /// 0: none.
    leader_node: u64,
    term: u64,
    replicas: Vec<Replica>,
    lag: Option<u64>,
    last_log_index: u64,
    committed_index: u64,
    applied_index: u64,
    durable_index: u64,
    purged_index: u64,
    shards: u32,
    log_bytes: u64,
    stopped_reason: String,
    damaged_reason: String,
}

#[derive(Serialize, TS)]
pub struct Replica {
    node: u64,
    zone: String,
    lag: Option<u64>,
    voter: bool,
}

#[derive(Serialize, TS)]
pub struct Link {
    from: u64,
    to: u64,
    state: &'static str,
}

/// What a node says about itself.
#[derive(Serialize)]
pub struct NodeReport {
    node: u64,
    version: String,
    feature_level: u32,
    uptime_ms: u64,
    warnings: Vec<String>,
    groups: Vec<RaftGroup>,
    failed_replicas: Vec<FailedReplica>,
    wall_ahead_ms: Option<i64>,
    clock_settled: Option<bool>,
}

#[derive(Serialize)]
struct FailedReplica {
    group: u32,
    reason: String,
}

impl Cluster {
    pub fn new(view: &ClusterView) -> Cluster {
        let cluster = &view.cluster;
        Cluster {
            cluster_id: cluster.cluster_id.clone(),
            version: cluster.version.clone(),
            answered_by: cluster.answered_by.0,
            streams: cluster.streams,
            open_shards: cluster.open_shards,
            shards: cluster.shards,
            nodes: ClusterNode::all(view),
            groups: view.groups().iter().map(|group| RaftGroup::new(group.status, view.leader(group))).collect(),
        }
    }
}

impl ClusterNode {
    pub fn all(view: &ClusterView) -> Vec<ClusterNode> {
        view.cluster.nodes.iter().map(|node| ClusterNode::new(view, node)).collect()
    }

    fn new(view: &ClusterView, node: &braid_client::ClusterNode) -> ClusterNode {
        let own = view.nodes.get(&node.id);
        ClusterNode {
            node: node.id.0,
            zone: node.zone.clone(),
            client_address: node.client_address.clone(),
            peer_address: node.peer_address.clone(),
            live: own.is_some(),
            live_to_peers: node.live,
            ready: own.is_some_and(|own| own.ready),
            standing: standing_name(node.standing),
            version: view.version(node),
            groups: node.groups.iter().map(|group| group.0).collect(),
            groups_led: node.groups_led.iter().map(|group| group.0).collect(),
            incarnation: node.incarnation.to_string(),
            uptime_ms: own.map(|own| ms(own.uptime)),
            disk_used_bytes: own.map(|own| own.disk_used_bytes),
            disk_free_bytes: own.map(|own| own.disk_free_bytes),
            warnings: own.map(|own| own.warnings.clone()).unwrap_or_default(),
        }
    }
}

impl RaftGroup {
    fn new(group: &GroupStatus, leader: Option<NodeId>) -> RaftGroup {
        let replica = |replica: &braid_client::Replica| Replica {
            node: replica.node.0,
            zone: replica.zone.clone(),
            lag: replica.lag_known.then_some(replica.lag),
            voter: replica.voter,
        };
        RaftGroup {
            group: group.id.0,
            leader_node: leader.map_or(0, |leader| leader.0),
            term: group.term,
            replicas: group.replicas.iter().map(replica).collect(),
            lag: replica_lag(group),
            last_log_index: group.last_log_index,
            committed_index: group.committed_index,
            applied_index: group.applied_index,
            durable_index: group.durable_index,
            purged_index: group.purged_index,
            shards: group.shards,
            log_bytes: group.log_bytes,
            stopped_reason: group.stopped_reason.clone().unwrap_or_default(),
            damaged_reason: group.damaged_reason.clone().unwrap_or_default(),
        }
    }
}

impl Link {
    /// Each node's links, by its own probes. Nodes before feature level 7 don't probe, so they have none here.
    pub fn all(view: &ClusterView) -> Vec<Link> {
        let mut links = Vec::new();
        let probing = view.nodes.iter().filter(|(_, node)| Level(node.feature_level) >= Level::FENCING);
        for (from, details) in probing.filter_map(|(id, node)| Some((id, node.details.as_ref()?))) {
            for to in view.cluster.nodes.iter().map(|node| node.id).filter(|to| to != from) {
                let state = match details.faulty_links.get(&to) {
                    None => "ok",
                    Some(LinkFault::Lossy) => "lossy",
                    Some(LinkFault::SmallOnly) => "drops large packets",
                    Some(LinkFault::Down) => "down",
                    Some(_) => "faulty",
                };
                links.push(Link { from: from.0, to: to.0, state });
            }
        }
        links
    }
}

impl NodeReport {
    /// `None` if the node did not respond.
    pub fn new(view: &ClusterView, node: NodeId) -> Option<NodeReport> {
        let own = view.nodes.get(&node)?;
        let details = own.details.as_ref();
        let failed = details.into_iter().flat_map(|details| &details.failed_replicas);
        let failed = failed.map(|replica| FailedReplica { group: replica.group.0, reason: replica.reason.clone() });
        Some(NodeReport {
            node: node.0,
            version: own.version.clone(),
            feature_level: own.feature_level,
            uptime_ms: ms(own.uptime),
            warnings: own.warnings.clone(),
            groups: own.groups.iter().map(|group| RaftGroup::new(group, group.leader)).collect(),
            failed_replicas: failed.collect(),
            wall_ahead_ms: details.map(wall_ahead_ms),
            clock_settled: details.map(|details| details.clock_settled),
        })
    }
}
