//! The metrics of this node's links to its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use braid_stream::ids::Zone;

use super::{NodeMetrics, names};
use crate::peer::{Directory, LinkState, LinkStates};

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

/// Shows the traffic to each zone at each scrape. `directory` returns `None` until the node belongs to a cluster.
pub fn follow_traffic(
    metrics: &Arc<NodeMetrics>,
    own_zone: Zone,
    directory: impl Fn() -> Option<Directory> + Send + Sync + 'static,
) {
    let weak = Arc::downgrade(metrics);
    metrics.before_reading(move || {
        let Some(metrics) = weak.upgrade() else { return };
        let Some(directory) = directory() else { return };
        let mut by_zone = BTreeMap::<String, u64>::new();
        for (node, bytes) in directory.dialer().traffic() {
            if let Some(peer) = directory.get(node) {
                *by_zone.entry(peer.zone).or_default() += bytes;
            }
        }
        for (zone, bytes) in by_zone {
            let scope = if zone == own_zone.as_str() { "same_zone" } else { "cross_zone" };
            metrics.registry.counter(names::PEER_BYTES, &[("peer_zone", &zone), ("scope", scope)]).absolute(bytes);
        }
    });
}
