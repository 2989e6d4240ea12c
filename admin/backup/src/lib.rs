//! Backups: copies a cluster's streams to files, checks the copy, and makes a new cluster from it.
//!
//! ```text
//!  cluster ─▶ create ─▶ store: directory or bucket ──▶ verify
//!                                                  └─▶ restore ─▶ data directories of new nodes
//! ```
//! A backup has the catalog's state, each group's log up to one point, and the objects of the records that have
//! left those logs. Invariant: no stream or shard changed between the moment of the catalog and that of the logs, so
//! together they are a cluster that could have existed. Everything that was acknowledged before the backup began is in it.
//!
//! A new backup only copies what the logs have gained since the last one in the same directory.
//!
//! The object store, files and clocks come from `braid-env`, so that the simulator can run this. How a node's data directory looks is in
//! `braid_node::restore`.

mod cluster_id;
mod create;
mod history;
mod objects;
mod repair;
mod restore;
mod salvage;
mod store;
mod things;
mod verify;

use std::io;
use std::path::PathBuf;

use braid_client::GroupId;
use braid_node::restore::RestoreError;

pub use cluster_id::{choose_backup, names_a_backup};
pub use create::{Created, create};
pub use objects::{BucketCheck, LostObject, check_bucket};
pub use repair::{Damage, Repaired, repair, withdraw_losses};
pub use restore::{Restored, restore, restore_with_catalog};
pub use salvage::{Prefer, Reach, Salvaged, SalvagedGroup, SalvagedShard, salvage};
pub use store::{Backup, Store};
pub use things::{StoredThing, things};
pub use verify::{Contents, ShardCopy, replay_tables, verify};

/// Why a backup can't be made, checked or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A file or directory of the backup can't be read or written.
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    /// A file of the backup is not as it was written.
    #[error("{} is corrupt: {why}", path.display())]
    Damaged { path: PathBuf, why: String },
    /// The cluster did not answer.
    #[error("{0}")]
    Call(braid_client::Error),
    /// The backup can't be made or used, for the reason given.
    #[error("{0}")]
    Refused(String),
    /// The cluster lacks entries or objects that the last backup has, or has others in their place.
    #[error(
        "{} has a backup of Raft group {group} with changes that this cluster lacks, so its disks were rolled back or \
         cloned: use another directory",
        location.display()
    )]
    Diverged { location: PathBuf, group: GroupId },
    /// The node can't be restored.
    #[error("{0}")]
    Restore(RestoreError),
}

impl From<braid_client::Error> for BackupError {
    fn from(error: braid_client::Error) -> BackupError {
        BackupError::Call(error)
    }
}

impl From<RestoreError> for BackupError {
    fn from(error: RestoreError) -> BackupError {
        BackupError::Restore(error)
    }
}
