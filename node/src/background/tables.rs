//! The tables of a node's background jobs: each job's name, where it runs, when, and what it does.
//!
//! Each table has a task of its own. A job that computes for long, or reads the record index from a hung disk, delays only the
//! jobs of its table.

use std::sync::Arc;
use std::time::Duration;

use braid_stream::ids::{GroupId, NodeId, StreamId};
use futures_util::future::join;

use crate::clock::{self, NodeClock};
use crate::config::NodeConfig;
use crate::control::{self, Controller, Past};
use crate::jobs::Job;
use crate::jobs::Scope::{CatalogLeader, EveryNode, EveryReplica, GroupLeader};
use crate::jobs::When::{self, Every};
use crate::maintenance::balance::{self, GiveWay};
use crate::maintenance::relocate::{self, Relocate};
use crate::maintenance::scrub::{self, Scrub};
use crate::maintenance::{bucket, slow_disk, trim};
use crate::peer::{Health, Links, probe_peers};
use crate::replication::{CatalogHandle, Groups};
use crate::service::{Round, Service};
use crate::tier::claim;
use crate::tier::leader::{ROUND, TierLeader};

/// Jobs that follow from the catalog run when it changes, and at least this often.
const CHANGED: When = When::Changed(Duration::from_millis(500));

/// An event is in the audit log after about this time.
const AUDIT: Duration = Duration::from_millis(200);

/// The tables that run beside [`replicas`].
pub const TASKS: &[fn(&Context) -> Vec<Job<'_>>] = &[
    faults,
    checks,
    leaderships,
    balancer,
    healing,
    key_rotation,
    shard_moves,
    migrations,
    scaling,
    retention,
    tiering,
    consumers,
    audit,
    node,
];

/// What the jobs work with, for as long as the catalog's replica is open.
pub struct Context {
    pub config: NodeConfig,
    pub service: Service,
    pub catalog: CatalogHandle,
    pub groups: Arc<Groups>,
    pub links: Arc<Links>,
    pub clock: NodeClock,
    pub past: Arc<Past>,
    pub scrub: Scrub,
    pub relocate: Relocate,
    pub give_way: GiveWay,
}

impl Context {
    /// A record outlives its retention by this much at most. Disk space is freed by whole segments anyway.
    fn trims(&self) -> Duration {
        Duration::from_millis(self.config.trim_every_ms)
    }

    fn balancer_rounds(&self) -> When {
        Every(Duration::from_millis(self.config.balance_every_ms))
    }

    pub fn me(&self) -> NodeId {
        self.links.directory().me().node
    }

    fn health(&self) -> &Health {
        self.links.directory().health()
    }
}

fn seconds(count: u64) -> When {
    Every(Duration::from_secs(count))
}

/// Carries out the catalog, and maintains the files of the replicas. These jobs open, read, rewrite and close the same
/// replicas, so they share one task.
#[rustfmt::skip] // one line per job
pub fn replicas<'a>(context: &'a Context, control: &'a Controller, leader: &'a control::CatalogLeader) -> Vec<Job<'a>> {
    let Context { config, service, catalog, groups, scrub, .. } = context;
    let trims = context.trims();
    let purges = if config.object_store.is_some() { ROUND } else { trims };
    let grace = Duration::from_millis(config.forget_grace_ms);
    let measure_rooms = move |group| move |nodes| service.status.measure_rooms(GroupId(group), nodes);
    vec![
        Job::new("know the other nodes", EveryNode, CHANGED, |_| control.learn_nodes(catalog)),
        Job::new("tell this node's new addresses", EveryNode, seconds(2), |_| control.tell_addresses(catalog)),
        Job::new("open and forget replicas", EveryNode, CHANGED, |group| control.settle(catalog, GroupId(group)))
            .for_each(|| control.unsettled(catalog)),
        Job::new("make the cluster", CatalogLeader, CHANGED, |_| control.make_cluster(catalog)),
        Job::new("carry streams on", CatalogLeader, CHANGED, |stream| leader.carry_stream_on(StreamId(stream)))
            .for_each(|| leader.streams_under_way()),
        Job::new("forget closed shards", CatalogLeader, Every(trims), move |_| leader.forget_shards(grace)),
        Job::new("bring replicas to their nodes", GroupLeader, CHANGED, move |group| control.change_replicas(catalog, GroupId(group), measure_rooms(group))),
        Job::new("tell groups the feature level", GroupLeader, CHANGED, |group| control.tell_level(catalog, GroupId(group))),
        Job::new("free unreadable records", EveryReplica, Every(trims), |group| trim::reclaim(groups, GroupId(group))),
        Job::new("purge the log", EveryReplica, Every(purges), |group| trim::purge(groups, GroupId(group))),
        Job::new("read stored records", EveryNode, Every(scrub.pause()), |_| scrub.run(groups)),
        Job::new("compare replicas", EveryNode, Every(scrub.pause() * 5), |_| scrub.compare.run(groups)),
        Job::new("repair damaged segments", EveryReplica, seconds(1), |group| scrub::repair(groups, GroupId(group))),
    ]
}

/// Notices faulty links and a slow disk, and reacts to them.
#[rustfmt::skip] // one line per job
fn faults(context: &Context) -> Vec<Job<'_>> {
    let Context { groups, relocate, .. } = context;
    let health = context.health();
    let often = Every(relocate::EVERY);
    vec![
        Job::new("probe the peers", EveryNode, When::Once, |_| probe_neighbors(context)),
        Job::new("move leaderships off faulty links", EveryReplica, often, |group| relocate.run(groups, health, GroupId(group))),
        Job::new("move leaderships off a slow disk", GroupLeader, often, |group| slow_disk::give_way(groups, health, GroupId(group))),
    ]
}

/// Tries what users do, for the node's health checks.
#[rustfmt::skip] // one line per job
fn checks(context: &Context) -> Vec<Job<'_>> {
    let Context { service, catalog, groups, .. } = context;
    let prober = &service.prober;
    let health = context.health();
    let give_way = move |group| async move {
        if prober.has_lost_bucket() {
            bucket::give_way(groups, health, GroupId(group)).await;
        }
    };
    vec![
        Job::new("check commits, progress and limits", EveryNode, seconds(5), |_| prober.examine(catalog, groups)),
        Job::new("check that records can be read", EveryReplica, seconds(10), |group| prober.read_records(GroupId(group))),
        Job::new("check the object store", EveryNode, When::Once, |_| prober.watch_bucket(catalog, groups)),
        Job::new("move leaderships to the object store's users", GroupLeader, seconds(2), give_way),
        Job::new("move the catalog to the object store's users", CatalogLeader, seconds(2), move |_| give_way(GroupId::CATALOG.0)),
    ]
}

/// Spreads the leaderships over the nodes, and follows where they are.
#[rustfmt::skip] // one line per job
fn leaderships(context: &Context) -> Vec<Job<'_>> {
    let Context { service, catalog, groups, give_way, .. } = context;
    let health = context.health();
    let me = context.me();
    vec![
        Job::new("learn the leaders of other groups", EveryNode, CHANGED, |_| service.cluster.learn_leaders()),
        Job::new("bring leaderships to their nodes", EveryNode, seconds(5), move |_| balance::move_one(catalog, groups, health, me)),
        Job::new("hand over what others can lead better", GroupLeader, seconds(2), |group| give_way.run(groups, GroupId(group))),
        Job::new("notice leaderships", EveryNode, Every(Duration::from_millis(100)), |_| service.writes.notice_leaderships(groups)),
    ]
}

/// Adds and removes groups, and decides which shards and slots move.
#[rustfmt::skip] // one line per job
fn balancer(context: &Context) -> Vec<Job<'_>> {
    let balancer = &context.service.balancer;
    vec![
        Job::new("spread shards over the nodes", CatalogLeader, seconds(1), |_| balancer.run(Round::Rebalance)),
        Job::new("balance by load", CatalogLeader, context.balancer_rounds(), |_| balancer.run(Round::Load)),
    ]
}

fn healing(context: &Context) -> Vec<Job<'_>> {
    let healer = &context.service.healer;
    vec![Job::new("evacuate dead nodes", CatalogLeader, context.balancer_rounds(), |_| healer.run())]
}

fn key_rotation(context: &Context) -> Vec<Job<'_>> {
    let rotation = &context.service.key_rotation;
    vec![Job::new("move to the newest cluster key", CatalogLeader, seconds(2), |_| rotation.run())]
}

fn shard_moves(context: &Context) -> Vec<Job<'_>> {
    let streams = || context.catalog.state(|catalog| catalog.shard_moves().keys().map(|stream| stream.0).collect());
    let complete = |stream| context.service.shard_mover.complete_moves(StreamId(stream));
    vec![Job::new("move shards", CatalogLeader, CHANGED, complete).for_each(streams)]
}

fn migrations(context: &Context) -> Vec<Job<'_>> {
    let sources = || context.catalog.state(|catalog| catalog.due_migrations().map(|(_, due)| due.hop.from.0).collect());
    let complete = |source| context.service.migrator.complete_migrations(GroupId(source));
    vec![Job::new("migrate keyed state", CatalogLeader, CHANGED, complete).for_each(sources)]
}

fn scaling(context: &Context) -> Vec<Job<'_>> {
    let scaler = &context.service.scaler;
    let scale = |stream| scaler.scale_by_load(StreamId(stream));
    vec![Job::new("scale streams by load", CatalogLeader, seconds(10), scale).for_each(|| scaler.scaled_by_load())]
}

/// Expires records and items.
#[rustfmt::skip] // one line per job
fn retention(context: &Context) -> Vec<Job<'_>> {
    let Context { config, service, catalog, .. } = context;
    let trims = context.trims();
    let ceiling_ms = config.retention_ceiling_hours * 3_600_000;
    vec![
        Job::new("trim old records", GroupLeader, Every(trims), |group| service.retention.trim(GroupId(group))),
        Job::new("trim sealed extents", GroupLeader, Every(trims), |group| service.retention.trim_departed(catalog, GroupId(group))),
        Job::new("raise the retention ceiling", EveryNode, When::Changed(trims / 12), move |_| service.retention.raise_retention_ceiling(catalog, ceiling_ms)),
        Job::new("mark accounts that are full", CatalogLeader, seconds(5), |_| service.storage_meter.mark_full_accounts()),
        Job::new("delete expired table items", GroupLeader, seconds(5), |group| service.tables.expire_items(GroupId(group))),
        Job::new("expire and compact the device store", GroupLeader, Every(trims), |group| service.tables.tend_device_store(GroupId(group))),
    ]
}

/// Moves records to the object store, and deletes them there.
#[rustfmt::skip] // one line per job
fn tiering(context: &Context) -> Vec<Job<'_>> {
    let Context { config, catalog, groups, .. } = context;
    if config.object_store.is_none() {
        return Vec::new();
    }
    let tiering = &context.service.tiering;
    let trims = context.trims();
    vec![
        Job::new("turn tiering on", CatalogLeader, Every(ROUND), |_| tiering.enable_tiering()),
        Job::new("watch the claim to the objects", EveryNode, Every(ROUND), |_| tiering.watch_claim(catalog)),
        Job::new("renew the claim to the objects", CatalogLeader, Every(claim::period(trims)), |_| tiering.renew_claim(catalog)),
        Job::new("upload records", GroupLeader, Every(ROUND), |group| tiering.upload_objects(GroupId(group))),
        Job::new("evict uploaded records", GroupLeader, Every(ROUND), |group| tiering.evict_objects(GroupId(group))),
        Job::new("ask leaders for disk space", EveryReplica, Every(ROUND), |group| tiering.ask_for_space(GroupId(group))),
        Job::new("delete objects", GroupLeader, Every(trims / 4), |group| tiering.collect_objects(GroupId(group))),
        Job::new("delete removed groups' objects", CatalogLeader, Every(trims * TierLeader::SWEEP_INTERVALS), |_| tiering.sweep_removed_groups(catalog)),
        Job::new("measure tiered storage", EveryNode, Every(trims / 4), |_| tiering.measure_tier(groups)),
    ]
}

/// Tends consumer groups and resources, and measures the lag of all readers.
#[rustfmt::skip] // one line per job
fn consumers(context: &Context) -> Vec<Job<'_>> {
    let Context { service, catalog, links, .. } = context;
    vec![
        Job::new("tell where readers are", EveryReplica, seconds(10), |group| service.stats.tell_readers(catalog, links, GroupId(group))),
        Job::new("tend consumer groups and resources", GroupLeader, seconds(1), |group| tend_consumers(context, GroupId(group))),
        Job::new("tell how far consumer groups are", GroupLeader, seconds(5), |group| service.consumer_groups.tell_consumer_groups(catalog, links, GroupId(group))),
        Job::new("learn arrival times in sealed extents", GroupLeader, seconds(5), |group| service.stats.learn_arrivals(GroupId(group))),
        Job::new("measure how far readers are behind", EveryNode, seconds(5), |_| service.stats.measure_readers()),
    ]
}

/// Writes the audit log.
#[rustfmt::skip] // one line per job
fn audit(context: &Context) -> Vec<Job<'_>> {
    let Context { service, catalog, .. } = context;
    if !service.audit.has_audit_log() {
        return Vec::new();
    }
    vec![
        Job::new("create the audit log", CatalogLeader, seconds(2), |_| service.audit_writer.create_audit(catalog)),
        Job::new("write the audit log", EveryNode, Every(AUDIT), |_| service.audit_writer.write_audit()),
    ]
}

/// Keeps this node's view of its disk, its clock and its users current.
#[rustfmt::skip] // one line per job
fn node(context: &Context) -> Vec<Job<'_>> {
    let Context { config, service, catalog, groups, links, clock, past, .. } = context;
    let lease = Duration::from_millis(config.election_timeout_max_ms);
    let mut jobs = vec![
        Job::new("measure the disk's space", EveryNode, seconds(1), |_| service.status.measure_space()),
        Job::new("measure the data directory", EveryNode, seconds(5), |_| service.status.measure_data_dir()),
        Job::new("count this disk's age", EveryNode, seconds(10), move |_| past.count(groups, lease)),
        Job::new("tell this disk's age", EveryNode, seconds(1), move |_| tell_age(past, links)),
        Job::new("set the clock", EveryNode, seconds(10), move |_| clock::correct(clock, links)),
        Job::new("clear deleted streams' counts", EveryNode, seconds(10), |_| service.writes.clear_counts(catalog)),
    ];
    if service.access.asks_for_keys() {
        jobs.push(Job::new("learn access keys", EveryNode, CHANGED, |_| service.access.learn_keys(catalog)));
    }
    jobs
}

/// Probes the nodes that share a group with this one, for ever.
async fn probe_neighbors(context: &Context) {
    let me = context.me();
    let neighbors = || {
        let placement = context.catalog.state(|catalog| catalog.placement());
        placement.into_values().filter(|replicas| replicas.contains(&me)).flatten().collect()
    };
    probe_peers(&context.links, Duration::from_millis(context.config.heartbeat_ms), neighbors).await;
}

async fn tend_consumers(context: &Context, group: GroupId) {
    let Context { service, catalog, .. } = context;
    join(service.consumer_groups.tend_consumer_groups(catalog, group), service.resources.tend_resources(group)).await;
}

/// Tells the other nodes how old this data directory is. If it is an older copy, [`Past::is_older_copy`] ends the node.
async fn tell_age(past: &Past, links: &Links) {
    let _ = past.compare(links).await;
}
