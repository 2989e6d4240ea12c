//! Calls on streams and shards.

use std::collections::BTreeMap;

use braid_proto::v1;
use braid_stream::Level;
use braid_stream::autoscale::Bounds;
use braid_stream::catalog::{StreamMode, StreamShard};
use braid_stream::hash::HashKey;
use braid_stream::ids::{NodeId, ShardId};
use braid_stream::limits::LimitOverrides;
use braid_stream::listing::ShardFilter;
use braid_stream::name::StreamName;
use braid_stream::scale::Shares;
use braid_stream::sequence::SequenceNumber;
use braid_stream::shard::ShardState;

use crate::call::{Call, Error, Freshness, NewStream, Reason, StreamChange};
use crate::routing::StreamRoutes;
use crate::service::{SHARDS_MAX, Scale, Service, ShardFrom, StreamFrom};
use crate::wire::contents::to_contents;
use crate::wire::error::stream_status;
use crate::wire::report::to_loads;
use crate::wire::{shard_index, to_range};

/// Streams or resources per page: the default and the maximum.
pub const STREAMS: PageSize = PageSize { default: 100, most: 1_000 };
/// Shards per page: the default and the maximum.
const SHARDS: PageSize = PageSize { default: SHARDS_MAX, most: SHARDS_MAX };
/// Shards' loads per answer: the default and the maximum.
const LOADS: PageSize = PageSize { default: 100, most: SHARDS_MAX };

pub struct PageSize {
    default: usize,
    most: usize,
}

impl PageSize {
    pub fn of(&self, field: &'static str, asked: u32) -> Result<usize, Error> {
        let PageSize { default, most } = self;
        match asked as usize {
            0 => Ok(*default),
            size if size <= *most => Ok(size),
            size => Err(Error::invalid(field, format!("{size}: 1 to {most} are allowed, or 0 for {default}"))),
        }
    }
}

/// Parses a stream's name.
pub fn stream_name(text: &str) -> Result<StreamName, Error> {
    StreamName::parse(text).map_err(|e| Error::new(Reason::Invalid, e.to_string()).of_field("stream_name"))
}

// ---------------------------------------------------------------- streams

pub async fn create(
    service: &Service,
    call: &Call,
    message: v1::CreateStreamRequest,
) -> Result<v1::CreateStreamResponse, Error> {
    service.streams.create_stream(call, new_stream(message)?).await?;
    Ok(v1::CreateStreamResponse {})
}

pub async fn delete(
    service: &Service,
    call: &Call,
    message: v1::DeleteStreamRequest,
) -> Result<v1::DeleteStreamResponse, Error> {
    service.streams.delete_stream(call, &stream_name(&message.stream_name)?).await?;
    Ok(v1::DeleteStreamResponse {})
}

pub async fn protect(
    service: &Service,
    call: &Call,
    message: v1::SetDeletionProtectionRequest,
) -> Result<v1::SetDeletionProtectionResponse, Error> {
    service.streams.set_deletion_protection(call, &stream_name(&message.stream_name)?, message.enabled).await?;
    Ok(v1::SetDeletionProtectionResponse {})
}

pub async fn update(
    service: &Service,
    call: &Call,
    message: v1::UpdateStreamRequest,
) -> Result<v1::UpdateStreamResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    service.streams.update_stream(call, &name, stream_change(&message)?).await?;
    Ok(v1::UpdateStreamResponse {})
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeStreamRequest,
) -> Result<v1::DescribeStreamResponse, Error> {
    let routes = service.cluster.stream(call, &stream_name(&message.stream_name)?, Freshness::Known).await?;
    let cluster_id = service.cluster.in_catalog(|catalog| Some(catalog.cluster()?.id.to_string())).unwrap_or_default();
    Ok(v1::DescribeStreamResponse { stream: Some(to_stream(service, call, &routes)), cluster_id })
}

pub async fn list(
    service: &Service,
    call: &Call,
    message: v1::ListStreamsRequest,
) -> Result<v1::ListStreamsResponse, Error> {
    let limit = STREAMS.of("limit", message.limit)?;
    let from = match (message.exclusive_start_stream_name, message.next_token) {
        (name, token) if token.is_empty() => StreamFrom::After(name),
        (name, token) if name.is_empty() => StreamFrom::Token(token),
        _ => return Err(Error::invalid("next_token", "is not allowed together with exclusive_start_stream_name")),
    };
    let page = service.streams.list_streams(call, message.namespace.as_deref(), from, limit, Freshness::Known).await?;
    Ok(v1::ListStreamsResponse {
        streams: page.streams.iter().map(|it| to_stream(service, call, it)).collect(),
        next_token: page.next.unwrap_or_default(),
    })
}

// ---------------------------------------------------------------- shards

pub async fn list_shards(
    service: &Service,
    call: &Call,
    message: v1::ListShardsRequest,
) -> Result<v1::ListShardsResponse, Error> {
    let (name, limit) = (stream_name(&message.stream_name)?, SHARDS.of("max_results", message.max_results)?);
    let from = match message.next_token.is_empty() {
        true => ShardFrom::Start(shard_filter(&message.shard_filter.unwrap_or_default())?),
        false => ShardFrom::Token(message.next_token),
    };
    let page = service.streams.list_shards(call, &name, &from, limit, Freshness::Known).await?;
    let shards = page.shards.iter().map(|index| {
        let shard = &page.routes.stream.shards[index];
        to_shard(*index, shard, service.cluster.leader_of(shard.group))
    });
    Ok(v1::ListShardsResponse { shards: shards.collect(), next_token: page.next.unwrap_or_default() })
}

pub async fn split(
    service: &Service,
    call: &Call,
    message: v1::SplitShardRequest,
) -> Result<v1::SplitShardResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let at = match message.new_starting_hash_key.as_str() {
        "" => None,
        text => Some(HashKey::parse(text).map_err(|e| Error::invalid("new_starting_hash_key", e))?),
    };
    service.streams.split(call, &name, shard_index("shard_to_split", &message.shard_to_split)?, at).await?;
    Ok(v1::SplitShardResponse {})
}

pub async fn merge(
    service: &Service,
    call: &Call,
    message: v1::MergeShardsRequest,
) -> Result<v1::MergeShardsResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let shard = shard_index("shard_to_merge", &message.shard_to_merge)?;
    let adjacent = shard_index("adjacent_shard_to_merge", &message.adjacent_shard_to_merge)?;
    service.streams.merge(call, &name, shard, adjacent).await?;
    Ok(v1::MergeShardsResponse {})
}

pub async fn scale(
    service: &Service,
    call: &Call,
    message: v1::UpdateShardCountRequest,
) -> Result<v1::UpdateShardCountResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let shares = match v1::ScalingType::try_from(message.scaling_type) {
        Ok(v1::ScalingType::Unspecified | v1::ScalingType::EqualShares) => Shares::Equal,
        Ok(v1::ScalingType::Halves) => Shares::Halves,
        Err(_) => return Err(Error::invalid("scaling_type", "is unknown: EQUAL_SHARES and HALVES are allowed")),
    };
    let scale = Scale { shards: message.target_shard_count, shares, unbounded: message.unbounded };
    Ok(v1::UpdateShardCountResponse {
        current_shard_count: service.streams.scale(call, &name, scale).await?,
        target_shard_count: message.target_shard_count,
    })
}

pub async fn loads(
    service: &Service,
    call: &Call,
    message: v1::DescribeShardLoadsRequest,
) -> Result<v1::DescribeShardLoadsResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let most = LOADS.of("max_results", message.max_results)?;
    let only = match message.shard_id.as_str() {
        "" => None,
        shard => Some(shard_index("shard_id", shard)?),
    };
    service.stats.shard_loads(call, &name, only, most).await.map(to_loads)
}

pub async fn contents(
    service: &Service,
    call: &Call,
    message: v1::DescribeShardContentsRequest,
) -> Result<v1::DescribeShardContentsResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let only = match message.shard_id.as_str() {
        "" => None,
        shard => Some(shard_index("shard_id", shard)?),
    };
    service.stats.contents(call, &name, only).await.map(to_contents)
}

// ---------------------------------------------------------------- from messages

/// The stream that a request asks for.
pub fn new_stream(message: v1::CreateStreamRequest) -> Result<NewStream, Error> {
    Ok(NewStream {
        name: stream_name(&message.stream_name)?,
        shards: message.shard_count,
        retention_ms: Some(message.retention_ms).filter(|ms| *ms > 0),
        local_retention_ms: message.local_retention_ms,
        mode: from_mode(message.mode()).unwrap_or(StreamMode::Provisioned),
        limits: message.limits.as_ref().map(limit_overrides).unwrap_or_default(),
        tags: from_tags(message.tags),
    })
}

/// The change that a request asks for.
pub fn stream_change(message: &v1::UpdateStreamRequest) -> Result<StreamChange, Error> {
    let change = StreamChange {
        retention_ms: Some(message.retention_ms).filter(|ms| *ms > 0),
        local_retention_ms: message.local_retention_ms,
        limits: message.changed_limits.or(message.limits).as_ref().map(limit_overrides),
        keeps_other_limits: message.changed_limits.is_some(),
        autoscale: message.autoscale.as_ref().map(bounds),
    };
    if change.retention_ms.or(change.local_retention_ms).is_none()
        && change.limits.is_none()
        && change.autoscale.is_none()
    {
        let why = "is 0, and limits and autoscale are absent: nothing to change";
        return Err(Error::invalid("retention_ms", why));
    }
    Ok(change)
}

/// The limits that differ from the defaults; 0 means the default.
fn limit_overrides(it: &v1::StreamLimits) -> LimitOverrides {
    let set = |value: u64| (value > 0).then_some(value);
    LimitOverrides {
        write_bytes_per_s: set(it.write_bytes_per_s),
        write_records_per_s: set(it.write_records_per_s),
        read_bytes_per_s: set(it.read_bytes_per_s),
        read_calls_per_s: set(it.read_calls_per_s),
        record_bytes_max: set(it.max_record_bytes),
    }
}

/// The bounds for scaling by load; `None`, which turns it off, if both are 0.
fn bounds(it: &v1::Autoscale) -> Option<Bounds> {
    let bounds = Bounds { min: it.min_shards, max: it.max_shards };
    (bounds != Bounds { min: 0, max: 0 }).then_some(bounds)
}

/// Tags by key. If a key appears twice, the last value counts.
pub fn from_tags(list: Vec<v1::Tag>) -> BTreeMap<String, String> {
    list.into_iter().map(|tag| (tag.key, tag.value)).collect()
}

pub fn to_tags(tags: BTreeMap<String, String>) -> Vec<v1::Tag> {
    tags.into_iter().map(|(key, value)| v1::Tag { key, value }).collect()
}

/// `None` if no mode is given.
pub fn from_mode(mode: v1::StreamMode) -> Option<StreamMode> {
    match mode {
        v1::StreamMode::Unspecified => None,
        v1::StreamMode::Provisioned => Some(StreamMode::Provisioned),
        v1::StreamMode::OnDemand => Some(StreamMode::OnDemand),
    }
}

fn shard_filter(filter: &v1::ShardFilter) -> Result<ShardFilter, Error> {
    use v1::shard_filter::Type;
    let ms = filter.timestamp_ms;
    Ok(match filter.r#type() {
        Type::Unspecified => ShardFilter::All,
        Type::AfterShardId => ShardFilter::After(shard_index("shard_filter.shard_id", &filter.shard_id)?),
        Type::AtTrimHorizon => ShardFilter::AtTrimHorizon,
        Type::FromTrimHorizon => ShardFilter::FromTrimHorizon,
        Type::AtLatest => ShardFilter::AtLatest,
        Type::AtTimestamp => ShardFilter::AtTimestamp(ms),
        Type::FromTimestamp => ShardFilter::FromTimestamp(ms),
    })
}

// ---------------------------------------------------------------- to messages

pub fn to_mode(mode: StreamMode) -> v1::StreamMode {
    match mode {
        StreamMode::Provisioned => v1::StreamMode::Provisioned,
        StreamMode::OnDemand => v1::StreamMode::OnDemand,
    }
}

/// A shard as the catalog knows it, with its leader.
fn to_shard(index: u32, shard: &StreamShard, leader: Option<(NodeId, Option<String>)>) -> v1::Shard {
    let ending = match &shard.state {
        ShardState::Open => String::new(),
        ShardState::Closed { at_ms, .. } => SequenceNumber::ending(shard.created_s, index, at_ms / 1000).to_string(),
    };
    let mut parents = shard.parents.iter().flatten().map(|index| ShardId::name_of(*index));
    let (leader_node, leader_address) = leader.map_or((0, None), |(node, address)| (node.0, address));
    v1::Shard {
        shard_id: ShardId::name_of(index),
        hash_key_range: Some(to_range(shard.range)),
        sequence_number_range: Some(v1::SequenceNumberRange {
            starting_sequence_number: SequenceNumber::beginning(shard.created_s, index).to_string(),
            ending_sequence_number: ending,
        }),
        parent_shard_id: parents.next().unwrap_or_default(),
        adjacent_parent_shard_id: parents.next().unwrap_or_default(),
        group: shard.group.0,
        leader_node,
        leader_address: leader_address.unwrap_or_default(),
    }
}

/// A stream and its settings.
fn to_stream(service: &Service, call: &Call, routes: &StreamRoutes) -> v1::StreamDescription {
    let (it, now_ms) = (&routes.stream, service.cluster.now_ms());
    let count = |n: usize| u32::try_from(n).expect("a stream has at most 2^32 shards, and steps");
    v1::StreamDescription {
        stream_name: it.name.as_str().to_string(),
        status: stream_status(it.status) as i32,
        created_ms: it.created_ms,
        retention_ms: it.retention_ms,
        local_retention_ms: service.streams.local_retention_ms(it.id),
        open_shard_count: count(it.shards.values().filter(|shard| shard.is_open()).count()),
        shard_count: count(it.listed(ShardFilter::All, now_ms).count()),
        max_record_bytes: u32::try_from(routes.limits.record_bytes_max).unwrap_or(u32::MAX),
        target_shard_count: routes.scaling.map_or(0, |it| it.target),
        scaling_steps: routes.scaling.map_or(0, |it| count(it.planned)),
        scaling_steps_left: routes.scaling.map_or(0, |it| count(it.left)),
        autoscale: routes.autoscale.map(|it| v1::Autoscale { min_shards: it.min, max_shards: it.max }),
        mode: to_mode(it.mode) as i32,
        arn: service.streams.arn(&it.name).unwrap_or_default(),
        tags: to_tags(service.access.visible_tags(call, &it.name)),
        encrypted: service.streams.has_key(it.id),
        deletion_protection: service.streams.is_protected(it.id),
        compressed: service.cluster.in_catalog(|catalog| catalog.is_compressed(it.id)),
        takes_metadata: service.cluster.in_catalog(|catalog| catalog.level() >= Level::ZONES),
        even_distribution: service.cluster.in_catalog(|catalog| catalog.distributes_evenly(it.id)),
        read_only: service.cluster.in_catalog(|catalog| catalog.mirror(it.id).is_some()),
        only_producer: service.streams.only_producer(it.id).map(String::from).unwrap_or_default(),
        limits: Some(v1::StreamLimits {
            write_bytes_per_s: routes.limits.write_bytes_per_s,
            write_records_per_s: routes.limits.write_records_per_s,
            read_bytes_per_s: routes.limits.read_bytes_per_s,
            read_calls_per_s: routes.limits.read_calls_per_s,
            max_record_bytes: routes.limits.record_bytes_max,
        }),
    }
}

#[cfg(test)]
mod tests {
    use braid_stream::hash::HashRange;
    use braid_stream::ids::GroupId;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// A shard that was created at a full hour. If `closed`, it was closed ten hours later.
    fn shard(created_ms: u64, parents: [Option<u32>; 2], closed: bool) -> StreamShard {
        let at_ms = created_ms + 10 * HOUR;
        let state = if closed { ShardState::Closed { last: None, at_ms, children: vec![1] } } else { ShardState::Open };
        StreamShard { range: HashRange::FULL, group: GroupId(1), created_s: created_ms / 1000, parents, state }
    }

    #[test]
    fn a_closed_shard_has_an_ending_number_and_a_child_its_parents() {
        let (parent, child) = (shard(1_000 * HOUR, [None, None], true), shard(1_010 * HOUR, [Some(1), Some(2)], false));
        let child = to_shard(3, &child, None);
        let (open, ended) = (child.sequence_number_range.unwrap(), to_shard(0, &parent, None));
        let ended = ended.sequence_number_range.unwrap();
        assert_eq!(open.ending_sequence_number, "");
        assert!(ended.starting_sequence_number < ended.ending_sequence_number);
        assert!(ended.ending_sequence_number < open.starting_sequence_number);
        assert_eq!(child.parent_shard_id, "shardId-000000000001");
        assert_eq!(child.adjacent_parent_shard_id, "shardId-000000000002");
    }

    #[test]
    fn page_sizes_have_a_ceiling_and_a_default() {
        assert_eq!(STREAMS.of("limit", 0).unwrap(), 100);
        assert_eq!(STREAMS.of("limit", 1000).unwrap(), 1000);
        assert_eq!(STREAMS.of("limit", 1001).unwrap_err().field, "limit");
    }
}
