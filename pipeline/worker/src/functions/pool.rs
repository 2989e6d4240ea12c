//! The warm instances of one function.
//!
//! Up to `concurrency` callers are admitted, in order of arrival, and the pool keeps an instance for each of them.
//! Instances start in the background and a caller takes the first free one, so a cold start delays no caller that a
//! warm instance can serve sooner.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use braid_pipeline::limits::PARALLELISM_MAX;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::instance::Instance;
use crate::config;
use crate::stall::Stall;

/// Enough for one shard at the highest parallelism.
const CONCURRENCY_DEFAULT: usize = PARALLELISM_MAX as usize;
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Callers share a failed start for this long, so that a thousand shards don't run a broken command a thousand times.
const RESTART_DELAY: Duration = Duration::from_secs(1);

pub struct Pool {
    name: String,
    config: config::Function,
    concurrency: usize,
    callers: Semaphore,
    /// One permit for each instance that is starting, idle or on loan.
    slots: Arc<Semaphore>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// A stack, so that surplus instances stay idle and are retired.
    idle: Vec<Idle>,
    starting: usize,
    failed_start: Option<(Instant, Stall)>,
    /// They hold the pool weakly, and end with it.
    tasks: JoinSet<()>,
}

struct Idle {
    instance: Instance,
    slot: OwnedSemaphorePermit,
    since: Instant,
}

/// Dropping it kills the instance.
pub struct Loan<'a> {
    pub instance: Instance,
    slot: OwnedSemaphorePermit,
    /// Dropped last: the next caller must see the free slot.
    _admission: SemaphorePermit<'a>,
}

impl Pool {
    pub fn new(name: &str, config: &config::Function) -> Arc<Pool> {
        let concurrency = config.concurrency.map_or(CONCURRENCY_DEFAULT, NonZeroUsize::get).min(Semaphore::MAX_PERMITS);
        Arc::new(Pool {
            name: name.to_owned(),
            config: config.clone(),
            concurrency,
            callers: Semaphore::new(concurrency),
            slots: Arc::new(Semaphore::new(concurrency)),
            state: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Lends an instance that is polling for an event. Replaces those that have died since their last invocation.
    pub async fn acquire(self: &Arc<Self>) -> Result<Loan<'_>, Stall> {
        let called = Instant::now();
        let admission = self.callers.acquire().await.expect("never closed");
        let mut replaced = 0;
        loop {
            let changed = self.changed.notified();
            let Some(Idle { mut instance, slot, .. }) = self.take_or_start(called)? else {
                changed.await;
                continue;
            };
            let Err(cause) = instance.ready().await else { return Ok(Loan { instance, slot, _admission: admission }) };
            tracing::warn!(function = %self.name, "replacing an idle process: {cause}");
            replaced += 1;
            if replaced > self.concurrency {
                return Err(Stall(format!("function {} keeps ending between invocations: {cause}", self.name)));
            }
        }
    }

    pub fn release(&self, loan: Loan) {
        self.state().idle.push(Idle { instance: loan.instance, slot: loan.slot, since: Instant::now() });
        self.changed.notify_waiters();
    }

    /// Whether an instance is on loan.
    pub fn is_busy(&self) -> bool {
        let state = self.state();
        self.concurrency - self.slots.available_permits() > state.starting + state.idle.len()
    }

    fn take_or_start(self: &Arc<Self>, called: Instant) -> Result<Option<Idle>, Stall> {
        let mut state = self.state();
        if let Some(idle) = state.idle.pop() {
            return Ok(Some(idle));
        }
        if let Some((_, stall)) = state.failed_start.as_ref().filter(|(at, _)| called < *at + RESTART_DELAY) {
            return Err(stall.clone());
        }
        while state.tasks.try_join_next().is_some() {}
        if state.tasks.is_empty() {
            state.tasks.spawn(retire_idle(Arc::downgrade(self)));
        }
        while self.slots.available_permits() > self.callers.available_permits() {
            let slot = self.slots.clone().try_acquire_owned().expect("slots are taken under the lock");
            state.starting += 1;
            state.tasks.spawn(start(Arc::downgrade(self), self.name.clone(), self.config.clone(), slot));
        }
        Ok(None)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under the lock")
    }
}

async fn start(pool: Weak<Pool>, name: String, config: config::Function, slot: OwnedSemaphorePermit) {
    let started = Instance::start(&name, &config).await;
    let Some(pool) = pool.upgrade() else { return };
    let mut state = pool.state();
    state.starting -= 1;
    match started {
        Ok(instance) => {
            state.failed_start = None;
            state.idle.push(Idle { instance, slot, since: Instant::now() });
        }
        Err(cause) => {
            state.failed_start = Some((Instant::now(), Stall(format!("function {name} can't start: {cause}"))));
            drop(slot);
        }
    }
    pool.changed.notify_waiters();
}

/// Keeps one instance, so that a quiet stream's next record meets no cold start.
async fn retire_idle(pool: Weak<Pool>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT / 10).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut state = pool.state();
        while state.idle.len() > 1 && state.idle[0].since.elapsed() >= IDLE_TIMEOUT {
            state.idle.remove(0);
        }
    }
}
