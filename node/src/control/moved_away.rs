//! Removes the data of groups that were moved away from this node: logs, checkpoints and index entries.
//!
//! Invariant: nothing is removed that the group may still need. The catalog on this node may be out of date, and the
//! group may be placed here again at any time. So:
//!
//! 1. the catalog, as new as its leader's, says that the replica is on another node and that no move of the group is in
//!    progress;
//! 2. the replica is closed: from now on it promises nothing to any other replica;
//! 3. the catalog, checked again after that, still says the same;
//! 4. the replica's promises as a voter are kept (`Promise`): another replica may not know yet that this one left;
//! 5. the directory is renamed, durably, and then removed. A crash may leave part of it, but that part is never opened.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use braid_env::disk;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::ids::{GroupId, NodeId};

use crate::replication::{CatalogHandle, GroupOptions, Groups, Promise, keep_if_diverged};

/// Suffix of a group's directory while it is being removed, after the group's number.
const GONE: &str = ".gone";

/// The groups that have a directory on this node and are not open.
#[derive(Default)]
pub struct Stored(Mutex<BTreeSet<GroupId>>);

impl Stored {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.0.lock().expect("no panic while locked")
    }

    /// Records that a group's replica was closed.
    pub fn note(&self, group: GroupId) {
        self.lock().insert(group);
    }

    /// Lists the directories when the node starts, and finishes removals that a crash interrupted.
    pub async fn look(&self, groups_dir: &Path) -> io::Result<()> {
        if !disk::exists(groups_dir).await? {
            return Ok(());
        }
        for name in disk::list_dir(groups_dir).await? {
            if name.ends_with(GONE) {
                disk::remove_dir_all(groups_dir.join(name)).await?;
            } else if let Ok(group) = name.parse() {
                self.lock().insert(GroupId(group));
            }
        }
        Ok(())
    }
}

/// Whether a group's replica here was moved to another node.
pub fn has_left(catalog: &CatalogHandle, me: NodeId, group: GroupId) -> bool {
    group != GroupId::CATALOG && catalog.state(|c| c.has_left(me, group))
}

/// The groups that were moved away from this node and still have data here.
pub fn left(catalog: &CatalogHandle, groups: &Groups, me: NodeId, stored: &Stored) -> BTreeSet<GroupId> {
    let open = groups.all().into_iter().map(|replica| replica.id());
    let here: BTreeSet<GroupId> = stored.lock().iter().copied().chain(open).collect();
    here.into_iter().filter(|group| has_left(catalog, me, *group)).collect()
}

/// Removes a group's data, if that is safe now.
pub async fn forget(catalog: &CatalogHandle, groups: &Groups, options: &GroupOptions, stored: &Stored, group: GroupId) {
    let me = options.links.directory().me().node;
    if !sure(catalog).await || !has_left(catalog, me, group) {
        return;
    }
    if let Some(replica) = groups.remove(group) {
        stored.note(group);
        replica.shutdown().await;
    }
    if !sure(catalog).await || !has_left(catalog, me, group) {
        return;
    }
    match remove(group, options).await {
        Ok(()) => {
            braid_probe::forgotten(group.0);
            reachable!(Mark::GroupForgotten);
            stored.lock().remove(&group);
            groups.clear_failure(group);
            tracing::info!(group = group.0, "moved to another node, and forgotten here");
        }
        Err(e) => {
            let dir = options.group_dir(group);
            tracing::warn!(group = group.0, "moved to another node, and {} is not removed yet: {e}", dir.display());
        }
    }
}

async fn sure(catalog: &CatalogHandle) -> bool {
    planted(Bug::ForgottenOnBelief) || catalog.is_current().await
}

async fn remove(group: GroupId, options: &GroupOptions) -> io::Result<()> {
    let (groups_dir, dir) = (options.groups_dir(), options.group_dir(group));
    if disk::exists(&dir).await? {
        Promise::keep(&groups_dir, &dir, options.log_identity(group), options.log.clone()).await?;
    }
    discard(group, options).await
}

/// Deletes a closed replica whose promises are stored.
pub async fn discard(group: GroupId, options: &GroupOptions) -> io::Result<()> {
    let (groups_dir, dir) = (options.groups_dir(), options.group_dir(group));
    let gone = groups_dir.join(format!("{}{GONE}", group.0));
    keep_if_diverged(&dir).await?;
    let is_there = disk::exists(&dir).await?;
    if disk::exists(&gone).await? {
        disk::remove_dir_all(&gone).await?;
    }
    if is_there {
        disk::rename(&dir, &gone).await?;
    }
    disk::fsync_dir(&groups_dir).await?;
    reachable!(Mark::GroupRenamed);
    options.index.clear(group).map_err(io::Error::other)?;
    if is_there { disk::remove_dir_all(&gone).await } else { Ok(()) }
}
