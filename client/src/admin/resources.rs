//! Resources: deliveries, triggers and the other definitions that workers run.
//!
//! This client knows no kind. The crate `braid-pipeline` lists the kinds, and encodes their specs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::SystemTime;

use braid_env::random;
use braid_proto::v1;
use bytes::Bytes;

use super::workers::WorkerReport;
use super::{PAGE, all_pages};
use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;
use crate::options::setters;
use crate::wire;

/// A resource's credentials, by name. Only workers get the values back.
pub type Secrets = BTreeMap<String, String>;

/// A resource, as the cluster describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Resource {
    /// Such as `delivery`.
    pub kind: String,
    /// `NAME` or `NAMESPACE/NAME`.
    pub name: String,
    /// 16 random hex digits. A later resource of the same name has others; a restore keeps them.
    pub uid: String,
    /// Its name in policies.
    pub arn: String,
    /// The ARN of `source`.
    pub source_arn: String,
    /// Starts at 1, and grows with each update.
    pub version: u64,
    /// Workers don't run it while it is paused.
    pub paused: bool,
    /// The ARN of the user who created or last updated it; empty on a cluster without access keys.
    pub owner: String,
    /// When it was created.
    pub created: SystemTime,
    /// When it got its current version.
    pub updated: SystemTime,
    /// Values by key.
    pub tags: BTreeMap<String, String>,
    /// The encoded spec, with its defaults filled in.
    pub spec: Bytes,
    /// The names of its secrets.
    pub secret_names: Vec<String>,
    /// The stream that it reads.
    pub source: String,
    /// The stream for the records that fail.
    pub error_stream: String,
    /// Its consumer group on `source`. A reset replaces it.
    pub consumer_group: String,
    /// What its workers share: see [`Resources::store_state`].
    pub state: Bytes,
    /// Starts at 0, and grows with each stored state.
    pub state_version: u64,
    /// Why it may not run now: its owner lacks a right, or its secrets can't be decrypted.
    pub denied: Option<String>,
    /// The workers that run it.
    pub workers: Vec<WorkerReport>,
}

impl Resource {
    /// Its consumer group on `error_stream`: the name that `consumer_group` had before the first reset.
    pub fn replay_group(&self) -> String {
        format!("{}.{}", self.consumer_group.rsplit_once('.').unwrap_or_default().0, self.uid)
    }
}

/// A resource to create.
#[derive(Clone)]
#[non_exhaustive]
pub struct NewResource {
    /// The encoded spec.
    pub spec: Bytes,
    /// The cluster refuses a secret that the spec has no use for.
    pub secrets: Secrets,
    /// Values by key.
    pub tags: BTreeMap<String, String>,
    /// Whether it starts paused.
    pub paused: bool,
    /// Whether a harm is refused, as for a [`ResourceUpdate`].
    pub refuse_harm: bool,
}

impl NewResource {
    /// A running resource without secrets and tags.
    pub fn new(spec: impl Into<Bytes>) -> NewResource {
        NewResource {
            spec: spec.into(),
            secrets: Secrets::new(),
            tags: BTreeMap::new(),
            paused: false,
            refuse_harm: false,
        }
    }

    setters! {
        secrets: Secrets,
        tags: BTreeMap<String, String>,
        paused: bool,
        refuse_harm: bool,
    }
}

/// A new version of a resource.
#[derive(Clone)]
#[non_exhaustive]
pub struct ResourceUpdate {
    /// The version that it replaces.
    pub if_version: u64,
    /// The whole encoded spec.
    pub spec: Bytes,
    /// Merged into the stored secrets. An empty value removes one.
    pub secrets: Secrets,
    /// Whether a spec that harms stored state fails with [`HarmfulChange`](crate::Reason::HarmfulChange). An example is a
    /// query's new `_emit_at`. By default it is stored, and logged as a warning. Nodes of 0.2.0 don't look for harms.
    pub refuse_harm: bool,
}

impl ResourceUpdate {
    /// An update that keeps the secrets.
    pub fn new(if_version: u64, spec: impl Into<Bytes>) -> ResourceUpdate {
        ResourceUpdate { if_version, spec: spec.into(), secrets: Secrets::new(), refuse_harm: false }
    }

    setters! {
        secrets: Secrets,
        refuse_harm: bool,
    }
}

/// The resources of one kind. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resources {
    client: Client,
    kind: String,
}

impl Client {
    /// The resources of one kind, such as `delivery` or `trigger`.
    pub fn resources(&self, kind: &str) -> Resources {
        Resources { client: self.clone(), kind: kind.to_owned() }
    }
}

/// Calls `$method` with a request that has the kind and these fields.
macro_rules! call {
    ($resources:expr, $repeat:ident, $method:ident, $request:ident { $($fields:tt)* }) => {
        $resources.client.caller.call(
            Repeat::$repeat,
            v1::$request { kind: $resources.kind.clone(), $($fields)* },
            |mut node, request| async move { node.$method(request).await },
        )
    };
}

impl Resources {
    /// Creates a resource, with its error stream and its consumer group. The caller becomes its owner.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: the name is taken, the spec is invalid, or the caller lacks a right that the resource needs.
    pub async fn create(&self, name: &str, new: NewResource) -> Result<Resource, Error> {
        let NewResource { spec, secrets, tags, paused, refuse_harm } = new;
        let secrets = wire::secrets(secrets);
        let tags = wire::tags(tags);
        let token = request_token();
        let call = call!(
            self,
            Idempotent,
            create_resource,
            CreateResourceRequest { name: name.into(), spec, secrets, tags, paused, token, refuse_harm }
        );
        let response = call.await?;
        log_harms(&self.kind, name, &response.harms);
        wire::resource(response.resource, "CreateResource")
    }

    /// Replaces the spec. The caller becomes the owner.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: [`VersionConflict`](crate::Reason::VersionConflict), the spec is invalid, or the caller lacks a right.
    pub async fn update(&self, name: &str, update: ResourceUpdate) -> Result<Resource, Error> {
        let ResourceUpdate { if_version, spec, secrets, refuse_harm } = update;
        let secrets = wire::secrets(secrets);
        let token = request_token();
        let call = call!(
            self,
            Idempotent,
            update_resource,
            UpdateResourceRequest { name: name.into(), if_version, spec, secrets, token, refuse_harm }
        );
        let response = call.await?;
        log_harms(&self.kind, name, &response.harms);
        wire::resource(response.resource, "UpdateResource")
    }

    /// Describes a resource, with every change that was acknowledged before.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such resource.
    pub async fn describe(&self, name: &str) -> Result<Resource, Error> {
        let call = call!(self, Read, describe_resource, DescribeResourceRequest { name: name.into() });
        wire::resource(call.await?.resource, "DescribeResource")
    }

    /// Lists the resources in order of their names. Of one that the caller may not describe, only `kind`, `name` and `arn`
    /// are set, and `denied` says so.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such kind.
    pub async fn list(&self) -> Result<Vec<Resource>, Error> {
        let bounded = &self.client.bounded().resources(&self.kind);
        all_pages("ListResources", |next_token| async move {
            let page = call!(bounded, Read, list_resources, ListResourcesRequest { limit: PAGE, next_token }).await?;
            let resources = page.resources.into_iter().map(|resource| wire::resource(Some(resource), "ListResources"));
            Ok((resources.collect::<Result<_, _>>()?, page.next_token))
        })
        .await
    }

    /// Tells the workers to stop running a resource. They have stopped when [`Resource::workers`] is empty.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such resource.
    pub async fn pause(&self, name: &str) -> Result<Resource, Error> {
        let call = call!(self, Idempotent, pause_resource, PauseResourceRequest { name: name.into() });
        wire::resource(call.await?.resource, "PauseResource")
    }

    /// Lets a paused resource continue from its committed positions.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such resource.
    pub async fn resume(&self, name: &str) -> Result<Resource, Error> {
        let call = call!(self, Idempotent, resume_resource, ResumeResourceRequest { name: name.into() });
        wire::resource(call.await?.resource, "ResumeResource")
    }

    /// Deletes a resource, its consumer group, and the streams that were created with it.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such resource, or another resource uses one of these streams.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        call!(self, Harmful, delete_resource, DeleteResourceRequest { name: name.into() }).await.map(drop)
    }

    /// Sets tags, and then removes others.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such resource, or too many tags.
    pub async fn tag(&self, name: &str, set: BTreeMap<String, String>, remove: Vec<String>) -> Result<(), Error> {
        let (name, set) = (name.into(), wire::tags(set));
        call!(self, Idempotent, change_resource_tags, ChangeResourceTagsRequest { name, set, remove }).await.map(drop)
    }

    /// For workers: replaces the shared state if its version is `if_version`. `false`: another state is stored by now.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no resource has this name and uid, or the state has more than 64 KiB.
    pub async fn store_state(&self, name: &str, uid: &str, if_version: u64, state: Bytes) -> Result<bool, Error> {
        let (name, uid) = (name.into(), uid.into());
        let call =
            call!(self, Idempotent, store_resource_state, StoreResourceStateRequest { name, uid, if_version, state });
        Ok(call.await?.stored)
    }
}

/// Lets the cluster recognize a retry.
fn request_token() -> String {
    format!("{:016x}{:016x}", random::u64(), random::u64())
}

pub(super) fn log_harms(kind: &str, name: &str, harms: &[String]) {
    for harm in harms {
        tracing::warn!("the change of {kind} {name} was made, although it is harmful: {harm}");
    }
}

impl fmt::Debug for NewResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewResource")
            .field("spec", &self.spec)
            .field("secrets", &self.secrets.keys())
            .field("tags", &self.tags)
            .field("paused", &self.paused)
            .field("refuse_harm", &self.refuse_harm)
            .finish()
    }
}

impl fmt::Debug for ResourceUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResourceUpdate")
            .field("if_version", &self.if_version)
            .field("spec", &self.spec)
            .field("secrets", &self.secrets.keys())
            .field("refuse_harm", &self.refuse_harm)
            .finish()
    }
}
