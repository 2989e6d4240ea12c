//! The call that compares a Raft group's replicas.

use braid_proto::v1;
use braid_stream::GroupId;

use crate::call::{Call, Error};
use crate::replication::compare::{Fault, Finding};
use crate::service::Service;

pub async fn verify_replicas(
    service: &Service,
    call: &Call,
    message: v1::VerifyReplicasRequest,
) -> Result<v1::VerifyReplicasResponse, Error> {
    if message.to_index < message.from_index {
        return Err(Error::invalid("to_index", "must not be less than from_index"));
    }
    let entries = (message.to_index > 0).then_some(message.from_index..message.to_index);
    let comparison = service.admin.verify_replicas(call, GroupId(message.group), entries).await?;
    Ok(v1::VerifyReplicasResponse {
        from_index: comparison.rest.start,
        to_index: comparison.rest.end,
        bytes: comparison.bytes,
        findings: comparison.findings.into_iter().map(|finding| to_finding(service, finding)).collect(),
    })
}

fn to_finding(service: &Service, finding: Finding) -> v1::ReplicaFinding {
    let fault = match finding.fault {
        Fault::Damaged => v1::ReplicaFault::Damaged,
        Fault::Lost => v1::ReplicaFault::Lost,
        Fault::Diverged => v1::ReplicaFault::Diverged,
        Fault::Unchecked => v1::ReplicaFault::Unchecked,
    };
    let stream = finding.stream.and_then(|stream| service.cluster.name_of_stream(stream));
    v1::ReplicaFinding {
        node_id: finding.node.0,
        fault: fault.into(),
        stream_name: stream.map(|name| name.to_string()).unwrap_or_default(),
        detail: finding.detail,
    }
}
