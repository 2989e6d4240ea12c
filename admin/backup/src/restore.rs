//! Makes a node's data directory from a backup.

use braid_node::config::NodeConfig;
use braid_node::restore::{Restore, RestoreError};
use braid_node::tier::{ObjectError, ObjectStore};
use braid_stream::Catalog;
use braid_stream::ids::{ClusterId, GroupId};

use crate::objects::{evicted, files_in_backup};
use crate::store::{Backup, Store};
use crate::verify::replay_all;
use crate::{BackupError, cluster_id};

/// A node that was restored, and can be started.
pub struct Restored {
    /// The new cluster. All of its nodes must be restored under this id.
    pub cluster: ClusterId,
    /// The number of groups with a replica on the node, without the catalog.
    pub groups: usize,
    /// By how much each stream's retention was extended, because the backup is old: in milliseconds.
    pub longer_ms: u64,
}

/// Restores the node that `config` describes. `cluster`: the id under which the first node of the new cluster was
/// restored; `None` if this is the first one.
///
/// # Errors
/// Also if the node's directory is not empty, or `cluster` is restored from another backup. After any other error it has to be deleted.
pub async fn restore(
    config: NodeConfig,
    store: &Store,
    backup: &Backup,
    cluster: Option<ClusterId>,
) -> Result<Restored, BackupError> {
    let catalog = store.catalog(backup).await?;
    restore_with_catalog(config, store, backup, cluster, catalog).await
}

/// As [`restore`], with a changed copy of the backup's catalog. Its streams and shards must be the backup's.
pub async fn restore_with_catalog(
    config: NodeConfig,
    store: &Store,
    backup: &Backup,
    cluster: Option<ClusterId>,
    catalog: Catalog,
) -> Result<Restored, BackupError> {
    let is_first = cluster.is_none();
    let cluster = cluster.unwrap_or_else(|| cluster_id::new_id(backup));
    cluster_id::check(cluster, backup)?;
    let has_objects = backup.groups.iter().any(|copy| !copy.objects.is_empty() || !copy.lost.is_empty());
    let bucket = if has_objects { Some(open_bucket(&config, cluster, is_first).await?) } else { None };
    let mut restore = Restore::begin(config, cluster, catalog, backup.taken_ms).await?;
    if let Some(bucket) = &bucket {
        if is_first {
            bucket.write_marker(cluster).await?;
        }
        restore.enable_tiering()?;
    }
    // All groups, not only this node's: the catalog records where each shard ends.
    let states = replay_all(store, backup).await?;
    restore.roll_over(states.clone())?;
    let groups = restore.groups();
    for copy in backup.groups.iter().filter(|copy| groups.contains(&GroupId(copy.group))) {
        if let Some(folder) = bucket.as_ref().map(|bucket| bucket.folder(cluster, GroupId(copy.group))) {
            for object in &files_in_backup(store, copy, evicted(states[&GroupId(copy.group)].tier())).await? {
                // Another replica's restore may have uploaded it. What a cluster with this id has claimed is never replaced.
                match folder.download(object).await {
                    Ok(_) => {}
                    Err(error @ ObjectError::Unavailable(_)) => return Err(error.into()),
                    Err(error) if folder.is_claimed(object).await? => return Err(error.into()),
                    Err(_) => folder.upload(object, vec![store.object(copy, object).await?]).await?,
                }
            }
        }
        let start = store.start(copy).await?;
        let mut group = restore.group(GroupId(copy.group), start).await.map_err(RestoreError::Io)?;
        for log in &copy.logs {
            group.append(store.entries(copy, log).await?).await.map_err(RestoreError::Io)?;
        }
        group.finish().await.map_err(RestoreError::Io)?;
    }
    let longer_ms = restore.longer_ms();
    restore.finish().await?;
    Ok(Restored { cluster, groups: groups.len(), longer_ms })
}

/// Changes nothing. The first node must reach the bucket, and the others must find its marker.
async fn open_bucket(config: &NodeConfig, cluster: ClusterId, is_first: bool) -> Result<ObjectStore, BackupError> {
    let unset = || BackupError::Refused("the backup has tiered records: set object_store for the new nodes".into());
    let bucket =
        ObjectStore::open(&config.object_store_config().ok_or_else(unset)?).await.map_err(BackupError::Refused)?;
    if is_first {
        bucket.has_marker(cluster).await?;
    } else {
        bucket.check_marker(cluster).await?;
    }
    Ok(bucket)
}
