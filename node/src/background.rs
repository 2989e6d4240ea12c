//! What a node does besides serving requests: it joins its cluster, opens its replicas, and then runs its jobs.
//!
//! [`Background::jobs`] is the table of jobs: what, where, how often. [`Background::watch_for_faults`] has the two that react to faults.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{task, watch};
use braid_log::LogOptions;
use braid_probe::{Bug, planted};
use braid_stream::catalog::Settings;
use braid_stream::ids::{GroupId, NodeId, StreamId};
use futures_util::future::{Either, join, join3, select};
use tokio::sync::oneshot;

use crate::clock::{self, NodeClock};
use crate::config::{DirectIo, NodeConfig};
use crate::control::{CatalogLeader, Controller, Helpless, Membership, NewCluster, Past};
use crate::index::RecordIndex;
use crate::jobs::{self, Job, Scope, When};
use crate::maintenance::balance::{self, GiveWay};
use crate::maintenance::relocate::{self, Relocate};
use crate::maintenance::scrub::{self, Scrub};
use crate::maintenance::{slow_disk, trim};
use crate::peer::{Links, probe_peers};
use crate::replication::{CatalogHandle, CopyLimit, GroupOptions, Groups};
use crate::service::{Round, Service};
use crate::tier::leader::{ROUND, TierLeader};

/// How long a node that hears from no other zone tries to agree on the time before it opens its replicas.
const ALONE: Duration = Duration::from_secs(2);

/// Pause between two looks at the catalog's own replica.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Jobs that follow from the catalog run when it changes, and at least this often.
const CHANGED: When = When::Changed(Duration::from_millis(500));

/// How long a node waits for more Raft groups than the catalog has. The catalog's leader creates them, and its `data_groups`
/// may be lower than this node's.
const NEXT_GROUP_WITHIN: Duration = Duration::from_secs(10);

/// An event is in the audit log after about this time.
const AUDIT: Duration = Duration::from_millis(200);

/// Longer than the pause between two entries of a busy group, whose log so writes nothing but entries.
const MARK_DELAY: Duration = Duration::from_millis(25);

/// Everything that a node does only as part of a cluster.
pub struct Background {
    pub config: NodeConfig,
    /// The cluster, once the node belongs to one.
    pub membership: Arc<Membership>,
    /// What this node's earlier processes promised and stored.
    pub past: Arc<Past>,
    /// Where records lie in the log.
    pub index: Arc<dyn RecordIndex>,
    pub clock: NodeClock,
    pub service: Service,
    pub readiness: watch::Sender<Readiness>,
}

/// Whether every group on this node has a leader.
pub enum Readiness {
    NotYet,
    Ready,
    /// This will never happen: the node takes no part in the cluster.
    Never(GaveUp),
}

/// Why a node has given up on its cluster.
#[derive(Clone, Debug)]
pub struct GaveUp {
    /// For example: its identity was refused.
    pub why: String,
    /// Whether a new process may succeed where this one did not.
    pub restart_helps: bool,
}

impl Background {
    /// Runs until `stopped`.
    pub async fn run(self, stopped: impl Future<Output = ()>) {
        let readiness = self.readiness.clone();
        if let Either::Left((Err(why), _)) = select(pin!(self.work()), pin!(stopped)).await {
            tracing::error!("this node takes no part in the cluster: {why}");
            let gave_up = GaveUp { why: why.to_string(), restart_helps: why.is::<Helpless>() };
            let _ = readiness.send(Readiness::Never(gave_up));
        }
    }

    /// Fails if this node can't take part in the cluster.
    async fn work(self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let comes_back = self.membership.joined().is_some();
        let (directory, groups) = self.membership.join().await?;
        let links = Links::new(directory.clone());
        let options = self.group_options(&links);
        let told = self.membership.clone();
        task::spawn(async move { told.tell_founders().await });
        let lease_over = async {
            if comes_back && !planted(Bug::LeaseForgotten) {
                // A leader that this node answered before a restart may still read by its lease. Until the lease is
                // over, this node neither votes nor stands for election.
                time::sleep(self.past.lease(options.election_timeout.1)).await;
            }
        };
        join3(clock::settle(&self.clock, &links, ALONE), lease_over, self.past.ask_first(&links)).await.2?;
        let control = Controller::new(self.membership.clone(), directory, groups.clone(), options, self.new_cluster());
        let take_part = async {
            loop {
                let catalog = control.open_catalog().await?;
                let (groups, links, clock) = (groups.clone(), links.clone(), self.clock.clone());
                self.take_part(&control, &CatalogLeader { catalog, groups, links, clock }).await;
                control.close_ended(GroupId::CATALOG).await?;
            }
        };
        let older = pin!(self.past.is_older_copy());
        match select(select(pin!(take_part), pin!(control.helpless())), older).await {
            Either::Left((Either::Left((failed, _)), _)) => failed,
            Either::Left((Either::Right((why, _)), _)) => Err(why.into()),
            Either::Right((why, _)) => Err(why.into()),
        }
    }

    /// Does the node's jobs until the catalog's replica ends.
    async fn take_part(&self, control: &Controller, leader: &CatalogLeader) {
        let CatalogLeader { catalog, groups, links, .. } = leader;
        let ended = async {
            while catalog.replica().running().is_ok() {
                time::sleep(LOOK_AGAIN).await;
            }
        };
        // Until the zones agree on a time, this node's clock stamps nothing. Keep trying, however long that takes.
        let settled = clock::settle(&self.clock, links, Duration::MAX);
        let ready = self.watch_ready(catalog, groups, links.directory().me().node);
        let scrub = Scrub::new(Duration::from_secs(self.config.scrub_hours * 3_600));
        let give_way = GiveWay::default();
        let jobs = self.jobs(control, leader, &scrub, &give_way);
        let _watching = self.watch_for_faults(leader);
        let work = join3(jobs::run(jobs, catalog, groups), settled, ready);
        select(pin!(work), pin!(ended)).await;
    }

    /// Probes the peers, and moves leaderships off faulty links and a slow disk, until the result is dropped.
    ///
    /// This has a task of its own. A job that reads the record index from a hung disk blocks the task of all other jobs.
    fn watch_for_faults(&self, leader: &CatalogLeader) -> oneshot::Sender<()> {
        let catalog = leader.catalog.clone();
        let groups = leader.groups.clone();
        let links = leader.links.clone();
        let heartbeat = Duration::from_millis(self.config.heartbeat_ms);
        let (stop, stopped) = oneshot::channel();
        task::spawn_vital(async move {
            let me = links.directory().me().node;
            let health = links.directory().health();
            let relocate = Relocate::default();
            let often = When::Every(relocate::EVERY);
            let jobs = vec![
                Job::new("move leaderships off faulty links", Scope::EveryReplica, often, |group| {
                    relocate.run(&groups, health, GroupId(group))
                }),
                Job::new("move leaderships off a slow disk", Scope::GroupLeader, often, |group| {
                    slow_disk::give_way(&groups, health, GroupId(group))
                }),
            ];
            let is_here = |replicas: &Vec<NodeId>| replicas.contains(&me);
            let neighbors = || catalog.state(|c| c.placement()).into_values().filter(is_here).flatten().collect();
            let work = join(jobs::run(jobs, &catalog, &groups), probe_peers(&links, heartbeat, neighbors));
            select(stopped, pin!(work)).await;
        });
        stop
    }

    /// The table: each job's name, where it runs, when, and what it does.
    #[rustfmt::skip] // one line per job
    fn jobs<'a>(
        &'a self,
        control: &'a Controller,
        leader: &'a CatalogLeader,
        scrub: &'a Scrub,
        give_way: &'a GiveWay,
    ) -> Vec<Job<'a>> {
        use Scope::{EveryNode, EveryReplica, GroupLeader};
        use When::Every;
        let CatalogLeader { catalog, groups, links, .. } = leader;
        let (clock, service) = (&self.clock, &self.service);
        let (me, health) = (links.directory().me().node, links.directory().health());
        let seconds = |n| Every(Duration::from_secs(n));
        // A record outlives its retention by this much at most. Disk space is freed by whole segments anyway.
        let trims = Every(Duration::from_millis(self.config.trim_every_ms));
        let rounds = Every(Duration::from_millis(self.config.balance_every_ms));
        let grace = Duration::from_millis(self.config.forget_grace_ms);
        let lease = Duration::from_millis(self.config.election_timeout_max_ms);
        let mut jobs = vec![
            Job::new("know the other nodes", EveryNode, CHANGED, |_| control.learn_nodes(catalog)),
            Job::new("tell this node's new addresses", EveryNode, seconds(2), |_| control.tell_addresses(catalog)),
            Job::new("open and forget replicas", EveryNode, CHANGED, |group| control.settle(catalog, GroupId(group)))
                .for_each(|| control.unsettled(catalog)),
            Job::new("make the cluster", Scope::CatalogLeader, CHANGED, |_| control.make_cluster(catalog)),
            Job::new("carry streams on", Scope::CatalogLeader, CHANGED, |stream| leader.carry_stream_on(StreamId(stream)))
                .for_each(|| leader.streams_under_way()),
            Job::new("move shards", Scope::CatalogLeader, CHANGED, |stream| service.shard_mover.complete_moves(StreamId(stream)))
                .for_each(|| catalog.state(|c| c.shard_moves().keys().map(|stream| stream.0).collect())),
            Job::new("migrate keyed state", Scope::CatalogLeader, CHANGED, |source| service.migrator.complete_migrations(GroupId(source)))
                .for_each(|| catalog.state(|c| c.due_migrations().map(|(_, due)| due.hop.from.0).collect())),
            Job::new("spread shards over the nodes", Scope::CatalogLeader, seconds(1), |_| service.balancer.run(Round::Rebalance)),
            Job::new("balance by load", Scope::CatalogLeader, rounds, |_| service.balancer.run(Round::Load)),
            Job::new("evacuate dead nodes", Scope::CatalogLeader, rounds, |_| service.healer.run()),
            Job::new("bring replicas to their nodes", GroupLeader, CHANGED, |group| self.change_replicas(control, catalog, GroupId(group))),
            Job::new("tell groups the feature level", GroupLeader, CHANGED, |group| control.tell_level(catalog, GroupId(group))),
            Job::new("learn the leaders of other groups", EveryNode, CHANGED, |_| service.cluster.learn_leaders()),
            Job::new("bring leaderships to their nodes", EveryNode, seconds(5), move |_| balance::move_one(catalog, groups, health, me)),
            Job::new("hand over what others can lead better", GroupLeader, seconds(2), |group| give_way.run(groups, GroupId(group))),
            Job::new("trim old records", GroupLeader, trims, |group| service.retention.trim(GroupId(group))),
            Job::new("trim sealed extents", GroupLeader, trims, |group| service.retention.trim_departed(catalog, GroupId(group))),
            Job::new("free unreadable records", EveryReplica, trims, |group| trim::reclaim(groups, GroupId(group))),
            Job::new("read stored records", EveryNode, Every(scrub.pause()), |_| scrub.run(groups)),
            Job::new("compare replicas", EveryNode, Every(scrub.pause() * 5), |_| scrub.compare.run(groups)),
            Job::new("repair damaged segments", EveryReplica, seconds(1), |group| scrub::repair(groups, GroupId(group))),
            Job::new("forget closed shards", Scope::CatalogLeader, trims, move |_| leader.forget_shards(grace)),
            Job::new("scale streams by load", Scope::CatalogLeader, seconds(10), |stream| service.scaler.scale_by_load(StreamId(stream)))
                .for_each(|| service.scaler.scaled_by_load()),
            Job::new("measure the disk's space", EveryNode, seconds(1), |_| service.status.measure_space()),
            Job::new("measure the data directory", EveryNode, seconds(5), |_| service.status.measure_data_dir()),
            Job::new("count this disk's age", EveryNode, seconds(10), move |_| self.past.count(groups, lease)),
            Job::new("tell this disk's age", EveryNode, seconds(1), move |_| self.tell_age(links)),
            Job::new("set the clock", EveryNode, seconds(10), move |_| clock::correct(clock, links)),
            Job::new("notice leaderships", EveryNode, Every(Duration::from_millis(100)), |_| service.writes.notice_leaderships(groups)),
            Job::new("tell where readers are", GroupLeader, seconds(10), |group| service.stats.tell_readers(catalog, links, GroupId(group))),
            Job::new("tend consumer groups and resources", GroupLeader, seconds(1), |group| self.tend_consumers(catalog, GroupId(group))),
            Job::new("tell how far consumer groups are", GroupLeader, seconds(5), |group| service.consumer_groups.tell_consumer_groups(catalog, links, GroupId(group))),
            Job::new("delete expired table items", GroupLeader, seconds(5), |group| service.tables.expire_items(GroupId(group))),
            Job::new("expire and compact the device store", GroupLeader, trims, |group| service.tables.tend_device_store(GroupId(group))),
            Job::new("learn arrival times in sealed extents", GroupLeader, seconds(5), |group| service.stats.learn_arrivals(GroupId(group))),
            Job::new("measure how far readers are behind", EveryNode, seconds(5), |_| service.stats.measure_readers()),
            Job::new("clear deleted streams' counts", EveryNode, seconds(10), |_| service.writes.clear_counts(catalog)),
        ];
        if service.audit.has_audit_log() {
            jobs.push(Job::new("create the audit log", Scope::CatalogLeader, seconds(2), |_| service.audit_writer.create_audit(catalog)));
            jobs.push(Job::new("write the audit log", EveryNode, Every(AUDIT), |_| service.audit_writer.write_audit()));
        }
        if service.access.asks_for_keys() {
            jobs.push(Job::new("learn access keys", EveryNode, CHANGED, move |_| service.access.learn_keys(catalog)));
        }
        jobs.into_iter().chain(self.storage_jobs(catalog, groups)).collect()
    }

    #[rustfmt::skip] // one line per job
    fn storage_jobs<'a>(&'a self, catalog: &'a CatalogHandle, groups: &'a Groups) -> Vec<Job<'a>> {
        use Scope::{EveryNode, EveryReplica, GroupLeader};
        use When::Every;
        let (service, trims) = (&self.service, Duration::from_millis(self.config.trim_every_ms));
        let (is_tiered, ceiling_ms) = (self.config.object_store.is_some(), self.new_cluster().settings.retention_ms_max);
        let always = [
            Job::new("purge the log", EveryReplica, Every(if is_tiered { ROUND } else { trims }), |group| trim::purge(groups, GroupId(group))),
            Job::new("raise the retention ceiling", EveryNode, When::Changed(trims / 12), move |_| service.retention.raise_retention_ceiling(catalog, ceiling_ms)),
        ];
        let tiered = [
            Job::new("turn tiering on", Scope::CatalogLeader, Every(ROUND), |_| service.tiering.enable_tiering()),
            Job::new("upload records", GroupLeader, Every(ROUND), |group| service.tiering.upload_objects(GroupId(group))),
            Job::new("evict uploaded records", GroupLeader, Every(ROUND), |group| service.tiering.evict_objects(GroupId(group))),
            Job::new("ask leaders for disk space", EveryReplica, Every(ROUND), |group| service.tiering.ask_for_space(GroupId(group))),
            Job::new("delete objects", GroupLeader, Every(trims / 4), |group| service.tiering.collect_objects(GroupId(group))),
            Job::new("delete removed groups' objects", Scope::CatalogLeader, Every(trims * TierLeader::SWEEP_INTERVALS), |_| service.tiering.sweep_removed_groups(catalog)),
            Job::new("measure tiered storage", EveryNode, Every(trims / 4), |_| service.tiering.measure_tier(catalog, groups)),
        ];
        always.into_iter().chain(tiered.into_iter().filter(|_| is_tiered)).collect()
    }

    fn group_options(&self, links: &Arc<Links>) -> GroupOptions {
        let c = &self.config;
        GroupOptions {
            data_dir: c.data_dir.clone(),
            log: LogOptions {
                segment_bytes: c.segment_bytes,
                // The catalog's replica gets a share, too.
                cache_bytes: (c.cache_bytes / (u64::from(c.data_groups) + 1)) as usize,
                queue_bytes: c.max_queue_bytes as usize,
                preallocate: c.preallocate,
                direct_io: c.direct_io != DirectIo::Off,
                read_ahead: self.service.memory.read_ahead.clone(),
                mark_delay: MARK_DELAY,
                ..LogOptions::default()
            },
            heartbeat: Duration::from_millis(c.heartbeat_ms),
            election_timeout: (
                Duration::from_millis(c.election_timeout_min_ms),
                Duration::from_millis(c.election_timeout_max_ms),
            ),
            read_lease: c.read_lease,
            inflight_bytes_max: c.max_inflight_bytes as usize,
            batch_delay: Duration::from_millis(c.batch_delay_ms),
            spare_delay: Duration::from_millis(c.spare_delay_ms),
            disk_full: self.membership.groups().disk_full().clone(),
            repairing: Arc::default(),
            opening: Arc::default(),
            rebuilds: c.replace_after.is_some(),
            copy_limit: Arc::new(CopyLimit::new(c.copy_bytes_per_s)),
            index: self.index.clone(),
            links: links.clone(),
            reached: self.past.reached(),
            clock: self.clock.clone(),
            level: c.level,
        }
    }

    fn new_cluster(&self) -> NewCluster {
        let c = &self.config;
        NewCluster {
            data_groups: c.data_groups,
            shards_per_group: c.shards_per_group,
            settings: Settings {
                replicas: c.replicas(),
                retention_ms_min: c.retention_floor_ms,
                retention_ms_max: c.retention_ceiling_hours * 3_600_000,
            },
        }
    }

    async fn change_replicas(&self, control: &Controller, catalog: &CatalogHandle, group: GroupId) {
        control.change_replicas(catalog, group, |nodes| self.service.status.measure_rooms(group, nodes)).await;
    }

    async fn tend_consumers(&self, catalog: &CatalogHandle, group: GroupId) {
        join(
            self.service.consumer_groups.tend_consumer_groups(catalog, group),
            self.service.resources.tend_resources(group),
        )
        .await;
    }

    /// Tells the other nodes how old this data directory is. If it is an older copy, [`Past::is_older_copy`] ends the node.
    async fn tell_age(&self, links: &Links) {
        let _ = self.past.compare(links).await;
    }

    /// Reports when every group on this node is open and has a leader.
    async fn watch_ready(&self, catalog: &CatalogHandle, groups: &Groups, me: NodeId) {
        let wanted = self.config.data_groups as usize;
        let (mut known, mut grew_at) = (0, Instant::now());
        loop {
            let (count, mine) = catalog.state(|c| {
                let mine = c.groups().iter().filter(|(_, replicas)| replicas.contains(&me));
                (c.groups().len(), mine.map(|(g, _)| *g).collect::<Vec<_>>())
            });
            if count > known {
                (known, grew_at) = (count, Instant::now());
            }
            let has_all = count >= wanted || count > 0 && grew_at.elapsed() > NEXT_GROUP_WITHIN;
            let led = |g| groups.get(g).is_some_and(|h| h.leader().is_some());
            if has_all && mine.into_iter().all(led) {
                let _ = self.readiness.send(Readiness::Ready);
                return;
            }
            time::sleep(Duration::from_millis(50)).await;
        }
    }
}
