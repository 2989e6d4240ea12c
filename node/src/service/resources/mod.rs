//! Resources: deliveries, triggers and the other kinds in [`braid_pipeline::KINDS`]. Nothing here knows a particular kind.
//!
//! | | |
//! |---|---|
//! | this file | creates, changes and deletes them |
//! | `view` | describes and lists them, and tells workers what to run |
//! | `secrets` | their credentials |
//! | `coordinator`, `reports` | what is not in the catalog: their consumer groups, workers' reports, metrics |
//!
//! Invariant: the catalog gets only specs that their kind has checked.
//!
//! Not here: what their owners need, and what workers may do (`access/resources.rs`).

mod coordinator;
mod reports;
mod secrets;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{random, time};
use braid_pipeline::{Checked, harm};
use braid_stream::Level;
use braid_stream::catalog::{
    Catalog, ChangeResource, CreateResource, Definition, RequestDigest, Resource, ResourceChange, ResourceError,
    ResourceKey, ResourceUid, StreamStatus, UpdateResource,
};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::limits::{REQUEST_TOKEN_BYTES_MAX, RESOURCE_SPEC_BYTES_MAX, RESOURCE_STATE_BYTES_MAX};
use bytes::Bytes;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::access::AccessControl;
use super::audit::AuditTrail;
use super::cluster::Cluster;
use super::groups::ConsumerGroups;
use super::harms;
use super::homes::Homes;
use super::streams::Streams;
use crate::call::{Call, Error, Freshness, Reason, resource_kind};
use crate::memory::Memory;
use crate::sealing::Sealing;
use coordinator::Coordinator;

pub use secrets::ResourceSecrets;
pub use view::{Assignment, ResourceView};

/// The longest that a call waits for managed streams to open or to go. The cluster finishes that without the caller.
const STREAM_WAIT: Duration = Duration::from_secs(3);

/// A larger command would be refused anyway. It is kept out of the log, and within the limit of a call between nodes.
const COMMAND_BYTES_MAX: usize = 512 << 10;

/// A resource to create.
#[derive(Clone, Debug, Default)]
pub struct NewResource {
    pub spec: Bytes,
    pub secrets: ResourceSecrets,
    pub tags: BTreeMap<String, String>,
    pub paused: bool,
    /// Identifies the retries of one request; may be empty.
    pub token: String,
    /// Whether a harm is refused. Otherwise it is reported.
    pub refuse_harm: bool,
}

/// A new version of a resource.
#[derive(Clone, Debug, Default)]
pub struct ResourceUpdate {
    pub if_version: u64,
    pub spec: Bytes,
    /// Merged into the stored ones. An empty value removes one.
    pub secrets: ResourceSecrets,
    /// As in [`NewResource`].
    pub token: String,
    pub refuse_harm: bool,
}

/// The resources in the catalog.
pub struct Resources {
    cluster: Arc<Cluster>,
    homes: Arc<Homes>,
    access: Arc<AccessControl>,
    audit: Arc<AuditTrail>,
    streams: Arc<Streams>,
    consumer_groups: Arc<ConsumerGroups>,
    sealing: Sealing,
    memory: Memory,
    coordinator: Coordinator,
}

impl Resources {
    #[expect(clippy::too_many_arguments, reason = "they are the parts that it may use")]
    pub fn new(
        cluster: Arc<Cluster>,
        homes: Arc<Homes>,
        access: Arc<AccessControl>,
        audit: Arc<AuditTrail>,
        streams: Arc<Streams>,
        consumer_groups: Arc<ConsumerGroups>,
        sealing: Sealing,
        memory: Memory,
    ) -> Resources {
        Resources {
            cluster,
            homes,
            access,
            audit,
            streams,
            consumer_groups,
            sealing,
            memory,
            coordinator: Coordinator::default(),
        }
    }

    /// Creates a resource. The caller becomes its owner, and needs the rights to all that it uses.
    pub async fn create_resource(
        &self,
        call: &Call,
        key: &ResourceKey,
        new: NewResource,
    ) -> Result<ResourceView, Error> {
        self.cluster.in_force(Level::RESOURCES).await?;
        let NewResource { spec, secrets, tags, paused, token, refuse_harm } = new;
        let checked = check_spec(key, &spec, None, self.cluster.agreed_ms()?)?;
        self.cluster.in_force(resource_kind(&key.kind)?.level(&checked.spec)).await?;
        let request = request_digest(&token, (&spec[..], secrets.names(), &tags, paused))?;
        let uses = &checked.uses;
        let uid = ResourceUid(random::u64());
        self.cluster.current_catalog(call).await?;
        self.access.authorize_owner(call, key, &checked, true)?;
        let found = self.cluster.in_catalog(|catalog| {
            // If the name is taken, this call is a retry, or the catalog will refuse it.
            if catalog.resources().contains_key(key) {
                Vec::new()
            } else {
                harm::of_resource(catalog, key, &checked.spec)
            }
        });
        let harms = harms::admit(&self.access, call, &key.name, &found, refuse_harm)?;
        if uses.owns_source || uses.error_stream.is_none() {
            self.streams.check_region(call, &key.name).await?;
        }
        let create = CreateResource {
            request,
            uid,
            definition: Definition {
                secrets: self.encrypt_secrets(uid, &secrets, uses)?,
                ..definition(call, &checked)
            },
            tags,
            paused,
            source: uses.source.clone(),
            owns_source: uses.owns_source,
            error_stream: uses.error_stream.clone(),
            output_stream: uses.output_stream.clone(),
            start_ms: uses.start_ms,
        };
        self.change_resource(call, key, ResourceChange::Create(Box::new(create))).await?;
        let complete = async {
            let resource = self.stored_resource(call, key, Freshness::Fresh).await?;
            self.reconcile_now(call, key, &resource).await?;
            self.wait_for_streams(call, &resource).await;
            Ok(ResourceView { harms, ..self.view(key.clone(), resource) })
        };
        complete.await.map_err(|error| incomplete(key, "created", error))
    }

    /// Replaces a resource's spec. The caller becomes its owner.
    pub async fn update_resource(
        &self,
        call: &Call,
        key: &ResourceKey,
        update: ResourceUpdate,
    ) -> Result<ResourceView, Error> {
        let ResourceUpdate { if_version, spec, secrets, token, refuse_harm } = update;
        let request = request_digest(&token, (if_version, &spec[..], secrets.names()))?;
        let old = self.stored_resource(call, key, Freshness::Fresh).await?;
        let mut harms = Vec::new();
        if old.updated_by != request {
            ResourceError::check_version(key, old.version, if_version)?;
            let checked = check_spec(key, &spec, Some(&old.definition.spec), self.cluster.now_ms())?;
            self.cluster.in_force(resource_kind(&key.kind)?.level(&checked.spec)).await?;
            self.access.authorize_owner(call, key, &checked, false)?;
            let found = self.cluster.in_catalog(|catalog| harm::of_resource(catalog, key, &checked.spec));
            harms = harms::admit(&self.access, call, &key.name, &found, refuse_harm)?;
            let secrets = self.merge_secrets(key, &old, &secrets, &checked.uses)?;
            let definition = Definition { secrets, ..definition(call, &checked) };
            let update = UpdateResource { request, uid: old.uid, if_version, definition };
            self.change_resource(call, key, ResourceChange::Update(Box::new(update))).await?;
        }
        let view = self.describe_resource(call, key).await.map_err(|error| incomplete(key, "updated", error))?;
        Ok(ResourceView { harms, ..view })
    }

    /// Pauses or resumes a resource.
    pub async fn pause_resource(&self, call: &Call, key: &ResourceKey, paused: bool) -> Result<ResourceView, Error> {
        if !paused && let Some(stream) = self.mirror_used_by(&self.stored_resource(call, key, Freshness::Fresh).await?)
        {
            let why = format!("stream {stream} is a mirror, so {key} stays paused until that is promoted");
            return Err(Error::new(Reason::NotPossible, why));
        }
        self.change_resource(call, key, ResourceChange::SetPaused { paused }).await?;
        let done = if paused { "paused" } else { "resumed" };
        self.describe_resource(call, key).await.map_err(|error| incomplete(key, done, error))
    }

    /// Deletes a resource, its managed streams and its consumer groups.
    pub async fn delete_resource(&self, call: &Call, key: &ResourceKey) -> Result<(), Error> {
        let resource = self.stored_resource(call, key, Freshness::Fresh).await?;
        self.change_resource(call, key, ResourceChange::Delete).await?;
        // If this fails, the next round deletes the consumer groups.
        let _ = time::timeout(spare_time(call), self.reconcile_now(call, key, &resource)).await;
        self.wait_for_streams(call, &resource).await;
        Ok(())
    }

    /// Sets tags, and then removes others.
    pub async fn tag_resource(
        &self,
        call: &Call,
        key: &ResourceKey,
        set: BTreeMap<String, String>,
        remove: BTreeSet<String>,
    ) -> Result<(), Error> {
        self.change_resource(call, key, ResourceChange::Tags { set, remove }).await
    }

    /// Replaces the state that a resource's workers share. `false`: it has another version than `if_version`.
    pub async fn store_resource_state(
        &self,
        call: &Call,
        key: &ResourceKey,
        uid: ResourceUid,
        if_version: u64,
        state: Bytes,
    ) -> Result<bool, Error> {
        ResourceError::check_size("bytes of state", state.len(), RESOURCE_STATE_BYTES_MAX)?;
        match self.change_resource(call, key, ResourceChange::StoreState { uid, if_version, state }).await {
            Err(error) if error.reason == Reason::VersionConflict => Ok(false),
            stored => stored.map(|()| true),
        }
    }

    async fn change_resource(&self, call: &Call, key: &ResourceKey, change: ResourceChange) -> Result<(), Error> {
        // An older leader could not decode the command.
        self.cluster.in_force(Level::RESOURCES).await?;
        let command = ChangeResource { at_ms: self.cluster.agreed_ms()?, key: key.clone(), change };
        let command = CatalogCommand::ChangeResource(command);
        ResourceError::check_size("bytes of spec and tags", command.encode().len(), COMMAND_BYTES_MAX)?;
        self.cluster.at_catalog(call, command).await
    }

    /// Gives the managed streams a moment to become active, or to go.
    async fn wait_for_streams(&self, call: &Call, resource: &Resource) {
        let Ok(catalog) = self.cluster.catalog() else { return };
        let are_settled = |catalog: &Catalog| {
            let mut streams = resource.managed_streams().filter_map(|used| catalog.stream_by_id(used.id));
            streams.all(|stream| stream.status == StreamStatus::Active)
        };
        let mut applied = catalog.applied();
        let settled = async { while !catalog.state(are_settled) && applied.changed().await.is_ok() {} };
        let _ = time::timeout(spare_time(call), settled).await;
    }
}

fn check_spec(key: &ResourceKey, spec: &[u8], old: Option<&[u8]>, now_ms: u64) -> Result<Checked, Error> {
    ResourceError::check_size("bytes of spec", spec.len(), RESOURCE_SPEC_BYTES_MAX)?;
    (resource_kind(&key.kind)?.check)(spec, old, now_ms).map_err(|error| Error::invalid(error.field, error.message))
}

/// The caller's definition, without secrets.
fn definition(call: &Call, checked: &Checked) -> Definition {
    Definition {
        spec: Bytes::copy_from_slice(&checked.spec),
        secrets: BTreeMap::new(),
        owner: call.principal.to_owner(),
        function: checked.uses.function.clone(),
        replays: checked.uses.replays,
    }
}

/// Covers the content, so that another request with the same token is not taken for a retry. The digest is stored, so the
/// content must not include the values of secrets.
fn request_digest(token: &str, content: impl Serialize) -> Result<RequestDigest, Error> {
    ResourceError::check_size("bytes of token", token.len(), REQUEST_TOKEN_BYTES_MAX)?;
    let mut digest = [0; 16];
    if token.is_empty() {
        random::fill(&mut digest);
    } else {
        let encoded = postcard::to_vec(&(token, content)).expect("plain data always encodes");
        digest.copy_from_slice(&Sha256::digest(encoded)[..16]);
    }
    Ok(RequestDigest(digest))
}

/// A step failed after the catalog was changed. The caller must not hear that nothing was done.
fn incomplete(key: &ResourceKey, done: &str, error: Error) -> Error {
    let message = format!("{key} was {done}, but then: {}", error.message);
    Error { retry_after: error.retry_after, ..Error::unknown(Reason::Lost, message) }
}

/// How long a call can wait for something optional, and still respond in time.
fn spare_time(call: &Call) -> Duration {
    STREAM_WAIT.min((call.deadline - Instant::now()) / 2)
}
