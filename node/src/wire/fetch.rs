//! Messages of FetchRecords and WatchShards.

use std::time::Duration;

use braid_proto::v1;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::limits::{GET_BYTES_MAX, GROUP_LEASES_MAX};
use braid_stream::name::{ConsumerName, StreamName};

use super::records::{EventEncoder, SUBSCRIPTION_START, from_event, from_start, to_start};
use super::shard_index;
use crate::call::{Error, Fetch, Fetched, Tip, Watch};

pub fn to_fetch(fetch: &Fetch) -> v1::FetchRecordsRequest {
    v1::FetchRecordsRequest {
        stream_name: fetch.stream.as_str().to_owned(),
        shard_id: ShardId::name_of(fetch.shard),
        starting_position: Some(to_start(fetch.from)),
        max_bytes: fetch.bytes_max,
        reader: fetch.reader.to_string(),
        accept_encoded: true,
        accept_metadata: true,
        accept_compressed: true,
        track_lag: fetch.tracks_lag,
    }
}

pub fn from_fetch(stream: StreamName, message: v1::FetchRecordsRequest) -> Result<Fetch, Error> {
    if message.max_bytes > GET_BYTES_MAX {
        return Err(Error::invalid("max_bytes", format!("{}: at most {GET_BYTES_MAX} are allowed", message.max_bytes)));
    }
    Ok(Fetch {
        stream,
        shard: shard_index("shard_id", &message.shard_id)?,
        from: from_start(&message.starting_position.unwrap_or_default(), SUBSCRIPTION_START)?,
        bytes_max: message.max_bytes,
        reader: ConsumerName::parse(&message.reader).map_err(|error| Error::invalid("reader", error))?,
        tracks_lag: message.track_lag,
    })
}

pub fn to_fetched(fetched: Fetched, mut encoder: EventEncoder) -> v1::FetchRecordsResponse {
    v1::FetchRecordsResponse {
        event: Some(encoder.encode(fetched.event)),
        has_more: fetched.has_more,
        throttle_ms: u32::try_from(fetched.throttle.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX),
        time_ms: fetched.time_ms,
        leader_address: fetched.leader.unwrap_or_default(),
    }
}

pub fn from_fetched(message: v1::FetchRecordsResponse) -> Result<Fetched, Error> {
    Ok(Fetched {
        event: from_event(message.event.unwrap_or_default())?,
        has_more: message.has_more,
        throttle: Duration::from_millis(message.throttle_ms.into()),
        time_ms: message.time_ms,
        leader: Some(message.leader_address).filter(|address| !address.is_empty()),
    })
}

pub fn to_watch(watch: &Watch) -> v1::WatchShardsRequest {
    v1::WatchShardsRequest {
        stream_name: watch.stream.as_str().to_owned(),
        group: watch.group.0,
        shard_ids: watch.shards.iter().copied().map(ShardId::name_of).collect(),
    }
}

pub fn from_watch(stream: StreamName, message: &v1::WatchShardsRequest) -> Result<Watch, Error> {
    let count = message.shard_ids.len();
    if !(1..=GROUP_LEASES_MAX).contains(&count) {
        return Err(Error::invalid("shard_ids", format!("{count} shards: 1 to {GROUP_LEASES_MAX} are allowed")));
    }
    let shards = message.shard_ids.iter().map(|name| shard_index("shard_ids", name)).collect::<Result<_, _>>()?;
    Ok(Watch { stream, group: GroupId(message.group), shards })
}

pub fn to_tips(tips: Vec<Tip>) -> v1::WatchShardsEvent {
    let tip =
        |tip: Tip| v1::ShardTip { shard_id: ShardId::name_of(tip.shard), next_offset: tip.next.map(|next| next.0) };
    v1::WatchShardsEvent { tips: tips.into_iter().map(tip).collect() }
}

pub fn from_tips(event: v1::WatchShardsEvent) -> Result<Vec<Tip>, Error> {
    let tip = |tip: v1::ShardTip| {
        Ok(Tip { shard: shard_index("shard_id", &tip.shard_id)?, next: tip.next_offset.map(Offset) })
    };
    event.tips.into_iter().map(tip).collect()
}
