//! Metrics per API method.
//!
//! Invariant: labels are the names of our own methods and of gRPC's codes, never text from a client. So the number of
//! series is limited.

use std::collections::BTreeSet;
use std::sync::{LazyLock, RwLock};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use rustc_hash::{FxHashMap, FxHashSet};

use super::{Registry, names};
use crate::access::{OPERATIONS, Operation};

/// All methods of both APIs. Any other method is counted as `other`.
pub static METHODS: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| OPERATIONS.iter().map(Operation::name).chain(["other"]).collect());

/// The names of gRPC's codes, in the order of their numbers.
pub const CODES: &[&str] = &[
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The methods that append records, in all APIs. A client chooses among them, so an alert on one of them misses writes.
const WRITE_METHODS: [&str; 4] = ["AppendSlices", "PutRecord", "PutRecordBatch", "PutRecords"];

/// The API's series.
pub struct RequestTable {
    registry: Registry,
    seconds: FxHashMap<&'static str, Histogram>,
    /// Registered on first use: most of the 300 pairs never occur.
    answered: RwLock<FxHashMap<(&'static str, &'static str), Counter>>,
    /// The requests of [`WRITE_METHODS`], by code. Each series begins at 0, so that a rate includes the first failure.
    writes: FxHashMap<&'static str, Counter>,
    /// Requests refused because too many were in progress.
    pub shed: Counter,
    /// Requests forwarded to the leader's node.
    pub forwarded: Counter,
    /// Requests in progress.
    pub in_flight: Gauge,
}

impl RequestTable {
    pub(super) fn new(registry: &Registry) -> RequestTable {
        let seconds =
            |method: &&'static str| (*method, registry.histogram(names::REQUEST_SECONDS, &[("method", *method)]));
        let writes = |code: &&'static str| (*code, registry.counter(names::WRITE_REQUESTS, &[("code", *code)]));
        RequestTable {
            writes: CODES.iter().map(writes).collect(),
            seconds: METHODS.iter().map(seconds).collect(),
            answered: RwLock::default(),
            shed: registry.counter(names::REQUESTS_SHED, &[]),
            forwarded: registry.counter(names::REQUESTS_FORWARDED, &[]),
            in_flight: registry.gauge(names::REQUESTS_IN_FLIGHT, &[]),
            registry: registry.clone(),
        }
    }

    /// Counts a finished request. `method` and `code` must come from [`METHODS`] and [`CODES`].
    pub fn done(&self, method: &'static str, code: &'static str, took: Duration) {
        if let Some(seconds) = self.seconds.get(method) {
            seconds.record(took.as_secs_f64());
        }
        if WRITE_METHODS.contains(&method)
            && let Some(writes) = self.writes.get(code)
        {
            writes.increment(1);
        }
        if let Some(counter) = self.answered.read().expect("no panic while locked").get(&(method, code)) {
            return counter.increment(1);
        }
        let mut answered = self.answered.write().expect("no panic while locked");
        answered
            .entry((method, code))
            .or_insert_with(|| self.registry.counter(names::REQUESTS, &[("method", method), ("code", code)]))
            .increment(1);
    }
}

/// The method's name in [`METHODS`], or `other`.
pub fn method(name: &str) -> &'static str {
    static INDEX: LazyLock<FxHashSet<&str>> = LazyLock::new(|| METHODS.iter().copied().collect());
    INDEX.get(name).copied().unwrap_or("other")
}

/// The name of the gRPC code `number`.
pub fn code(number: i32) -> &'static str {
    usize::try_from(number).ok().and_then(|n| CODES.get(n)).copied().unwrap_or("UNKNOWN")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_series_counts_the_writes_of_all_methods() {
        let metrics = crate::metrics::NodeMetrics::new(braid_stream::ids::NodeId(1));
        for name in WRITE_METHODS.into_iter().chain(["GetRecords", "PutItem"]) {
            assert_eq!(method(name), name);
            metrics.requests.done(name, "OK", Duration::ZERO);
        }
        metrics.requests.done("AppendSlices", "UNAVAILABLE", Duration::ZERO);
        let page = metrics.render();
        for line in [
            r#"braid_write_requests_total{node="1",code="OK"} 4"#,
            r#"braid_write_requests_total{node="1",code="UNAVAILABLE"} 1"#,
            r#"braid_write_requests_total{node="1",code="INTERNAL"} 0"#,
            r#"braid_requests_total{node="1",method="PutRecords",code="OK"} 1"#,
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not in {page}");
        }
    }

    #[test]
    fn callers_cannot_make_series() {
        assert_eq!(method("PutRecord"), "PutRecord");
        assert_eq!(method("DropTables"), "other");
        assert_eq!((code(0), code(16), code(99), code(-1)), ("OK", "UNAUTHENTICATED", "UNKNOWN", "UNKNOWN"));
        assert_eq!(code(tonic::Code::ResourceExhausted as i32), "RESOURCE_EXHAUSTED");
    }
}
