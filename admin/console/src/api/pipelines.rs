//! Deliveries, triggers and channels: their state and failures; pause, resume and replay.

use axum::extract::State;
use braid_admin::json;
use braid_admin::resources::{self, Description, Replay};
use braid_client::{Client, Error, Position, Reason, Resource};
use braid_pipeline::{Failure, KINDS};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Query, User};
use super::{App, Json, Reply, done};
use crate::error::ApiError;
use crate::records::{self, Filter, Source};

/// Each costs three calls.
const DESCRIBED_AT_ONCE: usize = 8;

/// The oldest failures that a page shows. `braid KIND errors` prints all.
const FAILURES_MAX: u64 = 100;

/// The start of a failed record, as base64. A multiple of 4 stays valid.
const RAW_DATA_CHARS_MAX: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Named {
    kind: String,
    name: String,
}

#[derive(Serialize, TS)]
pub struct Pipelines {
    pipelines: Vec<Pipeline>,
    /// The user may not list these.
    denied_kinds: Vec<&'static str>,
}

#[derive(Serialize, TS)]
pub struct Pipeline {
    #[serde(flatten)]
    resource: json::Pipeline,
    advice: Option<String>,
}

#[derive(Serialize, TS)]
pub struct Failures {
    failures: Vec<FailureRow>,
    has_more: bool,
}

#[derive(Serialize, TS)]
#[ts(rename = "Failure")]
struct FailureRow {
    #[serde(flatten)]
    failure: Failure,
    /// `rawData` is only the start of the record.
    truncated: bool,
}

#[derive(Serialize, TS)]
pub struct LastFailure {
    message: String,
    at_ms: u64,
}

#[derive(Serialize, TS)]
pub struct Replayed {
    failures: u64,
}

impl Pipeline {
    async fn fetch(client: &Client, resource: Resource) -> Pipeline {
        let state = resources::State::new(&resource);
        let advice = state.advice(&resource);
        if state == resources::State::Hidden {
            return Pipeline { resource: json::Pipeline::new(&resource, &state), advice };
        }
        Pipeline { resource: (&Description::fetch(client, resource).await).into(), advice }
    }
}

impl FailureRow {
    fn new(mut failure: Failure) -> FailureRow {
        let start = failure.raw_data.as_ref().and_then(|data| data.get(..RAW_DATA_CHARS_MAX)).map(String::from);
        let truncated = start.is_some();
        failure.raw_data = start.or(failure.raw_data);
        FailureRow { failure, truncated }
    }
}

impl Named {
    async fn fetch(&self, client: &Client) -> Result<Resource, Error> {
        client.resources(&self.kind).describe(&self.name).await
    }
}

pub async fn list(User(client): User) -> Reply<Pipelines> {
    let (mut resources, mut denials) = (Vec::new(), Vec::new());
    for kind in KINDS {
        match braid_admin::resources::list(&client, kind.name).await {
            Ok(listed) => resources.extend(listed),
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => denials.push((kind.name, error)),
            Err(error) => return Err(error.into()),
        }
    }
    if denials.len() == KINDS.len() {
        return Err(denials.remove(0).1.into());
    }
    let described = Vec::from_iter(resources.into_iter().map(|resource| Pipeline::fetch(&client, resource)));
    let pipelines = stream::iter(described).buffered(DESCRIBED_AT_ONCE).collect().await;
    Ok(Json(Pipelines { pipelines, denied_kinds: denials.iter().map(|(kind, _)| *kind).collect() }))
}

pub async fn describe(User(client): User, Query(pipeline): Query<Named>) -> Reply<Pipeline> {
    Ok(Json(Pipeline::fetch(&client, pipeline.fetch(&client).await?).await))
}

pub async fn failures(State(app): App, User(client): User, Query(pipeline): Query<Named>) -> Reply<Failures> {
    let resource = pipeline.fetch(&client).await?;
    let _permit = app.reads.acquire().await.expect("never closed");
    let mut failures = Vec::new();
    let count = resources::failures::visit::<ApiError>(&client, &resource, Some(FAILURES_MAX + 1), |entry| {
        failures.push(FailureRow::new(entry.record));
        Ok(())
    })
    .await?;
    failures.truncate(FAILURES_MAX as usize);
    Ok(Json(Failures { failures, has_more: count > FAILURES_MAX }))
}

/// The newest failure, also if it was replayed. `null` if there is none near the end of the error stream.
pub async fn last_failure(
    State(app): App,
    User(client): User,
    Query(pipeline): Query<Named>,
) -> Reply<Option<LastFailure>> {
    let Resource { uid, error_stream, .. } = pipeline.fetch(&client).await?;
    let _permit = app.reads.acquire().await.expect("never closed");
    // Triggers may share an error stream.
    let source = Source::select(client, error_stream, None, Filter::text(uid), Position::Latest).await?;
    let failure =
        records::newest(&source).await?.and_then(|record| serde_json::from_slice::<Failure>(&record.data).ok());
    let summary =
        |failure: Failure| LastFailure { message: failure.error_message, at_ms: failure.attempt_ending_timestamp };
    Ok(Json(failure.map(summary)))
}

pub async fn pause(User(client): User, Json(Named { kind, name }): Json<Named>) -> Reply {
    client.resources(&kind).pause(&name).await?;
    done()
}

pub async fn resume(User(client): User, Json(Named { kind, name }): Json<Named>) -> Reply {
    client.resources(&kind).resume(&name).await?;
    done()
}

pub async fn replay(User(client): User, Json(pipeline): Json<Named>) -> Reply<Replayed> {
    let replay = Replay::request(&client, &pipeline.fetch(&client).await?).await?;
    Ok(Json(Replayed { failures: replay.failures }))
}
