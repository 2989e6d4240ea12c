//! Resources, such as deliveries and triggers: a section of the catalog.
//!
//! Invariant: a resource's streams exist for as long as it does. Its managed streams are created and deleted in the same
//! command as the resource.
//!
//! Not here: what a spec means. To `apply` it is bytes, so a kind can gain fields and checks without replicas diverging.

mod command;
mod envelope;
mod error;

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, Mark, planted, reachable};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use command::{ChangeResource, CreateResource, ResourceChange, UpdateResource};
pub(super) use envelope::as_vec;
pub use envelope::{Definition, EncryptedSecret, Owner, RequestDigest, Resource, ResourceKey, ResourceUid, UsedStream};
pub use error::ResourceError;

use super::attributes::change_tags;
use super::{Catalog, CatalogError, CatalogReply, StreamError, StreamMode, StreamStatus, Violation};
use crate::catalog_command::CreateStream;
use crate::ids::StreamId;
use crate::level::{Level, LevelError};
use crate::limits::{
    LimitOverrides, RECORD_BYTES_CEILING, RESOURCE_SPEC_BYTES_MAX, RESOURCE_STATE_BYTES_MAX, RESOURCES_CEILING,
    RESOURCES_MAX, RETENTION_MS_DEFAULT, RETENTION_MS_MAX, SECRETS_MAX, SHARDS_ON_DEMAND, STREAMS_MAX, TIME_MS_MAX,
};
use crate::name::StreamName;

impl Catalog {
    pub fn resources(&self) -> &BTreeMap<ResourceKey, Resource> {
        &self.resources.0
    }

    /// How many resources the cluster may have.
    pub fn resources_max(&self) -> usize {
        let nodes = if self.level() >= Level::SLOTS { self.places().len() } else { 0 };
        (RESOURCES_MAX * (nodes / 3)).clamp(RESOURCES_MAX, RESOURCES_CEILING)
    }

    /// The resource whose failed records `stream` holds, if that is a managed error stream.
    pub fn owner_of_errors(&self, stream: &StreamName) -> Option<(&ResourceKey, &Resource)> {
        self.resources().iter().find(|(_, resource)| resource.errors.is_managed && resource.errors.name == *stream)
    }

    pub(super) fn change_resource(&mut self, command: &ChangeResource) -> Result<CatalogReply, CatalogError> {
        if self.head.level < Level::RESOURCES {
            return Err(LevelError::NotInForce { needs: Level::RESOURCES, in_force: self.head.level }.into());
        }
        let (key, at_ms) = (&command.key, self.head.last_time_ms.max(command.at_ms.min(TIME_MS_MAX)));
        match &command.change {
            ResourceChange::Create(create) => self.create_resource(key, create, at_ms)?,
            ResourceChange::Update(update) => self.resources.update(key, update, at_ms)?,
            ResourceChange::Delete => self.delete_resource(key)?,
            ResourceChange::SetPaused { paused } => self.resources.get_mut(key, None)?.paused = *paused,
            ResourceChange::Tags { set, remove } => {
                change_tags(&mut self.resources.get_mut(key, None)?.tags, set, remove)?;
            }
            ResourceChange::StoreState { uid, if_version, state } => {
                self.resources.store_state(key, *uid, *if_version, state)?;
            }
        }
        self.head.last_time_ms = at_ms;
        Ok(CatalogReply::ResourceChanged)
    }

    fn create_resource(&mut self, key: &ResourceKey, create: &CreateResource, at_ms: u64) -> Result<(), CatalogError> {
        match self.resources().get(key) {
            Some(known) if known.created_by == create.request => return Ok(()),
            Some(_) => return Err(ResourceError::Exists(key.clone()).into()),
            None if self.resources().len() >= self.resources_max() => {
                return Err(ResourceError::TooMany.into());
            }
            None if !key.is_valid() => return Err(ResourceError::Name(key.clone()).into()),
            None => check_definition(&create.definition)?,
        }
        let mut tags = BTreeMap::new();
        change_tags(&mut tags, &create.tags, &BTreeSet::new())?;
        let output = create.output_stream.as_ref().map(|name| self.existing_stream(key, name)).transpose()?;
        let (source, errors) = self.acquire_streams(key, create, at_ms)?;
        let resource = Resource {
            uid: create.uid,
            version: 1,
            paused: create.paused,
            created_ms: at_ms,
            updated_ms: at_ms,
            created_by: create.request,
            updated_by: create.request,
            tags,
            definition: create.definition.clone(),
            source,
            errors,
            output,
            start_ms: create.start_ms,
            state: Bytes::new(),
            state_version: 0,
        };
        self.resources.0.insert(key.clone(), resource);
        reachable!(Mark::ResourceCreated);
        Ok(())
    }

    /// Finds or creates the source and the error stream: both, or neither.
    fn acquire_streams(
        &mut self,
        key: &ResourceKey,
        create: &CreateResource,
        at_ms: u64,
    ) -> Result<(UsedStream, UsedStream), CatalogError> {
        let (source, owns_errors) = (&create.source, create.error_stream.is_none());
        let errors = create.error_stream.clone().unwrap_or_else(|| self.name_error_stream(key, source));
        self.check_usable(key, source, create.owns_source)?;
        // A mirror neither reads a stream here nor has failures. It needs one shard, whose lease elects its worker.
        let is_one_stream = create.owns_source && errors == *source && self.level() >= Level::MIRRORS;
        self.check_usable(key, &errors, owns_errors || is_one_stream)?;
        let settings = self.settings();
        let new = |name: &StreamName, shards, retention_ms: u64, mode, record_bytes_max| CreateStream {
            at_ms,
            name: name.clone(),
            shards,
            retention_ms: retention_ms.clamp(settings.retention_ms_min, settings.retention_ms_max),
            mode,
            limits: LimitOverrides { record_bytes_max, ..LimitOverrides::default() },
        };
        let mut managed = Vec::new();
        if is_one_stream {
            managed.push(new(source, 1, RETENTION_MS_DEFAULT, StreamMode::Provisioned, None));
        } else if create.owns_source {
            managed.push(new(source, SHARDS_ON_DEMAND, RETENTION_MS_DEFAULT, StreamMode::OnDemand, None));
        }
        if owns_errors {
            managed.push(new(&errors, 1, RETENTION_MS_MAX, StreamMode::Provisioned, Some(RECORD_BYTES_CEILING)));
        }
        // Checked for both at once, so that the second can't be refused after the first was created.
        if self.streams().len() + managed.len() > STREAMS_MAX {
            return Err(StreamError::TooMany.into());
        }
        self.check_quota(source, managed.len() as u32, managed.iter().map(|stream| stream.shards).sum())?;
        for stream in &managed {
            self.create_stream(stream)?;
        }
        let used =
            |name: &StreamName, is_managed| UsedStream { id: self.names()[name], name: name.clone(), is_managed };
        Ok((used(source, create.owns_source), used(&errors, owns_errors)))
    }

    /// Resources of different kinds may have the same name and source.
    fn name_error_stream(&self, key: &ResourceKey, source: &StreamName) -> StreamName {
        let usual = key.own_error_stream(source);
        let is_taken = self.level() >= Level::COPIES && self.owner_of_errors(&usual).is_some();
        if is_taken { key.error_stream_with_kind(source) } else { usual }
    }

    fn existing_stream(&self, key: &ResourceKey, name: &StreamName) -> Result<UsedStream, CatalogError> {
        self.check_usable(key, name, false)?;
        Ok(UsedStream { id: self.names()[name], name: name.clone(), is_managed: false })
    }

    fn check_usable(&self, key: &ResourceKey, name: &StreamName, is_managed: bool) -> Result<(), CatalogError> {
        // Otherwise, one account could use up another's quota, and keep it from deleting its stream.
        if name.namespace() != key.name.namespace() {
            return Err(ResourceError::OtherNamespace { key: key.clone(), stream: name.clone() }.into());
        }
        match self.stream(name) {
            Some(stream) if stream.status == StreamStatus::Deleting => {
                Err(StreamError::Status { stream: stream.id, status: stream.status }.into())
            }
            Some(_) if is_managed => Err(ResourceError::StreamExists { key: key.clone(), stream: name.clone() }.into()),
            None if !is_managed => Err(StreamError::NoSuchName { name: name.clone() }.into()),
            Some(_) | None => Ok(()),
        }
    }

    fn delete_resource(&mut self, key: &ResourceKey) -> Result<(), CatalogError> {
        let managed: Vec<UsedStream> = self.resources.get_mut(key, None)?.managed_streams().cloned().collect();
        for stream in &managed {
            self.check_unused(&stream.name, Some(key))?;
            self.check_unprotected(&stream.name)?;
        }
        self.resources.0.remove(key);
        for stream in &managed {
            self.delete_stream(&stream.name)?;
        }
        Ok(())
    }

    /// Makes a resource's protected streams ordinary ones, which outlive it.
    pub(super) fn release_protected_streams(&mut self, key: &ResourceKey) {
        let Some(resource) = self.resources.0.get_mut(key) else { return };
        for used in [&mut resource.source, &mut resource.errors] {
            used.is_managed &= !self.safeguards.protected.contains(&used.id);
        }
    }

    /// Fails if a resource other than `except` uses the stream.
    pub(super) fn check_unused(&self, stream: &StreamName, except: Option<&ResourceKey>) -> Result<(), ResourceError> {
        let mut others = self.resources().iter().filter(|(key, _)| Some(*key) != except);
        match others.find(|(_, resource)| resource.streams().any(|used| used.name == *stream)) {
            Some((key, _)) => Err(ResourceError::StreamInUse { key: key.clone(), stream: stream.clone() }),
            None => Ok(()),
        }
    }

    pub(super) fn check_resources(&self, found: &mut Vec<Violation>) {
        let alive = |id: StreamId| self.stream_by_id(id).filter(|stream| stream.status != StreamStatus::Deleting);
        for (key, resource) in self.resources() {
            if !resource.streams().all(|used| alive(used.id).is_some_and(|stream| stream.name == used.name)) {
                found.push(Violation::ResourceWithoutStream(key.clone()));
            }
        }
    }
}

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Resources(BTreeMap<ResourceKey, Resource>);

impl Resources {
    /// For a restore: a trial restore must not write to production's destinations.
    pub(super) fn paused(mut self) -> Resources {
        self.0.values_mut().for_each(|resource| resource.paused = true);
        self
    }

    fn get_mut(&mut self, key: &ResourceKey, uid: Option<ResourceUid>) -> Result<&mut Resource, ResourceError> {
        let found = self.0.get_mut(key).filter(|resource| uid.is_none_or(|uid| uid == resource.uid));
        found.ok_or_else(|| ResourceError::NotFound(key.clone()))
    }

    fn update(&mut self, key: &ResourceKey, update: &UpdateResource, at_ms: u64) -> Result<(), ResourceError> {
        let resource = self.get_mut(key, Some(update.uid))?;
        if resource.updated_by == update.request {
            return Ok(());
        }
        if !planted(Bug::ResourceUpdateLost) {
            ResourceError::check_version(key, resource.version, update.if_version)?;
        }
        check_definition(&update.definition)?;
        resource.definition = update.definition.clone();
        (resource.updated_ms, resource.updated_by) = (at_ms, update.request);
        resource.version += 1;
        Ok(())
    }

    fn store_state(
        &mut self,
        key: &ResourceKey,
        uid: ResourceUid,
        if_version: u64,
        state: &Bytes,
    ) -> Result<(), ResourceError> {
        let resource = self.get_mut(key, Some(uid))?;
        let is_retry = if_version.checked_add(1) == Some(resource.state_version) && resource.state == state;
        if !is_retry {
            ResourceError::check_version(key, resource.state_version, if_version)?;
            ResourceError::check_size("bytes of state", state.len(), RESOURCE_STATE_BYTES_MAX)?;
            resource.state = state.clone();
            resource.state_version += 1;
        }
        Ok(())
    }
}

fn check_definition(definition: &Definition) -> Result<(), ResourceError> {
    ResourceError::check_size("bytes of spec", definition.spec.len(), RESOURCE_SPEC_BYTES_MAX)?;
    ResourceError::check_size("secrets", definition.secrets.len(), SECRETS_MAX)
}
