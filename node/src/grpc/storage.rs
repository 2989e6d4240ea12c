//! Calls about tiered storage.

use braid_proto::v1;
use braid_stream::tier::ObjectId;
use braid_stream::{GroupId, StreamId, StreamName};

use super::streams::stream_name;
use crate::call::{Call, Error};
use crate::service::Service;
use crate::tier::loss::LossRequest;
use crate::tier::{Absence, StreamUsage};

pub async fn describe(
    service: &Service,
    _: &Call,
    _: v1::DescribeStorageRequest,
) -> Result<v1::DescribeStorageResponse, Error> {
    let view = service.admin.describe_storage().await?;
    let is_complete = view.silent_groups.is_empty();
    let nodes =
        view.node_errors.into_iter().map(|(node, message)| v1::StorageFault { node: node.0, group: 0, message });
    let groups =
        view.group_errors.into_iter().map(|(group, message)| v1::StorageFault { node: 0, group: group.0, message });
    Ok(v1::DescribeStorageResponse {
        tiered: view.is_tiered,
        disabled: view.is_disabled,
        streams: view.streams.iter().map(|(name, usage)| to_usage(name, *usage, is_complete)).collect(),
        silent_groups: view.silent_groups.iter().map(|group| group.0).collect(),
        faults: nodes.chain(groups).collect(),
    })
}

pub async fn describe_stream(
    service: &Service,
    call: &Call,
    message: v1::DescribeStreamStorageRequest,
) -> Result<v1::DescribeStreamStorageResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let view = service.admin.describe_stream_storage(call, &name).await?;
    let usage = view.streams.get(&name).copied().unwrap_or_default();
    Ok(v1::DescribeStreamStorageResponse { stream: Some(to_usage(&name, usage, view.silent_groups.is_empty())) })
}

pub async fn read_object(
    service: &Service,
    call: &Call,
    message: v1::ReadObjectRequest,
) -> Result<v1::ReadObjectResponse, Error> {
    let (group, object) = (GroupId(message.group), ObjectId(message.object));
    let found = service.admin.read_object(call, group, object, message.from_byte..message.to_byte).await?;
    Ok(v1::ReadObjectResponse { archived: found == Err(Absence::Archived), data: found.ok() })
}

pub async fn configure_tiering(
    service: &Service,
    call: &Call,
    message: v1::ConfigureTieringRequest,
) -> Result<v1::ConfigureTieringResponse, Error> {
    service.admin.configure_tiering(call, !message.disabled).await?;
    Ok(v1::ConfigureTieringResponse {})
}

pub async fn accept_loss(
    service: &Service,
    call: &Call,
    message: v1::AcceptLossRequest,
) -> Result<v1::AcceptLossResponse, Error> {
    let request = LossRequest {
        stream: StreamId(message.stream_id),
        first: ObjectId(message.first_object),
        last: ObjectId(message.last_object),
        is_withdrawal: message.withdraw,
    };
    service.admin.set_losses(call, GroupId(message.group), request).await?;
    Ok(v1::AcceptLossResponse {})
}

pub async fn list_objects(
    service: &Service,
    _: &Call,
    message: v1::ListObjectsRequest,
) -> Result<v1::ListObjectsResponse, Error> {
    let objects = service.admin.list_objects(GroupId(message.group), ObjectId(message.after)).await?;
    Ok(v1::ListObjectsResponse { objects: objects.into_iter().map(|id| id.0).collect() })
}

fn to_usage(name: &StreamName, usage: StreamUsage, complete: bool) -> v1::StreamStorage {
    let StreamUsage { local_bytes, tiered_bytes, stored_bytes, objects, upload_lag } = usage;
    let (stream_name, upload_lag_ms) = (name.to_string(), upload_lag.as_millis() as u64);
    v1::StreamStorage { stream_name, local_bytes, tiered_bytes, stored_bytes, objects, upload_lag_ms, complete }
}
