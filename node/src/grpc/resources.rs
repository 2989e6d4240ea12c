//! Calls about resources, for users and for workers.

mod requests;

use braid_proto::v1;
use braid_stream::catalog::{ResourceKey, ResourceUid};
use braid_stream::name::StreamName;

pub use requests::{created, updated};

use super::streams::{STREAMS, from_tags, to_tags};
use crate::call::{Call, Error, WorkerReport, resource_kind};
use crate::service::{Assignment, NewResource, ResourceSecrets, ResourceUpdate, ResourceView, Service, StreamFrom};

pub async fn create(
    service: &Service,
    call: &Call,
    message: v1::CreateResourceRequest,
) -> Result<v1::CreateResourceResponse, Error> {
    let v1::CreateResourceRequest { kind, name, spec, secrets, tags, paused, token, refuse_harm } = message;
    let new = NewResource { spec, secrets: from_secrets(secrets), tags: from_tags(tags), paused, token, refuse_harm };
    let view = service.resources.create_resource(call, &key(&kind, &name)?, new).await?;
    Ok(v1::CreateResourceResponse { harms: view.harms.clone(), resource: Some(to_resource(view)) })
}

pub async fn update(
    service: &Service,
    call: &Call,
    message: v1::UpdateResourceRequest,
) -> Result<v1::UpdateResourceResponse, Error> {
    let v1::UpdateResourceRequest { kind, name, if_version, spec, secrets, token, refuse_harm } = message;
    let update = ResourceUpdate { if_version, spec, secrets: from_secrets(secrets), token, refuse_harm };
    let view = service.resources.update_resource(call, &key(&kind, &name)?, update).await?;
    // The caller has just written the definition, and the audit log takes it from here.
    let v1::Resource { tags, state, workers, .. } = to_visible(service, call, view.clone());
    let harms = view.harms.clone();
    Ok(v1::UpdateResourceResponse { harms, resource: Some(v1::Resource { tags, state, workers, ..to_resource(view) }) })
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeResourceRequest,
) -> Result<v1::DescribeResourceResponse, Error> {
    let view = service.resources.describe_resource(call, &key(&message.kind, &message.name)?).await?;
    Ok(v1::DescribeResourceResponse { resource: Some(to_visible(service, call, view)) })
}

pub async fn list(
    service: &Service,
    call: &Call,
    message: v1::ListResourcesRequest,
) -> Result<v1::ListResourcesResponse, Error> {
    let v1::ListResourcesRequest { kind, limit, next_token } = message;
    let from = if next_token.is_empty() { StreamFrom::After(String::new()) } else { StreamFrom::Token(next_token) };
    let page = service.resources.list_resources(call, &kind, None, from, STREAMS.of("limit", limit)?).await?;
    Ok(v1::ListResourcesResponse {
        resources: page.resources.into_iter().map(|view| to_visible(service, call, view)).collect(),
        next_token: page.next.unwrap_or_default(),
    })
}

pub async fn pause(
    service: &Service,
    call: &Call,
    message: v1::PauseResourceRequest,
) -> Result<v1::PauseResourceResponse, Error> {
    let view = service.resources.pause_resource(call, &key(&message.kind, &message.name)?, true).await?;
    Ok(v1::PauseResourceResponse { resource: Some(to_visible(service, call, view)) })
}

pub async fn resume(
    service: &Service,
    call: &Call,
    message: v1::ResumeResourceRequest,
) -> Result<v1::ResumeResourceResponse, Error> {
    let view = service.resources.pause_resource(call, &key(&message.kind, &message.name)?, false).await?;
    Ok(v1::ResumeResourceResponse { resource: Some(to_visible(service, call, view)) })
}

pub async fn delete(
    service: &Service,
    call: &Call,
    message: v1::DeleteResourceRequest,
) -> Result<v1::DeleteResourceResponse, Error> {
    service.resources.delete_resource(call, &key(&message.kind, &message.name)?).await?;
    Ok(v1::DeleteResourceResponse {})
}

pub async fn tag(
    service: &Service,
    call: &Call,
    message: v1::ChangeResourceTagsRequest,
) -> Result<v1::ChangeResourceTagsResponse, Error> {
    let v1::ChangeResourceTagsRequest { kind, name, set, remove } = message;
    service.resources.tag_resource(call, &key(&kind, &name)?, from_tags(set), remove.into_iter().collect()).await?;
    Ok(v1::ChangeResourceTagsResponse {})
}

pub async fn store_state(
    service: &Service,
    call: &Call,
    message: v1::StoreResourceStateRequest,
) -> Result<v1::StoreResourceStateResponse, Error> {
    let (key, uid) = (key(&message.kind, &message.name)?, uid(&message.uid)?);
    let stored = service.resources.store_resource_state(call, &key, uid, message.if_version, message.state).await?;
    Ok(v1::StoreResourceStateResponse { stored })
}

pub async fn heartbeat(
    service: &Service,
    call: &Call,
    message: v1::WorkerHeartbeatRequest,
) -> Result<v1::WorkerHeartbeatResponse, Error> {
    let reports = message.reports.into_iter().map(from_report).collect::<Result<_, _>>()?;
    let known = message.known_digests.into_iter().collect();
    let changes = service.resources.worker_heartbeat(call, message.worker, reports, known).await?;
    let assignment = |Assignment { digest, view, secrets }| v1::Assignment {
        digest,
        resource: Some(to_resource(view)),
        secrets: secrets.0.into_iter().map(|(name, value)| v1::ResourceSecret { name, value }).collect(),
    };
    Ok(v1::WorkerHeartbeatResponse {
        assignments: changes.new.into_iter().map(assignment).collect(),
        obsolete_digests: changes.obsolete.into_iter().collect(),
        has_more: changes.has_more,
    })
}

fn key(kind: &str, name: &str) -> Result<ResourceKey, Error> {
    let kind = resource_kind(kind)?.name;
    let malformed = |error| Error::invalid("name", format!("a {kind} is named like a stream, and {error}"));
    Ok(ResourceKey::new(kind, StreamName::parse(name).map_err(malformed)?))
}

fn uid(text: &str) -> Result<ResourceUid, Error> {
    ResourceUid::parse(text).ok_or_else(|| Error::invalid("uid", "must be 16 lowercase hex digits"))
}

fn from_secrets(secrets: Vec<v1::ResourceSecret>) -> ResourceSecrets {
    ResourceSecrets(secrets.into_iter().map(|secret| (secret.name, secret.value)).collect())
}

/// The coordinator fills in the worker's name.
fn from_report(report: v1::WorkerReport) -> Result<(ResourceUid, WorkerReport), Error> {
    let v1::WorkerReport { version, shards, ready, waiting, waiting_since_ms, .. } = report;
    Ok((uid(&report.uid)?, WorkerReport { worker: String::new(), version, shards, ready, waiting, waiting_since_ms }))
}

/// Leaves out what the AWS APIs would not show to the caller.
fn to_visible(service: &Service, call: &Call, view: ResourceView) -> v1::Resource {
    match service.access.resource_visibility(call, &view.key) {
        Ok(true) => to_resource(view),
        Ok(false) => v1::Resource { tags: Vec::new(), ..to_resource(view) },
        Err(denied) => v1::Resource {
            kind: view.key.kind,
            name: view.key.name.into(),
            arn: view.arn,
            denied: denied.to_string(),
            ..v1::Resource::default()
        },
    }
}

fn to_resource(view: ResourceView) -> v1::Resource {
    let consumer_group = view.consumer_group();
    let ResourceView { key, resource, arn, source_arn, owner, denied, workers, harms: _ } = view;
    let uid = resource.uid.to_string();
    let report = |WorkerReport { worker, version, shards, ready, waiting, waiting_since_ms }| v1::WorkerReport {
        worker,
        uid: uid.clone(),
        version,
        shards,
        ready,
        waiting,
        waiting_since_ms,
    };
    v1::Resource {
        consumer_group,
        workers: workers.into_iter().map(report).collect(),
        kind: key.kind,
        name: key.name.into(),
        uid,
        arn,
        source_arn,
        version: resource.version,
        paused: resource.paused,
        owner,
        created_ms: resource.created_ms,
        updated_ms: resource.updated_ms,
        tags: to_tags(resource.tags),
        spec: resource.definition.spec,
        secret_names: resource.definition.secrets.into_keys().collect(),
        source: resource.source.name.into(),
        error_stream: resource.errors.name.into(),
        state: resource.state,
        state_version: resource.state_version,
        denied: denied.unwrap_or_default(),
    }
}
