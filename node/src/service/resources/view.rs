//! Reads resources: for users, who describe and list them, and for workers, who run them.
//!
//! Invariant: the result includes every change of a resource, a user or a policy that was acknowledged before the call. So a
//! node that is cut off fails a heartbeat, and does not keep a paused or denied resource running.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use braid_stream::Level;
use braid_stream::catalog::{Catalog, Resource, ResourceError, ResourceKey, ResourceUid};
use braid_stream::name::StreamName;

use super::coordinator::missing_encryption;
use super::secrets::ResourceSecrets;
use super::{Resources, reports};
use crate::access::{Operation, user_arn};
use crate::audit::{Event, Parameters};
use crate::call::{Call, CoordinatorCall, Error, Freshness, WorkerReport, resource_kind};
use crate::replication::CatalogHandle;
use crate::service::access::Target;
use crate::service::managed_groups::source_group;
use crate::service::page::Page;
use crate::service::streams::StreamFrom;

/// A response ends after this many bytes of specs and states.
const PAGE_BYTES: usize = 2 << 20;

/// What a resource counts as besides those, for its tags, secrets and reports.
const OVERHEAD_BYTES: usize = 32 << 10;

/// A resource, and what follows from it now.
#[derive(Clone, Debug)]
pub struct ResourceView {
    pub key: ResourceKey,
    pub resource: Resource,
    pub arn: String,
    pub source_arn: String,
    /// An ARN; empty if it has no owner.
    pub owner: String,
    /// Why it may not run.
    pub denied: Option<String>,
    pub workers: Vec<WorkerReport>,
    /// The harms of the creation or the update that returns this view.
    pub harms: Vec<String>,
}

impl ResourceView {
    /// The name of its consumer group on its source.
    pub fn consumer_group(&self) -> String {
        source_group(&self.key, &self.resource).name.into()
    }
}

/// One page of a list of resources.
#[derive(Clone, Debug)]
pub struct ResourcePage {
    /// Ordered by name.
    pub resources: Vec<ResourceView>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

/// A resource for a worker.
#[derive(Clone, Debug)]
pub struct Assignment {
    pub digest: u64,
    /// Without `workers`.
    pub view: ResourceView,
    /// Empty while it is denied.
    pub secrets: ResourceSecrets,
}

/// How the resources differ from what a worker knows.
#[derive(Clone, Debug)]
pub struct AssignmentChanges {
    pub new: Vec<Assignment>,
    /// Digests.
    pub obsolete: BTreeSet<u64>,
    /// Not all new ones fit.
    pub has_more: bool,
}

impl Resources {
    /// A resource as the catalog has it.
    pub async fn stored_resource(
        &self,
        call: &Call,
        key: &ResourceKey,
        freshness: Freshness,
    ) -> Result<Resource, Error> {
        let find = |catalog: &Catalog| catalog.resources().get(key).cloned();
        if freshness == Freshness::Known
            && let Some(known) = self.cluster.in_catalog(find)
        {
            return Ok(known);
        }
        Ok(self.current_with_users(call).await?.state(find).ok_or_else(|| ResourceError::NotFound(key.clone()))?)
    }

    /// A resource with its workers' reports.
    pub async fn describe_resource(&self, call: &Call, key: &ResourceKey) -> Result<ResourceView, Error> {
        let resource = self.stored_resource(call, key, Freshness::Fresh).await?;
        Ok(self.with_reports(call, vec![(key.clone(), resource)]).await?.remove(0))
    }

    /// Lists at most `limit` resources of a kind: those of `namespace`, or else all that the caller may list.
    pub async fn list_resources(
        &self,
        call: &Call,
        kind: &str,
        namespace: Option<&str>,
        from: StreamFrom,
        limit: usize,
    ) -> Result<ResourcePage, Error> {
        let after = match (from, namespace) {
            (StreamFrom::After(name), None | Some("")) => name,
            (StreamFrom::After(name), Some(namespace)) => format!("{namespace}/{name}"),
            (StreamFrom::Token(token), _) => match self.cluster.page(&token)? {
                Page::Resources { after } if after.kind == kind => after.name.into(),
                _ => return Err(Page::invalid()),
            },
        };
        let action = resource_kind(kind)?.iam.list;
        let namespace = namespace.map(str::to_owned).or_else(|| self.access.visible_namespace(call, action));
        let mut listed = Vec::from_iter(self.current_with_users(call).await?.state(|c| c.resources().clone()));
        listed.retain(|(key, _)| {
            let is_visible = namespace.as_ref().is_none_or(|only| key.name.namespace().unwrap_or_default() == only);
            is_visible && key.kind == kind && key.name.as_str() > after.as_str()
        });
        let count = self.fit(call, listed.iter().map(|(_, resource)| resource).take(limit))?;
        let has_more = !listed.split_off(count).is_empty();
        let next = match listed.last() {
            Some((key, _)) if has_more => Some(Page::Resources { after: key.clone() }),
            _ => None,
        };
        let next = next.map(|page| self.cluster.token_of(&page)).transpose()?;
        Ok(ResourcePage { resources: self.with_reports(call, listed).await?, next })
    }

    /// Takes a worker's reports, and returns how the resources differ from the digests that it knows.
    pub async fn worker_heartbeat(
        &self,
        call: &Call,
        worker: String,
        reports: BTreeMap<ResourceUid, WorkerReport>,
        mut known: BTreeSet<u64>,
    ) -> Result<AssignmentChanges, Error> {
        reports::check(&worker, &reports)?;
        let catalog = self.current_with_users(call).await?;
        if catalog.state(Catalog::level) >= Level::RESOURCES {
            self.at_coordinator(call, &CoordinatorCall::Report { worker: worker.clone(), reports }).await?;
        }
        let all =
            catalog.state(|c| c.resources().clone()).into_iter().map(|(key, resource)| self.assignment(key, resource));
        let mut new: Vec<_> = all.filter(|assignment| !known.remove(&assignment.digest)).collect();
        let count = self.fit(call, new.iter().map(|assignment| &assignment.view.resource))?;
        let has_more = !new.split_off(count).is_empty();
        for Assignment { view, .. } in new.iter().filter(|assignment| !assignment.secrets.0.is_empty()) {
            let request = Parameters::new().with("worker", &worker).with("secretsOf", &view.arn);
            self.audit.note_event(Event::new(&call.principal, Operation::get("braid:WorkerHeartbeat"), request));
        }
        Ok(AssignmentChanges { new, obsolete: known, has_more })
    }

    /// Without `workers`.
    pub(super) fn view(&self, key: ResourceKey, resource: Resource) -> ResourceView {
        self.assignment(key, resource).view
    }

    /// A resource is paused while it uses a mirror. Otherwise both sites would deliver each record.
    pub(super) fn mirror_used_by(&self, resource: &Resource) -> Option<StreamName> {
        let mirror = |catalog: &Catalog| resource.streams().find(|used| catalog.mirror(used.id).is_some()).cloned();
        self.cluster.in_catalog(mirror).map(|used| used.name)
    }

    fn assignment(&self, key: ResourceKey, mut resource: Resource) -> Assignment {
        resource.paused |= self.mirror_used_by(&resource).is_some();
        let runnable = self.access.check_owner(&key, &resource).and_then(|()| {
            if self.cluster.in_catalog(|catalog| missing_encryption(catalog, &key, &resource)).is_some() {
                return Err("its source is encrypted, and its error stream is not yet".into());
            }
            self.decrypt_secrets(&resource)
        });
        let denied = runnable.as_ref().err().cloned();
        let Resource { uid, updated_by, paused, tags, state_version, .. } = &resource;
        // A restored cluster counts the same versions again.
        let cluster = self.cluster.in_catalog(|catalog| catalog.cluster().map(|cluster| cluster.id));
        let mut hasher = DefaultHasher::new();
        (cluster, uid, updated_by, paused, tags, state_version, &denied).hash(&mut hasher);
        let owner = resource.definition.owner.as_ref().map(|owner| user_arn(&owner.user.account, &owner.user.name));
        let view = ResourceView {
            arn: self.access.resource_arn(&key),
            source_arn: self.access.resource(&Target::Stream(resource.source.name.clone())).0.arn,
            owner: owner.unwrap_or_default(),
            denied,
            workers: Vec::new(),
            harms: Vec::new(),
            key,
            resource,
        };
        Assignment { digest: hasher.finish(), view, secrets: runnable.unwrap_or_default() }
    }

    async fn with_reports(&self, call: &Call, all: Vec<(ResourceKey, Resource)>) -> Result<Vec<ResourceView>, Error> {
        if all.is_empty() {
            return Ok(Vec::new()); // the coordinator may be of an older version
        }
        let uids = all.iter().map(|(_, resource)| resource.uid).collect();
        let mut reports = self.at_coordinator(call, &CoordinatorCall::GetReports(uids)).await?;
        let view = |(key, resource): (ResourceKey, Resource)| {
            let workers = reports.remove(&resource.uid).unwrap_or_default();
            ResourceView { workers, ..self.view(key, resource) }
        };
        Ok(all.into_iter().map(view).collect())
    }

    /// How many of these go into one response. Counts their memory until the caller has read it.
    fn fit<'a>(&self, call: &Call, resources: impl Iterator<Item = &'a Resource>) -> Result<usize, Error> {
        let mut count = 0;
        let mut bytes = 0;
        for resource in resources {
            if bytes + count * OVERHEAD_BYTES >= PAGE_BYTES {
                break;
            }
            count += 1;
            bytes += resource.definition.spec.len() + resource.state.len();
        }
        if count > 0 {
            call.hold(&self.memory, bytes as u64)?;
        }
        Ok(count)
    }

    /// The current catalog, after this node has taken over its users.
    async fn current_with_users(&self, call: &Call) -> Result<CatalogHandle, Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        self.access.learn_keys(&catalog).await;
        Ok(catalog)
    }
}
