//! Deletes the objects of a cluster that is gone, or that has turned tiering off.
//!
//! Invariant: the marker goes last, so an interrupted purge can be run again. Names that Braid does not make stay.

use std::time::Duration;

use braid_env::time;
use braid_stream::tier::ObjectId;
use braid_stream::{ClusterId, GroupId};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{ObjectError, ObjectStore};

const DELETES_AT_ONCE: usize = 16;

/// What a cluster's claim says about it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Activity {
    Running,
    /// It is stopped, can't reach the object store, or no longer uses it.
    Silent,
    /// It has made no claim. Clusters below feature level 17 make none.
    Unknown,
}

/// Watches the cluster's claim. `announce` is told for how long.
pub async fn watch(
    store: &ObjectStore,
    cluster: ClusterId,
    announce: impl FnOnce(Duration),
) -> Result<Activity, ObjectError> {
    let Some(first) = store.read_claim(cluster).await? else { return Ok(Activity::Unknown) };
    announce(first.lifetime());
    time::sleep(first.lifetime()).await;
    Ok(if store.read_claim(cluster).await? == Some(first) { Activity::Silent } else { Activity::Running })
}

/// Returns the number of deleted objects. `progress` is told that number after each page.
pub async fn purge(store: &ObjectStore, cluster: ClusterId, progress: impl Fn(u64)) -> Result<u64, ObjectError> {
    let mut deleted = 0;
    for group in store.group_folders(cluster).await?.iter().filter_map(|name| name.parse().ok()) {
        let folder = store.folder(cluster, GroupId(group));
        let mut page = folder.list(ObjectId(0)).await?;
        while let Some(&last) = page.last() {
            deleted += page.len() as u64;
            let deletes = stream::iter(page).map(|id| folder.delete(id));
            deletes.buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;
            progress(deleted);
            page = folder.list(last).await?;
        }
    }
    store.delete_marker(cluster).await?;
    Ok(deleted)
}
