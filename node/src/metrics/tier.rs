//! Metrics of tiered storage. A node has them if it has an object store, or its cluster tiers.

use std::sync::Arc;

use metrics::{Counter, Gauge};

use super::{NodeMetrics, Registry, names};

#[derive(Copy, Clone)]
pub enum Method {
    Put,
    Get,
    Delete,
    List,
}

const METHODS: [&str; 4] = ["PUT", "GET", "DELETE", "LIST"];

impl Method {
    pub fn name(self) -> &'static str {
        METHODS[self as usize]
    }
}

/// The default records nothing.
pub struct TierMetrics {
    /// By method: requests, failed ones, and bytes.
    methods: [[Counter; 3]; 4],
    pub lost_objects: Counter,
    pub is_up: Gauge,
    pub upload_lag: Gauge,
    pub stored_bytes: Gauge,
    pub cache_bytes: Gauge,
}

impl Default for TierMetrics {
    fn default() -> TierMetrics {
        TierMetrics::new(&Registry(None))
    }
}

impl NodeMetrics {
    pub fn register_tier(&self) -> Arc<TierMetrics> {
        Arc::new(TierMetrics::new(&self.registry))
    }
}

impl TierMetrics {
    fn new(registry: &Registry) -> TierMetrics {
        let series = [names::OBJECT_REQUESTS, names::OBJECT_ERRORS, names::OBJECT_TRANSFERRED];
        TierMetrics {
            methods: METHODS.map(|method| series.map(|name| registry.counter(name, &[("method", method)]))),
            lost_objects: registry.counter(names::OBJECT_LOST, &[]),
            is_up: registry.gauge(names::OBJECT_STORE_UP, &[]),
            upload_lag: registry.gauge(names::OBJECT_UPLOAD_LAG, &[]),
            stored_bytes: registry.gauge(names::OBJECT_STORED, &[]),
            cache_bytes: registry.gauge(names::OBJECT_CACHED, &[]),
        }
    }

    /// `bytes`: `None` if it failed.
    pub fn count_request(&self, method: Method, bytes: Option<u64>) {
        let counts = [1, bytes.is_none().into(), bytes.unwrap_or(0)];
        self.methods[method as usize].iter().zip(counts).for_each(|(series, count)| series.increment(count));
    }
}
