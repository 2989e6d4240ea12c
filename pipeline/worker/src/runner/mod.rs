//! Chooses the runner for a resource's kind. That of deliveries, channels and triggers is in `braid-runner`.

mod barrier;
mod copy;
mod election;
#[cfg(feature = "iceberg")]
mod iceberg_copy;
mod kinesis;
mod mirror;
mod missing_tables;
pub mod pipeline;
pub mod query;
mod reload;
mod source;
mod stopped_tables;

use braid_pipeline::{Alert, Mirror, Query, Source, Spec};
pub use braid_runner::runner::rows;
use braid_runner::runner::{
    Assigned, LEASE, RETRY_INTERVAL, Runner, commit, error_stream, health, ledger, shard, stopped,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::context::Worker;
use election::Candidate;

pub fn run(assigned: Assigned<Worker>) -> BoxFuture<'static, ()> {
    match assigned.resource.kind.as_str() {
        Query::KIND => query::run(candidate(assigned)).boxed(),
        Alert::KIND => query::alert::run(assigned).boxed(),
        Mirror::KIND => mirror::run(candidate(assigned)).boxed(),
        Source::KIND if Source::from_bytes(&assigned.resource.spec).is_ok_and(|spec| spec.reads_kinesis()) => {
            kinesis::run(candidate(assigned)).boxed()
        }
        Source::KIND => source::run(candidate(assigned)).boxed(),
        _ => {
            let client = assigned.client.clone();
            braid_runner::runner::run(assigned, move |context, resource, leases| {
                pipeline::open(context, &client, resource, leases)
            })
            .boxed()
        }
    }
}

/// Gives the share of the buffers back.
fn candidate(Assigned { client, member, context, resource, health, stop, .. }: Assigned<Worker>) -> Candidate {
    Candidate { client, member, context, resource, health, stop }
}
