//! Streams: list, describe, create, delete, retention.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_admin::json::{Partial, StreamStorage};
use braid_admin::schemas::{self, Version};
use braid_client::{Client, StreamDescription, StreamMode, StreamSettings};
use braid_env::time::unix_ms;
use braid_schema::{Proposal, Schema};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Query, User};
use super::{CALLS_AT_ONCE, Json, Reply, done};
use crate::error::ApiError;
use crate::records;

/// One page of a list of streams.
const SEVERAL_MAX: usize = 50;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Several {
    /// Separated by commas, which no name has.
    streams: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    pub stream: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Create {
    stream: String,
    shards: u32,
    on_demand: bool,
    retention_hours: Hours,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    stream: String,
    retention_hours: Hours,
}

/// Not zero, which the cluster would take for "unchanged".
type Hours = std::num::NonZeroU32;

#[derive(Serialize, TS)]
#[ts(rename = "StreamSummary")]
pub struct Summary {
    name: String,
    status: String,
    on_demand: bool,
    open_shards: u32,
    retention_ms: u128,
    tags: BTreeMap<String, String>,
}

#[derive(Serialize, TS)]
pub struct Stream {
    #[serde(flatten)]
    summary: Summary,
    arn: Option<String>,
    created_ms: u64,
    shards: u32,
    encrypted: bool,
    deletion_protection: bool,
    write_bytes_per_s: u64,
    write_records_per_s: u64,
    autoscale: Option<[u32; 2]>,
    scaling: Option<Scaling>,
    local_retention_ms: Option<u128>,
    storage: Option<StreamStorage>,
}

#[derive(Serialize, TS)]
struct Scaling {
    target: u32,
    steps: u32,
    steps_left: u32,
}

#[derive(Serialize, TS)]
pub struct Contents {
    records: u64,
    bytes: u64,
    oldest_ms: Option<u64>,
    missing_shards: usize,
}

#[derive(Serialize, TS)]
pub struct Columns {
    /// Names and types.
    columns: Vec<(String, String)>,
    schema_version: Option<u64>,
}

/// About one of several streams: all of `T`, or the error.
#[derive(Serialize, TS)]
pub struct Report<T> {
    #[serde(flatten)]
    found: Partial<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    error: Option<ApiError>,
}

pub type Reports<T> = BTreeMap<String, Report<T>>;

impl From<StreamDescription> for Summary {
    fn from(stream: StreamDescription) -> Summary {
        Summary {
            name: stream.name,
            status: stream.status.to_string(),
            on_demand: stream.mode == StreamMode::OnDemand,
            open_shards: stream.open_shards,
            retention_ms: stream.retention.as_millis(),
            tags: stream.tags,
        }
    }
}

impl Several {
    /// A report for each stream, by name. If one fails, the others still count, and it has its `error` instead.
    pub async fn report<'a, T, F>(&'a self, examine: impl Fn(&'a str) -> F) -> Reply<Reports<T>>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let names: Vec<&str> = self.streams.split(',').collect();
        if names.len() > SEVERAL_MAX {
            return Err(ApiError::invalid(format!("ask for at most {SEVERAL_MAX} streams at a time")));
        }
        let calls: Vec<F> = names.iter().copied().map(examine).collect();
        let results: Vec<_> = stream::iter(calls).buffered(CALLS_AT_ONCE).collect().await;
        let reports = results.into_iter().map(|result| match result {
            Ok(found) => Report { found: Partial(Some(found)), error: None },
            Err(error) => Report { found: Partial(None), error: Some(error) },
        });
        Ok(Json(names.into_iter().map(String::from).zip(reports).collect()))
    }
}

pub async fn list(User(client): User) -> Reply<Vec<Summary>> {
    Ok(Json(client.list_streams().await?.into_iter().map(Summary::from).collect()))
}

pub async fn describe(User(client): User, Query(Named { stream }): Query<Named>) -> Reply<Stream> {
    let found = client.describe_stream(&stream).await?;
    let storage = if found.local_retention.is_some() { client.stream_storage(&stream).await.ok() } else { None };
    let scaling = found.scaling.as_ref();
    Ok(Json(Stream {
        arn: found.arn.clone(),
        created_ms: unix_ms(found.created),
        shards: found.shards,
        encrypted: found.encrypted,
        deletion_protection: found.deletion_protection,
        write_bytes_per_s: found.limits.write_bytes_per_s,
        write_records_per_s: found.limits.write_records_per_s,
        autoscale: found.autoscale.map(|bounds| [bounds.min, bounds.max]),
        scaling: scaling.map(|plan| Scaling { target: plan.target, steps: plan.steps, steps_left: plan.steps_left }),
        local_retention_ms: found.local_retention.map(|time| time.as_millis()),
        storage: storage.as_ref().map(StreamStorage::from),
        summary: found.into(),
    }))
}

/// What a deletion or a shorter retention would remove.
pub async fn contents(User(client): User, Query(Named { stream }): Query<Named>) -> Reply<Contents> {
    measure(&client, &stream).await.map(Json)
}

pub async fn contents_of_several(User(client): User, Query(streams): Query<Several>) -> Reply<Reports<Contents>> {
    streams.report(|stream| measure(&client, stream)).await
}

/// The declared columns, and the other fields of some records.
pub async fn columns(User(client): User, Query(Named { stream }): Query<Named>) -> Reply<Columns> {
    let declared = schemas::fetch(&client, &stream, Version::Any).await?;
    let (decoder, mut proposal) = (records::decoder(declared.as_ref())?, Proposal::default());
    for row in schemas::sample(&client, &stream)
        .await?
        .iter()
        .flat_map(|record| records::rows(decoder.as_ref(), &record.data).into_iter().next())
    {
        let _ = proposal.observe(&row, false); // what is no object has no fields
    }
    let (given, mut inferred): (Schema, _) =
        (decoder.map(|decoder| decoder.schema().clone()).unwrap_or_default(), proposal.schema());
    inferred.fields.retain(|field| given.position(&field.name).is_none());
    let columns = given
        .fields
        .into_iter()
        .chain(inferred.fields)
        .map(|field| (field.name, field.data_type.to_string()))
        .collect();
    Ok(Json(Columns { columns, schema_version: declared.map(|declared| declared.version) }))
}

async fn measure(client: &Client, stream: &str) -> Result<Contents, ApiError> {
    let contents = client.stream_contents(stream, None).await?;
    let shards = contents.shards.iter();
    Ok(Contents {
        records: shards.clone().map(|shard| shard.records).sum::<u64>(),
        bytes: shards.clone().map(|shard| shard.bytes).sum::<u64>(),
        oldest_ms: shards.filter_map(|shard| shard.oldest).min().map(unix_ms),
        missing_shards: contents.missing.len(),
    })
}

pub async fn create(User(client): User, Json(request): Json<Create>) -> Reply {
    let mut settings = retention(request.retention_hours);
    settings.mode = request.on_demand.then_some(StreamMode::OnDemand);
    client.create_stream(&request.stream, request.shards, settings).await?;
    done()
}

pub async fn delete(User(client): User, Json(Named { stream }): Json<Named>) -> Reply {
    client.delete_stream(&stream).await?;
    done()
}

pub async fn set_retention(User(client): User, Json(request): Json<Retention>) -> Reply {
    client.update_stream(&request.stream, retention(request.retention_hours)).await?;
    done()
}

fn retention(hours: Hours) -> StreamSettings {
    StreamSettings::of_retention(Duration::from_secs(u64::from(hours.get()) * 3_600))
}
