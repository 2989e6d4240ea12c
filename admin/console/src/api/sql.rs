//! SQL for a signed-in user.
//!
//! Invariant: records are read with the user's own client, and DuckDB runs in its sandbox. A request that ends, by its
//! time limit or because the browser has left, takes its process and its files with it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use braid_client::Client;
use braid_env::time::from_unix_ms;
use braid_sql::{Access, DuckdbError, Error, Limits, Report, Rows, Source, Statement, threads_for};
use braid_stream::limits::{MIB, TIME_MS_MAX};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use ts_rs::TS;

use super::extract::User;
use super::{App, Json, Reply, Shared};
use crate::error::{ApiError, Cause};

/// With the limits below, this bounds what queries take from the console's machine.
pub const QUERIES_AT_ONCE: usize = 2;
const MEMORY_BYTES: u64 = 256 * MIB;
/// For the records that a query has read, and once more for what DuckDB spills.
const DISK_BYTES: u64 = 1024 * MIB;
/// Reading included. The page waits 45 s for a response.
const TIME_MAX: Duration = Duration::from_secs(30);
const ROWS_MAX: usize = 1_000;
pub const RESULT_BYTES_MAX: u64 = 8 * MIB;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    query: String,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
}

#[derive(Serialize, TS)]
#[ts(rename = "SqlResult")]
pub struct Response {
    #[serde(flatten)]
    rows: Rows,
    /// For a chart, if `rows` are only the first.
    points: Option<Rows>,
    streams: Vec<Report>,
    elapsed_ms: u128,
}

pub async fn run(State(app): App, User(client): User, Json(request): Json<Request>) -> Reply<Response> {
    if request.since_ms.zip(request.until_ms).is_some_and(|(since, until)| since >= until) {
        return Err(ApiError::invalid("the time range ends before it starts"));
    }
    limited(&app, execute(client, request)).await.map(Json)
}

/// Runs work that needs DuckDB, within the limits of a query.
pub async fn limited<T>(app: &Shared, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let Ok(_permit) = app.queries.try_acquire() else {
        let message = format!("the console is running its maximum of {QUERIES_AT_ONCE} queries; try again");
        return Err(ApiError::new(Cause::Refused, message));
    };
    timeout(TIME_MAX, work).await.map_err(|_| Error::Duckdb(DuckdbError::Time(TIME_MAX)))?
}

pub fn limits() -> Limits {
    Limits {
        memory_bytes: MEMORY_BYTES,
        spill_bytes: Some(DISK_BYTES),
        time: Some(TIME_MAX),
        threads: threads_for(MEMORY_BYTES),
    }
}

pub fn source(client: Client, reader: &'static str) -> Source {
    Source { client, reader, since: None, until: None, keeps_non_json: false, spool_bytes_max: DISK_BYTES }
}

async fn execute(client: Client, request: Request) -> Result<Response, ApiError> {
    let started = Instant::now();
    let mut statement = Statement::prepare(&request.query, limits(), Access::Sandbox).await?;
    let time = |ms: u64| from_unix_ms(ms.min(TIME_MS_MAX));
    let source = Source {
        since: request.since_ms.map(time),
        until: request.until_ms.map(time),
        ..source(client, "braid-console-sql")
    };
    let streams = statement.load(&source, &Arc::default()).await?;
    let rows = statement.rows(ROWS_MAX, RESULT_BYTES_MAX).await?;
    // The first rows are worth showing even if the whole result is beyond the limits.
    let (points, time_left) = (rows.has_more.then(|| statement.points()), TIME_MAX.saturating_sub(started.elapsed()));
    let points = match points {
        Some(points) => timeout(time_left / 2, points).await.ok().and_then(Result::ok).flatten(),
        None => None,
    };
    Ok(Response { rows, points, streams, elapsed_ms: started.elapsed().as_millis() })
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        match error {
            Error::Cluster(error) => error.into(),
            Error::Query(_) | Error::TooManyColumns => ApiError::invalid(error),
            Error::TooMuchData(_)
            | Error::Duckdb(DuckdbError::Memory(_) | DuckdbError::Time(_) | DuckdbError::Output(_)) => {
                ApiError::new(Cause::Refused, format!("{error}; “braid sql” can run larger queries"))
            }
            Error::Spool(_) | Error::Duckdb(_) => ApiError::new(Cause::Internal, error),
        }
    }
}
