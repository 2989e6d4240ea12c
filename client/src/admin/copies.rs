//! Copies of a cluster's state and logs, for backups: as the cluster encodes them. `braid-backup` reads them.

use std::ops::Range;
use std::time::Duration;

use braid_proto::v1;
use braid_stream::GroupId;
use bytes::Bytes;

use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// The catalog: the cluster, its streams and their shards.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct CatalogCopy {
    /// The cluster's id, 32 hexadecimal digits.
    pub cluster_id: String,
    /// Grows with each change of the catalog.
    pub revision: u64,
    /// The encoded state, with everything that was acknowledged before the call.
    pub state: Bytes,
    /// The data groups.
    pub groups: Vec<GroupId>,
}

/// The place of an entry in a group's log.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// Its Raft term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// A part of a group's log.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct LogCopy {
    /// The last committed entry. Everything that was acknowledged before the call is in the log up to here.
    pub committed: LogPosition,
    /// The log begins after this entry. `None` if nothing was ever deleted from it.
    pub trimmed: Option<LogPosition>,
    /// The encoded state after `trimmed`, if it was asked for.
    pub state: Bytes,
    /// Consecutive entries, encoded. Empty if the log no longer has the first one asked for.
    pub entries: Bytes,
    /// At `committed`, the device store needs the entries from this index on.
    pub store_floor: Option<u64>,
    /// The group's objects at `committed`, encoded. Only [`Client::read_log_end`] returns them.
    pub objects: Bytes,
}

/// How long a cluster has gone without a backup.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct BackupStatus {
    /// What `age` counts from.
    pub last: LastBackup,
    /// The time since then.
    pub age: Duration,
    /// An older backup is overdue, according to the answering node's settings. `None`: none ever is.
    pub max_age: Option<Duration>,
}

/// What a cluster knows of its last backup.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum LastBackup {
    /// A value that this client does not know.
    #[default]
    Unspecified,
    /// None was recorded. The age is that of the oldest stream, or zero.
    Never,
    /// The age counts from the beginning of the last complete backup.
    Taken,
    /// The cluster was restored, and has had no backup since. The age counts from the restore.
    Restored,
}

impl Client {
    /// Returns the catalog's state.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn read_catalog(&self) -> Result<CatalogCopy, Error> {
        let request = v1::ReadCatalogRequest {};
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.read_catalog(request).await });
        call.await.map(wire::catalog_copy)
    }

    /// Returns committed entries of a group's log: those with the indexes `range`, or as many as fit into an answer.
    /// With `with_state`, also returns the group's state where the log begins.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such group.
    pub async fn read_log(&self, group: GroupId, range: Range<u64>, with_state: bool) -> Result<LogCopy, Error> {
        let (from_index, to_index) = (range.start, range.end);
        self.copy_log(v1::ReadLogRequest {
            group: group.0,
            from_index,
            to_index,
            with_state,
            with_objects: Some(false),
        })
        .await
    }

    /// Returns where a group's log ends, and the objects of tiered storage that the group has there.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such group.
    pub async fn read_log_end(&self, group: GroupId) -> Result<LogCopy, Error> {
        self.copy_log(v1::ReadLogRequest { group: group.0, with_objects: Some(true), ..Default::default() }).await
    }

    /// Tells the cluster with this id that a backup of it, which began `age` ago, is complete.
    ///
    /// Not cancel-safe: if it is dropped, the backup may still be recorded.
    ///
    /// # Errors
    /// Refused: this is another cluster, or its feature level is below 17. Unknown: the backup may be recorded. The call is
    /// idempotent.
    pub async fn record_backup(&self, cluster_id: &str, age: Duration) -> Result<(), Error> {
        let request = v1::RecordBackupRequest { cluster_id: cluster_id.to_owned(), age_ms: wire::ms(age) };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.record_backup(request).await });
        call.await.map(drop)
    }

    async fn copy_log(&self, request: v1::ReadLogRequest) -> Result<LogCopy, Error> {
        let call =
            self.caller.call(Repeat::Read, request, |mut node, request| async move { node.read_log(request).await });
        wire::log_copy(call.await?).map_err(|e| e.in_answer_to("ReadLog"))
    }
}
