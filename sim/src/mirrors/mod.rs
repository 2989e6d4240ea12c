//! Two clusters, and a real mirror between them, while faults strike both and the link.
//!
//! ```text
//!  writers ─▶ source ══ link ══▶ workers: braid-mirror ─▶ mirror ◀─ the writers, once it is promoted
//!                ▲ operator: splits, merges and moves           ▲ observer: reads both, and compares
//!
//!  faults, and a promotion among them ─▶ faults end ─▶ a planned one switches back ─▶ ledger.rs judges the last reads
//! ```
//! The director strikes the first world, and its replicas are compared. By seed, that world is the source or the mirror.
//!
//! Deliberately absent: the worker's election, patterns, access keys and KCL's leases.

mod clients;
mod ledger;
mod nemesis;
mod observer;

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use braid_client::{Client, ClientOptions};
use braid_env::seam::Seams;
use braid_env::task;
use braid_env::time::{self, Instant};
use braid_mirror::{Options, Site, StreamCopy, TransferMemory, fence, promote_by_force};
use serde::{Deserialize, Serialize};

use crate::checkers::Violation;
use crate::director::Director;
use crate::network::HostId;
use crate::rng::Rng;
use crate::world::World;
use ledger::Ledger;

const STREAM: &str = "orders";

/// Once the faults are over, each step must finish within this time.
const LIVENESS: Duration = Duration::from_secs(90);

/// Once the faults are over, a worker learns within this time that it has lost its lease. Until then, two workers may make each
/// other's appends fail so often that neither gets to the promotion.
const DEPOSED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MirrorPlan {
    pub shards: u32,
    /// Whether the world that the director strikes is the source.
    pub first_is_source: bool,
    pub is_forced: bool,
    pub is_encrypted: bool,
    /// If records expire during the run. Then the mirror may skip some, and only what both sites have is compared.
    pub retention_ms: Option<u64>,
    /// Each way, between the workers and the source.
    pub link_ms: u64,
    /// The same between the workers and the mirror. A slow mirror still lags when its source is fenced.
    pub mirror_link_ms: u64,
    /// Two workers at once stand for one that has lost its lease and does not know it.
    pub workers: usize,
    /// When the mirror is created, and when it is promoted, in thousandths of the faults' time.
    pub create_at: u32,
    pub promote_at: u32,
}

/// The sites by their first roles.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Role {
    Source,
    Mirror,
}

/// What the clients, the workers and the faults of one run share.
pub struct Sites {
    plan: MirrorPlan,
    seed: u64,
    first: World,
    second: World,
    director: Director,
    workers_host: HostId,
    workers_seams: Seams,
    has_true_clocks: bool,
    ledger: Mutex<Ledger>,
    /// From then on, the mirror may differ from its source.
    is_promotion_begun: AtomicBool,
    are_writers_stopped: AtomicBool,
}

/// Clients of both sites.
#[derive(Clone)]
struct Connections {
    source: Client,
    mirror: Client,
}

impl MirrorPlan {
    pub fn draw(rng: &mut Rng) -> MirrorPlan {
        MirrorPlan {
            shards: rng.within(1..=3) as u32,
            first_is_source: rng.chance(500),
            is_forced: rng.chance(500),
            is_encrypted: rng.chance(200),
            retention_ms: rng.chance(200).then(|| rng.within(2_000..=5_000)),
            link_ms: rng.skewed(1..=80),
            mirror_link_ms: if rng.chance(400) { rng.within(50..=250) } else { 1 },
            workers: rng.within(1..=2) as usize,
            create_at: rng.within(0..=500) as u32,
            promote_at: rng.within(600..=950) as u32,
        }
    }
}

impl Sites {
    pub fn new(plan: MirrorPlan, seed: u64, first: &World, director: &Director, has_true_clocks: bool) -> Arc<Sites> {
        let second = first.second_site();
        for number in second.nodes() {
            second.start(number);
        }
        let workers_host = first.network.add_host(Ipv4Addr::new(10, 0, 9, 50).into());
        let pid = first.executor.new_process(Duration::from_secs(1));
        let workers_seams = Seams::real()
            .with_host(first.network.interface(workers_host, pid))
            .with_seed(Rng::of(seed, "mirror's workers").u64())
            .with_wall_clock(&first.wall_clock());
        Arc::new(Sites {
            plan,
            seed,
            first: first.clone(),
            second,
            director: director.clone(),
            workers_host,
            workers_seams,
            has_true_clocks,
            ledger: Mutex::default(),
            is_promotion_begun: AtomicBool::new(false),
            are_writers_stopped: AtomicBool::new(false),
        })
    }

    /// Runs on the clients' machine: the faults for `duration`, and then the trials.
    pub async fn run(self: Arc<Self>, duration: Duration) -> Vec<Violation> {
        let ended = self.play(duration).await;
        let mut wrong = self.ledger().take_violations();
        wrong.extend(ended.err());
        wrong
    }

    pub fn acknowledged(&self) -> u64 {
        self.ledger().acknowledged()
    }

    /// Ends the second site's processes, of which the run knows nothing.
    pub fn power_off(&self) {
        nemesis::power_off(&self.second);
    }

    async fn play(self: &Arc<Self>, duration: Duration) -> Result<(), Violation> {
        let began = Instant::now();
        let until = began + duration;
        let at = |thousandths| began + duration * thousandths / 1_000;
        let striking = task::spawn(nemesis::run(self.clone(), until));
        let sites = self.connect().await;
        within("creating the source", clients::create_stream(self, &sites.source)).await?;
        let writers = [0, 1].map(|writer| task::spawn(clients::write(self.clone(), sites.clone(), writer)));
        let chores = [
            task::spawn(clients::operate(self.clone(), sites.clone())),
            task::spawn(clients::commit_positions(self.clone(), sites.source.clone())),
            task::spawn(observer::compare_regularly(self.clone(), sites.clone())),
        ];

        time::sleep_until(at(self.plan.create_at)).await;
        let copying = self.start_workers(Role::Source, None, until);
        time::sleep_until(at(self.plan.promote_at)).await;
        let term = within("creating the mirror", term(&sites.mirror)).await?;
        self.is_promotion_begun.store(true, Ordering::Relaxed);
        if self.plan.is_forced {
            self.force(&sites).await?;
            drop(copying);
        } else {
            drop(copying);
            self.switch(Role::Source, term, until).await?;
        }
        striking.await.expect("the nemesis does not panic");
        within("writing to the promoted site", self.until_written_to(Role::Mirror)).await?;
        if !self.plan.is_forced {
            self.switch_back(&sites, until).await?;
        }

        self.are_writers_stopped.store(true, Ordering::Relaxed);
        chores.iter().for_each(task::JoinHandle::abort);
        for writer in writers {
            within("a writer's last records", writer).await?.expect("a writer does not panic");
        }
        within("the last reads", observer::judge(self, &sites)).await
    }

    /// Writers go on at the old site meanwhile, so both sites number records.
    async fn force(&self, sites: &Connections) -> Result<(), Violation> {
        let mirror = Site::new(&sites.mirror, STREAM);
        within("a forced promotion", retry(|| promote_by_force(&mirror))).await?;
        time::sleep(Duration::from_millis(500)).await;
        let source = Site::new(&sites.source, STREAM);
        within("fencing the former source", retry(|| fence(&source))).await.map(drop)
    }

    /// Returns how many records the workers have copied.
    async fn switch(self: &Arc<Self>, from: Role, term: u64, until: Instant) -> Result<u64, Violation> {
        let mut workers = self.start_workers(from, Some(term), until);
        within("a planned promotion", workers.promoted()).await
    }

    async fn switch_back(self: &Arc<Self>, sites: &Connections, until: Instant) -> Result<(), Violation> {
        let term = within("describing the fenced source", term(&sites.source)).await?;
        let copied = self.switch(Role::Mirror, term, until).await?;
        self.ledger().check_not_copied_again(copied);
        within("writing to the first site again", self.until_written_to(Role::Source)).await
    }

    async fn until_written_to(&self, role: Role) {
        let before = self.ledger().acknowledged_at(role);
        while self.ledger().acknowledged_at(role) < before + 10 {
            time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// They copy `from` the site with this role to the other one, and crash now and then until the faults end. Only the first stays.
    fn start_workers(self: &Arc<Self>, from: Role, promoted_term: Option<u64>, until: Instant) -> Workers {
        let _there = self.workers_seams.enter();
        let deposed_at = until.max(Instant::now()) + DEPOSED_WITHIN;
        let work = |worker| {
            let working = Box::pin(self.clone().work(from, promoted_term, until, worker));
            task::spawn(async move {
                if worker == 0 {
                    return working.await;
                }
                match time::timeout_at(deposed_at, working).await {
                    Ok(copied) => copied,
                    Err(_) => std::future::pending().await,
                }
            })
        };
        Workers((0..self.plan.workers).map(work).collect())
    }

    /// Returns once the mirror is promoted, with the number of records that its last run has copied.
    async fn work(self: Arc<Self>, from: Role, promoted_term: Option<u64>, until: Instant, worker: usize) -> u64 {
        let mut rng = self.rng(&format!("worker {worker}, term {promoted_term:?}"));
        let sites = self.connect().await;
        let options = Options {
            kcl_applications: Vec::new(),
            accepted_gaps_ms: if self.plan.retention_ms.is_some() { u64::MAX } else { 0 },
            promoted_term,
            fence_until_ms: u64::MAX,
            own_cluster: None,
            memory: Arc::new(TransferMemory::new(16 << 20).share()),
        };
        loop {
            let [source, target] = [from, from.other()].map(|role| Site::new(sites.of(role), STREAM));
            let copy = StreamCopy::new(source, target, options.clone());
            let crash_at = Instant::now() + Duration::from_millis(rng.within(200..=8_000));
            let watch = async {
                while Instant::now() < crash_at || crash_at > until {
                    time::sleep(Duration::from_millis(100)).await;
                    let is_forced = self.plan.is_forced && self.is_promotion_begun.load(Ordering::Relaxed);
                    self.ledger().note_status(&copy.status(), is_forced);
                }
            };
            tokio::select! {
                biased;
                () = copy.run() => return copy.status().records,
                () = watch => self.director.note_trouble("a mirror's worker crashes"),
            }
        }
    }

    async fn connect(&self) -> Connections {
        let connect = |role| async move {
            let mut options = ClientOptions::default();
            options.endpoints_only = true;
            options.call_timeout = Duration::from_secs(10);
            retry(|| Client::connect(self.world(role).endpoints(), options.clone())).await
        };
        Connections { source: connect(Role::Source).await, mirror: connect(Role::Mirror).await }
    }

    fn world(&self, role: Role) -> &World {
        if (role == Role::Source) == self.plan.first_is_source { &self.first } else { &self.second }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rng(&self, purpose: &str) -> Rng {
        Rng::of(self.seed, purpose)
    }
}

impl Role {
    fn other(self) -> Role {
        if self == Role::Source { Role::Mirror } else { Role::Source }
    }
}

impl Connections {
    fn of(&self, role: Role) -> &Client {
        if role == Role::Source { &self.source } else { &self.mirror }
    }
}

/// They stop when this is dropped.
struct Workers(Vec<task::JoinHandle<u64>>);

impl Workers {
    async fn promoted(&mut self) -> u64 {
        futures_util::future::select_all(&mut self.0).await.0.expect("a worker does not panic")
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.iter().for_each(task::JoinHandle::abort);
    }
}

/// Waits until the stream is a mirror, and returns its term.
async fn term(client: &Client) -> u64 {
    let site = Site::new(client, STREAM);
    retry(|| async { site.active().await.ok().and_then(|stream| stream.mirror).ok_or(()) }).await.term
}

async fn retry<T, E, F: Future<Output = Result<T, E>>>(attempt: impl Fn() -> F) -> T {
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(_) => time::sleep(Duration::from_millis(200)).await,
        }
    }
}

async fn within<T>(what: &str, step: impl Future<Output = T>) -> Result<T, Violation> {
    let late = |_| Violation::new("liveness", format!("{what} has not ended within {LIVENESS:?}"));
    time::timeout(LIVENESS, Box::pin(step)).await.map_err(late)
}
