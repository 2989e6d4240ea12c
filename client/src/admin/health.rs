//! The results of a node's health checks, which are a part of its status.

use std::time::Duration;

use braid_stream::GroupId;

/// A health check that fails on a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct FailedCheck {
    /// Which check it is.
    pub check: HealthCheck,
    /// The Raft group in which it fails, if it is about one group.
    pub group: Option<GroupId>,
    /// The names of the streams that it hurts, at most 20.
    pub streams: Vec<String>,
    /// The number of streams that it hurts.
    pub stream_count: u32,
    /// What the node has seen, in words.
    pub cause: String,
    /// For how long it has failed.
    pub failing_for: Duration,
}

/// What a node checks about itself.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[non_exhaustive]
pub enum HealthCheck {
    /// Unset, or a check newer than this client.
    #[default]
    Unspecified,
    /// The other checks have current results.
    Probes,
    /// Its disk has space for records, and completes an fsync.
    Disk,
    /// The Raft groups that it leads commit and apply their entries.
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
    /// No limit that all accounts share is used above 80 %.
    Limits,
    /// Its settings fit the cluster as it is now.
    Settings,
    /// No member of a consumer group that calls it holds shards without asking for records.
    Consumers,
}
