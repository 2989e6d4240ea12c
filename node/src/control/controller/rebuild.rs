//! Deletes a replica that is corrupt beyond repair. It is then opened empty, and its leader fills it.
//!
//! Invariant: its files go only after it has been closed for a lease, and after its promises are stored (`replication/amnesia.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use braid_env::time;
use braid_probe::{Mark, reachable};
use braid_stream::ids::GroupId;

use super::{Controller, LOOK_AGAIN};
use crate::control::moved_away;
use crate::peer::Refusal;
use crate::replication::{CatalogHandle, GroupReplica, OpenError, Promise, Remedy, discover_voters, recover_promise};

/// Pause after the other replicas were not ready for a rebuild.
const AGAIN: Duration = Duration::from_secs(3);

impl Controller {
    /// The groups whose replicas are to be rebuilt.
    pub(super) fn corrupt_replicas(&self) -> BTreeSet<GroupId> {
        let closed =
            self.groups.failures().into_iter().filter(|(_, failure)| failure.awaits_rebuild()).map(|(group, _)| group);
        let open =
            self.groups.all().into_iter().filter(|replica| replica.is_beyond_repair() && replica.running().is_ok());
        closed
            .chain(open.map(|replica| replica.id()))
            .filter(|group| self.options.rebuilds && *group != GroupId::CATALOG)
            .collect()
    }

    pub(super) async fn rebuild(&self, catalog: &CatalogHandle, group: GroupId) {
        let is_open = self.groups.replica(group).is_some();
        let outcome =
            if is_open { self.close_and_discard(catalog, group).await } else { self.discard(catalog, group).await };
        report(group, outcome).await;
    }

    pub(super) fn rebuilds_catalog(&self) -> bool {
        // The settings of a cluster that has grown from one node still name only that node.
        let has_peers = self.new_cluster.settings.replicas > 1 || self.directory.all().len() >= 3;
        self.options.rebuilds && has_peers
    }

    /// Deletes the catalog's replica, which did not open. Waits for as long as its peers are not ready for that.
    pub(super) async fn rebuild_catalog(&self, cause: &OpenError) {
        let group = GroupId::CATALOG;
        tracing::error!(group = group.0, "this replica does not start: {cause}");
        self.note_failure(group, cause.to_string(), Remedy::Rebuild).await;
        let attempt = || async {
            let voters = discover_voters(&self.links).await?;
            self.replace_by(group, recover_promise(&self.links, group, &voters).await?).await
        };
        while !self.groups.may_open(group) {
            report(group, attempt().await).await;
        }
    }

    /// Such a replica still counts for the quorum. So it is closed only if the others are sound, and opened again if that changes.
    async fn close_and_discard(&self, catalog: &CatalogHandle, group: GroupId) -> Result<(), Refusal> {
        self.ask_peers(catalog, group).await?;
        let replica = self.groups.remove(group).ok_or("the node stops")?;
        self.stored.note(group);
        self.groups.failed(
            group,
            "it is corrupt, and about to be rebuilt".into(),
            Remedy::Reopen,
            self.options.election_timeout.1,
        );
        replica.shutdown().await;
        time::sleep(self.options.election_timeout.1).await;
        self.discard(catalog, group).await
    }

    async fn discard(&self, catalog: &CatalogHandle, group: GroupId) -> Result<(), Refusal> {
        self.replace_by(group, self.ask_peers(catalog, group).await?).await
    }

    async fn replace_by(&self, group: GroupId, promise: Promise) -> Result<(), Refusal> {
        promise.store(&self.options.groups_dir(), group).await?;
        braid_probe::discarded(group.0);
        reachable!(Mark::ReplicaDiscarded);
        moved_away::discard(group, &self.options).await?;
        self.groups.clear_failure(group);
        Ok(())
    }

    async fn ask_peers(&self, catalog: &CatalogHandle, group: GroupId) -> Result<Promise, Refusal> {
        let voters = self.placed_here(catalog).remove(&group).unwrap_or_default();
        if !voters.contains(&self.me()) {
            return Err("it is moving to another node".into());
        }
        recover_promise(&self.links, group, &voters.into_iter().collect()).await
    }
}

/// Waits until a rebuilt catalog has applied what the lost one had, or has ended. Jobs must not act on its history.
pub(super) async fn refilled(catalog: &GroupReplica) {
    while catalog.running().is_ok() && !catalog.is_refilled() {
        time::sleep(LOOK_AGAIN).await;
    }
}

async fn report(group: GroupId, outcome: Result<(), Refusal>) {
    if let Err(why) = outcome {
        tracing::warn!(group = group.0, "this replica can't be rebuilt yet: {why}");
        time::sleep(AGAIN).await;
    } else {
        tracing::warn!(
            group = group.0,
            "this replica was corrupt, and is being rebuilt from its peers; check this node's disk"
        );
    }
}
