//! Routes a request to the replica that must serve it: from a stream's name and a hash key to shard, group and leader.
//!
//! ```text
//!  name ─▶ StreamRoutes (catalog, cached) ─▶ shard, group ─▶ Target: this node, or the leader's
//! ```
//!
//! Invariant: a request is forwarded at most once. If a forwarded request reaches a node that does not lead the group,
//! that node refuses it and names the leader if it can. Only the node that the client called looks for another target.
//!
//! Deliberately absent: any decision about a request's content, and retries of a request that may have been carried
//! out.

mod leaders;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::autoscale::Bounds;
use braid_stream::catalog::{Progress, Stream, StreamShard, StreamStatus};
use braid_stream::ids::{GroupId, NodeId, ShardId};
use braid_stream::limits::Limits;
use braid_stream::name::StreamName;
use braid_stream::shard_map::ShardMap;

use crate::control::Membership;
use crate::peer::Directory;
use crate::replication::{CatalogHandle, GroupHandle, Groups, ProposeError};
use leaders::LeaderHints;

/// How long a request waits for a group to elect a leader: longer than an election usually takes, shorter than a client
/// is willing to wait.
pub const LEADER_WAIT: Duration = Duration::from_secs(3);

/// How long the catalog's leader may take to confirm that it still leads.
const CONFIRM: Duration = Duration::from_secs(2);

/// How long to wait for a stream or shard that this node's catalog does not have yet. A follower learns of a committed
/// entry with the next heartbeat, 250 ms by default.
const CATALOG_WAIT: Duration = Duration::from_millis(600);

/// Pause between two checks for a leader; an election takes a hundred times as long.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// How long a call to a group's leader may go unanswered before this node looks whether another one leads.
const SILENCE: Duration = Duration::from_secs(1);

/// Pause between two such looks.
const LOOK_FOR_ANOTHER: Duration = Duration::from_millis(200);

/// Pause between two looks at a subscription's link. A node may forward thousands.
const LOOK_FOR_LOSS: Duration = Duration::from_millis(500);

/// Pause between two looks at an open replica, which rarely ends.
const STILL_OPEN: Duration = Duration::from_millis(500);

/// One stream at one catalog revision.
#[derive(Debug)]
pub struct StreamRoutes {
    /// The stream and all its shards.
    pub stream: Stream,
    /// Indexes of the shards that a split or merge in progress will create.
    pub to_come: BTreeSet<u32>,
    /// Its open shards by hash key.
    pub map: ShardMap,
    /// Its limits, with defaults filled in.
    pub limits: Limits,
    /// Progress towards a requested number of shards, if the stream is being rescaled.
    pub scaling: Option<Progress>,
    /// The bounds within which the stream scales with its load, if it does.
    pub autoscale: Option<Bounds>,
    /// Whether its new records are compressed.
    pub is_compressed: bool,
    /// Whether it spreads records evenly over its shards, whatever their keys are.
    pub distributes_evenly: bool,
}

impl StreamRoutes {
    /// One of the stream's shards, open or closed.
    pub fn shard(&self, shard: ShardId) -> Option<&StreamShard> {
        (shard.stream == self.stream.id).then(|| self.stream.shards.get(&shard.index)).flatten()
    }

    /// Whether the stream had this shard and has forgotten it.
    pub fn has_forgotten(&self, shard: ShardId) -> bool {
        let Stream { id, next_shard, shards, .. } = &self.stream;
        let gone = shard.index < *next_shard && !shards.contains_key(&shard.index);
        shard.stream == *id && gone && !self.to_come.contains(&shard.index)
    }

    /// Whether the stream has or had this shard: open, closed or forgotten.
    fn has_had(&self, shard: ShardId) -> bool {
        self.shard(shard).is_some() || self.has_forgotten(shard)
    }

    /// Whether the stream serves reads and writes.
    pub fn is_serving(&self) -> bool {
        matches!(self.stream.status, StreamStatus::Active | StreamStatus::Updating)
    }
}

/// Why a request can't be routed. In every case nothing was done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// This node belongs to no cluster yet, or has not opened the catalog.
    NotReady,
    /// No stream of that name.
    NoStream(StreamName),
    /// The stream is being created or deleted.
    NotServing(StreamName, StreamStatus),
    /// The stream has no such shard.
    NoShard(ShardId),
    /// No leader of the group is known.
    NoLeader(GroupId),
    /// None of the group's other voters answers this node.
    NoQuorum(GroupId),
    /// Another node leads the group, and this request was already forwarded once.
    NotHere {
        /// The group.
        group: GroupId,
        /// The address at which its leader serves clients, if known.
        leader: Option<String>,
    },
}

/// The node that must serve a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// This node: its replica leads.
    Here,
    /// Another node: its replica leads, as far as this node knows.
    There {
        /// Its id.
        node: NodeId,
        /// The address at which it serves other nodes.
        address: String,
    },
}

/// A node's view of where streams, shards and leaders are. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    membership: Arc<Membership>,
    cache: Arc<Mutex<RouteCache>>,
    hints: Arc<LeaderHints>,
}

/// Routes derived from one catalog revision; a newer revision empties the cache.
#[derive(Default)]
struct RouteCache {
    revision: u64,
    streams: BTreeMap<StreamName, Arc<StreamRoutes>>,
}

impl Router {
    /// A router for the cluster that `membership` has joined, or will join.
    pub fn new(membership: Arc<Membership>) -> Router {
        Router { membership, cache: Arc::default(), hints: Arc::default() }
    }

    /// This node's replica of the catalog.
    pub fn catalog(&self) -> Result<CatalogHandle, RouteError> {
        self.joined()?.1.catalog().ok_or(RouteError::NotReady)
    }

    /// Waits until this node's replica of the catalog is open. Before that, the node knows no stream.
    pub async fn opened(&self) {
        while self.catalog().is_err() {
            time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Waits until the catalog's replica has ended, and is closed until it can be opened again.
    pub async fn closed(&self) {
        while self.catalog().is_ok() {
            time::sleep(STILL_OPEN).await;
        }
    }

    /// The replicas on this node.
    pub fn groups(&self) -> Result<Arc<Groups>, RouteError> {
        Ok(self.joined()?.1.clone())
    }

    fn joined(&self) -> Result<(&Directory, &Arc<Groups>), RouteError> {
        self.membership.as_joined().ok_or(RouteError::NotReady)
    }

    /// This node's replica of a data group.
    pub fn group(&self, group: GroupId) -> Result<GroupHandle, RouteError> {
        self.joined()?.1.get(group).ok_or_else(|| RouteError::NotHere { group, leader: self.leader_address(group) })
    }

    /// This node's id, once it belongs to a cluster.
    pub fn me(&self) -> Result<NodeId, RouteError> {
        Ok(self.joined()?.0.me().node)
    }

    /// The address at which `node` serves clients, if it is registered.
    pub fn client_address(&self, node: NodeId) -> Option<String> {
        let catalog = self.catalog().ok()?;
        catalog.state(|c| c.nodes().get(&node).map(|it| it.addresses.client.clone()))
    }

    /// The address at which `node` serves other nodes, if it is registered.
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        let catalog = self.catalog().ok()?;
        catalog.state(|c| c.nodes().get(&node).map(|it| it.addresses.peer.clone()))
    }

    /// The stream as this node's catalog has it now, whatever its status.
    pub fn stream(&self, name: &StreamName) -> Result<Arc<StreamRoutes>, RouteError> {
        let catalog = self.catalog()?;
        let revision = catalog.state(|c| c.revision());
        {
            let cache = self.cache.lock().expect("no panic while locked");
            if let Some(routes) = cache.streams.get(name)
                && (cache.revision == revision || (planted(Bug::StaleRoutes) && routes.is_serving()))
            {
                return Ok(routes.clone());
            }
        }
        // Clone while the catalog is locked; sort after that.
        let found = catalog.state(|c| {
            let it = c.stream(name)?;
            let modes = (c.is_compressed(it.id), c.distributes_evenly(it.id));
            Some((c.revision(), it.clone(), c.to_come(it.id), c.scaling(it.id), c.autoscale(it.id), modes))
        });
        let (revision, stream, to_come, scaling, autoscale, (is_compressed, distributes_evenly)) =
            found.ok_or_else(|| RouteError::NoStream(name.clone()))?;
        let map = stream.shard_map().expect("the catalog's open ranges tile the hash space");
        let limits = stream.limits.resolve();
        let routes = Arc::new(StreamRoutes {
            stream,
            to_come,
            map,
            limits,
            scaling,
            autoscale,
            is_compressed,
            distributes_evenly,
        });
        let mut cache = self.cache.lock().expect("no panic while locked");
        if cache.revision < revision {
            *cache = RouteCache { revision, streams: BTreeMap::new() };
        }
        if cache.revision == revision {
            cache.streams.insert(name.clone(), routes.clone());
        }
        Ok(routes)
    }

    /// A stream that serves reads and writes.
    pub async fn serving_stream(&self, name: &StreamName) -> Result<Arc<StreamRoutes>, RouteError> {
        self.certainly(|| self.serving(name)).await
    }

    /// The stream that has the shard: open, closed or forgotten.
    pub async fn stream_with(&self, shard: ShardId) -> Result<Arc<StreamRoutes>, RouteError> {
        let look = || match self.stream_of(shard)? {
            routes if routes.has_had(shard) => Ok(routes),
            _ => Err(RouteError::NoShard(shard)),
        };
        self.certainly(look).await
    }

    /// A shard of a stream that serves reads and writes: open, closed or forgotten.
    pub async fn shard_at(&self, name: &StreamName, index: u32) -> Result<(Arc<StreamRoutes>, ShardId), RouteError> {
        let kept = planted(Bug::NamesakeKept).then(|| self.stream(name).ok()).flatten();
        // Look the stream up again each time: a new stream may have the name by then, and the request concerns that
        // one.
        let look = || {
            let routes = self.serving(name)?;
            let shard = kept.as_ref().unwrap_or(&routes).stream.shard_id(index);
            if routes.has_had(shard) { Ok((routes, shard)) } else { Err(RouteError::NoShard(shard)) }
        };
        self.certainly(look).await
    }

    fn serving(&self, name: &StreamName) -> Result<Arc<StreamRoutes>, RouteError> {
        match self.stream(name)? {
            routes if routes.is_serving() => Ok(routes),
            routes => Err(RouteError::NotServing(name.clone(), routes.stream.status)),
        }
    }

    /// Returns what `look` finds in this node's catalog. If `look` is refused, waits briefly: an entry that another
    /// node has already acknowledged may still be on its way here. Returns the refusal only once this catalog is known
    /// to have everything that was acknowledged before the call: clients treat "there is no such stream" and "no such
    /// shard" as final.
    async fn certainly<T>(&self, look: impl Fn() -> Result<T, RouteError>) -> Result<T, RouteError> {
        match look() {
            Ok(found) => Ok(found),
            // Boxed, like the other rare steps of a put: every call would copy their futures several times.
            Err(_) => Box::pin(self.look_until_certain(look)).await,
        }
    }

    async fn look_until_certain<T>(&self, look: impl Fn() -> Result<T, RouteError>) -> Result<T, RouteError> {
        let until = Instant::now() + CATALOG_WAIT;
        let mut certain = false;
        loop {
            // Subscribe before looking, so that no change is missed in between.
            let catalog = self.catalog()?;
            let mut changed = catalog.applied();
            let refused = match look() {
                Ok(found) => return Ok(found),
                Err(refused) => refused,
            };
            sometimes!(!catalog.is_leader(), Mark::CatalogAwaited);
            if certain {
                return Err(refused);
            }
            if catalog.is_leader() {
                self.confirm_catalog().await?;
                certain = true;
            } else if time::timeout_at(until, changed.changed()).await.is_err() {
                certain = planted(Bug::UnheardIsAbsent) || catalog.is_current().await;
                if !certain {
                    // This node's catalog is behind, and the node can't tell by how much.
                    reachable!(Mark::CatalogBehind);
                    return Err(RouteError::NoLeader(GroupId::CATALOG));
                }
            }
        }
    }

    /// Whether this node knows of a split or merge that `old` does not.
    pub fn has_newer(&self, old: &StreamRoutes) -> bool {
        self.stream(&old.stream.name).is_ok_and(|it| it.stream.id == old.stream.id && it.map != old.map)
    }

    /// Waits for a split or merge that `old` does not contain, and returns the stream's new routes. `None` if this node
    /// knows of none by `until`, or if the stream is gone.
    pub async fn newer_routes(&self, old: &StreamRoutes, until: Instant) -> Option<Arc<StreamRoutes>> {
        let look = || self.stream(&old.stream.name).ok().filter(|it| it.stream.id == old.stream.id && it.is_serving());
        self.routes_once(until, look, |routes| routes.map != old.map).await
    }

    /// Waits until this node knows all of `children`, the shards that replace a closed one, and returns the stream's
    /// routes. `None` if they are not known by `until`, or if the stream is gone.
    pub async fn routes_with(&self, shard: ShardId, children: &[u32], until: Instant) -> Option<Arc<StreamRoutes>> {
        let knows = |routes: &StreamRoutes| children.iter().all(|index| routes.stream.shards.contains_key(index));
        self.routes_once(until, || self.stream_of(shard).ok(), knows).await
    }

    /// Repeats `look` after each change of the catalog until the result is `enough`. `None` if that takes longer than
    /// `until`, or as soon as `look` finds nothing.
    async fn routes_once(
        &self,
        until: Instant,
        look: impl Fn() -> Option<Arc<StreamRoutes>>,
        enough: impl Fn(&StreamRoutes) -> bool,
    ) -> Option<Arc<StreamRoutes>> {
        loop {
            // Subscribe before looking, so that no change is missed in between.
            let mut changed = self.catalog().ok()?.applied();
            let routes = look()?;
            if enough(&routes) {
                return Some(routes);
            }
            time::timeout_at(until, changed.changed()).await.ok()?.ok()?;
        }
    }

    /// The catalog, with everything that was acknowledged before the call; tries until `until`.
    pub async fn current_catalog(&self, until: Instant) -> Result<CatalogHandle, RouteError> {
        loop {
            let catalog = self.catalog()?;
            if (planted(Bug::AbsentOnBelief) && catalog.is_leader()) || catalog.is_current().await {
                return Ok(catalog);
            }
            if Instant::now() >= until {
                return Err(RouteError::NoLeader(GroupId::CATALOG));
            }
            time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Confirms that this node leads the catalog and has applied everything that was acknowledged.
    async fn confirm_catalog(&self) -> Result<(), RouteError> {
        if planted(Bug::AbsentOnBelief) {
            return Ok(());
        }
        let group = GroupId::CATALOG;
        match time::timeout(CONFIRM, self.catalog()?.ensure_linearizable()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(ProposeError::NotLeader { leader })) => {
                Err(RouteError::NotHere { group, leader: leader.and_then(|node| self.client_address(node)) })
            }
            Ok(Err(_)) | Err(_) => Err(RouteError::NoLeader(group)),
        }
    }

    /// The shard's stream, as this node's catalog has it now.
    pub fn stream_of(&self, shard: ShardId) -> Result<Arc<StreamRoutes>, RouteError> {
        let name = self.catalog()?.state(|c| c.stream_by_id(shard.stream).map(|it| it.name.clone()));
        self.stream(&name.ok_or(RouteError::NoShard(shard))?)
    }

    /// The leader of `group`, as far as this node knows.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        let (_, groups) = self.joined().ok()?;
        match group {
            GroupId::CATALOG => groups.catalog().and_then(|it| it.leader()),
            _ => groups.get(group).and_then(|it| it.leader()),
        }
        .or_else(|| self.hints.get(group))
    }

    /// The address at which the group's leader serves clients, if known.
    pub fn leader_address(&self, group: GroupId) -> Option<String> {
        self.client_address(self.leader(group)?)
    }

    /// The node that must serve a request for a group now.
    ///
    /// `forwarded`: another node sent the request here, so this node must not forward it again.
    pub fn target_now(&self, group: GroupId, forwarded: bool) -> Result<Target, RouteError> {
        let (_, groups) = self.joined()?;
        let (leads, has_replica) = match group {
            GroupId::CATALOG => (groups.catalog().is_some_and(|it| it.is_leader()), groups.catalog().is_some()),
            _ => groups.get(group).map_or((false, false), |it| (it.is_leader(), true)),
        };
        if self.is_cut_off(group, groups) {
            reachable!(Mark::RefusedWithoutQuorum);
            return Err(RouteError::NoQuorum(group));
        }
        if leads {
            return Ok(Target::Here);
        }
        // A replica that has just lost the leadership may still name itself.
        let leader = self.leader(group).filter(|leader| Some(*leader) != self.me().ok());
        if forwarded {
            let leader = leader.and_then(|node| self.client_address(node));
            return Err(RouteError::NotHere { group, leader });
        }
        // A call into a dead link ends with an unknown outcome. It is better to wait for the leadership to move.
        // A node without a replica would never hear of that move, so it also avoids a link that only drops large packets.
        let is_reachable = |node: &NodeId| if has_replica { !self.is_down(*node) } else { !self.drops_records(*node) };
        if let Some(there) = leader.filter(is_reachable).and_then(|node| self.there(node)) {
            return Ok(there);
        }
        if !has_replica {
            // This node has no better information: ask the replicas in turn, one per call.
            let mut replicas = self.placement(group);
            replicas.retain(|node| !self.drops_records(*node));
            if let Some(there) = self.hints.guess(group, &replicas).and_then(|node| self.there(node)) {
                reachable!(Mark::LeaderGuessed);
                return Ok(there);
            }
        }
        Err(RouteError::NoLeader(group))
    }

    /// The node in this zone that has a replica of a data group, if `leader` is in another zone.
    pub fn replica_in_zone(&self, group: GroupId, leader: NodeId) -> Option<NodeId> {
        let me = self.me().ok()?;
        let placed = self.catalog().ok()?.state(|c| {
            let zone_of = |node: &NodeId| c.nodes().get(node).map(|node| &node.zone);
            let is_near = |node: &NodeId| zone_of(node) == zone_of(&me);
            if is_near(&leader) { None } else { c.groups().get(&group)?.iter().copied().find(is_near) }
        })?;
        // While a replica moves within the zone, only the one that votes is sure to have the records.
        if self.group(group).is_ok_and(|group| group.replica().voters().contains(&me)) {
            return Some(me);
        }
        (placed != me && !self.is_down(placed)).then_some(placed)
    }

    /// The nodes on which the catalog places a data group's replicas.
    fn placement(&self, group: GroupId) -> Vec<NodeId> {
        self.catalog().ok().and_then(|catalog| catalog.state(|c| c.groups().get(&group).cloned())).unwrap_or_default()
    }

    /// The round trip to the most distant peer.
    pub fn longest_round_trip(&self) -> Duration {
        self.membership.health().map_or(Duration::ZERO, |health| health.longest_round_trip())
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.membership.health().is_some_and(|health| health.is_down(node))
    }

    fn drops_records(&self, node: NodeId) -> bool {
        self.membership.health().is_some_and(|health| health.drops_records(node))
    }

    /// Whether the group has voters on other nodes, and this node reaches none of them.
    pub fn is_cut_off(&self, group: GroupId, groups: &Groups) -> bool {
        let Some(health) = self.membership.health().filter(|health| health.has_link_down()) else { return false };
        let mut others = groups.replica(group).map_or_else(|| self.placement(group), |replica| replica.voters());
        others.retain(|node| Some(*node) != self.me().ok());
        !others.is_empty() && others.iter().all(|node| health.is_down(*node))
    }

    fn there(&self, node: NodeId) -> Option<Target> {
        Some(Target::There { node, address: self.peer_address(node)? })
    }

    /// Like [`Router::target_now`], but if no leader is known, waits for an election until `until`.
    pub async fn target(&self, group: GroupId, forwarded: bool, until: Instant) -> Result<Target, RouteError> {
        loop {
            match self.target_now(group, forwarded) {
                Err(RouteError::NoLeader(_)) if !forwarded && Instant::now() < until => {
                    reachable!(Mark::ElectionAwaited);
                    time::sleep(LOOK_AGAIN).await;
                }
                found => return found,
            }
        }
    }

    /// Returns once `node`, which led the group and got a call, has been silent for a second and another node leads, as
    /// far as this node knows. The process there may be stopped while its connections stay open.
    pub async fn replaced(&self, group: GroupId, node: NodeId) {
        time::sleep(SILENCE).await;
        while !self.is_replaced(group, node) {
            time::sleep(LOOK_FOR_ANOTHER).await;
        }
    }

    /// Returns once `node`, which serves a subscription for the group, can't be relied on to end it.
    pub async fn lost(&self, group: GroupId, node: NodeId) {
        let is_faulty = || self.membership.health().is_some_and(|health| health.state(node).is_faulty());
        while !(is_faulty() && self.is_replaced(group, node)) {
            time::sleep(LOOK_FOR_LOSS).await;
        }
    }

    /// A node hears of a new leader only through its own replica, and only if that reaches the others. If it can't, a
    /// broken link is all that it will learn.
    fn is_replaced(&self, group: GroupId, node: NodeId) -> bool {
        let would_hear =
            || self.groups().is_ok_and(|all| all.replica(group).is_some() && !self.is_cut_off(group, &all));
        self.leader(group).is_some_and(|leader| leader != node) || self.drops_records(node) && !would_hear()
    }

    /// Pauses briefly before a request is routed again because its target did not lead. `leader`: the leader that the
    /// target named.
    pub async fn look_again(&self, group: GroupId, leader: Option<NodeId>) {
        self.hints.learn(group, leader);
        time::sleep(LOOK_AGAIN).await;
    }

    /// Notes the leaders that probes have found for groups without a replica here.
    pub fn learn_leaders(&self) {
        let Ok((directory, groups)) = self.joined() else { return };
        for (node, group, term) in directory.health().take_leaderships() {
            if groups.replica(group).is_some() {
                self.forget_leader(group)
            } else {
                self.hints.claim(group, node, term)
            }
        }
    }

    /// Forgets which node is believed to lead the group, because it does not.
    pub fn forget_leader(&self, group: GroupId) {
        self.hints.learn(group, None);
    }

    /// The node that serves clients at `address`, if it is registered.
    pub fn node_at(&self, address: &str) -> Option<NodeId> {
        let catalog = self.catalog().ok()?;
        catalog.state(|c| c.nodes().iter().find(|(_, it)| it.addresses.client == address).map(|(id, _)| *id))
    }
}
