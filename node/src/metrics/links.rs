//! The metric of this node's links to its peers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use super::{NodeMetrics, names};
use crate::peer::{LinkState, LinkStates};

const FAULTS: [LinkState; 3] = [LinkState::Lossy, LinkState::SmallOnly, LinkState::Down];

/// Shows `states` at each scrape.
pub fn follow(metrics: &Arc<NodeMetrics>, states: impl Fn() -> LinkStates + Send + Sync + 'static) {
    let weak = Arc::downgrade(metrics);
    // The recorder can't remove a series, so those of a node that has left are set to 0.
    let shown = Mutex::new(BTreeSet::new());
    metrics.before_reading(move || {
        let Some(metrics) = weak.upgrade() else { return };
        let (states, mut shown) = (states(), shown.lock().expect("no panic while locked"));
        shown.extend(states.keys().copied());
        for (peer, fault) in shown.iter().flat_map(|peer| FAULTS.map(|fault| (peer, fault))) {
            let id = peer.to_string();
            let series = metrics.registry.gauge(names::LINK_FAULT, &[("peer", &id), ("fault", fault.name())]);
            series.set(f64::from(u8::from(states.get(peer) == Some(&fault))));
        }
    });
}
