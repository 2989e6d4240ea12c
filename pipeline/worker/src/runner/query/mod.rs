//! Runs one version of one continuous query. Windows span all shards, so one worker at a time reads them all (ADR 23).
//!
//! | | |
//! |---|---|
//! | `leases` | runs it on the elected worker, and shows its positions as the source's consumer group |
//! | `balance` | moves queries to workers that have fewer |
//! | `execution` | the exactly-once protocol, over `source`, `references`, `engine` and `output` |
//! | `state` | the pure part, over `store`, `watermark`, `columns` and `record` |
//! | `store` | the rows that wait: `windows` on a `grid`, or a `history` for lookbacks and sessions |
//! | `shared` | the stored schema, and the fence against older workers |
//! | `plan` | the SQL that runs; `statement`, `lookback` and `numbering` say which is allowed, over `tree` |
//! | `reach` | whether the SQL fits its lookback: `formula` isolates its times, and `measure` has DuckDB evaluate them |
//! | `bounds`, `joins` | what `window_start`, and a name without a table, mean in a join |
//! | `warnings` | why results may not be what the SQL's author means |
//! | `check` | what `braid query create` asks before it stores a query |
//! | `alert` | alerts, which use the same `source`, `state` and `engine` |

pub mod alert;
pub mod balance;
mod bounds;
pub mod check;
mod columns;
mod engine;
mod execution;
mod formula;
mod grid;
mod history;
mod joins;
mod leases;
mod lookback;
mod measure;
mod numbering;
mod output;
mod plan;
mod reach;
mod record;
mod references;
mod shared;
mod source;
mod state;
mod statement;
mod store;
#[cfg(test)]
mod tests;
mod time_fields;
mod tree;
mod warnings;
mod watermark;
mod windows;

use std::time::Duration;

use braid_client::{Client, Resource};
use braid_pipeline::Query;
use braid_stream::limits::RETENTION_MS_MAX;
use humantime::format_duration;

use super::election::Candidate;
use super::pipeline::decode;
use crate::context::Context;
use crate::stall::Stall;
use engine::Engine;
use references::Reference;

struct QueryRunner {
    candidate: Candidate,
    spec: Query,
}

pub(super) async fn run(candidate: Candidate) {
    let Candidate { client, context, resource, health, .. } = &candidate;
    let Some(spec) = candidate.qualify(|| open(client, context, resource)).await else { return };
    health.checked(Ok(()));
    let runner = QueryRunner { candidate, spec };
    runner.candidate.run(&runner).await;
}

async fn open(client: &Client, context: &Context, resource: &Resource) -> Result<Query, Stall> {
    let spec: Query = decode(&resource.spec)?;
    let window = spec.window.as_ref().filter(|_| !spec.backfill);
    let rereads =
        [(window, &resource.source), (window.filter(|window| window.keeps_history()), &resource.error_stream)];
    for (window, stream) in rereads.into_iter().chain(spec.joined.as_ref().map(|joined| (window, &joined.stream))) {
        let Some(open_for) = window.map(|window| Duration::from_millis(window.reach_ms())) else { continue };
        let retention = client.stream(stream).describe().await?.retention;
        if retention <= open_for {
            return Err(Stall(format!(
                "a window is open for up to {}, but stream {stream} keeps its records for only {}: {}",
                format_duration(open_for),
                format_duration(retention),
                retention_advice(stream, open_for),
            )));
        }
    }
    let references = Reference::fetch_all(client, &spec.references, &[], false).await?;
    Engine::with_references(&spec, &context.worker.config.queries, references).await?;
    Ok(spec)
}

/// How to make a stream keep its records for longer than `needed`.
fn retention_advice(stream: &str, needed: Duration) -> String {
    let days = needed.as_secs() / 86_400 + 1;
    let advice = format!("extend its retention with `braid stream update {stream} --retention {days}d`");
    if needed < Duration::from_millis(RETENTION_MS_MAX) {
        return advice;
    }
    format!("{advice}, which needs a retention_ceiling_hours of at least {} on the nodes", days * 24)
}
