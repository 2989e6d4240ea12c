//! Converts resources and workers' reports.

use braid_env::time::{from_unix_ms, unix_ms};
use braid_proto::v1;
use braid_stream::limits::WAITING_BYTES_MAX;

use super::{Unreadable, present};
use crate::admin::resources::{Resource, Secrets};
use crate::admin::workers::{Assignment, WorkerReport};
use crate::error::Error;

/// The resource in the response to `call`.
pub(crate) fn resource(wire: Option<v1::Resource>, call: &str) -> Result<Resource, Error> {
    let wire = wire.ok_or_else(|| Unreadable::because("the resource is missing").in_answer_to(call))?;
    Ok(Resource {
        kind: wire.kind,
        name: wire.name,
        uid: wire.uid,
        arn: wire.arn,
        source_arn: wire.source_arn,
        version: wire.version,
        paused: wire.paused,
        owner: wire.owner,
        created: from_unix_ms(wire.created_ms),
        updated: from_unix_ms(wire.updated_ms),
        tags: wire.tags.into_iter().map(|tag| (tag.key, tag.value)).collect(),
        spec: wire.spec,
        secret_names: wire.secret_names,
        source: wire.source,
        error_stream: wire.error_stream,
        consumer_group: wire.consumer_group,
        state: wire.state,
        state_version: wire.state_version,
        denied: present(wire.denied),
        workers: wire.workers.into_iter().map(worker_report).collect(),
    })
}

pub(crate) fn assignment(wire: v1::Assignment) -> Result<Assignment, Error> {
    let secrets = wire.secrets.into_iter().map(|secret| (secret.name, secret.value)).collect();
    Ok(Assignment { resource: resource(wire.resource, "WorkerHeartbeat")?, secrets })
}

pub(crate) fn secrets(secrets: Secrets) -> Vec<v1::ResourceSecret> {
    secrets.into_iter().map(|(name, value)| v1::ResourceSecret { name, value }).collect()
}

fn worker_report(wire: v1::WorkerReport) -> WorkerReport {
    let v1::WorkerReport { worker, uid, version, shards, ready, waiting, waiting_since_ms } = wire;
    WorkerReport { worker, uid, version, shards, ready, waiting, waiting_since: waiting_since_ms.map(from_unix_ms) }
}

pub(crate) fn to_worker_report(report: WorkerReport) -> v1::WorkerReport {
    let WorkerReport { worker, uid, version, shards, ready, mut waiting, waiting_since } = report;
    // One destination's long error must not fail the heartbeat for all resources.
    if let Some(why) = &mut waiting {
        why.truncate((0..=WAITING_BYTES_MAX).rfind(|&end| why.is_char_boundary(end)).unwrap_or(0));
    }
    v1::WorkerReport { worker, uid, version, shards, ready, waiting, waiting_since_ms: waiting_since.map(unix_ms) }
}
