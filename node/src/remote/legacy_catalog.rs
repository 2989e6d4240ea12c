//! Changes the catalog while a [legacy node](super::legacy) leads it.
//!
//! Such a leader takes no catalog commands from other nodes, so each command becomes the API call that makes the leader
//! propose it. Invariant: a command is translated exactly, or refused.

use std::collections::{BTreeMap, BTreeSet};

use braid_env::time::Instant;
use braid_log::LogIndex;
use braid_proto::v1::{self, change_attributes_request::Change};
use braid_stream::catalog::{CatalogError, ShardMetric, Standing};
use braid_stream::catalog_command::{
    AttributeChange, CatalogCommand, CreateStream, Reshape, SetShardCount, SetStanding,
};
use braid_stream::level::LevelError;
use braid_stream::scale::Shares;
use braid_stream::{Level, LimitOverrides, ShardId, StreamId, StreamMode};

use super::{CallError, Remote, rpc};
use crate::call::{Error, Reason};
use crate::replication::CatalogHandle;

/// Has `leader` propose the command. Returns a log index that includes the change.
pub async fn change(
    catalog: &CatalogHandle,
    leader: &Remote,
    command: &CatalogCommand,
    deadline: Instant,
) -> Result<LogIndex, CallError> {
    if command.level() > Level::FIRST {
        let error = LevelError::NotInForce { needs: command.level(), in_force: Level::FIRST };
        return Err(CallError::Refused(CatalogError::from(error).into()));
    }
    send(catalog, leader, command.clone(), deadline).await?;
    // The response has no log index, so catch up with all that the leader has. The change is made even if this node lags.
    catalog.is_current().await;
    Ok(*catalog.applied().borrow())
}

async fn send(
    catalog: &CatalogHandle,
    leader: &Remote,
    command: CatalogCommand,
    deadline: Instant,
) -> Result<(), CallError> {
    macro_rules! call {
        ($method:ident, $message:expr) => {
            leader.call($message, Some(deadline), rpc!($method)).await.map(drop)
        };
    }
    let name = |stream: StreamId| {
        let name = catalog.state(|c| c.stream_by_id(stream).map(|stream| stream.name.as_str().to_owned()));
        name.ok_or_else(|| CallError::Refused(Error::new(Reason::StreamNotFound, "the stream has been deleted")))
    };
    let update = |stream| name(stream).map(|stream_name| v1::UpdateStreamRequest { stream_name, ..Default::default() });
    match command {
        CatalogCommand::CreateStream(create) => call!(create_stream, create_request(create)),
        CatalogCommand::DeleteStream(delete) => {
            call!(delete_stream, v1::DeleteStreamRequest { stream_name: delete.name.into() })
        }
        CatalogCommand::SetSettings(settings) => {
            let (retention_ms, limits) = (settings.retention_ms.unwrap_or(0), settings.limits.map(to_limits));
            call!(update_stream, v1::UpdateStreamRequest { retention_ms, limits, ..update(settings.stream)? })
        }
        CatalogCommand::SetAutoscale(scale) => {
            let (min_shards, max_shards) = scale.bounds.map_or((0, 0), |bounds| (bounds.min, bounds.max));
            let autoscale = Some(v1::Autoscale { min_shards, max_shards });
            call!(update_stream, v1::UpdateStreamRequest { autoscale, ..update(scale.stream)? })
        }
        CatalogCommand::BeginReshard(reshard) => match (name(reshard.stream)?, &reshard.shapes[..]) {
            (stream_name, &[Reshape::Split { shard, at }]) => {
                let (shard_to_split, new_starting_hash_key) = (ShardId::name_of(shard), at.to_string());
                call!(split_shard, v1::SplitShardRequest { stream_name, shard_to_split, new_starting_hash_key })
            }
            (stream_name, &[Reshape::Merge { shard, adjacent }]) => {
                let [shard_to_merge, adjacent_shard_to_merge] = [shard, adjacent].map(ShardId::name_of);
                call!(merge_shards, v1::MergeShardsRequest { stream_name, shard_to_merge, adjacent_shard_to_merge })
            }
            _ => Err(unsupported()),
        },
        CatalogCommand::SetShardCount(count) => call!(update_shard_count, scale_request(name(count.stream)?, &count)),
        CatalogCommand::ChangeAttributes(attributes) => {
            call!(change_attributes, attributes_request(name(attributes.stream)?, attributes.change)?)
        }
        CatalogCommand::SetAccount(account) => {
            let (namespace, committed) = (account.namespace, Some(account.committed));
            call!(update_account, v1::UpdateAccountRequest { namespace, committed, ..Default::default() })
        }
        CatalogCommand::ReplaceNode(nodes) => {
            // This node has already checked whether the lost node responds.
            call!(replace_node, v1::ReplaceNodeRequest { from_node: nodes.from.0, to_node: nodes.to.0, force: true })
        }
        CatalogCommand::SetStanding(SetStanding { node, standing: Some(Standing::Removed) }) => {
            call!(remove_node, v1::RemoveNodeRequest { node_id: node.0 })
        }
        CatalogCommand::SetStanding(SetStanding { node, standing }) => {
            call!(drain_node, v1::DrainNodeRequest { node_id: node.0, cancel: standing.is_none(), dry_run: false })
        }
        CatalogCommand::SetRebalancing(rebalancing) => {
            call!(rebalance, v1::RebalanceRequest { cancel: !rebalancing.on, dry_run: false })
        }
        _ => Err(unsupported()),
    }
}

fn unsupported() -> CallError {
    let why = "the catalog's leader runs a release that can't make this change: upgrade all nodes first";
    CallError::Refused(Error::new(Reason::Unsupported, why))
}

fn create_request(create: CreateStream) -> v1::CreateStreamRequest {
    v1::CreateStreamRequest {
        stream_name: create.name.into(),
        shard_count: create.shards,
        retention_ms: create.retention_ms,
        mode: to_mode(create.mode),
        limits: Some(to_limits(create.limits)),
        ..Default::default()
    }
}

fn scale_request(stream_name: String, count: &SetShardCount) -> v1::UpdateShardCountRequest {
    let scaling_type = match count.shares {
        Shares::Equal => v1::ScalingType::EqualShares,
        Shares::Halves => v1::ScalingType::Halves,
    } as i32;
    let (target_shard_count, unbounded) = (count.shards, !count.within_factor);
    v1::UpdateShardCountRequest { stream_name, target_shard_count, scaling_type, unbounded }
}

fn attributes_request(stream_name: String, change: AttributeChange) -> Result<v1::ChangeAttributesRequest, CallError> {
    let (consumer, change) = match change {
        AttributeChange::Tags { consumer, set, remove } => {
            (consumer, Change::Tags(v1::TagsChange { set: to_tags(set), remove: Vec::from_iter(remove) }))
        }
        AttributeChange::Policy { consumer, policy } => (consumer, Change::Policy(v1::PolicyChange { policy })),
        AttributeChange::Encryption { key } => (None, Change::Encryption(v1::EncryptionChange { key })),
        AttributeChange::ShardMetrics { enable, disable } => {
            let (enable, disable) = (to_metrics(enable), to_metrics(disable));
            (None, Change::ShardMetrics(v1::ShardMetricsChange { enable, disable }))
        }
        AttributeChange::Mode { mode } => (None, Change::Mode(to_mode(mode))),
        AttributeChange::WarmThroughput { mibps } => (None, Change::WarmMibps(mibps)),
        AttributeChange::Register { name, tags } => {
            (None, Change::Register(v1::RegisterConsumer { name: name.into(), tags: to_tags(tags) }))
        }
        AttributeChange::Deregister { name } => (None, Change::Deregister(name.into())),
        _ => return Err(unsupported()),
    };
    let consumer_name = consumer.map(String::from).unwrap_or_default();
    Ok(v1::ChangeAttributesRequest { stream_name, consumer_name, change: Some(change) })
}

fn to_limits(limits: LimitOverrides) -> v1::StreamLimits {
    v1::StreamLimits {
        write_bytes_per_s: limits.write_bytes_per_s.unwrap_or(0),
        write_records_per_s: limits.write_records_per_s.unwrap_or(0),
        read_bytes_per_s: limits.read_bytes_per_s.unwrap_or(0),
        read_calls_per_s: limits.read_calls_per_s.unwrap_or(0),
        max_record_bytes: limits.record_bytes_max.unwrap_or(0),
    }
}

fn to_mode(mode: StreamMode) -> i32 {
    match mode {
        StreamMode::Provisioned => v1::StreamMode::Provisioned.into(),
        StreamMode::OnDemand => v1::StreamMode::OnDemand.into(),
    }
}

fn to_tags(tags: BTreeMap<String, String>) -> Vec<v1::Tag> {
    tags.into_iter().map(|(key, value)| v1::Tag { key, value }).collect()
}

fn to_metrics(metrics: BTreeSet<ShardMetric>) -> Vec<i32> {
    let convert = |metric| match metric {
        ShardMetric::IncomingBytes => v1::ShardMetric::IncomingBytes,
        ShardMetric::IncomingRecords => v1::ShardMetric::IncomingRecords,
        ShardMetric::OutgoingBytes => v1::ShardMetric::OutgoingBytes,
        ShardMetric::OutgoingRecords => v1::ShardMetric::OutgoingRecords,
        ShardMetric::WriteThroughputExceeded => v1::ShardMetric::WriteThroughputExceeded,
        ShardMetric::ReadThroughputExceeded => v1::ShardMetric::ReadThroughputExceeded,
        ShardMetric::IteratorAge => v1::ShardMetric::IteratorAge,
    };
    metrics.into_iter().map(convert).map(i32::from).collect()
}
