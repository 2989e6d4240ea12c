//! Turns the spec of a delivery or channel into the steps that the runner takes.

use std::sync::Arc;
use std::time::Duration;

use braid_pipeline::{Delivery, Files, Resolutions, Spec};

use super::Companion;
use super::sweep::Sweeper;
use crate::context::Context;
use crate::sinks::{self, Leases, Sink};
use crate::stall::Stall;
use crate::transforms::Transform;
use crate::transforms::decode::typed_files;
use crate::transforms::split::Splitter;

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
    pub transforms: Option<Box<dyn Transform>>,
    pub data: Arc<dyn Sink>,
    pub backup: Option<Arc<dyn Sink>>,
    pub errors: Option<Arc<dyn Sink>>,
    /// Every attempt at a batch has the same bounds. It costs a commit, which a trigger saves.
    pub stable_bounds: bool,
    /// After how many ms an unavailable destination fails a batch's records, and the step that their failures name.
    pub give_up: Option<(u64, &'static str)>,
    pub companions: Vec<Arc<dyn Companion>>,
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

/// Where a delivery writes its data.
pub struct DataOutput {
    pub sink: Arc<dyn Sink>,
    /// What a failure names as its step, if the destination was unavailable.
    pub step: &'static str,
    /// See [`Input::is_aligned`].
    pub is_aligned: bool,
    pub companions: Vec<Arc<dyn Companion>>,
}

impl DataOutput {
    pub fn new(sink: Arc<dyn Sink>, step: &'static str) -> DataOutput {
        DataOutput { sink, step, is_aligned: false, companions: Vec::new() }
    }

    /// Plain files, or an Iceberg table.
    pub fn files(
        context: &Context,
        spec: &Delivery,
        files: &Files,
        leases: Arc<dyn Leases>,
    ) -> Result<DataOutput, Stall> {
        if files.iceberg.is_none() {
            return Ok(DataOutput::new(
                sinks::files::open(context, &typed_files(spec, files)?, DATA)?,
                "delivery-failed",
            ));
        }
        #[cfg(not(feature = "iceberg"))]
        return Err(Stall("this worker was built without Iceberg: ./scripts/build builds one with it".into()));
        #[cfg(feature = "iceberg")]
        {
            let table = sinks::iceberg::open(context, spec, &typed_files(spec, files)?, leases)?;
            Ok(DataOutput {
                sink: table.clone(),
                step: sinks::iceberg::STEP,
                is_aligned: true,
                companions: vec![table],
            })
        }
    }
}

impl Pipeline {
    pub fn delivery(
        context: &Context,
        spec: &Delivery,
        data: DataOutput,
        transforms: Box<dyn Transform>,
    ) -> Result<Pipeline, Stall> {
        let open =
            |files, output| sinks::files::open(context, files, output).map_err(|stall| name_output(output, stall));
        Ok(Pipeline {
            uid: context.uid.clone(),
            input: Input {
                pass: context.pass,
                is_aligned: data.is_aligned,
                start_ms: spec.reset.map_or(spec.start_ms(), |reset| reset.to_ms),
                replay_until_ms: spec.replay_until_ms,
                replay_by_position_until_ms: spec.replay_by_position_until_ms,
                deaggregate: !spec.keep_aggregates,
                split: Splitter::new(spec)?,
                interval: Duration::from_millis(spec.interval_ms()),
                batch_bytes: spec.batch_bytes(),
                batch_records: usize::MAX,
            },
            transforms: Some(transforms),
            version: context.version,
            resolutions: spec.resolutions.unwrap_or_default(),
            data: data.sink,
            backup: spec.backup.as_ref().map(|files| open(files, BACKUP)).transpose()?,
            errors: spec.error_files.as_ref().map(|files| open(files, ERRORS)).transpose()?,
            stable_bounds: true,
            give_up: spec.retry_ms.map(|retry_ms| (retry_ms, data.step)),
            companions: [data.companions, vec![Arc::new(Sweeper)]].concat(),
        })
    }

    /// Without transforms or other outputs.
    pub fn to_sink(data: Arc<dyn Sink>) -> Pipeline {
        Pipeline {
            uid: String::new(),
            version: 1,
            resolutions: Resolutions::default(),
            input: Input::default(),
            transforms: None,
            data,
            backup: None,
            errors: None,
            stable_bounds: true,
            give_up: None,
            companions: Vec::new(),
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
        match &self.transforms {
            Some(transforms) => transforms.check().await,
            None => Ok(()),
        }
    }
}

pub(super) fn name_output(output: &str, stall: Stall) -> Stall {
    if output == DATA { stall } else { Stall(format!("the {output} output (--{output}-to): {stall}")) }
}

/// Checks the spec again: a newer node may have accepted values that this worker does not know.
pub fn decode<S: Spec>(bytes: &[u8]) -> Result<S, Stall> {
    let mut spec = S::from_bytes(bytes)?;
    spec.complete(braid_env::time::wall_ms())?;
    Ok(spec)
}
