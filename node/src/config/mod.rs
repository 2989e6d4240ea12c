//! A node's configuration: defaults, then the file, then the environment, then flags.
//!
//! Invariant: a [`NodeConfig`] is valid as a whole. It is checked once, here; code that uses it checks nothing again.
//! All errors are reported together, each with the setting's name, the value, its source and the allowed values.
//!
//! Deliberately absent: reloading, and settings of a single stream (those are in the catalog).

mod alike;
mod check;
mod error;
mod load_balancers;
mod machine;
mod memory;
mod object_store;
mod parse;
mod settings;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_env::text;
use braid_stream::Level;
use braid_stream::ids::{NodeId, Zone};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use alike::{AlikeValues, Difference};
pub use error::{ConfigError, ConfigErrors, Mistake, Source};
pub use load_balancers::check_load_balancer_names;
use machine::Machine;
pub use memory::{SHARES, Share, read_ahead_bytes, summary as memory_summary};
pub use object_store::ObjectStoreConfig;
pub(crate) use parse::{is_account, is_region};
pub use settings::{A_FILE, Alike, DefaultValue, Kind, SETTINGS, Setting, find};
use sources::Texts;
pub use sources::setting_of_variable;

/// A founding node, as listed in every node's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// Its id.
    pub id: NodeId,
    /// Its availability zone.
    pub zone: Zone,
    /// host:port that other nodes dial.
    #[serde(rename = "peer")]
    pub peer_address: String,
    /// host:port that clients dial.
    #[serde(rename = "client")]
    pub client_address: String,
}

/// Where the record index is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IndexKind {
    /// RocksDB in the data directory.
    RocksDb,
    /// Memory; the index is rebuilt from the logs at every start.
    Memory,
}

/// Whether log writes and read-ahead bypass the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DirectIo {
    /// If the file system allows it.
    Auto,
    /// Yes, or the node does not start.
    On,
    /// No.
    Off,
}

/// The PEM files for TLS on the client port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsFiles {
    /// The node's certificate, followed by the chain to its CA.
    #[serde(rename = "tls_certificate")]
    pub certificate: PathBuf,
    /// The private key.
    #[serde(rename = "tls_key")]
    pub key: PathBuf,
}

/// The PEM files for mutual TLS between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerTlsFiles {
    /// The certificate that names this node, followed by the chain to its CA.
    #[serde(rename = "peer_tls_certificate")]
    pub certificate: PathBuf,
    /// The private key.
    #[serde(rename = "peer_tls_key")]
    pub key: PathBuf,
    /// The certificates of the CAs that sign nodes' certificates.
    #[serde(rename = "peer_tls_ca")]
    pub ca: PathBuf,
}

/// A valid configuration of one node. Unless noted otherwise, each field is the setting with the same name; their
/// descriptions and limits are in [`SETTINGS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's id. Never reused after its disk is lost.
    pub node_id: NodeId,
    /// This node's availability zone.
    pub zone: Zone,
    /// Whether it may join from a zone that has no founding node.
    pub new_zone: bool,
    /// The directory for all of its data.
    pub data_dir: PathBuf,
    /// The address on which it listens for clients.
    pub client_listen: SocketAddr,
    /// host:port that clients dial.
    pub client_advertise: String,
    /// The address on which it listens for other nodes.
    pub peer_listen: SocketAddr,
    /// host:port that other nodes dial.
    pub peer_advertise: String,
    /// The files for TLS with clients; `None` for unencrypted connections.
    pub tls: Option<TlsFiles>,
    /// Deprecated: the CA of other nodes' client ports.
    pub tls_ca: Option<PathBuf>,
    /// The files for mutual TLS between nodes; `None` if nodes believe what others say of themselves.
    pub peer_tls: Option<PeerTlsFiles>,
    /// The private key of a CA in `peer_tls`.
    pub peer_tls_ca_key: Option<PathBuf>,
    /// Further names for the certificates that this node signs.
    pub load_balancer_names: Vec<String>,
    /// Whether other machines may reach ports that anybody can use: see [`NodeConfig::open_ports`].
    pub insecure: bool,
    /// The address on which it serves the Kinesis API, if not with gRPC on `client_listen`.
    pub kinesis_listen: Option<SocketAddr>,
    /// The address on which it serves metrics, if any.
    pub metrics_listen: Option<SocketAddr>,
    /// The founding nodes, by id. A node that is not in this list joins the cluster.
    pub cluster: Vec<Founder>,
    /// Number of data groups in a new cluster.
    pub data_groups: u32,
    /// The data groups that a new cluster of such machines can keep busy; it starts with at least these. 0 if `data_groups` is set.
    pub founding_groups: u32,
    /// Shards with the default limits that a stream puts into one group before it takes another. 0: it takes all.
    pub shards_per_group: u32,
    /// Time between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Minimum time without a leader before a replica starts an election.
    pub election_timeout_min_ms: u64,
    /// Maximum time without a leader before a replica starts an election.
    pub election_timeout_max_ms: u64,
    /// Whether leaders answer reads without asking the other replicas, while no other leader can have been elected.
    pub read_lease: bool,
    /// Whether readers get records from a replica in this node's zone, and not from a leader in another.
    pub zone_reads: bool,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Whether segments and the ballast take their disk space in advance.
    pub preallocate: bool,
    /// Whether log writes and read-ahead bypass the page cache.
    pub direct_io: DirectIo,
    /// The longest pause between the log entries of a busy group.
    pub batch_delay_ms: u64,
    /// The longest pause between the requests to the follower that the quorum does not need.
    pub spare_delay_ms: u64,
    /// Memory for everything that is counted in [`SHARES`].
    pub memory_bytes: u64,
    /// Recent log entries kept in memory, for all groups together.
    pub cache_bytes: u64,
    /// Limit for records that are proposed but not acknowledged yet, per group: a group without a majority must not
    /// stop the others. Beyond it, the group refuses writes.
    pub max_inflight_bytes: u64,
    /// Log entries that may wait for the disk, per log; beyond it, the leader refuses writes. Not a setting: a part of
    /// `memory_bytes`, like the two below.
    pub max_queue_bytes: u64,
    /// States of groups that may be arriving from other nodes, all together.
    pub max_snapshot_bytes: u64,
    /// Operators' requests that may be arriving or being served, all together.
    pub operator_bytes: u64,
    /// Free disk space that is not for records.
    pub disk_reserve_bytes: u64,
    /// Each full segment is read and checked once in this time. 0: never.
    pub scrub_hours: u64,
    /// How long a node may be silent before its replicas are rebuilt on others. `None`: healing is off.
    pub replace_after: Option<Duration>,
    /// The bandwidth with which this node copies logs to new replicas; 0: no limit.
    pub copy_bytes_per_s: u64,
    /// Time between two rounds of the balancer and of healing. Not a setting: ten seconds, except in tests.
    pub balance_every_ms: u64,
    /// Retention of streams that are created without one.
    pub default_retention_hours: u64,
    /// How long a consumer group stays without members. 0: for ever.
    pub group_expiry_hours: u64,
    /// A member of a consumer group whose application has not asked for records for this long is stuck.
    pub stuck_member_seconds: u64,
    /// An older backup is overdue; 0: none ever is.
    pub backup_max_age_hours: u64,
    /// The shortest retention that a stream may have, in a new cluster. Not a setting: only tests lower it.
    pub retention_floor_ms: u64,
    /// How often records past their retention are trimmed. Not a setting: one minute, except in tests.
    pub trim_every_ms: u64,
    /// How long after its last record's retention a closed shard is forgotten. Not a setting: one hour, except in
    /// tests.
    pub forget_grace_ms: u64,
    /// The highest feature level that the node supports. Not a setting: it is the newest level of this version, except
    /// in tests of older versions.
    pub level: Level,
    /// The longest retention that a stream may have.
    pub retention_ceiling_hours: u64,
    /// Where old records go. [`NodeConfig::object_store_config`] joins it with the settings below.
    pub object_store: Option<String>,
    pub object_store_endpoint: Option<String>,
    pub object_store_region: Option<String>,
    pub object_store_key_file: Option<PathBuf>,
    pub object_store_ambient_credentials: bool,
    pub object_store_ca_file: Option<PathBuf>,
    pub object_store_virtual_hosted: bool,
    pub object_store_checksums: bool,
    pub object_store_kms_key_id: Option<String>,
    /// Local retention of streams that have none of their own.
    pub default_local_retention_hours: u64,
    /// Memory for downloaded blocks and indexes.
    pub object_cache_bytes: u64,
    /// Objects that are uploaded or verified at once.
    pub max_object_uploads: usize,
    /// Where the record index is stored.
    pub index: IndexKind,
    /// Whether the shards' rate limits are enforced.
    pub throttle: bool,
    /// Whether a stream's number of shards may be changed only ten times a day.
    pub shard_count_limit: bool,
    /// Filter directives for the process's log.
    pub log_level: String,
    /// The account whose streams have plain names, without a namespace.
    pub kinesis_account: String,
    /// The region whose streams have plain names, without a namespace.
    pub kinesis_region: String,
    /// The file with the access keys for both APIs.
    pub credentials: Option<PathBuf>,
    /// Deprecated: the file with access keys for the Kinesis API only.
    pub kinesis_credentials: Option<PathBuf>,
    /// Whether the node writes down who changed something, and who was refused.
    pub audit: bool,
    /// The file with the cluster's own key; `None`: there are no access keys in the catalog.
    pub cluster_key: Option<PathBuf>,
    /// Who signs the tokens that are exchanged for temporary access keys.
    pub oidc_issuer: Option<String>,
    /// What these tokens must be for.
    pub oidc_audience: String,
    /// The issuer's keys.
    pub oidc_keys: Option<PathBuf>,
    /// Maximum clock difference for a request's signature, in seconds; 0 for no limit.
    pub kinesis_clock_skew_s: u64,
    /// Whether accounts have the limits of the Kinesis service: calls per second, streams and shards.
    pub kinesis_call_limits: bool,
    /// How long DescribeStream waits for a change of the stream to end.
    pub kinesis_describe_wait_ms: u64,
    /// The origins of web pages whose scripts may call the Kinesis API.
    pub kinesis_allowed_origins: Vec<String>,
    /// Deadline for requests that set none, and the maximum for those that do.
    pub request_deadline_ms: u64,
    /// Bytes of requests that may be arriving or being served, all together.
    pub max_request_bytes: u64,
    /// Bytes of records in answers that clients have not read yet, all together.
    pub max_answer_bytes: u64,
    /// Requests served at the same time. Further requests are refused.
    pub max_concurrent_requests: usize,
    /// Subscriptions served or forwarded at once.
    pub max_subscriptions: usize,
}

/// See [`NodeConfig::open_ports`].
pub struct OpenPort {
    /// The setting with its address.
    pub name: &'static str,
    pub address: SocketAddr,
    /// The settings that would protect it.
    pub missing: &'static str,
}

impl fmt::Display for OpenPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "other machines can use {} ({}) without {}", self.name, self.address, self.missing)
    }
}

impl NodeConfig {
    /// The number of replicas of each group in a new cluster of these nodes.
    pub fn replicas(&self) -> u8 {
        if self.cluster.len() >= 3 { 3 } else { 1 }
    }

    /// The file with the access keys that the Kinesis API requires, whichever setting names it.
    pub fn keys_file(&self) -> Option<&PathBuf> {
        self.credentials.as_ref().or(self.kinesis_credentials.as_ref())
    }

    /// A warning for each deprecated setting in use, with what to do about it.
    pub fn deprecations(&self) -> Vec<String> {
        let keys = self.kinesis_credentials.as_ref().map(|path| {
            format!(
                "kinesis_credentials is deprecated: it protects the Kinesis API only, and gRPC requires no access key. Once \
                 the upgrade is finalized and gRPC clients have keys, replace it with: credentials = {path:?}"
            )
        });
        let ca =
            self.tls_ca.as_ref().map(|_| "tls_ca is deprecated: remove it once the upgrade is finalized".to_owned());
        keys.into_iter().chain(ca).collect()
    }

    /// The addresses on which it listens, by setting.
    pub fn ports(&self) -> Vec<(&'static str, SocketAddr)> {
        let kinesis = self.kinesis_listen.map(|address| ("kinesis_listen", address));
        let metrics = self.metrics_listen.map(|address| ("metrics_listen", address));
        let always = [("client_listen", self.client_listen), ("peer_listen", self.peer_listen)];
        always.into_iter().chain(kinesis).chain(metrics).collect()
    }

    /// The ports that other machines can reach and that don't protect everything, each with the settings that are missing.
    pub fn open_ports(&self) -> Vec<OpenPort> {
        let for_clients = match (&self.credentials, &self.tls) {
            (Some(_), Some(_)) => None,
            (Some(_), None) => Some("tls_certificate"),
            (None, Some(_)) => Some("credentials"),
            (None, None) => Some("credentials and tls_certificate"),
        };
        let for_nodes = if self.peer_tls.is_none() { Some("peer_tls_certificate") } else { None };
        let ports = [
            ("client_listen", Some(self.client_listen), for_clients),
            ("kinesis_listen", self.kinesis_listen, for_clients),
            ("peer_listen", Some(self.peer_listen), for_nodes),
        ];
        let open = |(name, address, missing): (_, Option<SocketAddr>, Option<_>)| {
            let address = address.filter(|it| !it.ip().is_loopback())?;
            Some(OpenPort { name, address, missing: missing? })
        };
        ports.into_iter().filter_map(open).collect()
    }

    /// The values of all fields, by name: settings as they are in force. For a file, its path.
    pub fn values(&self) -> BTreeMap<String, String> {
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else { unreachable!("a struct is an object") };
        let text = |value: Value| match value {
            Value::String(text) => text,
            Value::Bool(switch) => if switch { "on" } else { "off" }.into(),
            Value::Null => "none".into(),
            other => other.to_string(),
        };
        fields.into_iter().map(|(name, value)| (name, text(value))).collect()
    }

    /// Why this node should not join a cluster from its zone: no founding node is there, so the name may be misspelt. A
    /// group has at most one replica in a zone, so a misspelt zone weakens the cluster.
    pub fn unknown_zone(&self) -> Option<String> {
        let zones: BTreeSet<&str> = self.cluster.iter().map(|founder| founder.zone.as_str()).collect();
        if self.new_zone || zones.contains(self.zone.as_str()) {
            return None;
        }
        Some(format!(
            "zone = {:?}: the initial members are in the zones {}. Correct the zone. If it is right, and this node is the \
             first one there, set new_zone = \"on\"",
            self.zone.as_str(),
            zones.into_iter().collect::<Vec<_>>().join(", ")
        ))
    }

    /// Reads the file at `path` (if any), `environment` (as from `std::env::vars`) and `flags`: pairs of setting name
    /// and text.
    pub async fn load<'a>(
        path: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'a str, String)>,
    ) -> Result<NodeConfig, ConfigErrors> {
        let content = match path {
            Some(path) => Some((path, read(path).await.map_err(|e| ConfigErrors(vec![e]))?)),
            None => None,
        };
        let file = content.as_ref().map(|(path, content)| (*path, content.as_str()));
        NodeConfig::on(&Machine::look().await, file, environment, flags)
    }

    /// Same as [`NodeConfig::load`], but takes the file's path and content, and depends on nothing else: without
    /// `memory_bytes`, the node gets 1 GiB, whatever the machine has.
    pub fn from_sources<'a>(
        file: Option<(&Path, &str)>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'a str, String)>,
    ) -> Result<NodeConfig, ConfigErrors> {
        NodeConfig::on(&Machine::default(), file, environment, flags)
    }

    fn on<'a>(
        machine: &Machine,
        file: Option<(&Path, &str)>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'a str, String)>,
    ) -> Result<NodeConfig, ConfigErrors> {
        let mut texts = Texts::defaults();
        if let Some((path, content)) = file {
            texts.file(path, content);
        }
        texts.env(environment);
        texts.flags(flags);
        check::check(texts, machine)
    }

    /// Creates a configuration in code, as if these settings were given on the command line: `[("data_groups", &3)]`.
    pub fn of(settings: &[(&str, &dyn ToString)]) -> Result<NodeConfig, ConfigErrors> {
        let flags = settings.iter().map(|(name, value)| (*name, value.to_string()));
        NodeConfig::from_sources(None, [], flags)
    }
}

async fn read(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |why: String| ConfigError::Unreadable { path: path.to_path_buf(), why };
    text::read(path).await.map_err(|e| unreadable(e.to_string()))
}

#[cfg(test)]
mod tests;
