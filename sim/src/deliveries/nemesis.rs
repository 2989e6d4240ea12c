//! The faults of workers. Each strikes within milliseconds of a step of a batch, since a random moment would find most workers idle.
//!
//! Invariant: when it returns, each worker has one process, which runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::task::{self, JoinHandle};
use braid_env::time::{self, Instant};

use super::{Site, sleep_within};
use crate::executor::Pid;
use crate::rng::Rng;

/// A lease takes ten seconds, and then another worker needs time for a few batches.
const BEYOND_LEASE_MS: std::ops::RangeInclusive<u64> = 10_500..=14_000;

struct Strike {
    site: Arc<Site>,
    worker: usize,
    pid: Pid,
    until: Instant,
    rng: Rng,
}

pub(super) async fn run(site: Arc<Site>, until: Instant) {
    let mut rng = site.rng("workers' faults");
    let mut strikes: BTreeMap<usize, JoinHandle<()>> = BTreeMap::new();
    while sleep_within(rng.within(0..=2 * site.plan.strike_every_ms), until).await {
        let Ok(worker) = time::timeout_at(until, busy_worker(&site, &mut rng)).await else { break };
        if strikes.get(&worker).is_none_or(JoinHandle::is_finished) {
            let pid = site.workers.newest_process(worker);
            let strike = Strike { site: site.clone(), worker, pid, until, rng: Rng::new(rng.u64()) };
            strikes.insert(worker, task::spawn(strike.run()));
        }
    }
    for strike in strikes.into_values() {
        strike.await.expect("a fault does not panic");
    }
}

/// Waits for some steps, and then perhaps until the worker is in its next calls to the cluster.
async fn busy_worker(site: &Site, rng: &mut Rng) -> usize {
    let mut steps = site.steps.subscribe();
    for _ in 0..rng.within(1..=12) {
        steps.changed().await.expect("the site has the sender");
    }
    let worker = *steps.borrow();
    if rng.chance(700) {
        time::sleep(Duration::from_micros(rng.skewed(500..=80_000))).await;
    }
    worker
}

impl Strike {
    async fn run(mut self) {
        match self.rng.below(12) {
            0 | 1 => self.freeze_past_lease().await,
            2..=5 => self.replace_while_frozen().await,
            6 => self.cut_off().await,
            7..=9 if self.site.plan.is_directory => self.cut_power().await,
            _ => self.kill().await,
        }
        self.restart_if_dead(self.worker);
    }

    async fn kill(&mut self) {
        self.site.note("worker killed");
        self.site.kill_worker(self.pid);
        let down_ms = if self.rng.chance(100) { self.rng.within(BEYOND_LEASE_MS) } else { self.rng.within(0..=1_000) };
        sleep_within(down_ms, self.until).await;
    }

    async fn freeze_past_lease(&mut self) {
        self.site.note("worker frozen past its lease");
        let for_ms = self.rng.within(BEYOND_LEASE_MS);
        self.freeze(for_ms).await;
    }

    /// An orchestrator gives the process up, and starts another. The old one wakes with leases that seem valid, until it is killed.
    async fn replace_while_frozen(&mut self) {
        self.site.note("worker replaced while frozen");
        self.site.start_worker(self.worker);
        let for_ms = self.rng.skewed(50..=3_000);
        self.freeze(for_ms).await;
        sleep_within(self.rng.within(100..=1_000), self.until).await;
        self.site.kill_worker(self.pid);
    }

    /// In a suspended virtual machine, the monotonic clock stands still too.
    async fn freeze(&mut self, for_ms: u64) {
        let executor = &self.site.world.executor;
        if self.rng.chance(600) {
            executor.drift(self.pid, -1_000_000);
        }
        executor.pause(self.pid, true);
        sleep_within(for_ms, self.until).await;
        executor.drift(self.pid, 0);
        executor.pause(self.pid, false);
    }

    /// The worker still reaches its destination.
    async fn cut_off(&mut self) {
        self.site.note("worker cut off from the cluster");
        let host = self.site.workers.hosts[self.worker];
        self.site.director.cut_off(&[host], self.rng.skewed(500..=14_000)).await;
    }

    /// The workers run on the machine that has the directory.
    async fn cut_power(&mut self) {
        self.site.note("workers and their directory lose power");
        self.site.workers.all_processes().into_iter().for_each(|pid| self.site.kill_worker(pid));
        self.site.storage.lose_power();
        sleep_within(self.rng.within(0..=500), self.until).await;
        (0..self.site.plan.workers).for_each(|worker| self.restart_if_dead(worker));
    }

    fn restart_if_dead(&self, worker: usize) {
        if !self.site.world.executor.is_alive(self.site.workers.newest_process(worker)) {
            self.site.start_worker(worker);
        }
    }
}
