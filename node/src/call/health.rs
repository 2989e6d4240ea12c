//! The results of a node's health checks.

use std::time::Duration;

use braid_stream::GroupId;

/// What a node checks about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// The other checks have current results.
    Probes,
    /// Its disk has space for records, and completes an fsync.
    Disk,
    /// The groups that it leads commit and apply their entries.
    Commit,
    /// It can read the records of those groups.
    Read,
    /// No read has met records that are lost for every replica.
    LostRecords,
    /// It reaches the cluster's object store.
    ObjectStore,
    /// Its uploads, evictions and deletions of objects succeed, and keep up.
    Tiering,
    /// Its clients' calls don't keep failing through the cluster's fault.
    Calls,
    /// It does not keep refusing calls because of their load.
    Load,
    /// Moves, migrations and changes of streams advance.
    Progress,
    /// No limit that all accounts share, and no share of one, is nearly used up.
    Limits,
    /// Its settings fit the cluster as it is now.
    Settings,
    /// No member of a consumer group that calls it is stuck.
    Consumers,
}

impl Check {
    /// Each check with its label in the metrics.
    pub const ALL: [(Check, &str); 13] = [
        (Check::Probes, "probes"),
        (Check::Disk, "disk"),
        (Check::Commit, "commit"),
        (Check::Read, "read"),
        (Check::LostRecords, "lost_records"),
        (Check::ObjectStore, "object_store"),
        (Check::Tiering, "tiering"),
        (Check::Calls, "calls"),
        (Check::Load, "load"),
        (Check::Progress, "progress"),
        (Check::Limits, "limits"),
        (Check::Settings, "settings"),
        (Check::Consumers, "consumers"),
    ];
}

/// A check that fails on a node.
#[derive(Clone, Debug)]
pub struct FailedCheck {
    pub check: Check,
    /// The group in which it fails, if it is about one.
    pub group: Option<GroupId>,
    /// The names of the first streams that it hurts.
    pub streams: Vec<String>,
    /// The number of all streams that it hurts.
    pub stream_count: u32,
    /// What the node has seen, in words.
    pub cause: String,
    pub failing_for: Duration,
}
