//! The JSON API of the pages. It is private to them: `web/src/api.ts` has its types, and both change together.
//!
//! Names travel in the query or the body, never in the path: `..` is a valid name of a stream.

mod cluster;
mod consumers;
mod devices;
mod extract;
mod kcl;
mod pipelines;
mod records;
mod session;
mod shards;
mod sql;
mod streams;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::error::{ApiError, Cause};
use crate::reports::Reports;
use crate::sessions::Sessions;
pub use extract::Json;

/// How many calls one request makes at a time.
pub const CALLS_AT_ONCE: usize = 8;

/// How many requests read records at a time. Each may hold `CALLS_AT_ONCE` responses of up to 10 MiB.
const READS_AT_ONCE: usize = 4;

pub struct Shared {
    sessions: Sessions,
    reports: Arc<dyn Reports>,
    command_flags: Vec<String>,
    reads: Semaphore,
    queries: Semaphore,
}

type App = axum::extract::State<Arc<Shared>>;
type Reply<T = Value> = Result<Json<T>, ApiError>;

pub fn router(sessions: Sessions, reports: Arc<dyn Reports>, command_flags: Vec<String>) -> Router {
    Router::new()
        .route("/session", get(session::describe))
        .route("/session/sign-in", post(session::sign_in))
        .route("/session/sign-out", post(session::sign_out))
        .route("/cluster", get(cluster::status))
        .route("/cluster/doctor", get(cluster::doctor))
        .route("/cluster/stop-checks", get(cluster::stop_checks))
        .route("/streams", get(streams::list))
        .route("/streams/loads", get(shards::totals))
        .route("/stream", get(streams::describe))
        .route("/stream/contents", get(streams::contents))
        .route("/stream/create", post(streams::create))
        .route("/stream/delete", post(streams::delete))
        .route("/stream/retention", post(streams::set_retention))
        .route("/shards", get(shards::list))
        .route("/shards/load", get(shards::load))
        .route("/shards/scale-plan", get(shards::scale_plan))
        .route("/shards/scale", post(shards::scale))
        .route("/shards/split", post(shards::split))
        .route("/shards/merge", post(shards::merge))
        .route("/shard", get(shards::describe))
        // These two only read. Their cursors are too long for a URL.
        .route("/records/search", post(records::search))
        .route("/records/tail", post(records::tail))
        .route("/record", get(records::get))
        .route("/record/put", post(records::put))
        .route("/sql", post(sql::run))
        .route("/consumers", get(consumers::list))
        .route("/consumer", get(consumers::describe))
        .route("/consumer/reset", post(consumers::reset))
        .route("/devices", get(devices::list))
        .route("/device", get(devices::describe))
        .route("/device/revoke", post(devices::revoke))
        .route("/kcl", get(kcl::describe))
        .route("/kcl/reset", post(kcl::reset))
        .route("/pipelines", get(pipelines::list))
        .route("/pipeline", get(pipelines::describe))
        .route("/pipeline/failures", get(pipelines::failures))
        .route("/pipeline/last-failure", get(pipelines::last_failure))
        .route("/pipeline/pause", post(pipelines::pause))
        .route("/pipeline/resume", post(pipelines::resume))
        .route("/pipeline/replay", post(pipelines::replay))
        .fallback(async || ApiError::new(Cause::NotFound, "the console has no such route; reload the page"))
        .with_state(Arc::new(Shared {
            sessions,
            reports,
            command_flags,
            reads: Semaphore::new(READS_AT_ONCE),
            queries: Semaphore::new(sql::QUERIES_AT_ONCE),
        }))
}

/// The response to a change that has no result.
fn done() -> Reply {
    Ok(Json(Value::Null))
}
