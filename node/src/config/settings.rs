//! The table of settings. It defines the flags and their help, the environment variables, the keys of the file, the
//! table in docs/reference/configuration.md, and for each single setting the check and the error text.
//!
//! To add a setting, add a row here and a field with the same name in [`NodeConfig`](super::NodeConfig). The test of
//! docs/reference/configuration.md then says how to update that page.
//!
//! Why no library: those that combine flags, variables and a file stop at the first mistake, and ignore misspelt
//! variables as if they belonged to another program.

use std::fmt;

use serde_json::Value;

use braid_stream::shared_settings;
pub use braid_stream::shared_settings::A_FILE;

use super::error::Mistake;
use super::memory::{MEMORY_MIN, OBJECT_UPLOADS_MAX};
use super::{NodeConfig, parse};
use DefaultValue::{Otherwise, Required, Text};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// All settings, in the order of the help and of error messages: name, kind of value, default, description. `alike`: the
/// nodes of a cluster should have the same value.
#[rustfmt::skip] // all rows have the same layout
pub const SETTINGS: &[Setting] = &[
    setting("node_id", whole(1, u64::MAX), Required,
        "This node's id; never used again after its disk is lost")
        .rule("never used by another node of the cluster"),
    setting("zone", ZONE, Required,
        "The node's availability zone"),
    setting("new_zone", SWITCH, Text("off"),
        "Whether a new node may join from a zone that has no initial member"),
    setting("data_dir", DIRECTORY, Required,
        "The directory for the node's data"),
    setting("client_listen", LISTEN, Text("0.0.0.0:7070"),
        "The address to listen on for clients"),
    setting("client_advertise", ADDRESS, Otherwise("as cluster says, else client_listen"),
        "The address that clients connect to"),
    setting("peer_listen", LISTEN, Text("0.0.0.0:7071"),
        "The address to listen on for other nodes"),
    setting("peer_advertise", ADDRESS, Otherwise("as cluster says, else peer_listen"),
        "The address that other nodes connect to"),
    setting("kinesis_listen", LISTEN, Otherwise("client_listen"),
        "An address of its own to listen on for clients of the Kinesis API; then client_listen serves only gRPC")
        .note("See [ports](../operate/security.md#ports)."),
    setting("metrics_listen", LISTEN_OR_OFF, Text("off"),
        "The address to serve Prometheus metrics on"),
    setting("tls_certificate", PEM_FILE, Otherwise("none"),
        "The client port's certificate, followed by those that lead to its CA; with it the port speaks TLS, and no clear text")
        .rule("together with tls_key")
        .note("The node reads it and its key again when they change.")
        .alike(|c| if c.tls.is_some() { A_FILE } else { "none" }.into()),
    setting("tls_key", PEM_FILE, Otherwise("none"),
        "The private key of tls_certificate")
        .rule("together with tls_certificate"),
    setting("tls_ca", PEM_FILE, Otherwise("none"),
        "Deprecated: the CA of the other nodes' client ports, to forward calls to nodes that know only feature level 1")
        .rule("together with tls_certificate")
        .note("See [upgrades](../operate/upgrade.md#from-c133759)."),
    setting("peer_tls_certificate", PEM_FILE, Otherwise("none"),
        "The certificate that proves to other nodes which node this is; with it, the peer port talks only to nodes with one")
        .rule("together with peer_tls_key and peer_tls_ca")
        .note("See [Certificates](../operate/security.md#certificates). The node reads the three files again when they change."),
    setting("peer_tls_key", PEM_FILE, Otherwise("none"),
        "The private key of peer_tls_certificate")
        .rule("together with peer_tls_certificate and peer_tls_ca"),
    setting("peer_tls_ca", PEM_FILE, Otherwise("none"),
        "The CA that has signed the certificates of all nodes")
        .rule("together with peer_tls_certificate and peer_tls_key"),
    setting("peer_tls_ca_key", SECRET_FILE, Text("none"),
        "The private key of a CA in peer_tls_ca; with it, the node renews its certificates by itself, and can take new nodes in")
        .rule("together with peer_tls_ca")
        .note("See [Certificates](../operate/security.md#certificates)."),
    setting("load_balancer_names", HOSTS, Text("none"),
        "Names of load balancers that pass TLS through; the node adds them to the certificates that it signs, its own included")
        .rule("together with peer_tls_ca_key")
        .note("See [load balancers](../operate/load-balancers.md#certificates)."),
    setting("insecure", SWITCH, Text("off"),
        "Whether other machines may reach the node's ports without peer_tls_certificate, credentials and tls_certificate")
        .note("Whoever reaches them can then pose as a node, or use all streams. `braid cluster status` says so as long as it is \
               so."),
    setting("cluster", FOUNDERS, Required,
        "The initial members, the same list on every node")
        .rule("one node, or three and more in three zones"),
    setting("data_groups", whole(1, 1_000), Text("6"),
        "Data groups a new cluster starts with; unless it is set, one of large machines gets more")
        .note("See [large machines](#large-machines).")
        .alike(|c| c.data_groups.to_string()),
    setting("shards_per_group", whole(0, 10_000), Text("128"),
        "Shards with the default limits that a stream puts into one Raft group before it uses another; 0 spreads it over all")
        .alike(|c| c.shards_per_group.to_string()),
    setting("heartbeat_ms", milliseconds(10, 10_000), Text("250"),
        "Time between a leader's heartbeats")
        .alike(|c| c.heartbeat_ms.to_string()),
    setting("election_timeout_min_ms", milliseconds(50, 60_000), Text("750"),
        "Minimum time without a leader before a replica stands for election")
        .rule("at least 3 heartbeats")
        .alike(|c| c.election_timeout_min_ms.to_string()),
    setting("election_timeout_max_ms", milliseconds(100, 120_000), Text("1200"),
        "Maximum time without a leader before a replica stands for election")
        .rule("at least 1.5 times election_timeout_min_ms")
        .alike(|c| c.election_timeout_max_ms.to_string()),
    setting("read_lease", SWITCH, Text("on"),
        "Whether a leader answers reads alone for a while after a quorum has heard it; off: each read asks a quorum")
        .note("See [clocks](../operate/operations.md#start).")
        .alike(|c| on_or_off(c.read_lease)),
    setting("zone_reads", SWITCH, Text("on"),
        "Whether this node reads its clients' records from a replica in its zone; off: it gets them from the leader")
        .note("See [Zones](../operate/load-balancers.md#zones)."),
    setting("segment_bytes", Kind::Size { min: 32 * MIB, max: GIB }, Text("64MiB"),
        "Size of a log segment, and of the records in an object"),
    setting("preallocate", SWITCH, Text("on"),
        "Whether log segments, and a reserve for starting on a full disk, take their space in advance")
        .note("`off` suits tests: an empty node takes a few MB, but a full disk then stops its replicas until there is space again."),
    setting("direct_io", DIRECT_IO, Text("auto"),
        "Whether log writes and read-ahead bypass the page cache; off takes more CPU time, but consumers that lag read from memory")
        .note("On a file system without direct I/O, `auto` logs that it is off, and with `on` the node does not start."),
    setting("batch_delay_ms", milliseconds(0, 100), Text("5"),
        "Longest pause between the log entries of a busy Raft group; more saves CPU time and adds latency"),
    setting("spare_delay_ms", milliseconds(0, 100), Text("20"),
        "Longest time that a leader collects small entries for its slower follower, which saves CPU time and fsyncs; 0: none")
        .note("Writes wait for it only if the faster follower or the leader's disk stalls."),
    setting("memory_bytes", Kind::Size { min: MEMORY_MIN, max: 65_536 * GIB },
        Otherwise("half of the machine's memory, or of the control group's limit if that is less"),
        "Memory for requests, answers, log entries and other nodes' messages, all together")
        .note("See [Memory](#memory)."),
    setting("cache_bytes", Kind::Size { min: MIB, max: 1024 * GIB }, Otherwise("15% of memory_bytes, at most 256MiB"),
        "Log entries kept in memory, all Raft groups together"),
    setting("max_inflight_bytes", Kind::Size { min: 16 * MIB, max: 16 * GIB },
        Otherwise("15% of memory_bytes for all Raft groups, at most 16MiB for each Raft group"),
        "Bytes proposed and not yet acknowledged, per Raft group; beyond it the Raft group refuses writes"),
    setting("disk_reserve_bytes", Kind::Size { min: 0, max: 1024 * GIB }, Text("1GiB"),
        "Free disk space that is not for records; with less, the node refuses writes and says DISK_FULL"),
    setting("scrub_hours", hours(0, 8_760), Text("24"),
        "Each full segment is read and checked once in this time; 0 turns that off"),
    setting("replace_after", DELAY, Text("off"),
        "Healing: rebuild the replicas of a node that has been silent for this long on others of its zone, and a corrupt replica at once")
        .alike(|c| c.replace_after.map_or("off".into(), |after| format!("{}s", after.as_secs()))),
    setting("copy_bytes_per_s", Kind::Size { min: 0, max: 1024 * GIB }, Text("100MiB"),
        "Bandwidth with which this node copies logs to new replicas; 0 means no limit"),
    setting("default_retention_hours", hours(1, 8_760), Text("24"),
        "Retention of a stream created without one")
        .rule("at most retention_ceiling_hours")
        .alike(|c| c.default_retention_hours.to_string()),
    setting("retention_ceiling_hours", hours(24, 8_760), Text("168"),
        "The longest retention a stream may have")
        .alike(|c| c.retention_ceiling_hours.to_string()),
    setting("object_store", OBJECT_STORE, Text("none"),
        "The bucket, or the directory that all nodes share, to which old records move")
        .note("See [tiered storage](../operate/tiered-storage.md).")
        .alike(|c| c.object_store.clone().unwrap_or_else(|| "none".into())),
    setting("object_store_endpoint", ENDPOINT, Otherwise("none"),
        "The bucket's server"),
    setting("object_store_region", REGION, Otherwise("us-east-1"),
        "The bucket's region"),
    setting("object_store_key_file", SECRET_FILE, Text("none"),
        "The file with the bucket's access key, ID:SECRET; the node reads it before each request"),
    setting("object_store_ambient_credentials", SWITCH, Text("off"),
        "Whether to use the AWS_* variables, or the role of the pod, container or EC2 instance, instead of a key file"),
    setting("object_store_ca_file", PEM_FILE, Otherwise("none"),
        "CAs of the bucket's server, trusted beside the system's"),
    setting("object_store_virtual_hosted", SWITCH, Text("off"),
        "Whether requests go to BUCKET.HOST instead of HOST/BUCKET"),
    setting("object_store_checksums", SWITCH, Text("off"),
        "Whether uploads carry a SHA-256 checksum, as Object Lock requires"),
    setting("object_store_kms_key_id", KMS_KEY, Otherwise("the bucket's default"),
        "The KMS key with which the server encrypts new objects"),
    setting("default_local_retention_hours", hours(0, 8_760), Text("4"),
        "With an object store: how long records stay on the disks, unless their stream says otherwise")
        .alike(|c| c.default_local_retention_hours.to_string()),
    setting("object_cache_bytes", Kind::Size { min: 16 * MIB, max: 1024 * GIB }, Text("128MiB"),
        "Memory for records from the object store, besides memory_bytes"),
    setting("max_object_uploads", whole(1, OBJECT_UPLOADS_MAX),
        Otherwise("5 for each core, as far as they fit into a third of memory_bytes; at least 2"),
        "Objects that the node uploads or verifies at once; each takes up to twice segment_bytes, besides memory_bytes"),
    setting("group_expiry_hours", hours(0, 87_600), Text("0"),
        "How long a consumer group without members is kept; then it is deleted, with its positions; 0 keeps it")
        .alike(|c| c.group_expiry_hours.to_string()),
    setting("stuck_member_seconds", whole(1, 86_400), Text("300"),
        "How long a member of a consumer group may hold shards without asking for records, before `braid doctor` names it"),
    setting("backup_max_age_hours", hours(0, 87_600), Text("26"),
        "The age at which `braid doctor` and the alert call the last backup overdue; 0: never")
        .alike(|c| c.backup_max_age_hours.to_string()),
    setting("index", INDEX, Text("rocksdb"),
        "Where the record index is kept")
        .note("`memory` suits tests and small streams: the index grows with the records, and every start rebuilds it."),
    setting("throttle", SWITCH, Text("on"),
        "Whether to enforce shards' rates")
        .alike(|c| on_or_off(c.throttle)),
    setting("shard_count_limit", SWITCH, Text("on"),
        "Whether to limit a stream to ten UpdateShardCount calls in 24 hours")
        .note("`braid scale` is exempt. The setting of the node that is asked applies.")
        .alike(|c| on_or_off(c.shard_count_limit)),
    setting("log_level", LOG_LEVEL, Text("info,openraft=error"),
        "What the node logs"),
    setting("kinesis_account", ACCOUNT, Text("000000000000"),
        "The account whose streams have plain names")
        .rule("the same on every node, permanently")
        .alike(|c| c.kinesis_account.clone()),
    setting("kinesis_region", REGION, Text("us-east-1"),
        "The region whose streams have plain names")
        .rule("the same on every node, permanently")
        .alike(|c| c.kinesis_region.clone()),
    setting("credentials", CREDENTIALS, Text("any"),
        "The access keys of clients, for both APIs")
        .note("See [the file](../operate/security.md#access-keys).")
        .alike(|c| if c.credentials.is_some() { A_FILE } else { "any" }.into()),
    setting("kinesis_credentials", CREDENTIALS, Text("any"),
        "Deprecated: access keys for the Kinesis API only; gRPC requires none")
        .rule("not together with credentials")
        .note("See [upgrades](../operate/upgrade.md#from-c133759).")
        .alike(|c| if c.kinesis_credentials.is_some() { A_FILE } else { "any" }.into()),
    setting("cluster_key", SECRET_FILE, Text("none"),
        "The file with the cluster's own key, which makes the secrets of the access keys that `braid access` creates")
        .rule("the same file on every node")
        .note("See [the cluster's key](../operate/security.md#the-clusters-key).")
        .alike(|c| if c.cluster_key.is_some() { A_FILE } else { "none" }.into()),
    setting("oidc_issuer", ISSUER, Text("none"),
        "The OpenID provider whose tokens get a temporary access key, as tokens name it")
        .rule("together with oidc_keys and credentials, and the same on every node")
        .note("See [tokens](../operate/security.md#tokens-of-an-openid-provider).")
        .alike(|c| c.oidc_issuer.clone().unwrap_or_else(|| "none".into())),
    setting("oidc_audience", AUDIENCE, Text("sts.amazonaws.com"),
        "Whom the provider's tokens must be for")
        .alike(|c| c.oidc_audience.clone()),
    setting("oidc_keys", SECRET_FILE, Text("none"),
        "The provider's public keys: a JSON Web Key Set; the node reads it again when it changes")
        .rule("together with oidc_issuer")
        .alike(|c| if c.oidc_keys.is_some() { A_FILE } else { "none" }.into()),
    setting("audit", SWITCH, Otherwise("on if credentials names a file"),
        "Whether to write down who changed something, and who was refused")
        .note("See [the audit log](../operate/security.md#the-audit-log).")
        .alike(|c| on_or_off(c.audit)),
    setting("kinesis_clock_skew_s", number("SECONDS", "seconds", 0, 86_400), Text("300"),
        "How far a signature's time may be off; 0 takes any time")
        .alike(|c| c.kinesis_clock_skew_s.to_string()),
    setting("kinesis_call_limits", SWITCH, Text("off"),
        "Whether to enforce Kinesis' limits for an account: control-plane calls a second, shards, on-demand streams")
        .note("See [the limits](../use/kinesis.md#operations). Each node counts only the calls it receives.")
        .alike(|c| on_or_off(c.kinesis_call_limits)),
    setting("kinesis_describe_wait_ms", milliseconds(0, 5_000), Text("0"),
        "How long DescribeStream and DescribeStreamSummary wait for a stream's creation, change or deletion to end")
        .note("The SDKs' waiters sleep for ten seconds unless their first call sees the end. `braid dev` sets 2000."),
    setting("kinesis_allowed_origins", ORIGINS, Text("none"),
        "The origins of web pages whose scripts may call the Kinesis API")
        .note("See [browsers](../use/browsers.md).")
        .alike(|c| if c.kinesis_allowed_origins.is_empty() { "none".into() } else { c.kinesis_allowed_origins.join(",") }),
    setting("request_deadline_ms", milliseconds(100, 600_000), Text("10000"),
        "Deadline of requests that bring none, and the longest that a request may bring"),
    setting("max_request_bytes", Kind::Size { min: 64 * MIB, max: 1024 * GIB }, Otherwise("25% of memory_bytes"),
        "Bytes of requests that are arriving or being served, all together; further ones are refused"),
    setting("max_answer_bytes", Kind::Size { min: 32 * MIB, max: 1024 * GIB }, Otherwise("25% of memory_bytes"),
        "Bytes of records in answers that clients have not read yet, all together; beyond it reads are refused"),
    setting("max_concurrent_requests", whole(1, 1_000_000), Text("4096"),
        "Maximum number of concurrent requests; further ones are refused"),
    setting("max_subscriptions", whole(1, 1_000_000), Text("1000"),
        "Maximum number of concurrent SubscribeToShard calls, forwarded ones included"),
];

const ZONE: Kind = Kind::Text { placeholder: "NAME", allowed: "1 to 64 of [a-zA-Z0-9_.-]", parse: parse::zone };
const DIRECTORY: Kind = Kind::Text { placeholder: "DIR", allowed: "a directory", parse: parse::path };
const PEM_FILE: Kind = Kind::Text { placeholder: "FILE", allowed: "a PEM file", parse: parse::path };
const LISTEN: Kind = Kind::Text {
    placeholder: "IP:PORT",
    allowed: "an ip address and a port, such as 0.0.0.0:7070 or [::]:7070",
    parse: parse::listen,
};
const LISTEN_OR_OFF: Kind = Kind::Text {
    placeholder: "IP:PORT",
    allowed: "an ip address and a port, such as 0.0.0.0:7072; or off",
    parse: |text| parse::unless("off", text, parse::listen),
};
const ADDRESS: Kind = Kind::Text {
    placeholder: "HOST:PORT",
    allowed: "host:port as others reach this node, with a port from 1 to 65535",
    parse: parse::address,
};
const FOUNDERS: Kind = Kind::Text {
    placeholder: "NODES",
    allowed: "in the file a list of tables {id, zone, peer, client}, elsewhere id=1,zone=a,peer=host:port,client=host:port;id=2,…",
    parse: parse::founders,
};
const INDEX: Kind = Kind::Text { placeholder: "KIND", allowed: "rocksdb or memory", parse: parse::index };
const DIRECT_IO: Kind = Kind::Text { placeholder: "MODE", allowed: "auto, on or off", parse: parse::direct_io };
const SWITCH: Kind = Kind::Text { placeholder: "SWITCH", allowed: "on or off", parse: parse::switch };
const LOG_LEVEL: Kind = Kind::Text {
    placeholder: "LEVEL",
    allowed: "error, warn, info, debug or trace, or directives such as info,braid_node=debug",
    parse: parse::log_level,
};
const ACCOUNT: Kind = Kind::Text { placeholder: "DIGITS", allowed: "12 digits", parse: parse::account };
const REGION: Kind = Kind::Text { placeholder: "NAME", allowed: "1 to 40 of [a-z0-9-]", parse: parse::region };
const CREDENTIALS: Kind = Kind::Text {
    placeholder: "FILE",
    allowed: "a file of keys; or any, which lets everybody in",
    parse: |text| parse::unless("any", text, parse::path),
};

const SECRET_FILE: Kind = Kind::Text {
    placeholder: "FILE",
    allowed: "a file; or none",
    parse: |text| parse::unless("none", text, parse::path),
};

const ISSUER: Kind = Kind::Text {
    placeholder: "URL",
    allowed: "a URL such as https://id.example.com; or none",
    parse: |text| parse::unless("none", text, parse::word),
};
const OBJECT_STORE: Kind = Kind::Text {
    placeholder: "URL",
    allowed: "s3://BUCKET/PATH, file:///DIR or none",
    parse: |text| parse::unless("none", text, parse::path),
};
const ENDPOINT: Kind =
    Kind::Text { placeholder: "URL", allowed: "a URL such as https://s3.eu-west-1.amazonaws.com", parse: parse::word };
const KMS_KEY: Kind = Kind::Text { placeholder: "KEY", allowed: "a key's id, alias or ARN", parse: parse::word };
const DELAY: Kind = Kind::Text {
    placeholder: "TIME",
    allowed: "off, or a time from 10s to 7d, such as 30m",
    parse: |text| parse::unless("off", text, parse::delay),
};
const AUDIENCE: Kind = Kind::Text { placeholder: "TEXT", allowed: "a text without spaces", parse: parse::word };

const HOSTS: Kind = Kind::Text {
    placeholder: "HOSTS",
    allowed: "none, or up to 16 host names or IP addresses without a port: in the file a list, elsewhere separated by commas",
    parse: super::load_balancers::parse,
};

const ORIGINS: Kind = Kind::Text {
    placeholder: "ORIGINS",
    allowed: "none, or origins such as https://app.example.com and http://localhost:3000: in the file a list, elsewhere separated by commas",
    parse: parse::origins,
};

const fn whole(min: u64, max: u64) -> Kind {
    number("NUMBER", "a whole number", min, max)
}

const fn milliseconds(min: u64, max: u64) -> Kind {
    number("MS", "milliseconds", min, max)
}

const fn hours(min: u64, max: u64) -> Kind {
    number("HOURS", "hours", min, max)
}

const fn number(placeholder: &'static str, unit: &'static str, min: u64, max: u64) -> Kind {
    Kind::Number { placeholder, unit, min, max }
}

/// One setting.
pub struct Setting {
    /// Its name in the file. [`Setting::variable`] and [`Setting::flag`] are derived from it.
    pub name: &'static str,
    /// Which values it accepts.
    pub kind: Kind,
    /// Its value if it is not given.
    pub default: DefaultValue,
    /// A description in one line.
    pub about: &'static str,
    /// An additional rule for its value; may be empty.
    pub rule: &'static str,
    /// Additional Markdown text for docs/reference/configuration.md; may be empty.
    pub note: &'static str,
    /// Set if a cluster's nodes should have the same value. Otherwise a difference does no harm: paths, addresses, and
    /// the sizes and limits of one machine.
    pub alike: Option<Alike>,
}

/// Why all nodes of a cluster should have the same value of a setting.
pub struct Alike {
    /// The value as nodes compare it and as operators see it. For a file, only whether there is one.
    pub value: fn(&NodeConfig) -> String,
    /// The harm that a difference does: one or more sentences, without the last full stop.
    pub harm: &'static str,
    /// Whether a difference breaks a promise to clients. A new node with another value is then refused; otherwise it
    /// joins with a warning.
    pub required: bool,
}

/// The kind of value that a setting accepts.
pub enum Kind {
    /// A whole number within limits.
    Number {
        /// The value's name in the help.
        placeholder: &'static str,
        /// What the number counts.
        unit: &'static str,
        /// Minimum.
        min: u64,
        /// Maximum.
        max: u64,
    },
    /// A size in bytes, within limits.
    Size {
        /// Minimum.
        min: u64,
        /// Maximum.
        max: u64,
    },
    /// Anything else.
    Text {
        /// The value's name in the help.
        placeholder: &'static str,
        /// A description of the allowed texts.
        allowed: &'static str,
        /// Parses the text.
        parse: fn(&str) -> Result<Value, Mistake>,
    },
}

/// The value of a setting that is not given.
pub enum DefaultValue {
    /// None: the setting is required.
    Required,
    /// The same as if this text had been given.
    Text(&'static str),
    /// No fixed value; these words describe what happens instead.
    Otherwise(&'static str),
}

const fn setting(name: &'static str, kind: Kind, default: DefaultValue, about: &'static str) -> Setting {
    Setting { name, kind, default, about, rule: "", note: "", alike: None }
}

fn on_or_off(switch: bool) -> String {
    if switch { "on" } else { "off" }.into()
}

impl Setting {
    const fn rule(self, rule: &'static str) -> Setting {
        Setting { rule, ..self }
    }

    const fn note(self, note: &'static str) -> Setting {
        Setting { note, ..self }
    }

    const fn alike(self, value: fn(&NodeConfig) -> String) -> Setting {
        let shared = shared_settings::find(self.name).expect("core/stream/src/shared_settings.rs has a row for it");
        Setting { alike: Some(Alike { value, harm: shared.harm, required: shared.is_required }), ..self }
    }

    /// Its environment variable, such as `BRAID_DATA_GROUPS`.
    pub fn variable(&self) -> String {
        format!("{PREFIX}{}", self.name.to_uppercase())
    }

    /// Its flag without the leading dashes, such as `data-groups`.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// The value's name in the help.
    pub fn placeholder(&self) -> &'static str {
        match self.kind {
            Kind::Number { placeholder, .. } | Kind::Text { placeholder, .. } => placeholder,
            Kind::Size { .. } => "SIZE",
        }
    }

    /// A description of the allowed values, for people.
    pub fn allowed(&self) -> String {
        let alone = match self.kind {
            Kind::Number { unit, min, max, .. } => format!("{unit} from {min} to {max}"),
            Kind::Size { min, max } => {
                let example = min.max(64 * MIB);
                format!(
                    "a size from {} to {}, such as {} or {example}",
                    in_units(min),
                    in_units(max),
                    in_units(example)
                )
            }
            Kind::Text { allowed, .. } => allowed.to_string(),
        };
        if self.rule.is_empty() { alone } else { format!("{alone}; {}", self.rule) }
    }

    /// Parses `text` into the form that [`NodeConfig`](super::NodeConfig) deserializes.
    pub(super) fn parse(&self, text: &str) -> Result<Value, Mistake> {
        match self.kind {
            Kind::Number { min, max, .. } => parse::whole(text, min, max),
            Kind::Size { min, max } => parse::size(text, min, max),
            Kind::Text { parse, .. } => parse(text),
        }
    }
}

impl fmt::Display for DefaultValue {
    /// The text for the help.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Required => f.write_str("[required]"),
            Text(words) | Otherwise(words) => write!(f, "[default: {words}]"),
        }
    }
}

/// The prefix of all our environment variables.
pub const PREFIX: &str = "BRAID_";

/// Units for sizes.
pub const UNITS: [(&str, u64); 3] = [("GiB", GIB), ("MiB", MIB), ("KiB", KIB)];

pub(super) fn in_units(bytes: u64) -> String {
    let whole = UNITS.iter().find(|(_, unit)| bytes.is_multiple_of(*unit));
    whole.map_or(bytes.to_string(), |(suffix, unit)| format!("{}{suffix}", bytes / unit))
}

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// The name of the setting most similar to `name`, if it is similar enough to be a likely correction.
pub fn most_like(name: &str) -> Option<&'static str> {
    SETTINGS
        .iter()
        .map(|setting| (strsim::levenshtein(name, setting.name), setting.name))
        .min()
        .filter(|(edits, meant)| *edits <= 2.max(meant.len() / 4))
        .map(|(_, meant)| meant)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::memory::SHARES;

    #[test]
    fn every_default_is_allowed() {
        for setting in SETTINGS {
            if let Text(default) = setting.default {
                assert!(setting.parse(default).is_ok(), "{} = {default}", setting.name);
            }
        }
    }

    #[test]
    fn bounds_are_said_as_they_are_checked() {
        let allowed = |name| find(name).unwrap().allowed();
        assert_eq!(allowed("heartbeat_ms"), "milliseconds from 10 to 10000");
        assert_eq!(allowed("cache_bytes"), "a size from 1MiB to 1024GiB, such as 64MiB or 67108864");
        assert_eq!(allowed("election_timeout_min_ms"), "milliseconds from 50 to 60000; at least 3 heartbeats");
    }

    #[test]
    fn shares_of_the_memory_are_said_as_they_are_computed() {
        for part in SHARES {
            if let Some(setting) = find(part.field) {
                assert!(
                    matches!(setting.default, Otherwise(words) if words == part.default_size()),
                    "{}",
                    part.default_size()
                );
            }
        }
    }

    #[test]
    fn a_typing_error_finds_what_was_meant() {
        assert_eq!(most_like("data_group"), Some("data_groups"));
        assert_eq!(most_like("heartbeet_ms"), Some("heartbeat_ms"));
        assert_eq!(most_like("colour"), None);
    }
}
