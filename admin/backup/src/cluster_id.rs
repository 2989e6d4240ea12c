//! Ties a restored cluster's id to its backup, so that all nodes are restored from the same one.
//!
//! ```text
//!  bytes   6       4        2      4
//!          time │ random │ MARK │ checksum of the bytes before it, and of the backup
//! ```
//! An id without the mark is from an earlier release, or was chosen by a script. It fits every backup.

use braid_node::restore::new_cluster_id;
use braid_stream::ids::ClusterId;
use sha2::{Digest, Sha256};

use crate::BackupError;
use crate::store::{Backup, Store};

const MARK: [u8; 2] = [0xba, 0xc0];
const MARK_AT: usize = 10;
const CHECKSUM_AT: usize = MARK_AT + MARK.len();

/// The id of a new cluster that is restored from `backup`.
pub(crate) fn new_id(backup: &Backup) -> ClusterId {
    tied(new_cluster_id(), backup)
}

/// Whether the id says which backup its cluster is restored from.
pub fn names_a_backup(cluster: ClusterId) -> bool {
    cluster.0[MARK_AT..CHECKSUM_AT] == MARK
}

/// Refuses any backup but the one that the cluster's first node was restored from.
pub(crate) fn check(cluster: ClusterId, backup: &Backup) -> Result<(), BackupError> {
    if !names_a_backup(cluster) || tied(cluster, backup) == cluster {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "cluster {cluster} was not restored from {}, or its id is mistyped: all nodes need the same backup. Leave out \
         --backup, and the id selects it",
        backup.name()
    )))
}

/// The backup to restore a node from: the one of this name, else the one that `cluster` names, else the newest.
///
/// # Errors
/// The store does not have it.
pub async fn choose_backup(
    store: &Store,
    name: Option<&str>,
    cluster: Option<ClusterId>,
) -> Result<Backup, BackupError> {
    let cluster = match cluster {
        Some(cluster) if name.is_none() && names_a_backup(cluster) => cluster,
        _ => return store.open(name).await,
    };
    let mut unreadable = None;
    for name in store.names().await?.iter().rev() {
        match store.open(Some(name)).await {
            Ok(backup) if tied(cluster, &backup) == cluster => return Ok(backup),
            Ok(_) => {}
            // Another backup's damage must not stop this restore.
            Err(error) => unreadable = unreadable.or(Some(error)),
        }
    }
    let unreadable = unreadable.map(|error| format!(" (one backup can't be read: {error})")).unwrap_or_default();
    Err(BackupError::Refused(format!(
        "{} lacks the backup that cluster {cluster} was restored from, or the id is mistyped{unreadable}: all nodes need the \
         same backup. If it was deleted, restore all nodes again",
        store.root().display()
    )))
}

/// `cluster` with the mark, and the checksum for `backup`.
fn tied(cluster: ClusterId, backup: &Backup) -> ClusterId {
    let mut id = cluster.0;
    id[MARK_AT..CHECKSUM_AT].copy_from_slice(&MARK);
    // Two salvages may have the same time, but each draws its own cluster id.
    let checksum = Sha256::new()
        .chain_update(&id[..CHECKSUM_AT])
        .chain_update(&backup.cluster)
        .chain_update(backup.taken_ms.to_be_bytes())
        .finalize();
    for (byte, checksum) in id[CHECKSUM_AT..].iter_mut().zip(checksum) {
        *byte = checksum;
    }
    ClusterId(id)
}
