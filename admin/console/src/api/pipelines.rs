//! Deliveries, triggers and channels: their state and failures; pause, resume and replay.

use axum::extract::State;
use braid_client::{Client, Error, Position, Resource};
use braid_pipeline::Failure;
use serde::Deserialize;
use serde_json::json;

use super::extract::{Query, User};
use super::{App, Json, Reply, done};
use crate::records::{self, Filter, Source};

/// The oldest failures that a page shows. `braid KIND errors` prints all.
const FAILURES_MAX: u64 = 100;

/// The start of a failed record, as base64. A multiple of 4 stays valid.
const RAW_DATA_CHARS_MAX: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pipeline {
    kind: String,
    name: String,
}

impl Pipeline {
    async fn fetch(&self, client: &Client) -> Result<Resource, Error> {
        client.resources(&self.kind).describe(&self.name).await
    }
}

pub async fn list(State(app): App, User(client): User) -> Reply {
    app.reports.pipelines(&client).await.map(Json)
}

pub async fn describe(State(app): App, User(client): User, Query(pipeline): Query<Pipeline>) -> Reply {
    Ok(Json(app.reports.pipeline(&client, pipeline.fetch(&client).await?).await))
}

pub async fn failures(State(app): App, User(client): User, Query(pipeline): Query<Pipeline>) -> Reply {
    let resource = pipeline.fetch(&client).await?;
    let _permit = app.reads.acquire().await.expect("never closed");
    let mut failures = app.reports.failures(&client, &resource, FAILURES_MAX + 1).await?;
    let has_more = failures.len() as u64 > FAILURES_MAX;
    failures.truncate(FAILURES_MAX as usize);
    for failure in &mut failures {
        if let Some(start) = failure["rawData"].as_str().and_then(|data| data.get(..RAW_DATA_CHARS_MAX)) {
            failure["rawData"] = json!(start);
            failure["truncated"] = json!(true);
        }
    }
    Ok(Json(json!({ "failures": failures, "has_more": has_more })))
}

/// The newest failure, also if it was replayed. `null` if there is none near the end of the error stream.
pub async fn last_failure(State(app): App, User(client): User, Query(pipeline): Query<Pipeline>) -> Reply {
    let Resource { uid, error_stream, .. } = pipeline.fetch(&client).await?;
    let _permit = app.reads.acquire().await.expect("never closed");
    // Triggers may share an error stream.
    let source = Source::select(client, error_stream, None, Filter::text(uid), Position::Latest).await?;
    let failure =
        records::newest(&source).await?.and_then(|record| serde_json::from_slice::<Failure>(&record.data).ok());
    let summary =
        |failure: Failure| json!({ "message": failure.error_message, "at_ms": failure.attempt_ending_timestamp });
    Ok(Json(json!(failure.map(summary))))
}

pub async fn pause(User(client): User, Json(Pipeline { kind, name }): Json<Pipeline>) -> Reply {
    client.resources(&kind).pause(&name).await?;
    done()
}

pub async fn resume(User(client): User, Json(Pipeline { kind, name }): Json<Pipeline>) -> Reply {
    client.resources(&kind).resume(&name).await?;
    done()
}

pub async fn replay(State(app): App, User(client): User, Json(pipeline): Json<Pipeline>) -> Reply {
    let failures = app.reports.replay(&client, &pipeline.fetch(&client).await?).await?;
    Ok(Json(json!({ "failures": failures })))
}
