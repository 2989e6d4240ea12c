//! What nodes report about themselves, and about the load of the shards they lead.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use braid_env::disk::Space;
use braid_log::{LogIndex, Term};
use braid_stream::Level;
use braid_stream::catalog::ClusterKeyName;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::load::{HotKey, Rates};
use braid_stream::tables::BudgetUsage;

use super::FailedCheck;
use crate::clock::ClockStatus;
use crate::config::AlikeValues;
use crate::peer::LinkStates;
use crate::replication::Remedy;

/// A node as it sees itself. Its wall clock is in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct NodeReport {
    pub node: NodeId,
    pub zone: String,
    /// Counts the disks that the node id has started with.
    pub incarnation: u64,
    /// The cluster id: 32 hexadecimal digits.
    pub cluster: String,
    pub version: String,
    /// Since its process started.
    pub uptime: Duration,
    pub wall_ms: u64,
    /// Its replicas, as they see themselves.
    pub groups: Vec<GroupReport>,
    /// Whether the cluster has a data group, each of this node's groups has a leader, and none of its replicas has stopped.
    pub ready: bool,
    /// An operator stops it, or asks it to stop if that is safe.
    pub stopping: bool,
    /// What an operator should know, one sentence each.
    pub warnings: Vec<String>,
    /// Where it serves clients, as host:port.
    pub client_address: String,
    /// The space of its disk; `None`: not measured yet.
    pub space: Option<Space>,
    /// The age of its oldest unflushed write, if its disk has stalled.
    pub disk_stalled_for: Option<Duration>,
    /// Its health checks that fail now. Empty also if its version has none.
    pub failed_checks: Vec<FailedCheck>,
    /// The highest feature level that it knows.
    pub level: Level,
    /// Its cluster keys, in the order of its file. Empty below feature level 17 if its version does not report them.
    pub cluster_keys: Vec<ClusterKeyName>,
    /// What only its operator needs. `None` in another node's report.
    pub details: Option<NodeDetails>,
}

/// What only a node's operator needs to know.
#[derive(Clone, Debug)]
pub struct NodeDetails {
    /// The replicas that it should have open and has not.
    pub failed: Vec<FailedReplica>,
    /// With less free disk space than this, in bytes, it accepts no records.
    pub disk_reserve: u64,
    /// How long until only that is free, as far as can be foreseen.
    pub disk_full_in: Option<Duration>,
    /// The path of its data directory.
    pub data_dir: String,
    /// The shortest and the longest wait of its last writes for the disk. `None` if it writes too little to tell.
    pub flush_times: Option<RangeInclusive<Duration>>,
    pub clock: ClockStatus,
    /// Its values of the settings that should be the same on every node.
    pub settings: AlikeValues,
    /// When the certificate that it shows to other nodes expires.
    pub certificate_expires: Option<SystemTime>,
    /// Whether other machines can reach its peer port although it asks nobody for a certificate.
    pub peer_port_open: bool,
    /// The same for clients: without an access key, or unencrypted.
    pub client_port_open: bool,
    /// What it can't use because it lacks the cluster key, in words: encrypted streams and access keys.
    pub missing_cluster_key: Option<String>,
    /// What is wrong with its Raft groups' data that no repair can end, in words.
    pub inconsistencies: Vec<String>,
    /// The size of its files in bytes, with preallocated space. Measured only while its disk is full, or will be soon.
    pub data_dir_bytes: Option<u64>,
    /// Its links to the other nodes.
    pub links: LinkStates,
    /// The budgets of lease tables that are at least half used, if it has a replica of their group.
    pub table_budgets: Vec<BudgetUsage>,
}

/// A replica that ended or could not be opened.
#[derive(Clone, Debug)]
pub struct FailedReplica {
    pub group: GroupId,
    pub why: String,
    pub remedy: Remedy,
}

/// A group as one of its replicas sees it. Log indexes are that replica's; 0 means none.
#[derive(Clone, Debug)]
pub struct GroupReport {
    pub group: GroupId,
    /// Ordered by node id.
    pub replicas: Vec<ReplicaReport>,
    /// The node that the replica believes to lead the group.
    pub leader: Option<NodeId>,
    pub term: Term,
    /// The last log entry.
    pub last_log: LogIndex,
    /// The last entry known to be on a majority.
    pub committed: LogIndex,
    /// The last entry applied.
    pub applied: LogIndex,
    /// The last entry fsynced.
    pub durable: LogIndex,
    /// Entries up to this one have been purged.
    pub purged: LogIndex,
    /// Open and closed shards.
    pub shards: u32,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// Why the replica has stopped, if it has.
    pub stopped: Option<String>,
    /// What damage was found in the replica's data, if any.
    pub damaged: Option<String>,
}

/// A replica as another one sees it.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    pub node: NodeId,
    pub zone: String,
    /// The last log entry that it is known to have. Only the leader knows this.
    pub matched: Option<LogIndex>,
    /// How many entries of the leader's log it lacks. `None`: nobody knows.
    pub lag: Option<u64>,
    pub voter: bool,
    /// How long ago the leader last heard from it.
    pub heard_ms_ago: Option<u64>,
}

/// The load of a stream's shards.
#[derive(Clone, Debug, Default)]
pub struct ShardLoads {
    /// Highest write load first.
    pub shards: Vec<LoadReport>,
    /// Indexes of shards whose leader did not answer.
    pub missing: Vec<u32>,
    /// The sum of all shards' write loads, each in percent of its limits. Includes shards that are not in `shards`.
    pub write_percent: f64,
}

/// The load of one shard.
#[derive(Clone, Debug)]
pub struct LoadReport {
    /// Its index in the stream.
    pub shard: u32,
    pub range: HashRange,
    pub leader: Option<NodeId>,
    /// How long its slowest reader has left a record unread.
    pub iterator_age: Duration,
    /// `None`: the shard has had no requests under its current leader.
    pub measured: Option<Measured>,
}

/// What the shard's leader measured.
#[derive(Clone, Debug)]
pub struct Measured {
    /// Per second.
    pub rates: Rates,
    /// Hottest first.
    pub hot_keys: Vec<HotKey>,
    pub advice: SplitAdvice,
}

/// Whether a split would help a shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SplitAdvice {
    /// There were too few writes to tell.
    Unknown,
    /// The shard is far from its limits. If an operator wants to split it anyway: where the upper child would begin,
    /// and the busier child's share of the load in percent.
    NotNeeded(Option<(HashKey, f64)>),
    /// Where the upper child should begin, and the busier child's share of the load in percent.
    Split(HashKey, f64),
    /// One hash key has this share of the load, in percent: no split divides it.
    OneKey(f64),
}

impl LoadReport {
    /// The write load, in percent of the shard's write limits.
    pub fn write_percent(&self) -> f64 {
        self.measured.as_ref().map_or(0.0, |it| it.rates.write_percent)
    }
}

impl GroupReport {
    /// The greatest lag of its replicas, in entries, as far as is known.
    pub fn lag(&self) -> u64 {
        self.replicas.iter().filter_map(|it| it.lag).max().unwrap_or(0)
    }
}
