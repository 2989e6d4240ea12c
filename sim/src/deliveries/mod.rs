//! Real workers deliver a stream while faults strike them, their destination and the cluster.
//!
//! ```text
//!  producer ─▶ stream ─▶ workers: braid-runner + transform ─▶ storage: a bucket or a directory ◀─ lake's foreign writer
//!  operator ─▶ catalog ──▲        ▲ nemesis                └▶ table: a model database
//!
//!  faults end ─▶ trials: catch up ─▶ outcome ─▶ checkers/deliveries.rs
//! ```
//! Deliberately absent: PostgreSQL's reload, REST catalogs, triggers, queries and sources.

mod directory;
mod lake;
mod meters;
mod nemesis;
mod operator;
pub mod outcome;
mod plan;
mod producer;
mod storage;
mod table;
pub mod transform;
mod trials;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{task, watch};

use self::meters::Meters;
use self::operator::Operator;
use self::outcome::Put;
pub use self::plan::{DeliveryPlan, Target};
use self::producer::Records;
use self::storage::Storage;
use self::table::Table;
use self::workers::Workers;
use crate::checkers::Violation;
use crate::director::Director;
use crate::rng::Rng;
use crate::scene::connect;
use crate::story::Story;
use crate::world::World;

/// The name of the stream, and of its delivery.
const NAME: &str = "clicks";

/// What the workers, the operator and the faults of one run share.
pub struct Site {
    plan: DeliveryPlan,
    seed: u64,
    world: World,
    director: Director,
    story: Story,
    workers: Workers,
    storage: Storage,
    table: Table,
    meters: Meters,
    /// The worker that has last called its transform, or changed its destination.
    steps: watch::Sender<usize>,
    /// The faults are over, and the transform rejects nothing.
    is_calm: AtomicBool,
    /// The acknowledged records, by id.
    puts: Mutex<BTreeMap<u64, Put>>,
    /// The ids of the records that a transform has seen.
    transformed: Mutex<BTreeSet<u64>>,
}

impl Site {
    pub fn new(plan: DeliveryPlan, seed: u64, world: &World, director: &Director, story: &Story) -> Arc<Site> {
        Arc::new(Site {
            workers: Workers::new(plan.workers, world, director),
            storage: Storage::new(plan.is_directory),
            table: Table::default(),
            meters: Meters::default(),
            steps: watch::channel(0).0,
            is_calm: AtomicBool::new(false),
            puts: Mutex::default(),
            transformed: Mutex::default(),
            plan,
            seed,
            world: world.clone(),
            director: director.clone(),
            story: story.clone(),
        })
    }

    /// Runs on the clients' machine: the faults for `duration`, and then the trials. Returns the first trial's violations.
    pub async fn run(self: Arc<Self>, duration: Duration) -> Vec<Violation> {
        let until = Instant::now() + duration;
        let client = connect(&self.world).await;
        let mut operator = Operator::new(&self, client.clone());
        operator.create().await;
        operator.limit_failures(self.plan.failures_per_s).await;
        (0..self.plan.workers).for_each(|worker| self.start_worker(worker));
        let striking = task::spawn(nemesis::run(self.clone(), until));
        let failing = task::spawn(self.clone().trouble_destination(until));
        let appending = task::spawn(lake::append_until(self.clone(), until));
        let mut records = Records::open(&self, &client).await;
        futures_util::future::join(operator.work(until), records.put_until(until)).await;
        striking.await.expect("the nemesis does not panic");
        failing.await.expect("the destination's faults do not panic");
        let foreign_rows = appending.await.expect("the foreign writer does not panic");
        self.is_calm.store(true, Ordering::Relaxed);
        trials::run(&self, operator, records, foreign_rows).await.err().unwrap_or_default()
    }

    pub fn acknowledged(&self) -> u64 {
        locked(&self.puts).len() as u64
    }

    fn is_calm(&self) -> bool {
        self.is_calm.load(Ordering::Relaxed)
    }

    fn rng(&self, purpose: &str) -> Rng {
        Rng::of(self.seed, purpose)
    }

    /// Adds a fault or a chore to the story, and to the run's counts.
    fn note(&self, what: &str) {
        self.director.note_trouble(what);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sleeps, but not beyond `until`. Returns whether time is left.
async fn sleep_within(ms: u64, until: Instant) -> bool {
    braid_env::time::sleep_until(until.min(Instant::now() + Duration::from_millis(ms))).await;
    Instant::now() < until
}

/// True with this probability, by the calling process's generator.
fn strikes(per_mille: u64) -> bool {
    braid_env::random::below(1_000) < per_mille
}
