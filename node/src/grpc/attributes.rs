//! Calls on the attributes of streams and accounts: everything besides records and shards.

use std::collections::BTreeSet;

use braid_env::time::Instant;
use braid_proto::v1;
use braid_stream::catalog::{ConsumerStatus, Quota, ShardMetric};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::name::{ConsumerName, ProducerName};

use super::streams::{from_mode, from_tags, stream_name, to_mode, to_tags};
use crate::call::{Call, Carried, Error};
use crate::service::{AccountShare, Service};

pub async fn change(
    service: &Service,
    call: &Call,
    message: v1::ChangeAttributesRequest,
) -> Result<v1::ChangeAttributesResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let changed = service.streams.change_attributes(call, &name, from_change(message)?).await?;
    Ok(v1::ChangeAttributesResponse {
        attributes: Some(to_attributes(service.access.visible_attributes(call, &name, changed.after))),
        before: Some(to_attributes(service.access.visible_attributes(call, &name, changed.before))),
    })
}

pub async fn describe(
    service: &Service,
    call: &Call,
    message: v1::DescribeAttributesRequest,
) -> Result<v1::DescribeAttributesResponse, Error> {
    let name = stream_name(&message.stream_name)?;
    let attributes = service.access.visible_attributes(call, &name, service.streams.attributes(call, &name).await?);
    Ok(v1::DescribeAttributesResponse { attributes: Some(to_attributes(attributes)) })
}

pub async fn account(
    service: &Service,
    call: &Call,
    message: v1::UpdateAccountRequest,
) -> Result<v1::UpdateAccountResponse, Error> {
    let namespace = match call.principal.user() {
        Some(user) if message.account.is_empty() && message.namespace.is_empty() => {
            service.streams.namespace_of(&user.account, "")?
        }
        _ => namespace(service, &message)?,
    };
    let account = service.streams.account_of(&namespace);
    if let Some(bytes_max) = message.stored_bytes_max {
        service.streams.set_storage_quota(call, account, (bytes_max > 0).then_some(bytes_max)).await?;
    }
    if let Some(v1::Quota { streams, shards }) = message.quota {
        service.streams.set_quota(call, &namespace, Quota { streams, shards }).await?;
    }
    let it = service.streams.account(call, &namespace, message.committed).await?;
    let mut stored_bytes = None;
    if message.measure_storage {
        let stored = service.storage_meter.measure(account, (call.deadline - Instant::now()) / 2).await;
        stored_bytes = stored.is_complete.then_some(stored.bytes);
    }
    let share = |AccountShare { limit, used, most }| v1::AccountShare {
        limit: limit.into(),
        used: used as u64,
        most: most as u64,
    };
    Ok(v1::UpdateAccountResponse {
        quota: Some(v1::Quota { streams: it.quota.streams, shards: it.quota.shards }),
        streams: it.usage.streams,
        committed_ms: it.account.committed_ms,
        ended_ms: it.account.ended_ms,
        open_shards: it.usage.shards,
        on_demand_streams: it.on_demand_streams,
        stored_bytes_max: it.stored_bytes_max,
        stored_bytes,
        shares: service.streams.shares(account).into_iter().map(share).collect(),
        account: account.into(),
    })
}

/// The namespace that a request names, directly or by account and region.
pub fn namespace(service: &Service, message: &v1::UpdateAccountRequest) -> Result<String, Error> {
    match message.account.as_str() {
        "" => Ok(message.namespace.clone()),
        account => service.streams.namespace_of(account, &message.region),
    }
}

/// The change that a request asks for.
pub fn from_change(message: v1::ChangeAttributesRequest) -> Result<AttributeChange, Error> {
    use v1::change_attributes_request::Change;
    let consumer = match message.consumer_name.as_str() {
        "" => None,
        text => Some(consumer_name("consumer_name", text)?),
    };
    let asked = message.change.ok_or_else(|| Error::invalid("change", "is missing: nothing to change"))?;
    Ok(match asked {
        Change::Tags(it) => {
            AttributeChange::Tags { consumer, set: from_tags(it.set), remove: it.remove.into_iter().collect() }
        }
        Change::Policy(it) => AttributeChange::Policy { consumer, policy: it.policy },
        Change::Encryption(it) => AttributeChange::Encryption { key: it.key },
        Change::ShardMetrics(it) => {
            AttributeChange::ShardMetrics { enable: metrics(it.enable())?, disable: metrics(it.disable())? }
        }
        Change::Mode(mode) => {
            let mode = from_mode(v1::StreamMode::try_from(mode).unwrap_or_default());
            AttributeChange::Mode { mode: mode.ok_or_else(|| Error::invalid("mode", "is unknown"))? }
        }
        Change::WarmMibps(mibps) => AttributeChange::WarmThroughput { mibps },
        Change::Compression(is_on) => AttributeChange::Compression { is_on },
        Change::EvenDistribution(is_even) => AttributeChange::Distribution { is_even },
        Change::Register(it) => {
            AttributeChange::Register { name: consumer_name("register.name", &it.name)?, tags: from_tags(it.tags) }
        }
        Change::Deregister(name) => AttributeChange::Deregister { name: consumer_name("deregister", &name)? },
        Change::OnlyProducer(it) => {
            let producer = it.producer.map(|name| ProducerName::parse(&name)).transpose();
            let producer = producer.map_err(|why| Error::invalid("only_producer.producer", why))?;
            AttributeChange::OnlyProducer { producer }
        }
    })
}

fn consumer_name(field: &str, text: &str) -> Result<ConsumerName, Error> {
    let why = || Error::invalid(field, format!("{text:?} is not allowed: 1 to 128 of [a-zA-Z0-9_.-]"));
    ConsumerName::parse(text).map_err(|_| why())
}

const METRICS: [(v1::ShardMetric, ShardMetric); 7] = [
    (v1::ShardMetric::IncomingBytes, ShardMetric::IncomingBytes),
    (v1::ShardMetric::IncomingRecords, ShardMetric::IncomingRecords),
    (v1::ShardMetric::OutgoingBytes, ShardMetric::OutgoingBytes),
    (v1::ShardMetric::OutgoingRecords, ShardMetric::OutgoingRecords),
    (v1::ShardMetric::WriteThroughputExceeded, ShardMetric::WriteThroughputExceeded),
    (v1::ShardMetric::ReadThroughputExceeded, ShardMetric::ReadThroughputExceeded),
    (v1::ShardMetric::IteratorAge, ShardMetric::IteratorAge),
];

fn metrics(list: impl Iterator<Item = v1::ShardMetric>) -> Result<BTreeSet<ShardMetric>, Error> {
    let one = |asked| {
        let known = METRICS.iter().find(|(it, _)| *it == asked).map(|(_, metric)| *metric);
        known.ok_or_else(|| Error::invalid("shard_metrics", "one of them is unknown"))
    };
    list.map(one).collect()
}

fn to_attributes(Carried { mode, attributes: it }: Carried) -> v1::StreamAttributes {
    let named = METRICS.iter().filter(|(_, metric)| it.shard_metrics.contains(metric));
    let consumers = it.consumers.into_iter().map(|(name, consumer)| v1::Consumer {
        name: name.into(),
        created_ms: consumer.created_ms,
        status: match consumer.status {
            ConsumerStatus::Creating => v1::StreamStatus::Creating,
            ConsumerStatus::Active => v1::StreamStatus::Active,
            ConsumerStatus::Deleting => v1::StreamStatus::Deleting,
        } as i32,
        tags: to_tags(consumer.tags),
        policy: consumer.policy,
    });
    v1::StreamAttributes {
        tags: to_tags(it.tags),
        policy: it.policy,
        encryption_key: it.encryption_key,
        shard_metrics: named.map(|(metric, _)| *metric as i32).collect(),
        warm_mibps: it.warm_mibps,
        mode: to_mode(mode) as i32,
        consumers: consumers.collect(),
    }
}
