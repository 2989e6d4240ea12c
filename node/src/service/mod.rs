//! The functions of the node, below both APIs: domain types in, domain types out.
//!
//! The service consists of parts. Each part owns its state in private fields, and reaches only the parts that its constructor is
//! given. [`Service::new`] builds them in order, so they can't form a cycle.
//!
//! Invariant: if only a group's leader can serve a call, the leader serves it (`cluster/leader.rs`). What the catalog knows is read
//! from this node's own copy; `streams/` says when that copy must be current.
//!
//! Deliberately absent: any API's messages, and the rules of access (`crate::access`).

mod access;
mod admin;
mod audit;
mod checks;
mod cluster;
mod controllers;
mod devices;
mod documents;
mod group_loads;
mod group_readers;
mod groups;
mod harms;
mod homes;
mod managed_groups;
mod mirrors;
mod page;
mod peers;
mod read;
mod resources;
mod shares;
mod stats;
mod status;
mod streams;
mod tables;
mod write;

use std::sync::Arc;

use crate::access::Secrets;
use crate::audit::AuditLog;
use crate::clock::NodeClock;
use crate::config::{IndexKind, NodeConfig};
use crate::control::Membership;
use crate::index::RecordIndex;
use crate::maintenance::space::{Ballast, DiskSpace};
use crate::memory::Memory;
use crate::metrics::NodeMetrics;
use crate::peer::Dialer;
use crate::sealing::Sealing;
use crate::throttle::ThrottleTable;
use crate::tier::leader::Tiering;
use crate::tls::CertificatesInUse;
use access::AccessControl;
use admin::Admin;
use audit::AuditTrail;
use checks::Checks;
use cluster::Cluster;
use controllers::audit_log::AuditWriter;
use controllers::autoscale::StreamScaler;
use controllers::balancer::Balancer;
use controllers::healing::Healer;
use controllers::key_rotation::KeyRotation;
use controllers::migrations::Migrator;
use controllers::prober::Prober;
use controllers::retention::Retention;
use controllers::shard_moves::ShardMover;
use controllers::storage_quotas::StorageMeter;
use controllers::tiering::TieredStorage;
use devices::Devices;
use documents::Documents;
use group_loads::GroupLoads;
use group_readers::GroupReaders;
use groups::ConsumerGroups;
use homes::Homes;
use mirrors::Mirrors;
use read::Reads;
use resources::Resources;
use shares::Shares;
use stats::{Positions, ShardStats};
use status::Status;
use streams::Streams;
use tables::Tables;
use write::Writes;

pub use access::{AuthorizationError, Intent, PartitionKeys, Permission, TableTarget, Target};
pub use admin::{Moving, NodeStanding, NodeSummary};
pub use controllers::balancer::Round;
pub use resources::{Assignment, NewResource, ResourceSecrets, ResourceUpdate, ResourceView};
pub use stats::SHARDS_MAX;
pub use streams::{AccountShare, AccountUse, Changed, Scale, ShardFrom, ShardPage, StreamFrom};

/// The parts of one node, for the APIs and the background jobs. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<Parts>);

/// No part has a reference to this.
pub struct Parts {
    pub cluster: Arc<Cluster>,
    pub memory: Memory,
    pub status: Arc<Status>,
    pub access: Arc<AccessControl>,
    pub audit: Arc<AuditTrail>,
    pub writes: Arc<Writes>,
    pub reads: Arc<Reads>,
    pub streams: Arc<Streams>,
    pub stats: Arc<ShardStats>,
    pub consumer_groups: Arc<ConsumerGroups>,
    pub tables: Arc<Tables>,
    pub devices: Devices,
    pub documents: Documents,
    pub resources: Resources,
    pub mirrors: Mirrors,
    pub admin: Admin,
    pub certificates: CertificatesInUse,

    pub audit_writer: AuditWriter,
    pub balancer: Balancer,
    pub healer: Arc<Healer>,
    pub key_rotation: KeyRotation,
    pub migrator: Migrator,
    pub prober: Prober,
    pub retention: Arc<Retention>,
    pub scaler: StreamScaler,
    pub shard_mover: ShardMover,
    pub storage_meter: StorageMeter,
    pub tiering: Arc<TieredStorage>,

    homes: Arc<Homes>,
    loads: Arc<GroupLoads>,
    readers: Arc<GroupReaders>,
}

impl std::ops::Deref for Service {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl Service {
    /// Creates the parts. The node may join its cluster (`membership`) later. `dialer` connects to other nodes.
    #[rustfmt::skip] // one line per part
    pub fn new(
        config: &NodeConfig,
        membership: Arc<Membership>,
        (index, bucket): (Arc<dyn RecordIndex>, Option<Arc<Tiering>>),
        clock: NodeClock,
        metrics: Arc<NodeMetrics>,
        dialer: Dialer,
        secrets: Secrets,
    ) -> Service {
        let memory = Memory::new(config);
        let space = Arc::new(disk_space(config));
        let throttle = Arc::new(ThrottleTable::new(config.throttle, metrics.clone()));
        let positions = Arc::new(Positions::default());
        let audit_log = config.audit.then(|| AuditLog::new(config.node_id, secrets.cluster_keys.clone()));
        let sealing = Sealing::new(secrets.cluster_keys);
        let certificates = secrets.certificates;
        let checks = Arc::new(Checks::new(bucket.is_some()));
        let shown = checks.clone();
        metrics.follow_checks(move || shown.results());

        let shares = Shares::new(config, secrets.keys.clone());
        let cluster = Arc::new(Cluster::new(config, membership.clone(), dialer.clone(), clock, metrics, shares));
        let audit = Arc::new(AuditTrail::new(cluster.clone(), audit_log));
        let status = Arc::new(Status::new(config, cluster.clone(), membership, dialer.clone(), sealing.clone(), space.clone(), checks.clone()));
        let loads = Arc::new(GroupLoads::new(cluster.clone(), status.clone(), throttle.clone()));
        let homes = Arc::new(Homes::new(cluster.clone(), loads.clone(), checks.clone()));
        let tables = Arc::new(Tables::new(cluster.clone(), homes.clone(), space.clone()));
        let access = Arc::new(AccessControl::new(config, cluster.clone(), tables.clone(), audit.clone(), secrets.keys));
        let streams = Arc::new(Streams::new(config, cluster.clone(), access.clone(), sealing.clone(), bucket.as_deref()));
        let writes = Arc::new(Writes::new(config, cluster.clone(), throttle.clone(), sealing.clone(), space.clone(), audit.clone(), checks.clone()));
        let readers = Arc::new(GroupReaders::new(cluster.clone(), index.clone(), sealing.clone(), bucket.clone(), memory.clone(), checks.unreadable.clone()));
        let stats = Arc::new(ShardStats::new(cluster.clone(), readers.clone(), index, throttle.clone(), positions.clone()));
        let reads = Arc::new(Reads::new(config, cluster.clone(), readers.clone(), throttle.clone(), positions, access.clone(), audit.clone(), memory.clone(), checks.clone()));
        let consumer_groups = Arc::new(ConsumerGroups::new(config, cluster.clone(), homes.clone(), access.clone(), stats.clone()));
        let devices = Devices::new(cluster.clone(), access.clone(), audit.clone(), sealing.clone());
        let key_rotation = KeyRotation::new(cluster.clone(), status.clone(), sealing.clone());
        let documents = Documents::new(cluster.clone(), access.clone(), memory.clone());
        let resources = Resources::new(cluster.clone(), homes.clone(), access.clone(), audit.clone(), streams.clone(), consumer_groups.clone(), sealing, memory.clone());

        let mirrors = Mirrors::new(cluster.clone(), access.clone(), audit.clone(), streams.clone(), writes.clone(), readers.clone(), consumer_groups.clone(), tables.clone(), memory.clone());
        let audit_writer = AuditWriter::new(cluster.clone(), audit.clone(), writes.clone(), streams.clone());
        let healer = Arc::new(Healer::new(config, cluster.clone(), status.clone()));
        let balancer = Balancer::new(cluster.clone(), loads.clone(), healer.clone());
        let migrator = Migrator::new(cluster.clone(), homes.clone(), tables.clone(), consumer_groups.clone(), space.clone());
        let retention = Arc::new(Retention::new(cluster.clone(), readers.clone()));
        let scaler = StreamScaler::new(cluster.clone(), stats.clone());
        let shard_mover = ShardMover::new(cluster.clone(), loads.clone(), throttle, reads.clone(), stats.clone());
        let tiering = Arc::new(TieredStorage::new(cluster.clone(), retention.clone(), space.clone(), bucket));
        let prober = Prober::new(config, cluster.clone(), status.clone(), checks, readers.clone(), tiering.clone(), space, reads.clone(), consumer_groups.clone());
        let storage_meter = StorageMeter::new(cluster.clone(), stats.clone(), tables.clone());
        let admin = Admin::new(config, cluster.clone(), status.clone(), loads.clone(), tiering.clone(), dialer, memory.clone());

        Service(Arc::new(Parts {
            cluster, memory, status, access, audit, writes, reads, streams, stats, consumer_groups, tables, devices, documents,
            resources, admin, audit_writer, balancer, healer, migrator, prober, retention, scaler, shard_mover, tiering, homes, loads, readers,
            certificates, key_rotation, storage_meter, mirrors,
        }))
    }

    /// Whether the node has begun to stop.
    pub fn is_shutting_down(&self) -> bool {
        *self.status.told_to_stop().borrow() || self.reads.has_ended_subscriptions()
    }
}

fn disk_space(config: &NodeConfig) -> DiskSpace {
    let has_ballast = config.preallocate && config.index == IndexKind::RocksDb;
    let ballast = has_ballast.then(|| Ballast::of(&config.data_dir));
    DiskSpace::new(config.data_dir.clone(), config.disk_reserve_bytes, ballast)
}
