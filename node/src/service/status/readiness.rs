//! What a node can still serve when other nodes are unreachable.
//!
//! Invariant: the catalog's quorum is needed for changes, not for records. While it is lost, a node that reaches a data
//! group's quorum stays ready, and describes streams from its own copy of the catalog.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_env::random;
use braid_env::time::Instant;
use braid_stream::Catalog;
use braid_stream::ids::{GroupId, NodeId};
use futures_util::FutureExt;
use futures_util::future::select_ok;

use super::Status;
use crate::call::{Call, Freshness};
use crate::peer::LinkState;

/// Data groups that one check asks. More than one, because a group may be electing its leader.
const PROBED_GROUPS: usize = 3;

/// Below the timeout of a health check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

impl Status {
    /// Whether the catalog's leader confirms that this node's copy is up to date. If the catalog's quorum is
    /// unreachable, whether a data group's leader confirms that it leads.
    pub async fn reaches_quorum(&self) -> bool {
        let Ok(catalog) = self.cluster.catalog() else { return false };
        let mut surviving = Vec::from_iter(self.groups_surviving_catalog());
        if surviving.is_empty() {
            return catalog.is_current().await;
        }
        // Each check asks other groups, so that a few broken ones don't hide the rest.
        let first = random::u64() as usize % surviving.len();
        surviving.rotate_left(first);
        let call = Call::of_node(Instant::now() + PROBE_TIMEOUT);
        let probe = |group| self.cluster.probe(&call, group).boxed();
        let probes: Vec<_> = surviving.into_iter().take(PROBED_GROUPS).map(probe).collect();
        select_ok(probes).await.is_ok()
    }

    /// Whether probes show that this node can serve nothing that others could: it reaches neither a voter of the catalog
    /// nor a data group's quorum, or no record gets through to any peer while the peers reach each other.
    pub fn is_cut_off(&self) -> bool {
        let Some((directory, groups)) = self.membership.joined() else { return false };
        let states = directory.health().states();
        let connectivity = directory.health().connectivity(Instant::now());
        let carries_records = states.values().any(|state| *state < LinkState::SmallOnly);
        let has_better_peer = states.keys().any(|peer| connectivity.prefers(*peer));
        let is_isolated =
            self.cluster.router.is_cut_off(GroupId::CATALOG, &groups) && self.groups_surviving_catalog().is_empty();
        is_isolated || !carries_records && has_better_peer
    }

    /// The freshness for descriptions that clients need in order to read and write: fresh, unless this node serves shards
    /// without the catalog's quorum.
    pub fn available_freshness(&self) -> Freshness {
        if self.groups_surviving_catalog().is_empty() { Freshness::Fresh } else { Freshness::Known }
    }

    /// The data groups with a reachable majority of replicas, if the catalog has none. Otherwise empty.
    fn groups_surviving_catalog(&self) -> BTreeSet<GroupId> {
        let Some(health) = self.membership.health().filter(|health| health.has_link_down()) else {
            return BTreeSet::new();
        };
        let has_quorum = |replicas: &Vec<NodeId>| {
            let reachable = replicas.iter().filter(|node| !health.is_down(**node));
            2 * reachable.count() > replicas.len()
        };
        let placement = self.cluster.in_catalog(Catalog::placement);
        if placement.get(&GroupId::CATALOG).is_none_or(has_quorum) {
            return BTreeSet::new();
        }
        placement.into_iter().filter(|(_, replicas)| has_quorum(replicas)).map(|(group, _)| group).collect()
    }
}
