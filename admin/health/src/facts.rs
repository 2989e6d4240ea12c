//! What the doctor looks at: the nodes' reports, put together.
//!
//! Invariant: nothing is judged here. A node that does not answer is in the facts, too, without a report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use braid_client::{
    ClusterNode, ClusterStatus, FailedCheck, GroupId, LinkFault, NodeId, NodeStanding, NodeStatus, ReplicaRemedy,
    StorageStatus, TableBudget,
};
use braid_env::time;

use crate::statuses::{self, GroupView, wall_ahead_ms};
use crate::storage;

/// A cluster as of now.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The nodes that belong to it.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Its groups; 0 is the catalog.
    pub groups: BTreeMap<GroupId, Group>,
    /// The node that described the cluster.
    pub answered_by: NodeId,
    pub moving: Vec<Move>,
    /// Why a replica can't leave a node that is being drained.
    pub stuck: Option<String>,
    /// The feature level in force; `None` if `answered_by` is too old to say.
    pub level: Option<u32>,
    /// An id that no node ever had.
    pub unused_id: NodeId,
}

/// A replica's move from one node to another.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    pub group: GroupId,
    pub from: NodeId,
    pub to: NodeId,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub zone: String,
    pub client_address: String,
    pub peer_address: String,
    pub draining: bool,
    /// The groups of which it should hold a replica.
    pub groups: BTreeSet<GroupId>,
    /// Whether it answers `answered_by`.
    pub answers_peers: bool,
    /// What it says about itself; `None` if it does not answer this program.
    pub report: Option<Report>,
}

/// What a node says about itself.
#[derive(Clone, Debug)]
pub struct Report {
    pub version: String,
    /// The highest feature level that it supports.
    pub level: u32,
    /// Its replicas that run, each with the damage that was found in its data.
    pub running: BTreeMap<GroupId, Option<String>>,
    /// Its replicas that ended or could not be opened, each with the reason.
    pub failed: BTreeMap<GroupId, (ReplicaRemedy, String)>,
    /// `None` if it is not measured yet.
    pub disk: Option<Disk>,
    /// The age of its oldest unflushed write, if its disk has stalled.
    pub disk_stalled_for: Option<Duration>,
    /// The path of its data directory.
    pub data_dir: String,
    /// The shortest and the longest wait of its last writes for the disk. `None` if it writes too little to tell.
    pub flush_times: Option<RangeInclusive<Duration>>,
    pub clock: Clock,
    /// Its values of the settings that should be the same on every node.
    pub settings: BTreeMap<String, String>,
    /// How long its certificate for other nodes is still valid; `None` if it has none.
    pub certificate_valid: Option<Duration>,
    /// Whether other machines can reach its peer port although it asks nobody for a certificate.
    pub peer_port_open: bool,
    /// Whether they can reach a port for clients that asks nobody for an access key, or encrypts nothing.
    pub client_port_open: bool,
    /// What it can't use because it lacks the cluster key, in words: encrypted streams and access keys.
    pub missing_cluster_key: Option<String>,
    /// What is wrong with its Raft groups' data that no repair can end, in words.
    pub inconsistencies: Vec<String>,
    /// Its links that have a fault, by peer.
    pub faulty_links: BTreeMap<NodeId, LinkFault>,
    /// The budgets of lease tables that are at least half used, if it holds the tables.
    pub table_budgets: Vec<TableBudget>,
    /// Whether its version has health checks.
    pub has_checks: bool,
    /// Those that fail. Without checks, what the cluster knows about its object store.
    pub failed_checks: Vec<FailedCheck>,
    /// What an older version warns of. Newer versions report it above.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub free_bytes: u64,
    /// What is used there, by whatever program.
    pub used_bytes: u64,
    /// The size of the node's own files, if it has measured them.
    pub data_dir_bytes: Option<u64>,
    /// With less free space, the node accepts no records.
    pub reserve_bytes: u64,
    /// When only the reserve will be free, at the last hour's rate.
    pub full_in: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Whether the node knows the time that the zones agree on.
    pub settled: bool,
    /// How far its wall clock is ahead of that time; negative if it is behind.
    pub ahead_ms: i64,
    /// How much too late it deletes records, because that time jumped forward.
    pub deletes_late_by: Duration,
}

/// A group as its leader sees it or, if no leader answers, as another replica does.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The leader, if it answers.
    pub leader: Option<NodeId>,
    pub members: BTreeMap<NodeId, Member>,
}

#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub votes: bool,
    /// The log entries that it lacks.
    pub lag: u64,
    /// How long the leader has not heard from it, if it ever has.
    pub silent_for: Option<Duration>,
}

impl Facts {
    /// The arguments are the fields of [`Statuses`](statuses::Statuses).
    pub fn new(cluster: &ClusterStatus, own: &BTreeMap<NodeId, NodeStatus>, storage: Option<&StorageStatus>) -> Facts {
        let present = |node: &&ClusterNode| !matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced);
        let node = |node: &ClusterNode| (node.id, Node::new(node, own.get(&node.id), storage));
        let nodes: BTreeMap<NodeId, Node> = cluster.nodes.iter().filter(present).map(node).collect();
        // No replica of a group may answer.
        let placed = nodes.values().flat_map(|node| &node.groups).map(|group| (*group, Group::default()));
        let mut groups: BTreeMap<GroupId, Group> = placed.collect();
        groups.extend(statuses::groups(cluster, own).iter().map(|group| (group.status.id, Group::new(group))));
        Facts {
            nodes,
            groups,
            answered_by: cluster.answered_by,
            moving: cluster
                .moves_in_progress
                .iter()
                .map(|it| Move { group: it.group, from: it.from, to: it.to })
                .collect(),
            stuck: cluster.stuck_reason.clone(),
            level: cluster.feature_level,
            unused_id: NodeId(cluster.nodes.iter().map(|node| node.id.0).max().unwrap_or(0) + 1),
        }
    }
}

impl Node {
    fn new(node: &ClusterNode, own: Option<&NodeStatus>, storage: Option<&StorageStatus>) -> Node {
        let mut report = own.map(Report::new);
        if let Some(report) = report.as_mut().filter(|report| !report.has_checks)
            && let Some(status) = storage
        {
            report.failed_checks = storage::failed_checks(status, node.id, &node.groups_led);
        }
        Node {
            zone: node.zone.clone(),
            client_address: node.client_address.clone(),
            peer_address: node.peer_address.clone(),
            draining: node.standing == NodeStanding::Draining,
            groups: node.groups.iter().copied().collect(),
            answers_peers: node.live,
            report,
        }
    }
}

impl Report {
    fn new(own: &NodeStatus) -> Report {
        let (ended, running): (Vec<_>, Vec<_>) = own.groups.iter().partition(|group| group.stopped_reason.is_some());
        // A replica that has just ended is not closed yet.
        let ended = ended
            .into_iter()
            .filter_map(|group| Some((group.id, (ReplicaRemedy::Reopen, group.stopped_reason.clone()?))));
        let details = own.details.as_ref();
        let failed = details.into_iter().flat_map(|it| &it.failed_replicas);
        Report {
            version: own.version.clone(),
            level: own.feature_level,
            running: running.into_iter().map(|group| (group.id, group.damaged_reason.clone())).collect(),
            failed: ended.chain(failed.map(|it| (it.group, (it.remedy, it.reason.clone())))).collect(),
            disk: (own.disk_used_bytes + own.disk_free_bytes > 0).then(|| Disk {
                free_bytes: own.disk_free_bytes,
                used_bytes: own.disk_used_bytes,
                data_dir_bytes: details.and_then(|details| details.data_dir_bytes),
                reserve_bytes: details.map_or(0, |it| it.disk_reserve_bytes),
                full_in: details.and_then(|it| it.disk_full_in),
            }),
            disk_stalled_for: details.and_then(|details| details.disk_stalled_for),
            data_dir: details.map(|details| details.data_dir.clone()).unwrap_or_default(),
            flush_times: details.and_then(|details| details.flush_times.clone()),
            clock: Clock {
                settled: details.is_none_or(|it| it.clock_settled),
                ahead_ms: details.map_or(0, wall_ahead_ms),
                deletes_late_by: details.map_or(Duration::ZERO, |it| it.deletes_late_by),
            },
            settings: details.map(|it| it.settings.clone()).unwrap_or_default(),
            certificate_valid: details
                .and_then(|it| it.certificate_expires)
                .map(|at| at.duration_since(time::from_unix_ms(time::wall_ms())).unwrap_or_default()),
            peer_port_open: details.is_some_and(|it| it.peer_port_open),
            client_port_open: details.is_some_and(|it| it.client_port_open),
            missing_cluster_key: details.and_then(|details| details.missing_cluster_key.clone()),
            inconsistencies: details.map(|details| details.inconsistencies.clone()).unwrap_or_default(),
            faulty_links: details.map(|details| details.faulty_links.clone()).unwrap_or_default(),
            table_budgets: details.map(|details| details.table_budgets.clone()).unwrap_or_default(),
            has_checks: details.is_some_and(|details| details.failed_checks.is_some()),
            failed_checks: details.and_then(|details| details.failed_checks.clone()).unwrap_or_default(),
            warnings: if details.is_some() { Vec::new() } else { own.warnings.clone() },
        }
    }
}

impl Group {
    fn new(view: &GroupView<'_>) -> Group {
        let member =
            |it: &braid_client::Replica| (it.node, Member { votes: it.voter, lag: it.lag, silent_for: it.heard_ago });
        Group {
            leader: view.status.leader.filter(|_| view.by_leader),
            members: view.status.replicas.iter().map(member).collect(),
        }
    }
}
