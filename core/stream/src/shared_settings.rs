//! The settings that all nodes of a cluster should share, and the harm that a difference does.
//!
//! Nodes compare them when they meet. The doctor compares them too, and must not depend on the node for that.

/// The value of a setting that names a file, as nodes compare it.
pub const A_FILE: &str = "a file";

/// A setting that should have one value in a cluster.
pub struct SharedSetting {
    /// As in the configuration file.
    pub name: &'static str,
    /// One or more sentences, without the last full stop.
    pub harm: &'static str,
    /// Whether a difference breaks a promise to clients.
    pub is_required: bool,
}

/// `None` if nodes may differ in this setting, or if it is newer than this program.
pub const fn find(name: &str) -> Option<&'static SharedSetting> {
    let mut rest = SETTINGS;
    while let [setting, others @ ..] = rest {
        // `==` is not const.
        if setting.name.eq_ignore_ascii_case(name) {
            return Some(setting);
        }
        rest = others;
    }
    None
}

const SETTINGS: &[SharedSetting] = &[
    advised("tls_certificate", "Clients need to know which nodes speak TLS"),
    advised("data_groups", "A node with more adds Raft groups when it leads the catalog, and those are never removed"),
    advised("shards_per_group", "How many Raft groups a stream gets depends on the node that leads the catalog"),
    advised("replace_after", "Whether a dead node is evacuated depends on the node that leads the catalog"),
    advised("heartbeat_ms", ELECTIONS),
    advised("election_timeout_min_ms", ELECTIONS),
    advised("election_timeout_max_ms", ELECTIONS),
    advised("read_lease", "Whether reads depend on clocks is different on each node"),
    advised(
        "default_retention_hours",
        "How long a stream's records are kept depends on the node that was asked to create it",
    ),
    advised("retention_ceiling_hours", "The cluster takes the highest value that it has seen, and never lowers it"),
    advised(
        "object_store",
        "Uploads begin only when all nodes share one, and a node without it can't serve tiered records",
    ),
    advised("default_local_retention_hours", "When records leave the disks depends on the node that leads their shard"),
    advised("group_expiry_hours", "When a consumer group is deleted depends on the node that leads its home group"),
    advised("backup_max_age_hours", "Whether a backup is overdue depends on the node that is asked"),
    advised("throttle", "Whether a shard has limits depends on the node that leads it"),
    advised("shard_count_limit", ASKED),
    required("kinesis_account", PLAIN_NAMES),
    required("kinesis_region", PLAIN_NAMES),
    required("credentials", "A node that asks for no keys lets everybody read and write all streams"),
    required("kinesis_credentials", "A node without access keys lets everybody use the Kinesis API"),
    advised("cluster_key", "A node without it refuses the access keys that `braid access` has created"),
    advised("oidc_issuer", TOKENS),
    advised("oidc_audience", TOKENS),
    advised("oidc_keys", TOKENS),
    advised("audit", "Calls to a node without it are not in the audit log"),
    advised("kinesis_clock_skew_s", ASKED),
    advised("kinesis_call_limits", ASKED),
    advised("kinesis_allowed_origins", ASKED),
];

const ELECTIONS: &str = "A node whose election timeout does not fit the others' heartbeats holds needless elections. Each interrupts writes";
const ASKED: &str = "Whether a request is refused depends on the node that is asked";
const TOKENS: &str = "Whether a token is accepted depends on the node that receives it";
const PLAIN_NAMES: &str = "The same name means another stream on such a node";

const fn advised(name: &'static str, harm: &'static str) -> SharedSetting {
    SharedSetting { name, harm, is_required: false }
}

const fn required(name: &'static str, harm: &'static str) -> SharedSetting {
    SharedSetting { name, harm, is_required: true }
}
