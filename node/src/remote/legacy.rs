//! Forwarding between this node and *legacy* nodes: those of the release at feature level 1.
//!
//! A legacy node serves no API calls on its peer port. It sends and expects forwarded calls on the client port, marked with
//! [`FORWARDED`](crate::wire::FORWARDED), and without an access key.
//!
//! Invariant: none of this applies above level 1, or if nodes use mTLS, because such a cluster has no legacy nodes. The mark
//! never authenticates or authorizes a call.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::Level;
use braid_stream::ids::NodeId;

use crate::routing::Router;

/// How long calls go to a legacy node's client port before its peer port is tried again: it may have been upgraded.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// The nodes that were recently found to be legacy nodes.
pub struct LegacyNodes {
    router: Router,
    uses_mtls: bool,
    detected: Mutex<BTreeMap<NodeId, Instant>>,
}

impl LegacyNodes {
    pub fn new(router: Router, uses_mtls: bool) -> LegacyNodes {
        LegacyNodes { router, uses_mtls, detected: Mutex::default() }
    }

    /// Whether the cluster can have legacy nodes.
    pub fn may_exist(&self) -> bool {
        !self.uses_mtls && self.router.catalog().is_ok_and(|catalog| catalog.state(|c| c.level()) == Level::FIRST)
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|detected| detected.elapsed() < RECHECK_AFTER)
    }

    pub fn insert(&self, node: NodeId) {
        self.lock().insert(node, Instant::now());
    }

    pub fn remove(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    /// Where a legacy node takes forwarded calls.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.router.client_address(node)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.detected.lock().expect("no panic while locked")
    }
}
