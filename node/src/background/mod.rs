//! What a node does besides serving requests: it joins its cluster, opens its replicas, and then runs its jobs.
//!
//! `tables.rs` lists the jobs: what, where, how often.

mod tables;

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{task, watch};
use braid_log::LogOptions;
use braid_probe::{Bug, planted};
use braid_stream::catalog::Settings;
use braid_stream::ids::{GroupId, NodeId};
use futures_util::future::{Either, join3, select};
use tokio::sync::{mpsc, oneshot};

use crate::clock::{self, NodeClock};
use crate::config::{DirectIo, NodeConfig};
use crate::control::{CatalogLeader, Controller, Helpless, Membership, NewCluster, Past};
use crate::index::RecordIndex;
use crate::jobs::{self, Job};
use crate::maintenance::balance::GiveWay;
use crate::maintenance::relocate::Relocate;
use crate::maintenance::scrub::Scrub;
use crate::peer::Links;
use crate::replication::{CatalogHandle, CopyLimit, GroupOptions, Groups};
use crate::service::Service;
use tables::Context;

/// How long a node that hears from no other zone tries to agree on the time before it opens its replicas.
const ALONE: Duration = Duration::from_secs(2);

/// Pause between two looks at the catalog's own replica.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Pause between two looks whether the jobs' tasks have ended. They do so at their next await.
const TASKS_ENDED: Duration = Duration::from_millis(1);

/// How long a node waits for more Raft groups than the catalog has. The catalog's leader creates them, and its `data_groups`
/// may be lower than this node's.
const NEXT_GROUP_WITHIN: Duration = Duration::from_secs(10);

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
        let (running, mut tasks) = mpsc::channel(1);
        if let Either::Left((Err(why), _)) = select(pin!(self.work(running)), pin!(stopped)).await {
            tracing::error!("this node takes no part in the cluster: {why}");
            let gave_up = GaveUp { why: why.to_string(), restart_helps: why.is::<Helpless>() };
            let _ = readiness.send(Readiness::Never(gave_up));
        }
        // Nothing is ever sent. This returns when the last task has ended, and no longer uses the data directory.
        tasks.recv().await;
    }

    /// Fails if this node can't take part in the cluster.
    async fn work(self, running: mpsc::Sender<()>) -> Result<(), Box<dyn Error + Send + Sync>> {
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
                let groups = groups.clone();
                let links = links.clone();
                let clock = self.clock.clone();
                self.take_part(&control, &CatalogLeader { catalog, groups, links, clock }, &running).await;
                // No job may run beside its successor, so the tasks of this catalog end first.
                while running.strong_count() > 1 {
                    time::sleep(TASKS_ENDED).await;
                }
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

    /// Does the node's jobs until the catalog's replica ends. Each task holds a clone of `running` for as long as it runs.
    async fn take_part(&self, control: &Controller, leader: &CatalogLeader, running: &mpsc::Sender<()>) {
        let CatalogLeader { catalog, groups, links, .. } = leader;
        let context = Arc::new(Context {
            config: self.config.clone(),
            service: self.service.clone(),
            catalog: catalog.clone(),
            groups: groups.clone(),
            links: links.clone(),
            clock: self.clock.clone(),
            past: self.past.clone(),
            scrub: Scrub::new(Duration::from_secs(self.config.scrub_hours * 3_600)),
            relocate: Relocate::default(),
            give_way: GiveWay::default(),
        });
        let _tasks: Vec<_> =
            tables::TASKS.iter().map(|table| spawn_jobs(*table, context.clone(), running.clone())).collect();
        let ended = async {
            while catalog.replica().running().is_ok() {
                time::sleep(LOOK_AGAIN).await;
            }
        };
        // Until the zones agree on a time, this node's clock stamps nothing. Keep trying, however long that takes.
        let settled = clock::settle(&self.clock, links, Duration::MAX);
        let ready = self.watch_ready(catalog, groups, context.me());
        // These jobs stay on this task, so none of them opens a replica after the node has begun to close them.
        let replicas = jobs::run(tables::replicas(&context, control, leader), catalog, groups);
        select(pin!(join3(replicas, settled, ready)), pin!(ended)).await;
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
            lacks_bucket: self.membership.groups().lacks_bucket().clone(),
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
            founding_groups: c.founding_groups,
            shards_per_group: c.shards_per_group,
            settings: Settings {
                replicas: c.replicas(),
                retention_ms_min: c.retention_floor_ms,
                retention_ms_max: c.retention_ceiling_hours * 3_600_000,
            },
        }
    }

    /// Reports when every group on this node is open and has a leader.
    async fn watch_ready(&self, catalog: &CatalogHandle, groups: &Groups, me: NodeId) {
        let wanted = self.config.data_groups as usize;
        let mut known = 0;
        let mut grew_at = Instant::now();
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

/// Runs a table of jobs on a task of its own, until the result is dropped. The task holds `running` until it has ended.
fn spawn_jobs(
    table: fn(&Context) -> Vec<Job<'_>>,
    context: Arc<Context>,
    running: mpsc::Sender<()>,
) -> oneshot::Sender<()> {
    let (stop, stopped) = oneshot::channel();
    task::spawn_vital(async move {
        select(stopped, pin!(jobs::run(table(&context), &context.catalog, &context.groups))).await;
        drop(context);
        drop(running);
    });
    stop
}
