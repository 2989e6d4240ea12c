//! The background jobs of [tiered storage](crate::tier).
//!
//! Invariant: nothing is uploaded before all nodes have read the same marker. So a directory that each machine has for itself never
//! holds the only copy of a record, and the setting can be rolled out node by node.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::catalog::StorageChange;
use braid_stream::{CatalogCommand, ClusterId, GroupId, Level, NodeId};
use bytes::Bytes;
use futures_util::future::join_all;

use super::Service;
use super::leader::serve_encoded;
use super::upgrade::present;
use crate::call::{Call, Error, ExtentCall};
use crate::remote::ask_marker;
use crate::replication::{CatalogHandle, Groups};
use crate::tier::ObjectError;
use crate::tier::leader::{ROUND, TierLeader, Tiering};

/// How long a node waits for the marker when another node asks.
const PROBE: Duration = Duration::from_secs(3);

/// The marker as a node reads it, or why it can't. Empty if it is missing before the first upload.
pub(super) type Marker = Result<Vec<u8>, String>;

impl Service {
    /// As the catalog's leader: turns tiering on, once all nodes share the object store.
    pub async fn enable_tiering(&self, catalog: &CatalogHandle) {
        // With the first group, the catalog has all initial members.
        if catalog.state(|c| c.is_tiered() || c.level() < Level::TIERS || c.groups().is_empty()) {
            return;
        }
        let (Ok(tiering), Ok(own)) = (self.tiering(), self.read_marker(catalog).await) else { return };
        if own.is_empty() {
            let written = tiering.store.write_marker(cluster_id(catalog)).await;
            *self.marker_error.lock().expect("no panic while locked") = written.err();
        } else if self.ask_markers(catalog).await.into_values().all(|marker| marker == Some(Ok(own.clone())))
            && self.decide(CatalogCommand::ChangeStorage(StorageChange::EnableTiering)).await.is_ok()
        {
            tracing::info!("all nodes share the object store: tiered storage is on");
        }
    }

    /// `None` for a node that does not respond.
    pub(super) async fn ask_markers(&self, catalog: &CatalogHandle) -> BTreeMap<NodeId, Option<Marker>> {
        let ask = |node| async move {
            if self.router.me().is_ok_and(|me| me == node) {
                return (node, Some(self.probe(catalog).await));
            }
            (node, ask_marker(catalog, node, Instant::now() + PROBE + ROUND).await.ok())
        };
        join_all(catalog.state(present).into_keys().map(ask)).await.into_iter().collect()
    }

    /// Serves another node's [`Service::ask_markers`].
    pub async fn on_marker(&self, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |()| async { Ok(self.probe(&self.router.catalog()?).await) }).await
    }

    async fn probe(&self, catalog: &CatalogHandle) -> Marker {
        let late = ObjectError::Unavailable(format!("no response within {} s", PROBE.as_secs()));
        let marker = time::timeout(PROBE, self.read_marker(catalog)).await.unwrap_or(Err(late));
        let unwritten = self.marker_error.lock().expect("no panic while locked").clone();
        let is_unwritten = marker == Ok(Vec::new()) && !catalog.state(|c| c.is_tiered());
        unwritten.filter(|_| is_unwritten).map_or(marker, Err).map_err(|error| error.to_string())
    }

    async fn read_marker(&self, catalog: &CatalogHandle) -> Result<Vec<u8>, ObjectError> {
        let (store, cluster) = (&self.tiering()?.store, cluster_id(catalog));
        if catalog.state(|c| c.is_tiered()) {
            return store.check_marker(cluster).await.map(Vec::from);
        }
        Ok(store.read_marker(cluster).await?.unwrap_or_default().into())
    }

    pub async fn upload_objects(&self, group: GroupId) {
        if let Some(leader) = self.tier_leader(group) {
            leader.run("an upload", leader.upload()).await;
        }
    }

    pub async fn evict_objects(&self, group: GroupId) {
        let Some(leader) = self.tier_leader(group) else { return };
        let last_eviction = || leader.group.state(|state| state.tier().last_eviction);
        let before = last_eviction();
        leader.run("an eviction", leader.evict()).await;
        if last_eviction() != before {
            self.trim(group).await;
        }
    }

    pub async fn collect_objects(&self, group: GroupId) {
        if let Some(leader) = self.tier_leader(group) {
            leader.run("a deletion", leader.collect()).await;
        }
    }

    /// As the catalog's leader: deletes the uploads that completed after their group was removed.
    pub async fn sweep_removed_groups(&self, catalog: &CatalogHandle) {
        let Ok(tiering) = self.tiering() else { return };
        let removed =
            catalog.state(|c| Vec::from_iter((1..c.next_group().0).map(GroupId).filter(|group| c.was_removed(*group))));
        for group in removed {
            if let Err(error) = tiering.folder(catalog, group).delete_all().await {
                return tracing::warn!(group = group.0, "a deletion failed: {error}");
            }
        }
    }

    /// As a replica whose disk runs short: asks the leader to evict early.
    pub async fn ask_for_space(&self, group: GroupId) {
        if group != GroupId::CATALOG && self.space.runs_short() && self.in_catalog(|c| c.is_tiered()) {
            // The next round asks again.
            let _ = self.ask_group(&Call::of_node(Instant::now() + ROUND), group, &ExtentCall::ShortOfSpace).await;
        }
    }

    pub async fn measure_tier(&self, catalog: &CatalogHandle, groups: &Groups) {
        let Ok(tiering) = self.tiering() else { return };
        let (metrics, led) = (
            &tiering.store.metrics,
            Vec::from_iter(groups.all().iter().filter_map(|replica| self.tier_leader(replica.id()))),
        );
        metrics.stored_bytes.set(led.iter().map(TierLeader::stored_bytes).sum::<u64>() as f64);
        metrics.upload_lag.set(led.iter().flat_map(|leader| leader.lags().into_values()).max().unwrap_or_default());
        metrics.cache_bytes.set(tiering.cache.bytes() as f64);
        metrics.is_up.set(u8::from(catalog.state(|c| c.is_tiered()) && self.probe(catalog).await.is_ok()));
    }

    pub(super) fn tiering(&self) -> Result<&Tiering, ObjectError> {
        self.tiering.as_deref().ok_or_else(ObjectError::not_configured)
    }

    /// `None` unless tiering is on, and this node leads the group and knows all that earlier leaders have committed.
    pub(super) fn tier_leader(&self, id: GroupId) -> Option<TierLeader> {
        let (tiering, catalog, group) =
            (self.tiering.clone()?, self.router.catalog().ok()?, self.router.group(id).ok()?);
        let (folder, term) = (tiering.folder(&catalog, id), group.term());
        let is_on = catalog.state(|c| c.is_tiered()) && group.state(|state| state.level() >= Level::TIERS);
        (is_on && group.is_leader() && group.has_caught_up()).then(|| TierLeader {
            tiering,
            folder,
            group,
            catalog,
            term,
            now_ms: self.clock.deletion_ms(),
        })
    }
}

fn cluster_id(catalog: &CatalogHandle) -> ClusterId {
    ClusterId(catalog.links().directory().me().cluster)
}
