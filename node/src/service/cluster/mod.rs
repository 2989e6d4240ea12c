//! What every part of the service needs from the cluster: the catalog, the groups' leaders, feature levels and the time.
//!
//! Invariant: it stores nothing but routes, connections and turns at shares. The state of a topic belongs to that topic's part.

mod extents;
mod gather;
mod leader;
mod levels;
mod shards;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, planted};
use braid_stream::catalog::{Catalog, ClusterKeyName, Node};
use braid_stream::ids::{GroupId, NodeId, StreamId, Zone};
use braid_stream::name::StreamName;

use super::shares::Shares;
use crate::call::{Call, Error, Freshness, Reason};
use crate::clock::NodeClock;
use crate::config::NodeConfig;
use crate::control::Membership;
use crate::metrics::NodeMetrics;
use crate::peer::Dialer;
use crate::remote::Nodes;
use crate::replication::{CatalogHandle, GroupHandle};
use crate::routing::{LEADER_WAIT, RouteError, Router, StreamRoutes};

pub use extents::Serve;
pub use gather::{ByGroup, PartialReport};
pub use leader::{Effect, Leader, late, serve_encoded, silent, wrong_reply};
pub use shards::{Subject, no_shard};

/// This node's access to its cluster.
pub struct Cluster {
    pub router: Router,
    /// The connections to the other nodes.
    pub nodes: Nodes,
    pub clock: NodeClock,
    pub metrics: Arc<NodeMetrics>,
    pub shares: Shares,
    /// This node's zone.
    pub zone: Zone,
    deadline: Duration,
}

impl Cluster {
    /// The node may join its cluster (`membership`) later. `dialer` connects to other nodes.
    pub fn new(
        config: &NodeConfig,
        membership: Arc<Membership>,
        dialer: Dialer,
        clock: NodeClock,
        metrics: Arc<NodeMetrics>,
        shares: Shares,
    ) -> Cluster {
        let router = Router::new(membership);
        let nodes = Nodes::new(dialer, router.clone());
        let deadline = Duration::from_millis(config.request_deadline_ms);
        Cluster { router, nodes, clock, metrics, shares, zone: config.zone.clone(), deadline }
    }

    /// The longest that a call may take.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// This node's clock.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// The time, for what lasts. The clock of a node that has just started may be wrong by hours: then it refuses, and another
    /// node may know.
    pub fn agreed_ms(&self) -> Result<u64, Error> {
        if self.clock.is_settled() || planted(Bug::UnsettledTimeTaken) {
            return Ok(self.clock.now_ms());
        }
        let why = "this node has just started, and does not know yet what time it is";
        Err(Error::new(Reason::NoLeader, why).retry(Duration::from_millis(100)))
    }

    /// This node's replica of the catalog.
    pub fn catalog(&self) -> Result<CatalogHandle, RouteError> {
        self.router.catalog()
    }

    /// This node's replica of a data group.
    pub fn group(&self, group: GroupId) -> Result<GroupHandle, RouteError> {
        self.router.group(group)
    }

    /// Reads this node's copy of the catalog, which counts as empty until it is open.
    pub fn in_catalog<R: Default>(&self, read: impl FnOnce(&Catalog) -> R) -> R {
        self.router.catalog().map(|catalog| catalog.state(read)).unwrap_or_default()
    }

    /// The cluster key for new keys and secrets, if the catalog names one.
    pub fn active_cluster_key(&self) -> Option<ClusterKeyName> {
        self.in_catalog(Catalog::active_cluster_key)
    }

    /// The catalog, with every change that was acknowledged before the call.
    pub async fn current_catalog(&self, call: &Call) -> Result<CatalogHandle, Error> {
        Ok(self.router.current_catalog(call.deadline.min(Instant::now() + LEADER_WAIT)).await?)
    }

    /// A stream and its shards.
    pub async fn stream(
        &self,
        call: &Call,
        name: &StreamName,
        freshness: Freshness,
    ) -> Result<Arc<StreamRoutes>, Error> {
        if freshness == Freshness::Known {
            match self.router.stream(name) {
                // The stream may have been created through another node a moment ago.
                Err(RouteError::NoStream(_)) => {}
                found => return Ok(found?),
            }
        }
        self.current_catalog(call).await?;
        Ok(self.router.stream(name)?)
    }

    /// The node that leads a group, and the address where it serves clients, as far as this node knows.
    pub fn leader_of(&self, group: GroupId) -> Option<(NodeId, Option<String>)> {
        let node = self.router.leader(group)?;
        Some((node, self.router.client_address(node)))
    }

    /// The addresses at which the zone's nodes serve clients.
    pub fn addresses_in(&self, zone: &str) -> Vec<String> {
        self.in_catalog(|catalog| {
            let nodes = catalog.places().into_keys().map(|id| &catalog.nodes()[&id]);
            nodes.filter(|node| node.zone.as_str() == zone).map(|node| node.addresses.client.clone()).collect()
        })
    }

    /// `None` if the stream is deleted.
    pub fn name_of_stream(&self, stream: StreamId) -> Option<StreamName> {
        self.router.catalog().ok()?.state(|c| c.stream_by_id(stream).map(|stream| stream.name.clone()))
    }

    /// Refuses what a node asks that was removed or replaced: somebody may have its disk, and its certificate.
    pub fn refuse_departed(&self, node: NodeId) -> Result<(), Error> {
        let catalog = self.router.catalog()?;
        match catalog.state(|c| c.departure(node)) {
            Some(why) => Err(Error::departed(why)),
            None => Ok(()),
        }
    }
}

/// The nodes that belong to the cluster: neither replaced nor removed.
pub fn present(catalog: &Catalog) -> BTreeMap<NodeId, Node> {
    catalog.places().into_keys().map(|id| (id, catalog.nodes()[&id].clone())).collect()
}
