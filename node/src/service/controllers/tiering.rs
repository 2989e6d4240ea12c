//! Turns [tiered storage](crate::tier) on, and runs the groups' uploads, evictions and deletions.
//!
//! Invariant: nothing is uploaded before all nodes have read the same marker. So a directory that each machine has for itself never
//! holds the only copy of a record, and the setting can be rolled out node by node.

mod claims;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::catalog::StorageChange;
use braid_stream::tier::ObjectId;
use braid_stream::{Catalog, CatalogCommand, GroupId, Level, NodeId, StreamId};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::retention::Retention;
use crate::call::{Call, Error, ExtentCall, ExtentReply, GroupStorage, Reason};
use crate::maintenance::space::DiskSpace;
use crate::reconcile::Reconcile;
use crate::remote::ask_marker;
use crate::replication::{CatalogHandle, GroupHandle, Groups};
use crate::routing::RouteError;
use crate::service::cluster::{Cluster, present, serve_encoded};
use crate::tier::claim::cluster_id;
use crate::tier::leader::{ROUND, TierLeader, Tiering};
use crate::tier::loss::LossRequest;
use crate::tier::{self, ObjectError, StreamUsage};

/// How long a node waits for the marker when another node asks.
const PROBE: Duration = Duration::from_secs(3);

/// The marker as a node reads it, or why it can't. Empty if it is missing before the first upload.
pub type Marker = Result<Vec<u8>, String>;

/// Runs tiered storage on this node.
pub struct TieredStorage {
    cluster: Arc<Cluster>,
    retention: Arc<Retention>,
    space: Arc<DiskSpace>,
    /// `None`: this node has no object store.
    tiering: Option<Arc<Tiering>>,
    /// Why this node could not write the object store's marker.
    marker_error: Mutex<Option<ObjectError>>,
    /// Why this node's last renewal of the claim has failed.
    claim_error: Mutex<Option<String>>,
}

/// The markers, before tiering is on.
pub struct Snapshot {
    /// The marker as this node reads it. It is empty if the object store has none yet.
    own: Vec<u8>,
    /// What all nodes read. They are asked only once there is a marker.
    all: BTreeMap<NodeId, Option<Marker>>,
}

pub enum Plan {
    WriteMarker,
    /// Some node does not read the same marker yet.
    Wait,
    Enable,
}

impl Reconcile for TieredStorage {
    type Subject = ();
    type Snapshot = Snapshot;
    type Plan = Plan;
    type Error = Error;

    async fn snapshot(&self, (): ()) -> Result<Option<Snapshot>, Error> {
        let catalog = self.cluster.catalog()?;
        // With the first group, the catalog has all initial members.
        if catalog
            .state(|c| c.is_tiered() || c.is_tiering_disabled() || c.level() < Level::TIERS || c.groups().is_empty())
        {
            return Ok(None);
        }
        let own = self.read_marker(&catalog).await?;
        let all = if own.is_empty() { BTreeMap::new() } else { self.ask_markers(&catalog).await };
        Ok(Some(Snapshot { own, all }))
    }

    fn plan(Snapshot { own, all }: &Snapshot) -> Plan {
        if own.is_empty() {
            Plan::WriteMarker
        } else if all.values().all(|marker| matches!(marker, Some(Ok(marker)) if marker == own)) {
            Plan::Enable
        } else {
            Plan::Wait
        }
    }

    async fn act(&self, _: Snapshot, plan: Plan) -> Result<(), Error> {
        match plan {
            Plan::WriteMarker => {
                let written = self.configured()?.store.write_marker(cluster_id(&self.cluster.catalog()?)).await;
                *self.marker_error.lock().expect("no panic while locked") = written.err();
            }
            Plan::Wait => {}
            Plan::Enable => {
                self.cluster.decide(CatalogCommand::ChangeStorage(StorageChange::EnableTiering)).await?;
                tracing::info!("all nodes share the object store: tiered storage is on");
            }
        }
        Ok(())
    }
}

impl TieredStorage {
    pub fn new(
        cluster: Arc<Cluster>,
        retention: Arc<Retention>,
        space: Arc<DiskSpace>,
        tiering: Option<Arc<Tiering>>,
    ) -> TieredStorage {
        TieredStorage {
            cluster,
            retention,
            space,
            tiering,
            marker_error: Mutex::default(),
            claim_error: Mutex::default(),
        }
    }

    /// Runs on the catalog's leader: turns tiering on, once all nodes share the object store.
    pub async fn enable_tiering(&self) {
        if let Err(error) = self.reconcile(()).await {
            tracing::debug!("tiered storage is not on yet: {}", error.message);
        }
    }

    /// Asks all nodes for the marker. The result is `None` for a node that does not respond.
    pub async fn ask_markers(&self, catalog: &CatalogHandle) -> BTreeMap<NodeId, Option<Marker>> {
        let ask = |node| async move {
            if self.cluster.router.me().is_ok_and(|me| me == node) {
                return (node, Some(self.probe(catalog).await));
            }
            (node, ask_marker(catalog, node, Instant::now() + PROBE + ROUND).await.ok())
        };
        join_all(catalog.state(present).into_keys().map(ask)).await.into_iter().collect()
    }

    /// Serves another node's [`TieredStorage::ask_markers`].
    pub async fn on_marker(&self, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |()| async { Ok(self.probe(&self.cluster.catalog()?).await) }).await
    }

    /// Reads the marker on this node.
    pub async fn probe(&self, catalog: &CatalogHandle) -> Marker {
        let late = ObjectError::Unavailable(format!("no response within {} s", PROBE.as_secs()));
        let marker = time::timeout(PROBE, self.read_marker(catalog)).await.unwrap_or(Err(late));
        let is_unwritten = marker == Ok(Vec::new()) && !catalog.state(Catalog::is_tiered);
        if is_unwritten && let Some(error) = &*self.marker_error.lock().expect("no panic while locked") {
            return Err(error.to_string());
        }
        marker.map_err(|error| error.to_string())
    }

    async fn read_marker(&self, catalog: &CatalogHandle) -> Result<Vec<u8>, ObjectError> {
        let store = &self.configured()?.store;
        let cluster = cluster_id(catalog);
        if catalog.state(|c| c.is_tiered()) {
            return store.check_marker(cluster).await.map(Vec::from);
        }
        Ok(store.read_marker(cluster).await?.unwrap_or_default().into())
    }

    /// Runs on the group's leader.
    pub async fn upload_objects(&self, group: GroupId) {
        if let Some(leader) = self.tier_leader(group) {
            leader.run("an upload", leader.upload()).await;
        }
    }

    /// Runs on the group's leader. A trim follows at once, which frees the log.
    pub async fn evict_objects(&self, group: GroupId) {
        let Some(leader) = self.tier_leader(group) else { return };
        let last_eviction = || leader.group.state(|state| state.tier().last_eviction);
        let before = last_eviction();
        leader.run("an eviction", leader.evict()).await;
        if last_eviction() != before {
            self.retention.trim(group).await;
        }
    }

    /// Runs on the group's leader.
    pub async fn collect_objects(&self, group: GroupId) {
        if let Some(leader) = self.tier_leader(group) {
            leader.run("a deletion", leader.collect()).await;
        }
    }

    /// As the catalog's leader: deletes the uploads that completed after their group was removed.
    pub async fn sweep_removed_groups(&self, catalog: &CatalogHandle) {
        let Ok(tiering) = self.configured() else { return };
        let removed =
            catalog.state(|c| Vec::from_iter((1..c.next_group().0).map(GroupId).filter(|group| c.was_removed(*group))));
        let may_delete =
            async { tiering.has_passed_probation(catalog).await && tiering.check_claim(catalog).await.is_ok() };
        if removed.is_empty() || !catalog.state(Catalog::is_tiered) || !may_delete.await {
            return;
        }
        for group in removed {
            if let Err(error) = tiering.folder(catalog, group).delete_all().await {
                return tracing::warn!(group = group.0, "a deletion failed: {error}");
            }
        }
    }

    /// Runs on the group's leader.
    pub async fn set_losses(&self, group: &GroupHandle, request: LossRequest) -> Result<ExtentReply, Error> {
        self.cluster.needs_level(group, Level::OPERATIONS).await?;
        self.configured()?;
        let leader = self.tier_leader(group.id()).ok_or(RouteError::NoLeader(group.id()))?;
        let error = match leader.set_losses(request).await {
            Ok(()) => return Ok(ExtentReply::Done),
            Err(error) => error,
        };
        Err(match error.downcast::<ObjectError>() {
            Ok(error) => (*error).into(),
            Err(_) if !group.is_leader() => RouteError::NoLeader(group.id()).into(),
            Err(error) => Error::new(Reason::NotPossible, error.to_string()),
        })
    }

    /// Runs on the group's leader: has the health checks try the object.
    pub async fn suspect(&self, group: GroupId, object: ObjectId) -> Result<ExtentReply, Error> {
        if let Some(leader) = self.tier_leader(group) {
            leader.note_missing(object..=object, |id| id == object).await?;
        }
        Ok(ExtentReply::Done)
    }

    /// Runs on a replica. If its disk runs short, it asks the leader to evict early.
    pub async fn ask_for_space(&self, group: GroupId) {
        if group != GroupId::CATALOG && self.space.runs_short() && self.cluster.in_catalog(Catalog::is_tiered) {
            let call = Call::of_node(Instant::now() + ROUND);
            let note = |_| ready(Ok(self.note_short_of_space(group))).boxed();
            // If this fails, the next round asks again.
            let _ = self.cluster.ask_group(&call, group, &ExtentCall::ShortOfSpace, &note).await;
        }
    }

    /// Runs on the group's leader, for [`TieredStorage::ask_for_space`].
    pub fn note_short_of_space(&self, group: GroupId) -> ExtentReply {
        if let Some(leader) = self.tier_leader(group) {
            leader.note_short_of_space();
        }
        ExtentReply::Done
    }

    /// Runs on the group's leader: where the records of one stream are, or those of all.
    pub async fn measure_storage(&self, group: &GroupHandle, only: Option<StreamId>) -> Result<ExtentReply, Error> {
        let leader = self.tier_leader(group.id());
        let lags = leader.as_ref().map(TierLeader::lags).unwrap_or_default();
        let errors = leader.as_ref().map(TierLeader::errors).unwrap_or_default();
        let wanted: BTreeSet<StreamId> = match only {
            Some(stream) => BTreeSet::from([stream]),
            None => group.state(|state| state.stored_shards().map(|shard| shard.id.stream).collect()),
        };
        let mut streams = BTreeMap::new();
        for stream in wanted {
            let usage = tier::usage(group, stream).await;
            let usage = usage.map_err(|error| Error::of_read(group.id(), &error.into(), None))?;
            let upload_lag = lags.get(&stream).copied().unwrap_or_default();
            streams.insert(stream, StreamUsage { upload_lag, ..usage });
        }
        Ok(ExtentReply::Storage(GroupStorage { streams, errors }))
    }

    /// Sets the metrics of tiered storage.
    pub async fn measure_tier(&self, groups: &Groups) {
        let Ok(tiering) = self.configured() else { return };
        let metrics = &tiering.store.metrics;
        let led = Vec::from_iter(groups.all().iter().filter_map(|replica| self.tier_leader(replica.id())));
        metrics.stored_bytes.set(led.iter().map(TierLeader::stored_bytes).sum::<u64>() as f64);
        metrics.upload_lag.set(led.iter().flat_map(|leader| leader.lags().into_values()).max().unwrap_or_default());
        metrics.cache_bytes.set(tiering.cache.bytes() as f64);
    }

    /// `None` unless tiering is on, and this node leads the group and knows all that earlier leaders have committed.
    pub fn tier_leader(&self, id: GroupId) -> Option<TierLeader> {
        let tiering = self.tiering.clone()?;
        let catalog = self.cluster.catalog().ok()?;
        let group = self.cluster.group(id).ok()?;
        let term = group.term();
        let is_on = catalog.state(Catalog::is_tiered) && group.state(|state| state.level() >= Level::TIERS);
        let is_leading = group.is_leader() && group.has_caught_up();
        if !is_on || !is_leading {
            return None;
        }
        let folder = tiering.folder(&catalog, id);
        Some(TierLeader { tiering, folder, group, catalog, term, now_ms: self.cluster.clock.deletion_ms() })
    }

    /// Fails if this node has no object store.
    pub fn configured(&self) -> Result<&Tiering, ObjectError> {
        self.tiering.as_deref().ok_or_else(ObjectError::not_configured)
    }
}
