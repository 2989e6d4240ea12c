//! The JSON API of the pages. It is private to them: `web/src/responses.ts` is generated from its handlers' types.
//!
//! Names travel in the query or the body, never in the path: `..` is a valid name of a stream.

mod alerts;
mod cluster;
mod consumers;
mod dashboards;
mod devices;
mod drafts;
mod extract;
mod kcl;
mod pipelines;
mod records;
mod route;
mod schemas;
mod session;
mod shards;
pub mod sql;
mod streams;
#[cfg(test)]
mod typescript_tests;

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use tokio::sync::Semaphore;

use crate::error::{ApiError, Cause};
use crate::live::Boards;
use crate::sessions::Sessions;
pub use extract::Json;
use route::Route;

/// How many calls one request makes at a time.
pub const CALLS_AT_ONCE: usize = 8;

/// How many requests read records at a time. Each may hold `CALLS_AT_ONCE` responses of up to 10 MiB.
const READS_AT_ONCE: usize = 4;

pub struct Shared {
    sessions: Sessions,
    command_flags: Vec<String>,
    boards: Boards,
    reads: Semaphore,
    queries: Semaphore,
}

type App = axum::extract::State<Arc<Shared>>;
type Reply<T = ()> = Result<Json<T>, ApiError>;

pub fn router(sessions: Sessions, command_flags: Vec<String>) -> Router {
    routes()
        .into_iter()
        .fold(Router::new(), |router, route| router.route(route.path, route.handler))
        // These two respond with a cookie.
        .route("/session/sign-in", post(session::sign_in))
        .route("/session/sign-out", post(session::sign_out))
        .fallback(async || ApiError::new(Cause::NotFound, "the console has no such route; reload the page"))
        .with_state(Arc::new(Shared {
            sessions,
            command_flags,
            boards: Boards::default(),
            reads: Semaphore::new(READS_AT_ONCE),
            queries: Semaphore::new(sql::QUERIES_AT_ONCE),
        }))
}

fn routes() -> Vec<Route> {
    vec![
        Route::get("/session", session::describe),
        Route::get("/cluster", cluster::status),
        Route::get("/cluster/doctor", cluster::doctor),
        Route::get("/cluster/stop-checks", cluster::stop_checks),
        Route::get("/streams", streams::list),
        Route::get("/streams/loads", shards::totals),
        Route::get("/streams/contents", streams::contents_of_several),
        Route::get("/stream/columns", streams::columns),
        Route::get("/stream", streams::describe),
        Route::get("/stream/contents", streams::contents),
        Route::post("/stream/create", streams::create),
        Route::post("/stream/delete", streams::delete),
        Route::post("/stream/retention", streams::set_retention),
        Route::get("/shards", shards::list),
        Route::get("/shards/load", shards::load),
        Route::get("/shards/scale-plan", shards::scale_plan),
        Route::post("/shards/scale", shards::scale),
        Route::post("/shards/split", shards::split),
        Route::post("/shards/merge", shards::merge),
        Route::get("/shard", shards::describe),
        // These two only read. Their cursors are too long for a URL.
        Route::post("/records/search", records::search),
        Route::post("/records/tail", records::tail),
        Route::get("/record", records::get),
        Route::post("/record/put", records::put),
        Route::post("/sql", sql::run),
        Route::get("/schemas", schemas::list),
        Route::get("/schema", schemas::describe),
        Route::get("/references", schemas::list_references),
        Route::get("/reference", schemas::describe_reference),
        Route::get("/dashboards", dashboards::list),
        Route::get("/dashboard", dashboards::describe),
        Route::post("/dashboard/change", dashboards::change),
        Route::post("/dashboard/data", dashboards::data),
        Route::get("/consumers", consumers::list),
        Route::get("/consumer", consumers::describe),
        Route::post("/consumer/reset", consumers::reset),
        Route::get("/devices", devices::list),
        Route::get("/device", devices::describe),
        Route::post("/device/create", devices::create),
        Route::post("/device/update", devices::update),
        Route::post("/device/revoke", devices::revoke),
        Route::get("/kcl", kcl::describe),
        Route::post("/kcl/reset", kcl::reset),
        Route::get("/pipelines", pipelines::list),
        Route::get("/pipeline", pipelines::describe),
        Route::get("/pipeline/failures", pipelines::failures),
        Route::get("/pipeline/last-failure", pipelines::last_failure),
        Route::post("/pipeline/preview", drafts::preview),
        Route::post("/pipeline/save", drafts::save),
        Route::post("/pipeline/pause", pipelines::pause),
        Route::post("/pipeline/resume", pipelines::resume),
        Route::post("/pipeline/replay", pipelines::replay),
        Route::get("/alert/firing", alerts::firing),
    ]
}

/// The response to a change that has no result.
fn done() -> Reply {
    Ok(Json(()))
}
