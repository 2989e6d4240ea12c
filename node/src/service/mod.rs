//! The functions of the node, below both APIs: domain types in, domain types out.
//!
//! ```text
//!  grpc/ ───┐
//!  kinesis/ ┴▶ Service ─┬─ put ─▶ routing ─▶ throttle ─▶ replication
//!                       ├─ get ─▶ routing ─▶ throttle ─▶ read
//!                       ├─ streams, reshard, attributes, moves, upgrade, access: a command to the catalog
//!                       ├─ on_terms, producers: records that their producer numbers
//!                       ├─ shard_moves, sealed_extents, following: shards that change their group
//!                       ├─ balancer, healing: what the catalog's leader decides by itself
//!                       ├─ storage, tiering: records in the object store
//!                       ├─ groups: who reads which shard, for consumer groups
//!                       ├─ documents: schemas, reference tables, dashboards
//!                       ├─ resources: deliveries and triggers, and what workers are to run
//!                       ├─ intent, authorization, revocation: whether the caller may
//!                       ├─ admission: what a new machine needs to become a node
//!                       ├─ tables, device_store: leases of consumer applications, and devices' items
//!                       ├─ homes, migrations: which group holds a consumer group, a table or an item
//!                       ├─ devices: the authors of rules, and the key of the devices' CA
//!                       ├─ cluster, load, readers: reports from the other nodes
//!                       └─ copies: the catalog and the groups' logs, for backups
//! ```
//! Invariant: every function takes a [`Call`](crate::call::Call). If only a group's leader can serve a call, the leader
//! serves it (`leader.rs`). What the catalog knows is read from this node's own copy; `streams.rs` says when that copy
//! must be current.
//!
//! Deliberately absent: any API's messages, and the rules of access (`access/`).

mod access;
mod admission;
mod attributes;
mod audit;
mod authorization;
mod autoscale;
mod balancer;
mod cluster;
mod copies;
mod device_store;
mod devices;
mod documents;
mod fetch;
mod following;
mod get;
mod groups;
mod healing;
mod homes;
mod intent;
mod leader;
mod leaders;
mod load;
mod migrations;
mod moves;
mod on_terms;
mod page;
mod producers;
mod put;
mod readers;
mod readiness;
mod reshard;
mod resources;
mod revocation;
mod sealed_extents;
mod seats;
mod shard_moves;
mod shedding;
mod slices;
mod storage;
mod streams;
mod tables;
mod tiering;
mod upgrade;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::watch;
use braid_probe::{Bug, planted};
use braid_stream::catalog::Stream;
use braid_stream::ids::{GroupId, StreamId};
use tokio::sync::Semaphore;

use crate::access::{Home, Keys, Secrets};
use crate::audit::AuditLog;
use crate::call::{Error, Reason};
use crate::clock::NodeClock;
use crate::config::{IndexKind, NodeConfig, OpenPort};
use crate::control::Membership;
use crate::index::RecordIndex;
use crate::maintenance::space::{Ballast, DiskSpace};
use crate::memory::{Memory, Unread};
use crate::metrics::NodeMetrics;
use crate::peer::Dialer;
use crate::remote::Nodes;
use crate::replication::{CatalogHandle, Groups};
use crate::routing::Router;
use crate::sealing::Sealing;
use crate::throttle::ThrottleTable;
use crate::tier::ObjectError;
use crate::tier::leader::Tiering;

use admission::Gifts;
pub use attributes::{AccountUse, Carried, Changed};
pub use authorization::AuthorizationError;
use autoscale::Scalers;
use balancer::Balancer;
pub use cluster::NodeSummary;
use device_store::PartitionLocks;
use groups::Members;
use healing::Healer;
use homes::RoomSearch;
pub use intent::{Intent, TableTarget, Target};
pub use load::SHARDS_MAX;
pub use moves::{Moving, NodeStanding};
use readers::Readers;
pub use reshard::Scale;
use resources::Coordinator;
pub use resources::{Assignment, NewResource, ResourceSecrets, ResourceUpdate, ResourceView, resource_kind};
use sealed_extents::Arrivals;
use seats::Seats;
use shedding::Shedder;
pub use streams::{Freshness, NewStream, ShardFrom, ShardPage, StreamChange, StreamFrom};

/// The functions of one node. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<Shared>);

/// What all functions share.
pub struct Shared {
    membership: Arc<Membership>,
    router: Router,
    nodes: Nodes,
    dialer: Dialer,
    /// Ports that other machines can use without protection.
    open_ports: Vec<OpenPort>,
    throttle: ThrottleTable,
    shedder: Shedder,
    index: Arc<dyn RecordIndex>,
    /// `None`: it has no object store.
    tiering: Option<Arc<Tiering>>,
    /// Why it could not write the object store's marker.
    marker_error: Mutex<Option<ObjectError>>,
    clock: NodeClock,
    space: DiskSpace,
    memory: Memory,
    metrics: Arc<NodeMetrics>,
    subscriptions: Arc<Semaphore>,
    seats: Seats,
    readers: Readers,
    /// For each group that this node has led.
    members: Mutex<BTreeMap<GroupId, Arc<Members>>>,
    room_search: RoomSearch,
    partition_locks: PartitionLocks,
    scalers: Scalers,
    balancer: Balancer,
    healer: Healer,
    arrivals: Arrivals,
    coordinator: Coordinator,
    home: Home,
    /// `None`: it can't take new nodes in.
    gifts: Option<Gifts>,
    /// `None`: everybody may call.
    keys: Option<Keys>,
    /// Whether clients reach this node over TLS.
    serves_tls: bool,
    sealing: Sealing,
    /// `None`: nobody writes down who did what.
    audit: Option<AuditLog>,
    /// Turns true when the node stops. Without it, subscriptions would outlast any grace period.
    stopping: watch::Sender<bool>,
    /// Turns true when an operator stops the node.
    told_to_stop: watch::Sender<bool>,
    /// An operator stops the node, or asks whether that is possible.
    leaving: AtomicBool,
    /// All settings with their values, by name.
    settings: BTreeMap<String, String>,
    started: Instant,
    zone: String,
    client_advertise: String,
    default_retention_ms: u64,
    /// How long a consumer group stays without members; 0: for ever.
    group_expiry_hours: u64,
    shard_count_limit: bool,
    election_timeout_ms: u64,
    deadline: Duration,
}

impl std::ops::Deref for Service {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Service {
    /// Creates the functions. The node may join its cluster (`membership`) later. `dialer` connects to other nodes.
    pub fn new(
        config: &NodeConfig,
        membership: Arc<Membership>,
        (index, tiering): (Arc<dyn RecordIndex>, Option<Arc<Tiering>>),
        clock: NodeClock,
        metrics: Arc<NodeMetrics>,
        dialer: Dialer,
        secrets: Secrets,
    ) -> Service {
        let router = Router::new(membership.clone());
        Service(Arc::new(Shared {
            nodes: Nodes::new(dialer.clone(), router.clone()),
            router,
            open_ports: config.open_ports(),
            dialer,
            membership,
            throttle: ThrottleTable::new(config.throttle, metrics.clone()),
            shedder: Shedder::default(),
            index,
            tiering,
            marker_error: Mutex::default(),
            clock,
            space: {
                let has_ballast = config.preallocate && config.index == IndexKind::RocksDb;
                let ballast = has_ballast.then(|| Ballast::of(&config.data_dir));
                DiskSpace::new(config.data_dir.clone(), config.disk_reserve_bytes, ballast)
            },
            memory: Memory::new(config),
            metrics,
            subscriptions: Arc::new(Semaphore::new(config.max_subscriptions)),
            seats: Seats::default(),
            readers: Readers::default(),
            members: Mutex::default(),
            room_search: RoomSearch::default(),
            partition_locks: PartitionLocks::default(),
            scalers: Scalers::default(),
            balancer: Balancer::default(),
            healer: Healer::default(),
            arrivals: Arrivals::default(),
            coordinator: Coordinator::default(),
            home: Home::of(config),
            gifts: Gifts::of(config),
            audit: config.audit.then(|| AuditLog::new(config.node_id, secrets.cluster_keys.clone())),
            keys: secrets.keys,
            serves_tls: config.tls.is_some(),
            sealing: Sealing::new(secrets.cluster_keys),
            stopping: watch::channel(false).0,
            told_to_stop: watch::channel(false).0,
            leaving: AtomicBool::new(false),
            settings: config.values(),
            started: Instant::now(),
            zone: config.zone.as_str().to_string(),
            client_advertise: config.client_advertise.clone(),
            default_retention_ms: config.default_retention_hours * 3_600_000,
            group_expiry_hours: config.group_expiry_hours,
            shard_count_limit: config.shard_count_limit,
            election_timeout_ms: config.election_timeout_max_ms,
            deadline: Duration::from_millis(config.request_deadline_ms),
        }))
    }

    /// The longest that a call may take.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Waits until this node's replica of the catalog is open: before that, the node knows no streams.
    pub async fn opened(&self) {
        self.router.opened().await;
    }

    /// Waits until that replica is closed, because it ended.
    pub async fn closed(&self) {
        self.router.closed().await;
    }

    /// Whether the node has begun to stop.
    pub fn is_shutting_down(&self) -> bool {
        *self.told_to_stop.borrow() || *self.stopping.borrow()
    }

    /// What the node holds for others.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Counts `bytes` of an answer until the caller has read them.
    fn hold(&self, unread: &Unread, bytes: u64) -> Result<(), Error> {
        unread.hold(self.memory.answers.hold(bytes).ok_or_else(Error::unread)?);
        Ok(())
    }

    /// The metrics that count calls.
    pub fn metrics(&self) -> Arc<NodeMetrics> {
        self.metrics.clone()
    }

    /// All settings with their values, by name.
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// Ends all subscriptions, because the node stops: subscribers continue at another node.
    pub fn end_subscriptions(&self) {
        self.stopping.send_replace(true);
    }

    /// Measures the disk's free space.
    pub async fn measure_space(&self) {
        self.space.measure().await;
        self.membership.groups().disk_full().store(self.space.full().is_some(), Relaxed);
        let Some(space) = self.space.now() else { return };
        self.metrics.disk_free.set(space.free as f64);
        self.metrics.disk_size.set(space.total as f64);
    }

    /// Measures the node's own files, if space is short.
    pub async fn measure_data_dir(&self) {
        self.space.measure_data_dir().await;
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

    /// Notices which groups this node has started to lead: their shards' token buckets fill from then on.
    pub async fn notice_leaderships(&self, groups: &Groups) {
        self.throttle.notice(groups);
    }

    /// Drops the counters of deleted streams and forgotten shards.
    pub async fn clear_counts(&self, catalog: &CatalogHandle) {
        // Copied first, so that only one lock is held at a time.
        let indexes = |it: &Stream| it.shards.keys().copied().collect();
        let streams: BTreeMap<StreamId, (u32, BTreeSet<u32>)> =
            catalog.state(|c| c.streams().map(|it| (it.id, (it.next_shard, indexes(it)))).collect());
        self.sealing.retain(|stream| streams.contains_key(&stream));
        self.throttle.retain(|shard| {
            // An index that this node does not know yet belongs to a new child shard: keep its counters.
            let known = streams.get(&shard.stream);
            known.is_some_and(|(next, indexes)| shard.index >= *next || indexes.contains(&shard.index))
        });
    }
}
