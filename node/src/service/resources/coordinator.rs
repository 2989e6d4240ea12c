//! Does for resources what one catalog command can't. The leader of group 1, their *coordinator*, keeps workers' reports. The leader of
//! each home group creates and deletes the resources' consumer groups there, and encrypts their error streams.
//!
//! Invariant: they compare with the catalog every second, so a call that ends half-way leaves nothing undone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_pipeline::Kind;
use braid_probe::{Bug, planted};
use braid_stream::catalog::{Catalog, Resource, ResourceKey, ResourceUid};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::consumer_group::{Change, Start};
use braid_stream::ids::GroupId;
use braid_stream::slot::{Slot, SlotSet};
use braid_stream::{Group, Level};
use bytes::Bytes;
use futures_util::FutureExt;

use super::Resources;
use super::reports::Reports;
use crate::call::{Call, CoordinatorCall, CoordinatorReply, Error, GroupName, Reason};
use crate::metrics::resources::ResourceSeries;
use crate::remote::ask_coordinator;
use crate::replication::GroupHandle;
use crate::service::cluster::{Effect, Leader, serve_encoded};
use crate::service::homes::{elsewhere, exceeds_limit};
use crate::service::managed_groups::{find_owner, joins, last_reset, managing_resource, source_group};

const GROUP: GroupId = GroupId::PLACES;

/// A new coordinator listens for two heartbeats before it says that no worker runs a resource.
const WARM_UP: Duration = Duration::from_secs(1);

/// A heartbeat creates its consumer group if that is missing. So after a reset, the former group stays until all nodes refuse it.
const RESET_GRACE_MS: u64 = 10_000;

/// What this node keeps as the coordinator.
#[derive(Default)]
pub struct Coordinator {
    tenure: Mutex<Option<Tenure>>,
    reconciling: Mutex<BTreeMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
}

struct Tenure {
    term: Term,
    since: Instant,
    reports: Reports,
}

impl Coordinator {
    /// The lock that keeps a round with an older catalog from undoing or repeating the work of a newer one in this group.
    fn reconciling(&self, group: GroupId) -> Arc<tokio::sync::Mutex<()>> {
        self.reconciling.lock().expect("no panic while locked").entry(group).or_default().clone()
    }

    fn during<R>(&self, term: Term, read: impl FnOnce(&mut Tenure) -> R) -> R {
        let mut tenure = self.tenure.lock().expect("no panic while locked");
        tenure.take_if(|tenure| tenure.term != term);
        read(tenure.get_or_insert_with(|| Tenure { term, since: Instant::now(), reports: Reports::default() }))
    }
}

impl Resources {
    pub(super) async fn at_coordinator(
        &self,
        call: &Call,
        request: &CoordinatorCall,
    ) -> Result<CoordinatorReply, Error> {
        self.coordinate_at(call, GROUP, request).await
    }

    /// Has the homes of a resource's consumer groups create or delete them.
    pub(super) async fn reconcile_now(&self, call: &Call, key: &ResourceKey, resource: &Resource) -> Result<(), Error> {
        let name = source_group(key, resource);
        let request = &CoordinatorCall::Reconcile(key.clone());
        let slots = &SlotSet::from_iter([
            name.slot(),
            Slot::of_consumer_group(resource.errors.id, &key.consumer_group(resource.uid)),
        ]);
        let attempt = || async move {
            let homes = self.homes.of_slots(slots)?;
            for &home in homes.keys() {
                self.coordinate_at(call, home, request).await?;
            }
            // A group skips the slots that have left it.
            let is_settled =
                |catalog: &Catalog| catalog.homes(slots) == homes && slots.is_disjoint(&catalog.migrating_slots());
            if self.cluster.current_catalog(call).await?.state(is_settled) { Ok(()) } else { Err(elsewhere()) }
        };
        self.homes.with_room(call, name.slot(), exceeds_limit, || attempt().boxed()).await
    }

    async fn coordinate_at(
        &self,
        call: &Call,
        group: GroupId,
        request: &CoordinatorCall,
    ) -> Result<CoordinatorReply, Error> {
        let catalog = &self.cluster.catalog()?;
        let there = |leader: Leader| ask_coordinator(catalog, (leader.node, group), request, call.deadline);
        // Each of these calls may be repeated.
        self.cluster.at_leader(group, Effect::Reads, call, || Box::pin(self.coordinate(group, request)), there).await
    }

    /// Runs on the group's leader, for a call that came to another node.
    pub async fn on_resources(&self, group: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |request| async move { self.coordinate(group, &request).await }).await
    }

    async fn coordinate(&self, group: GroupId, request: &CoordinatorCall) -> Result<CoordinatorReply, Error> {
        let group = &self.cluster.group(group)?;
        self.cluster.confirm_leader(group).await?;
        match request {
            CoordinatorCall::Report { worker, reports } => {
                self.coordinator.during(group.term(), |tenure| tenure.reports.replace(worker, reports.clone()))?;
            }
            CoordinatorCall::GetReports(uids) => {
                let listened = self.coordinator.during(group.term(), |tenure| tenure.since.elapsed());
                time::sleep(WARM_UP.saturating_sub(listened)).await;
                let about = |tenure: &mut Tenure| uids.iter().map(|uid| (*uid, tenure.reports.about(*uid))).collect();
                return Ok(self.coordinator.during(group.term(), about));
            }
            CoordinatorCall::Reconcile(key) => self.reconcile(group, Some(key)).await?,
        }
        Ok(CoordinatorReply::new())
    }

    /// The periodic round. Runs on the leader of each Raft group.
    pub async fn tend_resources(&self, led: GroupId) {
        let Some(group) = self.cluster.group(led).ok().filter(GroupHandle::has_caught_up) else {
            return;
        };
        if led == GROUP && self.coordinator.during(group.term(), |tenure| tenure.since.elapsed() >= WARM_UP) {
            self.measure_resources(group.term());
        }
        let slots = group.state(Group::slots);
        let is_idle = self.cluster.in_catalog(|catalog| resources_in(catalog, &slots).next().is_none())
            && managed_groups(&group).is_empty();
        if !is_idle && let Err(error) = Box::pin(self.reconcile(&group, None)).await {
            tracing::debug!("resources are not reconciled yet: {}", error.message);
        }
    }

    /// Deletes the consumer groups of deleted resources, and those that a reset has replaced. Then provisions one resource, or all.
    async fn reconcile(&self, group: &GroupHandle, only: Option<&ResourceKey>) -> Result<(), Error> {
        let _one = self.coordinator.reconciling(group.id()).lock_owned().await;
        let call = Call::of_node(Instant::now() + self.cluster.deadline());
        // In this order: a catalog that is older than the list could lack the resource of a new consumer group.
        let mut groups = managed_groups(group);
        let slots = group.state(Group::slots);
        let now_ms = self.cluster.now_ms();
        let resources = self.cluster.current_catalog(&call).await?.state(|catalog| {
            let wanted = resources_in(catalog, &slots).filter(|(key, _)| only.is_none_or(|only| only == *key));
            groups.retain(|(name, uid)| {
                find_owner(catalog, name.stream, *uid)
                    .is_none_or(|(resource, is_replaced)| is_replaced && now_ms > resource.updated_ms + RESET_GRACE_MS)
            });
            Vec::from_iter(wanted.map(|(key, resource)| (key.clone(), resource.clone())))
        });
        self.cluster.needs_level(group, Level::RESOURCES).await?;
        for (name, _) in groups {
            if !planted(Bug::ResourceGroupKept) {
                match self.consumer_groups.change(group, &name, Change::Delete).await {
                    Err(error) if error.reason == Reason::ConsumerNotFound => {}
                    deleted => deleted?,
                }
            }
        }
        let mut outcome = Ok(());
        for (key, resource) in &resources {
            outcome = outcome.and(self.provision(&call, group, key, resource).await);
        }
        outcome
    }

    async fn provision(
        &self,
        call: &Call,
        group: &GroupHandle,
        key: &ResourceKey,
        resource: &Resource,
    ) -> Result<(), Error> {
        let name = source_group(key, resource);
        let reads = Kind::named(&key.kind).is_none_or(Kind::reads_stream);
        if reads && group.state(|state| state.consumers().get(name.stream, &name.name).is_none()) {
            let start_ms = last_reset(key, resource).to_ms;
            let start = if start_ms == 0 { Start::Horizon } else { Start::At(start_ms) };
            self.consumer_groups.change(group, &name, Change::Create { at_ms: self.cluster.now_ms(), start }).await?;
        }
        if let key @ Some(_) = self.cluster.in_catalog(|catalog| missing_encryption(catalog, key, resource)) {
            self.streams.change_attributes(call, &resource.errors.name, AttributeChange::Encryption { key }).await?;
        }
        Ok(())
    }

    fn measure_resources(&self, term: Term) {
        let measure = |(key, resource): (ResourceKey, Resource)| {
            let workers = self.coordinator.during(term, |tenure| tenure.reports.about(resource.uid));
            let retention_ms =
                self.cluster.in_catalog(|catalog| Some(catalog.stream_by_id(resource.source.id)?.retention_ms));
            ResourceSeries {
                key: key.clone(),
                source: resource.source.name.clone(),
                consumer_group: source_group(&key, &resource).name,
                workers: workers.len(),
                paused: resource.paused || self.mirror_used_by(&resource).is_some(),
                waiting: workers.iter().any(|report| report.waiting.is_some()),
                retention_ms: retention_ms.unwrap_or_default(),
                denied: self.view(key, resource).denied.is_some(),
            }
        };
        self.cluster
            .metrics
            .resources
            .set(self.cluster.in_catalog(|catalog| catalog.resources().clone()).into_iter().map(measure).collect());
    }
}

fn resources_in<'a>(catalog: &'a Catalog, slots: &SlotSet) -> impl Iterator<Item = (&'a ResourceKey, &'a Resource)> {
    catalog
        .resources()
        .iter()
        .filter(|(key, resource)| !slots.is_empty() && slots.contains(source_group(key, resource).slot()))
}

fn managed_groups(group: &GroupHandle) -> Vec<(GroupName, ResourceUid)> {
    group.state(|state| {
        let all = state.consumers().all();
        all.filter_map(|(stream, name, _)| {
            managing_resource(name).map(|(_, uid)| (GroupName { stream, name: name.clone() }, uid))
        })
        .collect()
    })
}

/// The key id of the source or the joined stream, if that is encrypted and its managed error stream is not.
pub(super) fn missing_encryption(catalog: &Catalog, key: &ResourceKey, resource: &Resource) -> Option<String> {
    let Resource { source, errors, .. } = resource;
    let is_plain = catalog.stream_by_id(errors.id).is_some() && catalog.current_key(errors.id).is_none();
    if !errors.is_managed || !is_plain {
        return None;
    }
    let joined = joins(key, resource).stream.and_then(|name| catalog.names().get(&name).copied());
    let encrypted = [source.id].into_iter().chain(joined).find(|stream| catalog.current_key(*stream).is_some());
    catalog.attributes(encrypted?).encryption_key
}
