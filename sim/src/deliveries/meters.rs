//! The workers' metrics: the records of each outcome, summed over all processes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use braid_pipeline::Counts;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

use super::locked;

#[derive(Default)]
pub(super) struct Meters(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Meters {
    pub fn counts(&self) -> Counts {
        let read = |outcome: &str| self.counter(outcome).load(Ordering::Relaxed);
        Counts {
            delivered: read("delivered"),
            failed: read("failed"),
            filtered: read("filtered"),
            expired: read("expired"),
        }
    }

    fn counter(&self, outcome: &str) -> Arc<AtomicU64> {
        locked(&self.0).entry(outcome.into()).or_default().clone()
    }
}

impl Recorder for Meters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let outcome = key.labels().find(|label| label.key() == "outcome");
        outcome.map_or_else(Counter::noop, |label| Counter::from_arc(self.counter(label.value())))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
