//! The scheduler's work for one job: its rate, timeouts, cancellation, threshold and progress.
//!
//! A rollout learns of its own writes as of any others, from the outbox. So a write with an unknown outcome needs no care.

use std::collections::{BTreeMap, HashMap};

use braid_devices::jobs::execution::{self, Execution, GROUPS, Ids, Status, Update, hash};
use braid_devices::jobs::{Job, JobStatus, Progress, Report, Targets};
use braid_devices::registry::Thing;
use braid_devices::table::{Revision, Table, TableError, Write};
use braid_devices::thing_id::ThingId;
use braid_env::time::wall_ms;
use braid_table_client::BATCH_MAX;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::scheduler::{Term, WRITES_MAX};
use super::{events, files};
use crate::refusal::{Refusal, shortened};

const HOUR_MS: f64 = 3_600_000.0;
/// After a pause, a rollout makes up for at most this long.
const BURST_MS: f64 = 1_000.0;
const ENDS_PER_ROUND: usize = 500;
const ENDS_AT_ONCE: usize = 16;
const FILE_CHECK_PAUSE_MS: u64 = 5_000;

#[derive(Default)]
pub struct Rollout {
    name: String,
    pub id: String,
    /// Things without an execution. In the order of their hashes, a round writes to few partitions.
    waiting: BTreeMap<(u8, String), Option<ThingId>>,
    executions: HashMap<String, Tracked>,
    /// Things that were deleted, or were no targets any more before they started.
    removed: u64,
    last_queued_ms: u64,
    /// When the rate allows the next thing. `None` before this scheduler's first release.
    next_turn_ms: Option<f64>,
    next_file_check_ms: u64,
    problem: Option<String>,
}

struct Tracked {
    thing_id: Option<ThingId>,
    version: u64,
    status: Status,
    deadline_ms: Option<u64>,
}

impl Rollout {
    pub async fn load(table: &Table, name: &str, job: &Job) -> Result<Rollout, TableError> {
        let mut rollout = Rollout { name: name.to_owned(), id: job.id.clone(), ..Rollout::default() };
        let targets = table.list::<Targets>(&format!("{name}/{}/", job.id)).await?;
        rollout.set_targets(targets.into_iter().flat_map(|targets| targets.things()));
        Ok(rollout)
    }

    fn set_targets(&mut self, things: impl IntoIterator<Item = (String, Option<ThingId>)>) {
        let new = things.into_iter().filter(|(thing, _)| !self.executions.contains_key(thing));
        self.waiting = new.map(|(thing, id)| ((hash(&thing), thing), id)).collect();
    }

    /// Takes the things that match a continuous job now. Removes the queued executions of those that have left it, and the
    /// executions that would keep a namesake from getting its own.
    pub async fn follow(
        &mut self,
        table: &Table,
        job: &Job,
        found: BTreeMap<String, ThingId>,
    ) -> Result<(), TableError> {
        let is_suspect = |(name, tracked): &(&String, &Tracked)| match found.get(*name) {
            Some(id) => tracked.thing_id.is_some_and(|tracked_id| tracked_id != *id),
            None => tracked.status == Status::Queued,
        };
        let suspects = Vec::from_iter(self.executions.iter().filter(is_suspect).map(|(name, _)| name.clone()));
        self.set_targets(found.into_iter().map(|(name, id)| (name, Some(id))));
        for names in suspects.chunks(BATCH_MAX) {
            let things = table.get_many::<Thing>(names).await?;
            let mut removals = Vec::new();
            for name in names.iter().filter(|name| things.unreadable.iter().all(|thing| thing.name != **name)) {
                let thing = things.readable.iter().find(|thing| thing.name == *name).map(|thing| &thing.document);
                let is_stray = move |execution: &Execution| thing.is_none_or(|thing| !execution.is_open_to(thing, job));
                let item = execution::name(name, &self.name);
                removals.push(async move { table.remove_execution(&item, is_stray).await });
            }
            stream::iter(removals).buffer_unordered(ENDS_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Ignores an execution that is older than the known one.
    pub fn note(&mut self, execution: &Execution) {
        let &Execution { ref thing, version, status, deadline_ms, .. } = execution;
        if status == Status::Removed {
            self.removed += u64::from(self.executions.remove(thing).is_some());
        } else if self.executions.get(thing).is_none_or(|known| known.version < version) {
            self.waiting.remove(&(hash(thing), thing.clone()));
            let thing_id = execution.ids.as_ref().map(|ids| ids.thing);
            self.executions.insert(thing.clone(), Tracked { thing_id, version, status, deadline_ms });
            self.last_queued_ms = self.last_queued_ms.max(execution.queued_ms);
        }
    }

    pub async fn step(&mut self, term: &Term, job: &mut Job) -> Result<(), Refusal> {
        let mut progress =
            Progress { waiting: self.waiting.len() as u64, removed: self.removed, ..Progress::default() };
        self.executions.values().for_each(|tracked| progress.add(tracked.status));
        // Twice: a new status is stored before its event is sent.
        for _ in 0..2 {
            self.report(term, job, progress).await?;
        }
        self.end_executions(term.gateway.table(), job).await?;
        if job.status != JobStatus::InProgress || self.waiting.is_empty() {
            return Ok(());
        }
        if let Some(file) = job.file.as_ref().filter(|_| self.next_file_check_ms <= wall_ms()) {
            let last_byte = files::read(&term.gateway, file, file.size.saturating_sub(1)..file.size).await;
            self.problem = last_byte.err().map(|refusal| shortened(&refusal.to_string()));
            self.next_file_check_ms = wall_ms() + FILE_CHECK_PAUSE_MS;
        }
        if self.problem.is_none() {
            self.release(term, job).await?;
        }
        Ok(())
    }

    /// Announces the job's status, and stores its progress and its next status.
    async fn report(&self, term: &Term, job: &mut Job, mut progress: Progress) -> Result<(), Refusal> {
        let is_running = job.status == JobStatus::InProgress;
        let status = if !is_running {
            progress.canceled += std::mem::take(&mut progress.waiting);
            job.status
        } else if job.abort.is_some_and(|threshold| threshold.is_exceeded(&progress)) {
            JobStatus::Aborted
        } else if job.follows.is_none() && progress.waiting + progress.pending() == 0 {
            JobStatus::Completed
        } else {
            job.status
        };
        if job.report.announced != Some(job.status) {
            events::announce_job(&term.gateway, &self.name, job, &progress).await?;
        }
        let (problem, is_settled) =
            (self.problem.clone().filter(|_| is_running), !is_running && progress.pending() == 0);
        let report = Report { progress, problem, announced: Some(job.status), is_settled };
        if report == job.report && status == job.status {
            return Ok(());
        }
        let store = |stored: Option<Job>| match stored.filter(|stored| stored.id == job.id) {
            Some(stored) if stored.status == job.status && !stored.report.is_settled => {
                let new = Job { status, report: report.clone(), ..stored };
                let revision = (is_settled || status != job.status).then(|| Write::announce(Revision::JOBS));
                (Some((new.clone(), Vec::from_iter(revision))), Some(new))
            }
            changed => (None, changed),
        };
        *job = term.gateway.table().update_with(&self.name, store).await?.ok_or(TableError::Conflict)?;
        Ok(())
    }

    async fn end_executions(&self, table: &Table, job: &Job) -> Result<(), TableError> {
        let now_ms = wall_ms();
        let end = move |status: Status, deadline_ms: Option<u64>| {
            let is_late = deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
            let end = if job.admits(status) { is_late.then_some(Status::TimedOut) } else { Some(Status::Canceled) };
            end.filter(|_| status.is_pending()).map(|status| Update { status, ..Update::default() })
        };
        let due = self.executions.iter().filter(|(_, tracked)| end(tracked.status, tracked.deadline_ms).is_some());
        let names = Vec::from_iter(due.take(ENDS_PER_ROUND).map(|(thing, _)| execution::name(thing, &self.name)));
        let write = |name: String| async move {
            table.update_execution(&name, job, |stored| end(stored.status, stored.deadline_ms)).await.map(drop)
        };
        stream::iter(names).map(write).buffer_unordered(ENDS_AT_ONCE).try_collect().await
    }

    /// Queues executions for as many things as the rate allows.
    async fn release(&mut self, term: &Term, job: &Job) -> Result<(), TableError> {
        let (now_ms, interval_ms) = (wall_ms() as f64, HOUR_MS / job.rate_per_hour as f64);
        let first_ms = now_ms.max(self.last_queued_ms as f64 + interval_ms);
        let turn_ms = self.next_turn_ms.unwrap_or(first_ms).max(now_ms - BURST_MS);
        let turns = ((now_ms - turn_ms) / interval_ms + 1.0) as usize;
        let due = Vec::from_iter(self.waiting.keys().take(turns).map(|(_, thing)| thing.clone()));
        self.next_turn_ms = Some(turn_ms + due.len() as f64 * interval_ms);
        for names in due.chunks(WRITES_MAX / 2) {
            let things = term.gateway.table().get_many::<Thing>(names).await?.readable;
            let mut groups = BTreeMap::<u8, Vec<Write>>::new();
            for name in names {
                let key = (hash(name), name.clone());
                let thing = things.iter().find(|thing| thing.name == *name).map(|thing| &thing.document);
                if let Some(thing) = thing.filter(|thing| job.targets(thing, self.waiting[&key])) {
                    let ids = Some(Ids { thing: thing.id(), job: job.id.clone() });
                    let creation = Execution { ids, ..Execution::new(name, &self.name, wall_ms()) }.creation();
                    groups.entry(hash(name) % GROUPS).or_default().extend(creation);
                } else {
                    self.waiting.remove(&key);
                    self.removed += 1;
                }
            }
            for (group, writes) in groups {
                term.write(group, writes).await?;
            }
        }
        Ok(())
    }
}
