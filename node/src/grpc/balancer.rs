//! Calls about the balancer and the moves of shards.

use std::time::Duration;

use braid_proto::v1;
use braid_stream::balance::Step;
use braid_stream::ids::GroupId;
use braid_stream::limits::SHARDS_PER_STREAM_MAX;

use super::streams::stream_name;
use crate::call::{Call, Error};
use crate::service::Service;
use crate::wire::shard_index;

/// Steps in a response.
const STEPS_MAX: usize = 1_000;

pub async fn move_shards(
    service: &Service,
    call: &Call,
    message: v1::MoveShardsRequest,
) -> Result<v1::MoveShardsResponse, Error> {
    let count = message.shard_ids.len();
    if !(1..=SHARDS_PER_STREAM_MAX as usize).contains(&count) {
        return Err(Error::invalid("shard_ids", format!("{count} shards: 1 to {SHARDS_PER_STREAM_MAX} are allowed")));
    }
    let stream = stream_name(&message.stream_name)?;
    let shards: Vec<u32> =
        message.shard_ids.iter().map(|name| shard_index("shard_ids", name)).collect::<Result<_, _>>()?;
    service.shard_mover.move_shards(call, &stream, &shards, GroupId(message.to_group)).await?;
    Ok(v1::MoveShardsResponse {})
}

pub async fn configure(
    service: &Service,
    call: &Call,
    message: v1::ConfigureBalancerRequest,
) -> Result<v1::ConfigureBalancerResponse, Error> {
    service
        .balancer
        .configure_balancer(call, message.automatic, message.maintenance_ms.map(Duration::from_millis))
        .await?;
    Ok(v1::ConfigureBalancerResponse {})
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeBalancerRequest,
) -> Result<v1::DescribeBalancerResponse, Error> {
    let view = service.balancer.describe_balancer(call, message.rebalance).await?;
    let step = |step: &Step| v1::BalancerStep { action: step.to_string(), reason: step.reason() };
    Ok(v1::DescribeBalancerResponse {
        automatic: view.automatic,
        rebalancing: view.rebalancing,
        steps: view.steps.iter().take(STEPS_MAX).map(step).collect(),
        waiting_for: view.obstacle.unwrap_or_default(),
        moving_shards: view.moving_shards as u64,
        migrating_slots: view.migrating_slots as u64,
        stranded: view.stranded,
        retired_groups: view.retired.iter().map(|group| group.0).collect(),
        evacuated_nodes: view.evacuated.iter().map(|node| node.0).collect(),
        healing_restraint: view.restraint.unwrap_or_default(),
        maintenance_until_ms: view.maintenance_until_ms,
    })
}
