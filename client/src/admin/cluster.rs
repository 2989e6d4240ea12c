//! The cluster: its nodes, its groups and their replicas, and the calls that show and change them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use braid_proto::v1;
use braid_stream::{GroupId, NodeId};

use super::copies::BackupStatus;
use super::health::FailedCheck;
use crate::caller::{Purpose, Repeat};
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// The cluster's state, as the answering node sees it.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The version of the answering node.
    pub version: String,
    /// In order of their ids.
    pub nodes: Vec<ClusterNode>,
    /// In order of their ids.
    pub groups: Vec<GroupStatus>,
    /// Number of streams, whatever their status.
    pub streams: u32,
    /// Number of open shards.
    pub open_shards: u32,
    /// Number of all shards.
    pub shards: u32,
    /// The node that answered.
    pub answered_by: NodeId,
    /// The first of `moves_in_progress`.
    pub moving: Option<ReplicaMove>,
    /// The replica moves in progress.
    pub moves_in_progress: Vec<ReplicaMove>,
    /// The replicas that `replicate` has added to groups that don't have three voters yet. Their sources keep their own.
    pub copies_in_progress: Vec<ReplicaMove>,
    /// The moves planned after them, as things stand now; at most 1,000.
    pub planned_moves: Vec<ReplicaMove>,
    /// Whether a rebalance is in progress.
    pub rebalancing: bool,
    /// Why a replica cannot leave a draining node.
    pub stuck_reason: Option<String>,
    /// How long the cluster has gone without a backup. `None` below feature level 17.
    pub backup: Option<BackupStatus>,
    /// The feature level in force. `None` if the answering node's version does not report it.
    pub feature_level: Option<u32>,
}

/// What a new machine needs to become a node of the cluster.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewNode {
    /// The id that it gets.
    pub id: NodeId,
    /// The cluster's name, as certificates have it.
    pub cluster: String,
    /// Names and contents of its files: certificates, private keys and the cluster's secrets.
    pub files: Vec<(String, String)>,
    /// The founding nodes, which the configuration of every node lists.
    pub founders: Vec<FoundingNode>,
    /// Names and values of the settings that all nodes need alike, if they are not the defaults.
    pub settings: Vec<(String, String)>,
}

impl fmt::Debug for NewNode {
    /// Without the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewNode").field("id", &self.id).field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// A founding node, as the configuration of every node lists it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FoundingNode {
    /// Its id.
    pub id: NodeId,
    /// Its availability zone.
    pub zone: String,
    /// Where it serves clients: `host:port`.
    pub client_address: String,
    /// Where it serves other nodes: `host:port`.
    pub peer_address: String,
}

/// A node, as the answering node sees it.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ClusterNode {
    /// Its id. Never reused after the node loses its disk.
    pub id: NodeId,
    /// Its availability zone.
    pub zone: String,
    /// The address at which it serves clients, `host:port`.
    pub client_address: String,
    /// The address at which it serves its peers, `host:port`.
    pub peer_address: String,
    /// Whether the answering node has heard from it recently.
    pub live: bool,
    /// Since when it has been silent. `None` if it is live or has never been.
    pub silent_since: Option<SystemTime>,
    /// The groups it leads, as far as the answering node knows.
    pub groups_led: Vec<GroupId>,
    /// A random number drawn with the data directory: a new disk has a new incarnation.
    pub incarnation: u64,
    /// The version it runs, if known.
    pub version: Option<String>,
    /// Its standing in the cluster.
    pub standing: NodeStanding,
    /// The groups assigned to it, including the catalog (0) if it votes there.
    pub groups: Vec<GroupId>,
}

/// A node's standing in the cluster.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeStanding {
    /// Unset, or a standing newer than this client.
    Unspecified,
    /// It has replicas or may get some.
    Member,
    /// Its replicas are moving to other nodes.
    Draining,
    /// It was removed for good.
    Removed,
    /// It is lost for good, and another node has replaced it.
    Replaced,
}

/// A move of a replica from one node to another.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The replica's group.
    pub group: GroupId,
    /// The node it moves from.
    pub from: NodeId,
    /// The node it moves to.
    pub to: NodeId,
}

/// A Raft group.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Its id; 0 is the catalog.
    pub id: GroupId,
    /// Its replicas, in order of node ids.
    pub replicas: Vec<Replica>,
    /// The node that leads it, if known.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// Index of the last log entry on the answering node. The indexes below are from the same node; 0 means none.
    pub last_log_index: u64,
    /// Index of the last entry known to be on a majority of replicas.
    pub committed_index: u64,
    /// Index of the last entry applied.
    pub applied_index: u64,
    /// Index of the last entry fsynced.
    pub durable_index: u64,
    /// The log no longer has entries up to and including this index.
    pub purged_index: u64,
    /// Number of its shards, open and closed.
    pub shards: u32,
    /// Size of the log on disk, in bytes.
    pub log_bytes: u64,
    /// The largest lag among its replicas, in entries, as far as known.
    pub lag: u64,
    /// Why the replica on the answering node has stopped.
    pub stopped_reason: Option<String>,
    /// The damage found in the answering node's replica. A damaged replica gives up leadership if another replica can
    /// lead.
    pub damaged_reason: Option<String>,
}

/// A replica of a group.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Replica {
    /// The node it is on.
    pub node: NodeId,
    /// That node's zone.
    pub zone: String,
    /// The last log index known to be durable on it; 0 if unknown (only the leader knows it).
    pub matched_index: u64,
    /// How many log entries it is behind the leader; 0 if none or unknown.
    pub lag: u64,
    /// Whether `lag` is known. It is not if the replica does not answer its leader, and for a moment after an election.
    pub lag_known: bool,
    /// Whether it votes. A learner follows but does not vote.
    pub voter: bool,
    /// How long ago the leader last heard from it. `None` if never, or if the answering node is not the leader.
    pub heard_ago: Option<Duration>,
}

/// A node's own report of its state.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// Its availability zone.
    pub zone: String,
    /// A random number drawn with the data directory: a new disk has a new incarnation.
    pub incarnation: u64,
    /// The cluster id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The version it runs.
    pub version: String,
    /// Time since its process started.
    pub uptime: Duration,
    /// Its wall clock.
    pub wall: SystemTime,
    /// The replicas it holds, as it sees them.
    pub groups: Vec<GroupStatus>,
    /// Used space on the file system of its data directory, in bytes.
    pub disk_used_bytes: u64,
    /// Free space on the file system of its data directory, in bytes.
    pub disk_free_bytes: u64,
    /// Whether it accepts requests: it has joined and recovered, and is not shutting down.
    pub ready: bool,
    /// Warnings for the operator, one sentence each; empty if all is well.
    pub warnings: Vec<String>,
    /// The address at which it serves clients, `host:port`.
    pub client_address: String,
    /// The highest feature level it supports.
    pub feature_level: u32,
    /// Details for its operator. `None` if its version does not report them.
    pub details: Option<NodeDetails>,
}

/// What a node reports for its operator.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct NodeDetails {
    /// The replicas that it should hold and that do not run.
    pub failed_replicas: Vec<FailedReplica>,
    /// With less free space than this, in bytes, it accepts no records.
    pub disk_reserve_bytes: u64,
    /// How long until only that space is free, if the free space shrinks as in the last hour. `None` if that is more
    /// than three days.
    pub disk_full_in: Option<Duration>,
    /// The age of its oldest unflushed write, if its disk has stalled.
    pub disk_stalled_for: Option<Duration>,
    /// The path of its data directory; empty if its version does not report it.
    pub data_dir: String,
    /// The shortest and the longest wait of its last writes for the disk. `None` if it writes too little to tell.
    pub flush_times: Option<RangeInclusive<Duration>>,
    /// Whether it knows the time that the zones agree on. Until then it leads no group.
    pub clock_settled: bool,
    /// How far its wall clock is ahead of that time; zero if it is behind.
    pub wall_ahead: Duration,
    /// How far its wall clock is behind that time; zero if it is ahead.
    pub wall_behind: Duration,
    /// How much too late it deletes records, because the zones' time has jumped forward by more than an hour.
    pub deletes_late_by: Duration,
    /// Its values of the settings that should be the same on every node, by name.
    pub settings: BTreeMap<String, String>,
    /// When the certificate that it shows to other nodes expires. `None` if it has none.
    pub certificate_expires: Option<SystemTime>,
    /// Whether other machines can reach its peer port although it asks nobody for a certificate.
    pub peer_port_open: bool,
    /// Whether other machines can reach a port for clients although it asks nobody for an access key, or encrypts nothing.
    pub client_port_open: bool,
    /// What it can't use because it lacks the cluster key, in words: encrypted streams and access keys.
    pub missing_cluster_key: Option<String>,
    /// What is wrong with its Raft groups' data that no repair can end, in words.
    pub inconsistencies: Vec<String>,
    /// The size of its files in bytes, with preallocated space. Measured only while its disk is full, or will be soon.
    pub data_dir_bytes: Option<u64>,
    /// Its links that have a fault now, by peer. The link to a node that does not run is down.
    pub faulty_links: BTreeMap<NodeId, LinkFault>,
    /// The budgets of lease tables that are at least half used, each in the fullest of this node's Raft groups.
    pub table_budgets: Vec<TableBudget>,
    /// Its health checks that fail now. `None` if its version has no checks.
    pub failed_checks: Option<Vec<FailedCheck>>,
}

/// What one account, or all, use of a budget of lease tables in a Raft group.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TableBudget {
    /// `leases` or `devices`; below feature level 8, `shared`.
    pub name: String,
    /// Twelve digits. `None`: the whole cluster.
    pub account: Option<String>,
    /// The size of its tables' items.
    pub bytes: u64,
    /// Beyond this size, writes that grow an item are refused.
    pub bytes_max: u64,
    /// The number of its tables.
    pub tables: u64,
    /// The most tables.
    pub tables_max: u64,
}

/// What is wrong with the link between two nodes, from the mildest fault to the worst.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum LinkFault {
    /// Unset, or a fault newer than this client.
    Unspecified,
    /// Many answers are late: packets are lost or delayed.
    Lossy,
    /// Small messages pass and large ones don't, as with a wrong MTU.
    SmallOnly,
    /// Nothing is answered.
    Down,
}

/// A replica that ended or could not be opened.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FailedReplica {
    /// Its group.
    pub group: GroupId,
    /// Why it does not run.
    pub reason: String,
    /// What helps.
    pub remedy: ReplicaRemedy,
}

/// What helps a replica that does not run.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ReplicaRemedy {
    /// Unset, or a remedy newer than this client.
    Unspecified,
    /// The node opens it again by itself.
    Reopen,
    /// The node's version can't read or apply what is stored. A newer version can.
    NewerVersion,
    /// Its data is damaged or lost. The group needs another replica.
    Rebuild,
}

/// What the replacement of a lost node would do.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Replacement {
    /// The replicas that would get another node.
    pub moves: Vec<ReplicaMove>,
    /// Whether the lost node answers. Then it is only replaced with `force`.
    pub from_answers: bool,
}

/// What helps to find out why a node behaves as it does.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeDebug {
    /// All its settings with their values, by name.
    pub settings: BTreeMap<String, String>,
    /// Its metrics, in the text format of Prometheus.
    pub metrics: String,
}

/// Whether nodes can be stopped now.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StopCheck {
    /// Whether every group keeps a majority without these nodes.
    pub safe: bool,
    /// If not safe: the reasons, one sentence per group.
    pub reasons: Vec<String>,
    /// The nodes that were considered.
    pub nodes: Vec<NodeId>,
}

/// The feature levels of a cluster and its nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FeatureLevels {
    /// The level in force.
    pub in_force: u32,
    /// The highest level that every node supports. `None` if some node did not answer.
    pub known: Option<u32>,
    /// The nodes of the cluster.
    pub nodes: Vec<NodeLevel>,
}

/// The feature level of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeLevel {
    /// Its id.
    pub id: NodeId,
    /// The version it runs; empty if it did not answer.
    pub version: String,
    /// The highest level it supports. `None` if it did not answer.
    pub known: Option<u32>,
}

/// Calls for the cluster and its nodes.
impl Client {
    /// Returns the state of the cluster, as the answering node sees it.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Error> {
        let call = self.caller.call(Repeat::Read, v1::ClusterStatusRequest {}, |mut node, request| async move {
            node.cluster_status(request).await
        });
        call.await.map(wire::cluster_status)
    }

    /// Returns the state of the node at `address`. Asks only that node, and only once.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable, Unknown: the node was not reached or did not answer.
    pub async fn node_status(&self, address: &str) -> Result<NodeStatus, Error> {
        let asked = self
            .caller
            .ask(address, Purpose::Calls, |mut node| async move { node.node_status(v1::NodeStatusRequest {}).await });
        Ok(wire::node_status(asked.await?))
    }

    /// Replaces a node that is lost for good with another node in the same zone, which gets all its replicas. With
    /// `force`, even if it still answers.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: the lost node still answers, one of the nodes is not registered, they are in different zones, or the new one is being drained.
    /// Also if one of the lost node's groups has no quorum. Unavailable: one of them is still electing a leader.
    pub async fn replace_node(&self, from: NodeId, to: NodeId, force: bool) -> Result<(), Error> {
        let request = v1::ReplaceNodeRequest { from_node: from.0, to_node: to.0, force };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.replace_node(request).await });
        call.await.map(drop)
    }

    /// Returns what `replace_node` would do. Changes nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as `replace_node`, except that a node that still answers is not refused.
    pub async fn plan_replacement(&self, from: NodeId, to: NodeId) -> Result<Replacement, Error> {
        let request = v1::PlanReplacementRequest { from_node: from.0, to_node: to.0 };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.plan_replacement(request).await });
        call.await.map(wire::replacement)
    }

    /// Stops the node `node` at `address`, if the cluster can do without it now. Its process hands over its leaderships and
    /// ends after this has returned. Asks only once.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: a group would lose its majority; the message says which. Unavailable, Unknown: the node did not answer.
    pub async fn stop_node(&self, address: &str, node: NodeId) -> Result<(), Error> {
        let request = v1::StopNodeRequest { node_id: node.0 };
        let asked = self.caller.ask(address, Purpose::Calls, |mut node| async move { node.stop_node(request).await });
        Ok(asked.await.map(drop)?)
    }

    /// Has the node `node` at `address` accept the zones' time after it has jumped forward by more than an hour. Until then, the
    /// node deletes records too late. Asks only once.
    ///
    /// Cancel-safe: it may be repeated.
    ///
    /// # Errors
    /// NotFound: another node answers at `address`. Unavailable, Unknown: the node did not answer.
    pub async fn accept_time(&self, address: &str, node: NodeId) -> Result<(), Error> {
        let request = v1::AcceptTimeRequest { node_id: node.0 };
        let asked = self.caller.ask(address, Purpose::Calls, |mut node| async move { node.accept_time(request).await });
        Ok(asked.await.map(drop)?)
    }

    /// Returns the settings and the metrics of the node at `address`. Asks only that node, and only once.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable, Unknown: the node was not reached or did not answer.
    pub async fn debug_node(&self, address: &str) -> Result<NodeDebug, Error> {
        let asked = self
            .caller
            .ask(address, Purpose::Calls, |mut node| async move { node.debug_node(v1::DebugNodeRequest {}).await });
        Ok(wire::node_debug(asked.await?))
    }

    /// Drains a node: moves its replicas to other nodes, one at a time. Returns the planned moves.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: the node is not registered, was replaced or removed, or no other node can take one of its replicas.
    pub async fn drain_node(&self, node: NodeId) -> Result<Vec<ReplicaMove>, Error> {
        self.drain(v1::DrainNodeRequest { node_id: node.0, cancel: false, dry_run: false }).await
    }

    /// Returns the moves that draining a node would take. Changes nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as `drain_node`.
    pub async fn plan_drain(&self, node: NodeId) -> Result<Vec<ReplicaMove>, Error> {
        self.drain(v1::DrainNodeRequest { node_id: node.0, cancel: false, dry_run: true }).await
    }

    /// Stops draining a node. It keeps its remaining replicas.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Same as `drain_node`.
    pub async fn cancel_drain(&self, node: NodeId) -> Result<(), Error> {
        self.drain(v1::DrainNodeRequest { node_id: node.0, cancel: true, dry_run: false }).await.map(drop)
    }

    async fn drain(&self, request: v1::DrainNodeRequest) -> Result<Vec<ReplicaMove>, Error> {
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.drain_node(request).await });
        call.await.map(|drained| drained.planned_moves.into_iter().map(wire::replica_move).collect())
    }

    /// Removes a drained node from the cluster for good.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: the node is not registered, or still has replicas.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), Error> {
        let request = v1::RemoveNodeRequest { node_id: node.0 };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.remove_node(request).await });
        call.await.map(drop)
    }

    /// Adds the Raft groups that the nodes need, and spreads shards and replicas evenly. Returns the planned moves of replicas.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn rebalance(&self) -> Result<Vec<ReplicaMove>, Error> {
        self.rebalancing(v1::RebalanceRequest { dry_run: false, cancel: false }).await
    }

    /// Returns the moves that `rebalance` would make. Changes nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn plan_rebalance(&self) -> Result<Vec<ReplicaMove>, Error> {
        self.rebalancing(v1::RebalanceRequest { dry_run: true, cancel: false }).await
    }

    /// Stops rebalancing after the move in progress.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn cancel_rebalance(&self) -> Result<(), Error> {
        self.rebalancing(v1::RebalanceRequest { dry_run: false, cancel: true }).await.map(drop)
    }

    async fn rebalancing(&self, request: v1::RebalanceRequest) -> Result<Vec<ReplicaMove>, Error> {
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.rebalance(request).await });
        call.await.map(|begun| begun.planned_moves.into_iter().map(wire::replica_move).collect())
    }

    /// Checks whether `nodes`, and all nodes of `zone`, can be stopped now, all at the same time.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such node or zone.
    pub async fn safe_to_stop(&self, nodes: &[NodeId], zone: Option<&str>) -> Result<StopCheck, Error> {
        let request = v1::SafeToStopRequest {
            node_ids: nodes.iter().map(|node| node.0).collect(),
            zone: zone.unwrap_or_default().to_owned(),
        };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.safe_to_stop(request).await });
        call.await.map(wire::stop_check)
    }

    /// Returns the feature level in force and the highest level that every node supports.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn feature_levels(&self) -> Result<FeatureLevels, Error> {
        self.upgrade(v1::UpgradeClusterRequest { finalize: false }).await
    }

    /// Puts the highest feature level that every node supports in force. After that, no node can go back to a version
    /// that does not support it.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: some node does not report its level.
    pub async fn finalize_upgrade(&self) -> Result<FeatureLevels, Error> {
        self.upgrade(v1::UpgradeClusterRequest { finalize: true }).await
    }

    async fn upgrade(&self, request: v1::UpgradeClusterRequest) -> Result<FeatureLevels, Error> {
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.upgrade_cluster(request).await });
        call.await.map(wire::feature_levels)
    }

    /// Asks the cluster to take a new machine in: `host` is where clients and other nodes will reach it. Returns what the
    /// machine needs to become a node, with secrets that let it read and change everything. `new_zone`: whether it may be
    /// the first node of its zone.
    ///
    /// Cancel-safe: nothing is stored until the new node starts.
    ///
    /// # Errors
    /// Refused: no node is in that zone, or the answering node can't certify others.
    pub async fn join_cluster(&self, zone: &str, host: &str, new_zone: bool) -> Result<NewNode, Error> {
        let request = v1::JoinClusterRequest { zone: zone.into(), host: host.into(), new_zone };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.join_cluster(request).await });
        call.await.map(wire::new_node)
    }

    /// Transfers a group's leadership to another of its replicas. Returns the node that leads now.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such group or replica. Unknown: the replica may still take over.
    pub async fn transfer_leader(&self, group: GroupId, to: NodeId) -> Result<NodeId, Error> {
        let request = v1::TransferLeaderRequest { group: group.0, to_node: to.0 };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.transfer_leader(request).await });
        call.await.map(|moved| NodeId(moved.leader_node))
    }
}
