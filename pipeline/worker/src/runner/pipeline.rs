//! Opens the destination and the transforms that the spec of a delivery, channel or trigger names.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_client::{Client, Resource};
use braid_pipeline::{Delivery, Destination, Postgres, Spec, Trigger, limits};
pub use braid_runner::runner::pipeline::decode;
use braid_runner::runner::pipeline::{DataOutput, Input, Pipeline};
use braid_runner::runner::{Companion, Runner};
use braid_runner::sinks::Leases;

use super::copy::CopyMaintenance;
use super::reload;
use crate::context::Context;
use crate::sinks;
use crate::sinks::postgres::PostgresSink;
use crate::stall::Stall;
use crate::transforms::Transforms;

/// Loads the rows again that a database has lost.
struct GapReload(Arc<PostgresSink>);

#[async_trait]
impl Companion for GapReload {
    async fn run(&self, runner: &Runner) {
        reload::run(runner, &self.0).await;
    }
}

pub fn open(
    context: &Context,
    client: &Client,
    resource: &Resource,
    leases: Arc<dyn Leases>,
) -> Result<Pipeline, Stall> {
    match resource.kind.as_str() {
        Delivery::KIND | "channel" => delivery(context, client, &resource.source, &decode(&resource.spec)?, leases),
        Trigger::KIND => trigger(context, &decode(&resource.spec)?),
        kind => Err(Stall(format!("this worker is too old to run a {kind}"))),
    }
}

fn delivery(
    context: &Context,
    client: &Client,
    source: &str,
    spec: &Delivery,
    leases: Arc<dyn Leases>,
) -> Result<Pipeline, Stall> {
    let data = match spec.destination.as_ref().expect("the spec is checked") {
        #[cfg(feature = "iceberg")]
        Destination::Files(_) if spec.copy.is_some() => super::iceberg_copy::open(context, spec, leases)?,
        Destination::Files(files) => DataOutput::files(&context.to_dyn(), spec, files, leases)?,
        Destination::Postgres(table) => postgres(context, spec, table)?,
        Destination::OpenSearch(index) => DataOutput::new(
            sinks::opensearch::open(context, index, spec.upsert_key())?,
            "AmazonOpenSearchService-failed",
        ),
        Destination::Http(http) => DataOutput::new(sinks::http::open(context, http)?, "http-endpoint-failed"),
        Destination::RemoteStream(stream) => {
            DataOutput::new(sinks::remote_stream::open(context, client, source, stream)?, sinks::remote_stream::STEP)
        }
    };
    Pipeline::delivery(&context.to_dyn(), spec, data, Box::new(Transforms::open(context, spec)?))
}

fn postgres(context: &Context, spec: &Delivery, table: &Postgres) -> Result<DataOutput, Stall> {
    let sink = match &spec.copy {
        Some(copy) => sinks::postgres::open_copy(context, table, copy)?,
        None => sinks::postgres::open(context, table, spec.upsert.as_ref())?,
    };
    let mut companions: Vec<Arc<dyn Companion>> = vec![Arc::new(GapReload(sink.clone()))];
    if spec.copy.is_some() {
        companions.push(Arc::new(CopyMaintenance {
            sink: sink.clone(),
            spec: spec.clone(),
            worker: context.worker.clone(),
        }));
    }
    Ok(DataOutput { companions, ..DataOutput::new(sink, "postgres-failed") })
}

fn trigger(context: &Context, spec: &Trigger) -> Result<Pipeline, Stall> {
    Ok(Pipeline {
        uid: context.uid.clone(),
        input: Input {
            start_ms: spec.start_ms(),
            replay_until_ms: spec.replay_until_ms,
            deaggregate: spec.deaggregate,
            interval: Duration::from_millis(spec.window_ms),
            batch_bytes: limits::PAYLOAD_BYTES_MAX * u64::from(spec.parallelism()),
            batch_records: (spec.batch_size() * spec.parallelism()) as usize,
            ..Input::default()
        },
        version: context.version,
        stable_bounds: false,
        ..Pipeline::to_sink(sinks::trigger::open(context, spec)?)
    })
}
