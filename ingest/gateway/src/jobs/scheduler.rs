//! Drives the jobs that have not settled. The gateway with the lease does that, from a copy of their executions in memory.
//!
//! Invariant: the copy misses no change. A new scheduler fences its predecessor in every group, and then reads the executions.
//! From then on, only it can remove a change from the outbox. So safety does not depend on the lease, or on clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::jobs::Job;
use braid_devices::jobs::execution::{Change, Fence, GROUPS};
use braid_devices::registry::Thing;
use braid_devices::table::{Document, Revision, Stored, Table, TableError, Tag, Write};
use braid_devices::{new_uuid, now_s};
use braid_table_client::BATCH_MAX;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::events;
use super::rollout::Rollout;
use crate::gateway::Gateway;
use crate::refusal::Refusal;

const ROUND: Duration = Duration::from_millis(500);
const LEASE_S: u64 = 6;
const RENEWAL: Duration = Duration::from_secs(2);
/// The fence takes one write of a transaction.
pub const WRITES_MAX: usize = BATCH_MAX - 1;
/// Of one group in one round, so that a busy group does not starve the others.
const PAGES_MAX: usize = 20;
/// Continuous jobs read the whole registry, so a large one is read less often.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
const SEARCH_PAUSE_PER_THING: Duration = Duration::from_millis(1);

#[derive(Serialize, Deserialize)]
struct Lease {
    holder: String,
    expires_s: u64,
}

impl Document for Lease {
    /// A kind that can be written when the table is full.
    const KIND: &'static str = "revision";

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }
}

/// The jobs that have not settled.
#[derive(Default)]
struct ActiveJobs {
    revision: Option<Tag>,
    jobs: BTreeMap<String, Job>,
}

/// One gateway's time as the scheduler.
pub struct Term {
    pub gateway: Arc<Gateway>,
    id: String,
    fenced: Notify,
}

struct Scheduler<'a> {
    term: &'a Term,
    rollouts: BTreeMap<String, Rollout>,
    next_search: Instant,
}

pub async fn run(gateway: Arc<Gateway>) {
    let mut active = ActiveJobs::default();
    while gateway.bus.is_sharded() {
        sleep(ROUND).await;
        // The refresh of the rules logs an outage.
        if active.refresh(gateway.table()).await.is_err() || active.jobs.is_empty() || !take_lease(&gateway).await {
            continue;
        }
        info!("{} schedules the jobs", gateway.name);
        let term = Term { gateway: gateway.clone(), id: new_uuid(), fenced: Notify::new() };
        let renew = async {
            while take_lease(&gateway).await {
                sleep(RENEWAL).await;
            }
        };
        tokio::select! {
            result = term.serve(&mut active) => result.unwrap_or_else(|error| warn!("can't schedule the jobs: {error}")),
            () = renew => {}
            () = term.fenced.notified() => {}
        }
    }
}

async fn take_lease(gateway: &Gateway) -> bool {
    let take = |lease: Option<Lease>| {
        let is_free = lease.is_none_or(|lease| lease.holder == gateway.name);
        (is_free.then(|| Lease { holder: gateway.name.clone(), expires_s: now_s() + LEASE_S }), is_free)
    };
    gateway.table().update("job-scheduler", take).await.unwrap_or(false)
}

impl ActiveJobs {
    async fn refresh(&mut self, table: &Table) -> Result<(), TableError> {
        let revision = table.revision(Revision::JOBS).await?;
        if revision != self.revision {
            let all = table.list_each::<Job>("").await?;
            all.unreadable.iter().for_each(|job| warn!("{job}"));
            let active = all.readable.into_iter().filter(|job| !job.document.report.is_settled);
            *self = ActiveJobs { revision, jobs: active.map(|job| (job.name, job.document)).collect() };
        }
        Ok(())
    }
}

impl Term {
    /// Returns when all jobs have settled.
    async fn serve(&self, active: &mut ActiveJobs) -> Result<(), TableError> {
        let fences = (0..GROUPS).map(|group| Write::put(&format!("{group}/fence"), &Fence(self.id.clone())));
        self.gateway.table().write_many(fences.collect()).await?;
        active.revision = None; // the reports change without a revision
        let mut scheduler = Scheduler { term: self, rollouts: BTreeMap::new(), next_search: Instant::now() };
        let mut reported = None;
        while !active.jobs.is_empty() {
            let started = Instant::now();
            let problem = scheduler.round(active).await.err().map(|refusal| refusal.to_string());
            problem.iter().filter(|_| problem != reported).for_each(|why| warn!("jobs are held up: {why}"));
            reported = problem;
            sleep_until(started + ROUND).await;
        }
        Ok(())
    }

    /// Makes the writes in one transaction, unless another scheduler has taken over.
    pub async fn write(&self, group: u8, mut writes: Vec<Write>) -> Result<(), TableError> {
        let fence = self.gateway.table().get::<Fence>(&format!("{group}/fence")).await?;
        let Some(fence) = fence.filter(|fence| fence.document.0 == self.id) else {
            self.fenced.notify_one();
            return Err(TableError::Conflict);
        };
        writes.push(Write::replace(&fence, &fence.document));
        self.gateway.table().write(writes).await
    }

    /// Sends the events of one group's changes, each thing's in order, and removes the changes.
    async fn announce(&self, group: u8, changes: &[Stored<Change>]) -> Result<(), Refusal> {
        self.gateway.hub.catch_up().await?;
        let mut things = Vec::new();
        for changes in changes.chunk_by(|a, b| a.document.execution.thing == b.document.execution.thing) {
            things.push(async move {
                for change in changes {
                    if change.document.is_event {
                        events::announce_execution(&self.gateway, &change.document).await?;
                    }
                }
                Ok::<_, Refusal>(())
            });
        }
        try_join_all(things).await?;
        let deletes = Vec::from_iter(changes.iter().map(|change| Write::delete(Change::KIND, &change.name)));
        Ok(self.write(group, deletes).await?)
    }
}

impl Scheduler<'_> {
    async fn round(&mut self, active: &mut ActiveJobs) -> Result<(), Refusal> {
        active.refresh(self.term.gateway.table()).await?;
        self.load(&active.jobs).await?;
        self.search(&active.jobs).await?;
        // A rollout must know of all failures before it reaches more things.
        if !self.drain().await? {
            return Ok(());
        }
        let mut jobs = Vec::from_iter(&mut active.jobs);
        jobs.sort_by_key(|(_, job)| job.created_ms);
        let mut result = Ok(());
        for (name, job) in jobs {
            result = result.and(self.rollouts.get_mut(name).expect("it is loaded").step(self.term, job).await);
        }
        result
    }

    async fn load(&mut self, jobs: &BTreeMap<String, Job>) -> Result<(), TableError> {
        self.rollouts.retain(|name, rollout| jobs.get(name).is_some_and(|job| job.id == rollout.id));
        let (table, mut new) = (self.term.gateway.table(), BTreeMap::new());
        for (name, job) in jobs {
            if !self.rollouts.contains_key(name) {
                new.insert(name.clone(), Rollout::load(table, name, job).await?);
                self.next_search = Instant::now();
            }
        }
        // A job has no execution before its first event.
        if new.keys().any(|name| jobs[name].report.announced.is_some()) {
            table.visit_executions(|found| new.get_mut(&found.job).map_or((), |rollout| rollout.note(&found))).await?;
        }
        self.rollouts.append(&mut new);
        Ok(())
    }

    /// Finds the things of all continuous jobs in one pass.
    async fn search(&mut self, jobs: &BTreeMap<String, Job>) -> Result<(), TableError> {
        let searches = jobs.iter().filter_map(|(name, job)| Some((name, job.follows.as_ref()?, BTreeMap::new())));
        let (mut searches, mut pause) = (Vec::from_iter(searches), SEARCH_PAUSE);
        if searches.is_empty() || Instant::now() < self.next_search {
            return Ok(());
        }
        let visit = self.term.gateway.table().visit::<Thing, TableError>("", |page| {
            pause += SEARCH_PAUSE_PER_THING * page.readable.len() as u32;
            for (_, selector, found) in &mut searches {
                let matching = page.readable.iter().filter(|thing| selector.matches(&thing.document));
                found.extend(matching.map(|thing| (thing.name.clone(), thing.document.id())));
            }
            Ok(())
        });
        visit.await?;
        for (name, _, found) in searches {
            let rollout = self.rollouts.get_mut(name).expect("it is loaded");
            rollout.follow(self.term.gateway.table(), &jobs[name], found).await?;
        }
        self.next_search = Instant::now() + pause;
        Ok(())
    }

    /// Applies and announces the outbox's changes. Returns whether it has reached the end of every group.
    async fn drain(&mut self) -> Result<bool, Refusal> {
        let (term, mut groups) = (self.term, Vec::from_iter(0..GROUPS));
        for _ in 0..PAGES_MAX {
            let mut pages = Vec::new();
            let read = |group: u8| async move {
                let page = term.gateway.table().list_first::<Change>(&format!("{group}/c/"), WRITES_MAX).await;
                page.map(|page| (group, page.readable))
            };
            for (group, page) in try_join_all(std::mem::take(&mut groups).into_iter().map(read)).await? {
                for Change { execution, is_retried, .. } in page.iter().map(|change| &change.document) {
                    if let Some(rollout) = self.rollouts.get_mut(&execution.job).filter(|_| !is_retried) {
                        rollout.note(execution);
                    }
                }
                groups.extend((page.len() == WRITES_MAX).then_some(group));
                if !page.is_empty() {
                    pages.push(async move { term.announce(group, &page).await });
                }
            }
            try_join_all(pages).await?;
        }
        Ok(groups.is_empty())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_lease_keeps_its_form() {
        let lease = super::Lease { holder: "g".into(), expires_s: 1 };
        assert_eq!(serde_json::to_string(&lease).unwrap(), r#"{"holder":"g","expires_s":1}"#);
    }
}
