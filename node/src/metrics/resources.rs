//! Metrics per resource. Only the resources' coordinator has them, so they exist while no worker runs.

use std::fmt::Write;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::ResourceKey;
use braid_stream::ids::NodeId;
use braid_stream::name::{ConsumerName, StreamName};

use super::heading;

/// After this time without a measurement, another node is the coordinator.
const STALE: Duration = Duration::from_secs(10);

/// One resource's measurement.
pub struct ResourceSeries {
    pub key: ResourceKey,
    pub source: StreamName,
    pub consumer_group: ConsumerName,
    pub workers: usize,
    pub paused: bool,
    pub waiting: bool,
    pub denied: bool,
    pub retention_ms: u64,
}

/// Name, meaning and value.
type Gauge = (&'static str, &'static str, fn(&ResourceSeries) -> u64);

pub(super) const GAUGES: &[Gauge] = &[
    ("braid_resource_workers", "Workers that run a delivery, trigger, query or channel.", |series| {
        series.workers as u64
    }),
    ("braid_resource_paused", "1 if it is paused, else 0.", |series| series.paused.into()),
    ("braid_resource_waiting", "1 if one of its workers makes no progress, else 0.", |series| series.waiting.into()),
    ("braid_resource_denied", "1 if its owner lacks a right or its secrets can't be decrypted, else 0.", |series| {
        series.denied.into()
    }),
    ("braid_resource_retention_ms", "The retention of its source, in milliseconds.", |series| series.retention_ms),
];

/// The last measurement of all resources.
#[derive(Default)]
pub struct ResourceTable(Mutex<Option<(Instant, Vec<ResourceSeries>)>>);

impl ResourceTable {
    pub fn set(&self, all: Vec<ResourceSeries>) {
        *self.0.lock().expect("no panic while locked") = (!all.is_empty()).then(|| (Instant::now(), all));
    }

    pub(super) fn render(&self, node: NodeId, page: &mut String) {
        let table = self.0.lock().expect("no panic while locked");
        let Some((_, all)) = table.as_ref().filter(|(measured, _)| measured.elapsed() < STALE) else { return };
        for (gauge, text, value) in GAUGES {
            heading(page, gauge, "gauge", text);
            for series @ ResourceSeries { key: ResourceKey { kind, name }, source, consumer_group, .. } in all {
                // `stream` and `reader` match the series of its lag. No name has a character that needs an escape.
                let labels = format!(r#"kind="{kind}",name="{name}",stream="{source}",reader="{consumer_group}""#);
                writeln!(page, r#"{gauge}{{node="{node}",{labels}}} {}"#, value(series)).expect("a string grows");
            }
        }
    }
}
