//! Copies of a cluster's state and logs.

use braid_log::{LogId, LogIndex, Term};
use braid_proto::v1;
use braid_stream::catalog::LastBackup;

use crate::call::{BackupStatus, CatalogCopy, Error, LogCopy};

pub fn to_backup_status(status: BackupStatus) -> v1::BackupStatus {
    let last = match status.last {
        LastBackup::Never => v1::LastBackup::Never,
        LastBackup::Taken { .. } => v1::LastBackup::Taken,
        LastBackup::Restored { .. } => v1::LastBackup::Restored,
    };
    v1::BackupStatus { last: last as i32, age_ms: status.age_ms, max_age_ms: status.max_age_ms }
}

pub fn to_catalog(it: CatalogCopy) -> v1::ReadCatalogResponse {
    v1::ReadCatalogResponse {
        cluster_id: it.cluster,
        revision: it.revision,
        state: it.state,
        groups: it.groups.into_iter().map(|group| group.0).collect(),
    }
}

pub fn to_log(it: LogCopy) -> v1::ReadLogResponse {
    v1::ReadLogResponse {
        committed: Some(to_position(it.committed)),
        trimmed: it.trimmed.map(to_position),
        state: it.state,
        entries: it.entries,
        store_floor: it.store_floor,
        objects: it.objects,
    }
}

pub fn from_log(it: v1::ReadLogResponse) -> Result<LogCopy, Error> {
    let committed = it.committed.map(from_position);
    let committed = committed.ok_or_else(|| Error::lost("the leader's node did not say where its log ends"))?;
    Ok(LogCopy {
        committed,
        trimmed: it.trimmed.map(from_position),
        state: it.state,
        entries: it.entries,
        store_floor: it.store_floor,
        objects: it.objects,
    })
}

fn to_position(it: LogId) -> v1::LogPosition {
    v1::LogPosition { term: it.term.0, index: it.index.0 }
}

fn from_position(it: v1::LogPosition) -> LogId {
    LogId { term: Term(it.term), index: LogIndex(it.index) }
}
