//! What this node reports about itself, and how it asks the other nodes for their reports.
//!
//! Invariant: a report is first-hand and fresh. So "live" means "answered just now".

mod readiness;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{time, watch};
use braid_log::LogIndex;
use braid_stream::catalog::{Catalog, ClusterKeyName, MissingClusterKey, Node};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::moves::{Room, Rooms};
use braid_stream::outage::GroupView;
use braid_stream::tables::BudgetUsage;
use futures_util::future::join_all;

use super::checks::Checks;
use super::cluster::{Cluster, present};
use crate::call::{Error, FailedReplica, GroupReport, NodeDetails, NodeReport, ReplicaReport};
use crate::config::{NodeConfig, OpenPort};
use crate::control::Membership;
use crate::maintenance::space::DiskSpace;
use crate::peer::Dialer;
use crate::replication::{Failure, GroupReplica, Groups, State};
use crate::routing::RouteError;
use crate::sealing::Sealing;

pub use views::{Quorum, irreplaceable, merge, quorums};

/// How long another node may take to report its status.
const ANSWER: Duration = Duration::from_millis(1_000);

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The port for other nodes. All others are for clients.
const PEER_PORT: &str = "peer_listen";

/// A voter does not count as live if its leader has not heard from it for this many election timeouts.
const SILENT_TIMEOUTS: u64 = 2;

/// The reports of the nodes that answered.
pub type Answers = BTreeMap<NodeId, NodeReport>;

/// This node's state, as it reports it to operators and to other nodes.
pub struct Status {
    cluster: Arc<Cluster>,
    membership: Arc<Membership>,
    dialer: Dialer,
    sealing: Sealing,
    space: Arc<DiskSpace>,
    checks: Arc<Checks>,
    /// The ports that other machines can use without protection.
    open_ports: Vec<OpenPort>,
    /// All settings with their values, by name.
    settings: BTreeMap<String, String>,
    zone: String,
    client_advertise: String,
    /// A voter does not count as live if its leader has not heard from it for this long.
    silent_ms: u64,
    started: Instant,
    /// Turns true when an operator stops the node.
    told_to_stop: watch::Sender<bool>,
    /// Set while the node decides whether an operator may stop it.
    leaving: AtomicBool,
}

/// While this exists, the node is leaving.
pub struct Leaving<'a>(&'a AtomicBool);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Status {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        membership: Arc<Membership>,
        dialer: Dialer,
        sealing: Sealing,
        space: Arc<DiskSpace>,
        checks: Arc<Checks>,
    ) -> Status {
        Status {
            cluster,
            membership,
            dialer,
            sealing,
            space,
            checks,
            open_ports: config.open_ports(),
            settings: config.values(),
            zone: config.zone.as_str().to_string(),
            client_advertise: config.client_advertise.clone(),
            silent_ms: SILENT_TIMEOUTS * config.election_timeout_max_ms,
            started: Instant::now(),
            told_to_stop: watch::channel(false).0,
            leaving: AtomicBool::new(false),
        }
    }

    /// All settings with their values, by name.
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// This node's report about itself.
    pub fn node_status(&self) -> Result<NodeReport, Error> {
        let stopping = self.leaving.load(Ordering::SeqCst) || *self.told_to_stop.borrow();
        Ok(NodeReport { stopping, ..self.report()? })
    }

    /// The same, without saying whether the node is about to stop.
    pub fn report(&self) -> Result<NodeReport, Error> {
        let (directory, groups) = self.membership.joined().ok_or(RouteError::NotReady)?;
        let catalog = groups.catalog().ok_or(RouteError::NotReady)?;
        let me = directory.me();
        let zones = catalog.state(zones);
        let silent = Duration::from_millis(self.silent_ms);
        let reports: Vec<_> =
            groups.all().iter().map(|replica| group_report(replica, me.node, silent, &zones)).collect();
        let failed =
            |(group, failure): (GroupId, Failure)| FailedReplica { group, why: failure.why, remedy: failure.remedy };
        let failed: Vec<FailedReplica> = groups.failures().into_iter().map(failed).collect();
        // A node that restarts opens the catalog first, and takes seconds for the rest.
        let is_tried =
            |group: &GroupId| groups.replica(*group).is_some() || failed.iter().any(|failure| failure.group == *group);
        let is_open = catalog.state(|c| c.groups_on(me.node)).iter().all(is_tried);
        // A new cluster's catalog has a leader before it knows any node or group.
        let is_founded = catalog.state(|c| !c.groups().is_empty());
        let missing_cluster_key = self.missing_cluster_key();
        let mut warnings = self.warnings(&groups, &reports, &failed);
        warnings.extend(missing_cluster_key.iter().map(|what| format!("cluster_key lacks the key for {what}")));
        Ok(NodeReport {
            node: me.node,
            zone: self.zone.clone(),
            incarnation: me.incarnation,
            cluster: format!("{:032x}", u128::from_be_bytes(me.cluster)),
            version: VERSION.into(),
            uptime: self.started.elapsed(),
            wall_ms: time::wall_ms(),
            warnings,
            ready: is_founded
                && is_open
                && reports.iter().all(|report| report.leader.is_some() && report.stopped.is_none()),
            stopping: false,
            groups: reports,
            space: self.space.now(),
            disk_stalled_for: groups.disk_stalled_for(),
            failed_checks: catalog.state(|c| self.checks.failed(c)),
            client_address: self.client_advertise.clone(),
            level: self.membership.newest_level(),
            cluster_keys: self.sealing.cluster_key_names(),
            details: Some(NodeDetails {
                failed,
                disk_reserve: self.space.reserve(),
                disk_full_in: self.space.full_in(),
                data_dir: self.space.data_dir().display().to_string(),
                flush_times: groups.recent_flushes(),
                clock: self.cluster.clock.status(),
                settings: self.membership.settings().clone(),
                certificate_expires: self.dialer.certificate_expires(),
                peer_port_open: self.open_ports.iter().any(|port| port.name == PEER_PORT),
                client_port_open: self.open_ports.iter().any(|port| port.name != PEER_PORT),
                data_dir_bytes: self.space.data_dir_bytes(),
                missing_cluster_key,
                inconsistencies: groups.inconsistencies(),
                links: directory.health().states(),
                table_budgets: self.half_used_budgets(),
            }),
        })
    }

    /// What is wrong with this node's replicas, clock, disk and ports, in words.
    fn warnings(&self, groups: &Groups, reports: &[GroupReport], failed: &[FailedReplica]) -> Vec<String> {
        let warned = |what: &str, group: GroupId, why: &str| format!("Raft group {group} {what} here: {why}");
        let mut warnings = Vec::new();
        for report in reports {
            warnings.extend(report.stopped.iter().map(|why| warned("has stopped", report.group, why)));
            warnings.extend(report.damaged.iter().map(|why| warned("is corrupt", report.group, why)));
        }
        let repairs = groups.all().into_iter().filter_map(|replica| replica.status().replica.last_repair);
        warnings.extend(repairs);
        warnings.extend(groups.inconsistencies());
        warnings.extend(self.cluster.clock.warning());
        warnings.extend(self.space.warning());
        warnings.extend(groups.disk_stalled_for().map(|age| format!("its disk has stalled for {} s", age.as_secs())));
        warnings.extend(self.open_ports.iter().map(ToString::to_string));
        warnings.extend(failed.iter().map(|failure| warned("does not run", failure.group, &failure.why)));
        warnings
    }

    /// What this node can't use because it lacks a cluster key, in words.
    pub fn missing_cluster_key(&self) -> Option<String> {
        let mut missing = self.unusable_with(|name| self.sealing.has_cluster_key(name));
        missing.formerly_encrypted.clear(); // that warning would outlast their encrypted records
        (!missing.is_empty()).then(|| missing.to_string())
    }

    /// What in this node's replicas needs a cluster key for which `has` is false.
    pub fn unusable_with(&self, has: impl Fn(ClusterKeyName) -> bool + Copy) -> MissingClusterKey {
        let now_ms = self.cluster.now_ms();
        let mut missing = self.cluster.in_catalog(|catalog| catalog.missing_cluster_key(has, now_ms));
        missing.device_authorities = self.membership.groups().collect(|group| group.tables().missing_cluster_key(has));
        missing
    }

    /// The tables' budgets that are at least half used. The others are left out, because every client fetches a node's status when it connects.
    fn half_used_budgets(&self) -> Vec<BudgetUsage> {
        let mut all =
            BudgetUsage::fullest(self.membership.groups().collect(|group| group.tables().usage(group.level())));
        all.retain(|usage| 2 * usage.bytes >= usage.bytes_max() || 2 * usage.tables >= usage.tables_max());
        all
    }

    /// Asks every node for its report. Returns those that arrive in time.
    pub async fn ask_all(&self, mine: &NodeReport, nodes: &BTreeMap<NodeId, Node>) -> Answers {
        let others = nodes.iter().filter(|(id, _)| **id != mine.node);
        let asked = others.map(|(id, node)| {
            let node = self.cluster.nodes.at(*id, &node.addresses.peer);
            async move { time::timeout(ANSWER, node.report(ANSWER)).await.ok()?.ok() }
        });
        let answers = join_all(asked).await.into_iter().flatten();
        answers.map(|report| (report.node, report)).chain([(mine.node, mine.clone())]).collect()
    }

    /// Asks `targets` how much room they have for a copy of this node's replica of the group.
    pub async fn measure_rooms(&self, group: GroupId, targets: BTreeSet<NodeId>) -> Rooms {
        let Ok(mine) = self.report() else { return Rooms::new() };
        let replica_bytes = mine.groups.iter().find(|own| own.group == group).map_or(0, |own| own.log_bytes);
        let mut nodes = self.cluster.in_catalog(present);
        nodes.retain(|node, _| targets.contains(node));
        let room = |report: &NodeReport| match report.space {
            Some(space) => Room::new(replica_bytes, space.free, space.total),
            // The node has only just started. New nodes are added to take replicas.
            None => Room::Ample,
        };
        self.ask_all(&mine, &nodes).await.iter().map(|(node, report)| (*node, room(report))).collect()
    }

    /// Every group of the catalog, as the nodes have just reported it.
    pub fn group_views(&self, catalog: &Catalog, answers: &Answers) -> Vec<GroupView> {
        views::views(catalog, answers, self.silent_ms)
    }

    /// Measures the disk's free space.
    pub async fn measure_space(&self) {
        self.space.measure().await;
        self.membership.groups().disk_full().store(self.space.full().is_some(), Ordering::Relaxed);
        let Some(space) = self.space.now() else { return };
        self.cluster.metrics.disk_free.set(space.free as f64);
        self.cluster.metrics.disk_size.set(space.total as f64);
    }

    /// Measures the node's own files, if space is short.
    pub async fn measure_data_dir(&self) {
        self.space.measure_data_dir().await;
    }

    /// Tells all who ask that this node may stop, until the result is dropped.
    pub fn announce_stop(&self) -> Leaving<'_> {
        self.leaving.store(true, Ordering::SeqCst);
        Leaving(&self.leaving)
    }

    /// Asks the node's process to end.
    pub fn stop(&self) {
        self.told_to_stop.send_replace(true);
    }

    /// Turns true when an operator stops this node.
    pub fn told_to_stop(&self) -> watch::Receiver<bool> {
        self.told_to_stop.subscribe()
    }
}

fn zones(catalog: &Catalog) -> BTreeMap<NodeId, String> {
    catalog.nodes().iter().map(|(id, node)| (*id, node.zone.as_str().to_string())).collect()
}

/// A group as the replica on node `me` sees it. `silent`: a replica that its leader has not heard from for this long may
/// lack more than is known.
fn group_report(replica: &GroupReplica, me: NodeId, silent: Duration, zones: &BTreeMap<NodeId, String>) -> GroupReport {
    let status = replica.status().replica;
    let leader = replica.leader();
    let leads = leader == Some(me);
    let durable = replica.log().durable_index();
    let matched: BTreeMap<NodeId, LogIndex> =
        status.matched.iter().filter_map(|(node, index)| Some((*node, (*index)?))).collect();
    let heard: BTreeMap<NodeId, Duration> = status.heard.iter().copied().collect();
    let last = status.last_log.unwrap_or_default();
    let lag = |node: NodeId| match matched.get(&node) {
        _ if leads && node == me => Some(last.entries_since(durable.unwrap_or_default())),
        // A new leader begins at 0, until the replica has told it more.
        Some(index) if leads && *index > LogIndex(0) => {
            heard.get(&node).is_some_and(|ago| *ago <= silent).then(|| last.entries_since(*index))
        }
        _ => None,
    };
    let members = status.voters.iter().map(|node| (node, true)).chain(status.learners.iter().map(|node| (node, false)));
    let mut replicas: Vec<_> = members
        .map(|(node, voter)| ReplicaReport {
            node: *node,
            zone: zones.get(node).cloned().unwrap_or_default(),
            matched: if leads && *node == me { durable } else { matched.get(node).copied() },
            lag: lag(*node),
            voter,
            heard_ms_ago: heard.get(node).map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        })
        .collect();
    replicas.sort_by_key(|replica| replica.node);
    let shards = replica.with_state(|state| match state {
        State::Data(group) => group.shards().len(),
        State::Catalog(_) => 0,
    });
    GroupReport {
        group: replica.id(),
        replicas,
        leader,
        term: status.term,
        last_log: status.last_log.unwrap_or_default(),
        committed: status.committed.unwrap_or_default(),
        applied: status.applied.unwrap_or_default(),
        durable: durable.unwrap_or_default(),
        purged: status.purged.unwrap_or_default(),
        shards: u32::try_from(shards).unwrap_or(u32::MAX),
        log_bytes: replica.log().segments().iter().map(|segment| segment.bytes).sum(),
        stopped: status.running.err(),
        damaged: status.damage,
    }
}
