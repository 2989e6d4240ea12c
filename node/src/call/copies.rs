//! Copies of a cluster's state and logs, for backups.

use std::ops::Range;

use braid_log::{LogId, LogIndex};
use braid_stream::catalog::LastBackup;
use braid_stream::ids::GroupId;
use braid_stream::{Catalog, Level};
use bytes::Bytes;

/// The catalog's state.
#[derive(Clone, Debug)]
pub struct CatalogCopy {
    /// 32 hexadecimal digits.
    pub cluster: String,
    pub revision: u64,
    /// As `Catalog::encode` returns it.
    pub state: Bytes,
    /// The data groups.
    pub groups: Vec<GroupId>,
}

/// What to copy of a group's log.
#[derive(Clone, Debug)]
pub struct LogRequest {
    pub range: Range<LogIndex>,
    pub with_state: bool,
    /// `None`: the caller does not know tiered storage.
    pub with_objects: Option<bool>,
}

/// A part of a group's log.
#[derive(Clone, Debug)]
pub struct LogCopy {
    /// Everything that was acknowledged before the call is in the log up to here.
    pub committed: LogId,
    /// The log begins after this entry.
    pub trimmed: Option<LogId>,
    /// The group's state after `trimmed`, as `Group::encode` returns it. Empty if it was not asked for.
    pub state: Bytes,
    /// Consecutive entries, encoded for the wire.
    pub entries: Bytes,
    /// At `committed`, the device store needs the entries from this index on.
    pub store_floor: Option<u64>,
    /// The group's objects at `committed`, as `Tier::encode` returns them. Empty if they were not asked for.
    pub objects: Bytes,
}

impl LogCopy {
    /// Its bytes in memory.
    pub fn size(&self) -> u64 {
        (self.state.len() + self.entries.len() + self.objects.len()) as u64
    }
}

/// How long the cluster has gone without a backup.
#[derive(Clone, Copy, Debug)]
pub struct BackupStatus {
    pub last: LastBackup,
    /// The time since `last`. If there never was a backup, the age of the users' oldest stream.
    pub age_ms: u64,
    /// 0: no backup is ever overdue.
    pub max_age_ms: u64,
}

impl BackupStatus {
    /// `None` if the feature level does not let the cluster record backups.
    pub fn new(catalog: &Catalog, now_ms: u64, max_age_ms: u64) -> Option<BackupStatus> {
        if catalog.level() < Level::OPERATIONS {
            return None;
        }
        let last = catalog.last_backup();
        let since_ms = match last {
            LastBackup::Taken { at_ms } | LastBackup::Restored { at_ms } => at_ms,
            LastBackup::Never => {
                let streams = catalog.streams().filter(|stream| !stream.name.is_system());
                streams.map(|stream| stream.created_ms).min().unwrap_or(now_ms)
            }
        };
        Some(BackupStatus { last, age_ms: now_ms.saturating_sub(since_ms), max_age_ms })
    }
}
