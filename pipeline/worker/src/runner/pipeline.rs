//! Turns the spec of a delivery, channel or trigger into the steps that the runner takes.

use std::sync::Arc;
use std::time::Duration;

use braid_pipeline::{Delivery, Destination, Resolutions, Spec, Trigger, limits};

use crate::context::Context;
#[cfg(feature = "iceberg")]
use crate::sinks::iceberg::IcebergSink;
use crate::sinks::postgres::PostgresSink;
use crate::sinks::{self, Leases, Sink};
use crate::stall::Stall;
use crate::transforms::Transforms;
use crate::transforms::decode::typed_files;
use crate::transforms::split::Splitter;

#[cfg(not(feature = "iceberg"))]
type IcebergSink = std::convert::Infallible;

/// The names of the outputs. They are stored with their receipts.
pub const DATA: &str = "data";
pub const BACKUP: &str = "backup";
pub const ERRORS: &str = "errors";

pub struct Pipeline {
    pub uid: String,
    /// Of the resource.
    pub version: u64,
    pub resolutions: Resolutions,
    pub input: Input,
    pub transforms: Transforms,
    pub data: Arc<dyn Sink>,
    /// The same as `data`, if that is a database.
    pub postgres: Option<Arc<PostgresSink>>,
    /// The same as `data`, if that is an Iceberg table.
    pub iceberg: Option<Arc<IcebergSink>>,
    pub backup: Option<Arc<dyn Sink>>,
    pub errors: Option<Arc<dyn Sink>>,
    /// Every attempt at a batch has the same bounds. It costs a commit, which a trigger saves.
    pub stable_bounds: bool,
    /// After how many ms an unavailable destination fails a batch's records, and the step that their failures name.
    pub give_up: Option<(u64, &'static str)>,
}

/// What to read, and where to cut it into batches.
#[derive(Default)]
pub struct Input {
    pub pass: u32,
    pub start_ms: u64,
    pub replay_until_ms: u64,
    pub replay_by_position_until_ms: u64,
    pub deaggregate: bool,
    pub split: Option<Splitter>,
    pub interval: Duration,
    /// All shards cut their batches at the same times, so that one commit can take them all.
    pub is_aligned: bool,
    pub batch_bytes: u64,
    pub batch_records: usize,
}

impl Pipeline {
    pub fn open(context: &Context, kind: &str, spec: &[u8], leases: Arc<dyn Leases>) -> Result<Pipeline, Stall> {
        match kind {
            Delivery::KIND | "channel" => Pipeline::delivery(context, &decode(spec)?, leases),
            Trigger::KIND => Pipeline::trigger(context, &decode(spec)?),
            _ => Err(Stall(format!("this worker is too old to run a {kind}"))),
        }
    }

    fn delivery(context: &Context, spec: &Delivery, leases: Arc<dyn Leases>) -> Result<Pipeline, Stall> {
        let (mut postgres, mut iceberg) = (None, None);
        let (data, step) = match spec.destination.as_ref().expect("the spec is checked") {
            #[cfg(not(feature = "iceberg"))]
            Destination::Files(files) if files.iceberg.is_some() => {
                return Err(Stall("this worker was built without Iceberg: ./scripts/build builds one with it".into()));
            }
            #[cfg(feature = "iceberg")]
            Destination::Files(files) if files.iceberg.is_some() => {
                let sink = sinks::iceberg::open(context, &typed_files(spec, files)?, spec.interval_ms(), leases)?;
                (iceberg.insert(sink).clone() as Arc<dyn Sink>, sinks::iceberg::STEP)
            }
            Destination::Files(files) => {
                (sinks::files::open(context, &typed_files(spec, files)?, DATA)?, "delivery-failed")
            }
            Destination::Postgres(table) => {
                let sink = postgres.insert(sinks::postgres::open(context, table, spec.upsert_key())?).clone();
                (sink as Arc<dyn Sink>, "postgres-failed")
            }
            Destination::OpenSearch(index) => {
                (sinks::opensearch::open(context, index, spec.upsert_key())?, "AmazonOpenSearchService-failed")
            }
            Destination::Http(http) => (sinks::http::open(context, http)?, "http-endpoint-failed"),
        };
        let open =
            |files, output| sinks::files::open(context, files, output).map_err(|stall| name_output(output, stall));
        Ok(Pipeline {
            uid: context.uid.clone(),
            input: Input {
                pass: context.pass,
                is_aligned: iceberg.is_some(),
                start_ms: spec.reset.map_or(spec.start_ms(), |reset| reset.to_ms),
                replay_until_ms: spec.replay_until_ms,
                replay_by_position_until_ms: spec.replay_by_position_until_ms,
                deaggregate: !spec.keep_aggregates,
                split: Splitter::new(spec)?,
                interval: Duration::from_millis(spec.interval_ms()),
                batch_bytes: spec.batch_bytes(),
                batch_records: usize::MAX,
            },
            transforms: Transforms::open(context, spec)?,
            version: context.version,
            resolutions: spec.resolutions.unwrap_or_default(),
            data,
            postgres,
            iceberg,
            backup: spec.backup.as_ref().map(|files| open(files, BACKUP)).transpose()?,
            errors: spec.error_files.as_ref().map(|files| open(files, ERRORS)).transpose()?,
            stable_bounds: true,
            give_up: spec.retry_ms.map(|retry_ms| (retry_ms, step)),
        })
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

    /// Without transforms or other outputs.
    pub fn to_sink(data: Arc<dyn Sink>) -> Pipeline {
        Pipeline {
            uid: String::new(),
            version: 1,
            resolutions: Resolutions::default(),
            input: Input::default(),
            transforms: Transforms::default(),
            data,
            postgres: None,
            iceberg: None,
            backup: None,
            errors: None,
            stable_bounds: true,
            give_up: None,
        }
    }

    /// In the order in which they are published.
    pub fn outputs(&self) -> Vec<(&'static str, &dyn Sink)> {
        let all = [(DATA, Some(&*self.data)), (BACKUP, self.backup.as_deref()), (ERRORS, self.errors.as_deref())];
        all.into_iter().filter_map(|(name, sink)| Some((name, sink?))).collect()
    }

    pub async fn check(&self) -> Result<(), Stall> {
        for (output, sink) in self.outputs() {
            sink.check().await.map_err(|stall| name_output(output, stall))?;
        }
        self.transforms.check().await
    }
}

pub(super) fn name_output(output: &str, stall: Stall) -> Stall {
    if output == DATA { stall } else { Stall(format!("the {output} output (--{output}-to): {stall}")) }
}

/// Checks the spec again: a newer node may have accepted values that this worker does not know.
pub(super) fn decode<S: Spec>(bytes: &[u8]) -> Result<S, Stall> {
    let mut spec = S::from_bytes(bytes)?;
    spec.complete(braid_env::time::wall_ms())?;
    Ok(spec)
}
