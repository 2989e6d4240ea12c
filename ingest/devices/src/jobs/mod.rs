//! Jobs: what an operator asks of many things, and the operations that create, cancel and delete one (ADR 37).
//!
//! Creating a job stores only its targets' names and ids. A gateway's scheduler then makes an `execution` for each of them.

pub mod execution;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use ts_rs::TS;

use self::execution::{Execution, Status};
use crate::registry::{Registry, RegistryError, Thing};
use crate::table::{Document, Layout, Revision, Stored, TableError, Write};
use crate::thing_id::ThingId;

/// AWS's limits.
pub const DOCUMENT_BYTES_MAX: usize = 32 << 10;
pub const TIMEOUT_MINUTES_MAX: u64 = 7 * 24 * 60;
const NAME_BYTES_MAX: usize = 64;
/// Gateways read all jobs after each change of one.
const JOBS_MAX: usize = 500;
/// One batch reads the jobs of a thing's pending executions.
const ACTIVE_JOBS_MAX: usize = braid_table_client::BATCH_MAX;
/// A job's targets share a partition.
const TARGETS_BYTES_MAX: usize = 32 << 20;
const TARGETS_PER_ITEM: usize = 400;
const WRITES_AT_ONCE: usize = 4;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Job {
    /// Tells it from an earlier job of the same name.
    pub id: String,
    pub created_ms: u64,
    pub document: Map<String, Value>,
    pub file: Option<JobFile>,
    /// For a continuous job: the attributes of its things.
    pub follows: Option<Selector>,
    /// For another job: the attributes by which its things were chosen. Nodes derive from them who may see and cancel it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Selector>,
    pub rate_per_hour: u64,
    pub timeout_ms: Option<u64>,
    pub retries: u64,
    pub abort: Option<Threshold>,
    pub status: JobStatus,
    /// Whether its cancellation also ends the executions that are in progress.
    pub is_forced: bool,
    pub report: Report,
}

/// The part of a job that the scheduler writes.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub progress: Progress,
    /// Why the rollout is held up.
    pub problem: Option<String>,
    /// The status of the job's last event.
    pub announced: Option<JobStatus>,
    /// Nothing of the job will change, and all its events are sent.
    pub is_settled: bool,
}

#[derive(Copy, Clone, Default, PartialEq, Debug, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum JobStatus {
    #[default]
    InProgress,
    Completed,
    Canceled,
    Aborted,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobFile {
    pub name: String,
    pub size: u64,
    pub sha256: String,
    /// Its path below the gateways' location.
    pub key: String,
    /// Signs its URLs.
    pub secret: String,
    pub url_valid_s: u64,
}

/// Attributes that a thing must all have.
#[derive(Clone, Serialize, Deserialize)]
pub struct Selector(pub BTreeMap<String, String>);

/// The share of failures above which a job is aborted.
#[derive(Copy, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Threshold {
    /// Of the things that have an execution, also if they are offline.
    Reached { percent: f64, things_min: u64 },
    /// Of the executions that have succeeded or failed. Gateways of the release c9a1787e can't read it, and so don't run its job.
    Finished { percent: f64, finished_min: u64 },
}

/// How many of a job's things are in each state.
#[derive(Copy, Clone, Default, PartialEq, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "JobProgress")]
pub struct Progress {
    pub waiting: u64,
    pub queued: u64,
    pub in_progress: u64,
    pub succeeded: u64,
    pub failed: u64,
    pub rejected: u64,
    pub timed_out: u64,
    pub canceled: u64,
    pub removed: u64,
}

/// What the `braid` command and the console show of a job.
#[derive(Serialize, TS)]
pub struct JobSummary {
    name: String,
    status: JobStatus,
    continuous: bool,
    created_ms: u64,
    progress: Progress,
    problem: Option<String>,
}

/// The names of some of a job's things, under `JOB/ID/INDEX`. The item's attachment has their ids, each in 8 bytes.
#[derive(Serialize, Deserialize)]
pub struct Targets(pub Vec<String>);

impl Document for Job {
    const KIND: &'static str = "job";
}

impl Document for Targets {
    const KIND: &'static str = "job-targets";
}

impl Job {
    /// Whether an execution with this status may go on. So a cancellation holds before the scheduler has recorded it.
    pub fn admits(&self, status: Status) -> bool {
        match status {
            Status::Queued => self.status == JobStatus::InProgress,
            Status::InProgress => !self.is_forced,
            _ => false,
        }
    }

    /// Whether a waiting target may get an execution. Without an id, the thing must be older than the job.
    pub fn targets(&self, thing: &Thing, id: Option<ThingId>) -> bool {
        let is_meant = id.map_or(thing.created_s <= self.created_ms / 1000, |id| id == thing.id());
        is_meant && !thing.is_revoked() && self.follows.as_ref().is_none_or(|selector| selector.matches(thing))
    }

    pub fn summary(&self, name: &str) -> JobSummary {
        let Report { progress, problem, .. } = self.report.clone();
        let (status, continuous, created_ms) = (self.status, self.follows.is_some(), self.created_ms);
        JobSummary { name: name.to_owned(), status, continuous, created_ms, progress, problem }
    }
}

impl Selector {
    pub fn matches(&self, thing: &Thing) -> bool {
        !thing.is_revoked() && self.matches_attributes(thing)
    }

    pub fn matches_attributes(&self, thing: &Thing) -> bool {
        self.0.iter().all(|(key, value)| thing.attributes.get(key) == Some(value))
    }
}

impl Stored<Targets> {
    /// The release c9a1787e has stored no ids.
    pub fn things(self) -> Vec<(String, Option<ThingId>)> {
        let attachment = self.attachment().unwrap_or_default();
        let mut ids = attachment.as_chunks().0.iter().map(|bytes| ThingId(u64::from_be_bytes(*bytes)));
        self.document.0.into_iter().map(|name| (name, ids.next())).collect()
    }
}

impl Threshold {
    pub fn is_exceeded(&self, progress: &Progress) -> bool {
        let finished = progress.succeeded + progress.failures();
        let reached = finished + progress.pending();
        let (percent, count, is_enough) = match *self {
            Threshold::Reached { percent, things_min } => {
                (percent, reached, reached >= things_min || progress.waiting == 0)
            }
            Threshold::Finished { percent, finished_min } => (percent, finished, finished >= finished_min),
        };
        is_enough && progress.failures() as f64 * 100.0 > percent * count as f64
    }
}

impl Progress {
    pub fn add(&mut self, status: Status) {
        *match status {
            Status::Queued => &mut self.queued,
            Status::InProgress => &mut self.in_progress,
            Status::Succeeded => &mut self.succeeded,
            Status::Failed => &mut self.failed,
            Status::Rejected => &mut self.rejected,
            Status::TimedOut => &mut self.timed_out,
            Status::Canceled => &mut self.canceled,
            Status::Removed => &mut self.removed,
        } += 1;
    }

    pub fn pending(&self) -> u64 {
        self.queued + self.in_progress
    }

    pub fn failures(&self) -> u64 {
        self.failed + self.rejected + self.timed_out
    }
}

/// How JSON spells a status.
pub fn label(status: impl Serialize) -> String {
    serde_json::json!(status).as_str().unwrap_or_default().to_owned()
}

pub fn check_job_name(name: &str) -> Result<(), String> {
    if name.len() > NAME_BYTES_MAX || crate::topic::check_name(name).is_err() {
        return Err(format!("a job's name must have 1 to {NAME_BYTES_MAX} of a-z, A-Z, 0-9, `:`, `_` and `-`"));
    }
    Ok(())
}

/// Splits `$aws/things/THING/jobs/REST`.
pub fn split_topic(topic: &str) -> Option<(&str, &str)> {
    let (thing, rest) = topic.strip_prefix("$aws/things/")?.split_once('/')?;
    Some((thing, rest.strip_prefix("jobs/")?))
}

impl Registry {
    /// Call it before [`Registry::create_job`], and before the upload of a file.
    pub async fn check_new_job(&self, name: &str) -> Result<(), RegistryError> {
        check_job_name(name).map_err(RegistryError::Invalid)?;
        let jobs = self.list::<Job>().await?;
        Err(RegistryError::Refused(if self.table.layout().await? == Layout::Single {
            "jobs need the partitioned store: run `braid thing migrate`".into()
        } else if jobs.iter().any(|job| job.name == name) {
            format!("the job {name} exists already")
        } else if jobs.len() >= JOBS_MAX {
            format!("the cluster has {JOBS_MAX} jobs, which is the limit: delete one")
        } else if jobs.iter().filter(|job| !job.document.report.is_settled).count() >= ACTIVE_JOBS_MAX {
            format!("{ACTIVE_JOBS_MAX} jobs are running, which is the limit: cancel one")
        } else {
            return Ok(());
        }))
    }

    pub async fn select_things(&self, selector: &Selector) -> Result<BTreeMap<String, ThingId>, TableError> {
        let mut names = BTreeMap::new();
        let visit = self.table.visit::<Thing, TableError>("", |page| {
            let matching = page.readable.into_iter().filter(|thing| selector.matches(&thing.document));
            names.extend(matching.map(|thing| (thing.name, thing.document.id())));
            Ok(())
        });
        visit.await.map(|()| names)
    }

    /// The job comes last, so an interrupted call starts nothing.
    pub async fn create_job(&self, name: &str, job: &Job, things: &[(String, ThingId)]) -> Result<(), RegistryError> {
        if things.iter().map(|(name, _)| name.len()).sum::<usize>() > TARGETS_BYTES_MAX {
            return Err(RegistryError::Refused(format!("the things' names exceed {TARGETS_BYTES_MAX} bytes")));
        }
        if job.follows.is_none() {
            let writes = things.chunks(TARGETS_PER_ITEM).enumerate().map(|(index, things)| {
                let names = Targets(things.iter().map(|(name, _)| name.clone()).collect());
                let ids = Vec::from_iter(things.iter().flat_map(|(_, id)| id.0.to_be_bytes()));
                self.table.write([Write::put(&format!("{name}/{}/{index}", job.id), &names).with_attachment(&ids)])
            });
            stream::iter(Vec::from_iter(writes)).buffer_unordered(WRITES_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(self.table.write([Write::put(name, job).if_still(None), Write::announce(Revision::JOBS)]).await?)
    }

    /// When it returns, no device can start the job.
    pub async fn cancel_job(&self, name: &str, force: bool) -> Result<(), RegistryError> {
        self.require::<Job>(name).await?;
        let cancel = |job: Option<Job>| match job.filter(|job| job.status != JobStatus::Completed) {
            Some(job) => {
                let status = if job.status == JobStatus::Aborted { job.status } else { JobStatus::Canceled };
                let canceled = Job { status, is_forced: job.is_forced || force, ..job };
                (Some((canceled, vec![Write::announce(Revision::JOBS)])), Ok(()))
            }
            None => (None, Err(RegistryError::Refused(format!("the job {name} has completed")))),
        };
        self.table.update_with(name, cancel).await?
    }

    pub async fn delete_job(&self, name: &str) -> Result<(), RegistryError> {
        if !self.get::<Job>(name).await?.document.report.is_settled {
            let remedy = format!("run `braid job cancel {name} --force`, and let a gateway end its executions");
            return Err(RegistryError::Refused(format!("the job {name} has not ended: {remedy}")));
        }
        let targets = self.table.list::<Targets>(&format!("{name}/")).await?;
        let mut deletes = Vec::from_iter(targets.iter().map(|targets| Write::delete(Targets::KIND, &targets.name)));
        let delete = |found: Execution| {
            deletes.extend((found.job == name).then(|| Write::delete(Execution::KIND, &found.name())))
        };
        self.table.visit_executions(delete).await?;
        self.table.write_many(deletes).await?;
        Ok(self.table.write([Write::delete(Job::KIND, name), Write::announce(Revision::JOBS)]).await?)
    }
}
