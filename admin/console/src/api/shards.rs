//! Shards: their lineage and load; split, merge and scale.
//!
//! A hash key has 128 bits. Pictures get it as a fraction of the whole range, and commands as a decimal string.

use braid_client::{Client, HashKey, HashRange, Shard, ShardId, ShardLoad, ShardLoads, SplitAdvice};
use braid_stream::scale::{self, Step};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Query, User};
use super::streams::{Named, Reports, Several};
use super::{Json, Reply, done};
use crate::error::{ApiError, Cause};

/// The cluster reports the load of at most this many shards of a stream: the busiest.
const LOADS_MAX: u32 = 1_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OneShard {
    stream: String,
    shard: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    stream: String,
    shard: u32,
    at: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Merge {
    stream: String,
    shard: u32,
    adjacent: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scale {
    stream: String,
    shards: u32,
}

#[derive(Serialize, TS)]
#[ts(rename = "Shard")]
pub struct Listed {
    id: u32,
    /// As a fraction of the whole hash range, like `end`.
    start: f64,
    end: f64,
    created_s: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    closed_s: Option<u64>,
    parents: Vec<u32>,
}

#[derive(Serialize, TS)]
pub struct Load {
    totals: Rates,
    /// Busiest first, without idle ones.
    shards: Vec<Busy>,
    /// Further shards have load, and `totals` leaves them out.
    truncated: bool,
    /// Shards whose leader did not respond.
    missing: Vec<u32>,
}

#[derive(Serialize, TS)]
#[ts(rename = "BusyShard")]
struct Busy {
    id: u32,
    rates: Rates,
    hottest_key: Option<HotKey>,
}

/// Per second, over the last minute.
#[derive(Serialize, TS)]
struct Rates {
    records_in: f64,
    bytes_in: f64,
    records_out: f64,
    bytes_out: f64,
    throttled_writes: f64,
    throttled_reads: f64,
    /// Of the busiest shard.
    write_percent: f64,
}

#[derive(Serialize, TS)]
struct HotKey {
    key: String,
    percent: f64,
    error_percent: f64,
}

#[derive(Serialize, TS)]
pub struct Totals {
    totals: Rates,
    /// Some shards are left out.
    partial: bool,
}

#[derive(Serialize, TS)]
pub struct ShardDetails {
    first_key: String,
    last_key: String,
    middle_key: String,
    leader: Option<u64>,
    rates: Rates,
    hot_keys: Vec<HotKey>,
    advice: Advice,
    split_at: Option<String>,
    larger_half_percent: f64,
}

#[derive(Serialize, TS)]
#[serde(rename_all = "snake_case")]
enum Advice {
    Split,
    OneKey,
    NotNeeded,
    Unknown,
}

#[derive(Serialize, TS)]
pub struct ScalePlan {
    splits: usize,
    merges: usize,
}

impl Rates {
    fn sum(loads: &[ShardLoad]) -> Rates {
        let sum = |rate: fn(&ShardLoad) -> f64| loads.iter().map(rate).fold(0.0, |sum, rate| sum + rate);
        Rates {
            records_in: sum(|load| load.incoming_records_per_s),
            bytes_in: sum(|load| load.incoming_bytes_per_s),
            records_out: sum(|load| load.outgoing_records_per_s),
            bytes_out: sum(|load| load.outgoing_bytes_per_s),
            throttled_writes: sum(|load| load.throttled_records_per_s),
            throttled_reads: sum(|load| load.throttled_reads_per_s),
            write_percent: loads.iter().map(|load| load.write_percent).fold(0.0, f64::max),
        }
    }
}

/// All shards in the order of their first keys, so that neighbours among the open ones can be merged.
pub async fn list(User(client): User, Query(Named { stream }): Query<Named>) -> Reply<Vec<Listed>> {
    let mut shards = client.list_shards(&stream).await?;
    shards.sort_by_key(|shard| shard.keys.start());
    let listed = |shard: &Shard| Listed {
        id: shard.id.0,
        start: fraction(shard.keys.start()),
        end: fraction(shard.keys.end()),
        created_s: shard.starting_number.created_s,
        closed_s: shard.ending_number.map(|number| number.arrival_s),
        parents: shard.parents.iter().map(|parent| parent.0).collect(),
    };
    Ok(Json(shards.iter().map(listed).collect()))
}

pub async fn load(User(client): User, Query(Named { stream }): Query<Named>) -> Reply<Load> {
    let loads = client.shard_loads(&stream, None, LOADS_MAX).await?;
    let is_busy =
        |load: &&ShardLoad| load.write_percent + load.outgoing_records_per_s + load.throttled_reads_per_s > 0.0;
    let busy = |load: &ShardLoad| Busy {
        id: load.shard.0,
        rates: Rates::sum(std::slice::from_ref(load)),
        hottest_key: hot_keys(load).next(),
    };
    Ok(Json(Load {
        totals: Rates::sum(&loads.shards),
        shards: loads.shards.iter().filter(is_busy).map(busy).collect(),
        truncated: is_truncated(&loads),
        missing: loads.missing.iter().map(|shard| shard.0).collect(),
    }))
}

pub async fn totals(User(client): User, Query(streams): Query<Several>) -> Reply<Reports<Totals>> {
    streams.report(|stream| totals_of(&client, stream)).await
}

async fn totals_of(client: &Client, stream: &str) -> Result<Totals, ApiError> {
    let loads = client.shard_loads(stream, None, LOADS_MAX).await?;
    Ok(Totals { totals: Rates::sum(&loads.shards), partial: is_truncated(&loads) || !loads.missing.is_empty() })
}

pub async fn describe(User(client): User, Query(OneShard { stream, shard }): Query<OneShard>) -> Reply<ShardDetails> {
    let shard = ShardId(shard);
    let Some(load) = client.shard_loads(&stream, Some(shard), 1).await?.shards.pop() else {
        return Err(ApiError::new(Cause::Unavailable, format!("the leader of {shard} does not respond")));
    };
    let advice = match load.advice {
        SplitAdvice::Split => Advice::Split,
        SplitAdvice::OneKey => Advice::OneKey,
        SplitAdvice::NotNeeded => Advice::NotNeeded,
        _ => Advice::Unknown,
    };
    Ok(Json(ShardDetails {
        first_key: load.keys.start().to_string(),
        last_key: load.keys.end().to_string(),
        middle_key: load.keys.middle().to_string(),
        leader: load.leader.map(|leader| leader.0),
        rates: Rates::sum(std::slice::from_ref(&load)),
        hot_keys: hot_keys(&load).collect(),
        advice,
        split_at: load.split_at.map(|key| key.to_string()),
        larger_half_percent: load.larger_half_percent,
    }))
}

pub async fn split(User(client): User, Json(Split { stream, shard, at }): Json<Split>) -> Reply {
    client.split_shard(&stream, ShardId(shard), Some(HashKey::parse(&at).map_err(ApiError::invalid)?)).await?;
    done()
}

pub async fn merge(User(client): User, Json(Merge { stream, shard, adjacent }): Json<Merge>) -> Reply {
    client.merge_shards(&stream, ShardId(shard), ShardId(adjacent)).await?;
    done()
}

/// The plan that the cluster would make for the current shards.
pub async fn scale_plan(User(client): User, Query(Scale { stream, shards }): Query<Scale>) -> Reply<ScalePlan> {
    let listed = client.list_shards(&stream).await?;
    let mut open: Vec<HashRange> = listed.iter().filter(|shard| shard.is_open()).map(|shard| shard.keys).collect();
    open.sort();
    // Thousands of steps take too long for a thread of the runtime.
    let plan = tokio::task::spawn_blocking(move || scale::plan(&open, shards));
    let steps = plan.await.map_err(|error| ApiError::new(Cause::Internal, error))?.map_err(ApiError::invalid)?;
    let splits = steps.iter().filter(|step| matches!(step, Step::Split { .. })).count();
    Ok(Json(ScalePlan { splits, merges: steps.len() - splits }))
}

pub async fn scale(User(client): User, Json(Scale { stream, shards }): Json<Scale>) -> Reply {
    client.update_shard_count(&stream, shards).await?;
    done()
}

fn hot_keys(load: &ShardLoad) -> impl Iterator<Item = HotKey> {
    let keys = load.hot_keys.iter();
    keys.map(|key| HotKey {
        key: key.partition_key.clone(),
        percent: key.share_percent,
        error_percent: key.error_percent,
    })
}

fn is_truncated(loads: &ShardLoads) -> bool {
    loads.shards.get(LOADS_MAX as usize - 1).is_some_and(|last| last.write_percent > 0.0)
}

fn fraction(key: HashKey) -> f64 {
    key.0 as f64 / u128::MAX as f64
}
