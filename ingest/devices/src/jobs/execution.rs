//! One thing's run of one job, and the transactional outbox of its changes.
//!
//! ```text
//!  GROUP/e/THING/JOB            the execution; a retry replaces it
//!  GROUP/c/THING/JOB/VERSION    a change that the scheduler has yet to announce
//!  GROUP/fence                  the scheduler that may remove changes
//! ```
//! These names are a stored format. A group's items have one kind, so they share a transaction.
//!
//! Invariant: each new status is written once, on condition of the old item, together with its change.

use std::collections::BTreeMap;

use braid_env::time::wall_ms;
use serde::{Deserialize, Serialize};

use super::{Job, label};
use crate::registry::Thing;
use crate::table::{Document, Layout, Table, TableError, Write};
use crate::thing_id::ThingId;

/// The scheduler polls each one.
pub const GROUPS: u8 = 16;
/// Only a deleted thing's change waits long: no scheduler runs between jobs.
const CHANGE_VALID_S: u64 = 30 * 86_400;

#[derive(Copy, Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Status {
    #[default]
    Queued,
    InProgress,
    Succeeded,
    Failed,
    Rejected,
    TimedOut,
    Canceled,
    /// The thing was deleted, or has left a continuous job before it started.
    Removed,
}

impl Status {
    pub fn is_pending(self) -> bool {
        matches!(self, Status::Queued | Status::InProgress)
    }
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Execution {
    pub thing: String,
    pub job: String,
    /// `None` if a scheduler of the release c9a1787e has made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids: Option<Ids>,
    pub status: Status,
    /// The attempt, from 1.
    pub number: u64,
    /// Grows with each update, also across attempts.
    pub version: u64,
    pub details: BTreeMap<String, String>,
    pub queued_ms: u64,
    pub started_ms: Option<u64>,
    pub updated_ms: u64,
    pub deadline_ms: Option<u64>,
}

/// Which thing and which job of those names an execution belongs to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ids {
    pub thing: ThingId,
    pub job: String,
}

#[derive(Serialize, Deserialize)]
pub struct Change {
    pub execution: Execution,
    /// Whether the status is new, and not just the deadline.
    pub is_event: bool,
    /// Whether another attempt follows.
    pub is_retried: bool,
}

/// Names a scheduler's term.
#[derive(Serialize, Deserialize)]
pub struct Fence(pub String);

impl Document for Execution {
    const KIND: &'static str = "execution";
}

impl Document for Fence {
    const KIND: &'static str = Execution::KIND;
}

impl Document for Change {
    const KIND: &'static str = Execution::KIND;

    fn expires_s(&self) -> Option<u64> {
        Some(self.execution.updated_ms / 1000 + CHANGE_VALID_S)
    }
}

#[derive(Clone, Default)]
pub struct Update {
    pub status: Status,
    /// `None` keeps them.
    pub details: Option<BTreeMap<String, String>>,
    pub expected_version: Option<u64>,
    pub expected_number: Option<u64>,
    /// `Some(None)` clears the step's timeout.
    pub step_timeout_ms: Option<Option<u64>>,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    /// AWS's.
    pub code: &'static str,
    pub message: String,
    pub current: Option<Box<Execution>>,
}

impl Rejection {
    pub fn new(code: &'static str, message: impl Into<String>) -> Rejection {
        Rejection { code, message: message.into(), current: None }
    }

    pub fn not_found() -> Rejection {
        Rejection::new("ResourceNotFound", "the thing has no such execution")
    }
}

/// Things with one hash share a group, and a partition of the registry.
pub fn hash(thing: &str) -> u8 {
    crc32fast::hash(thing.as_bytes()) as u8
}

pub fn name(thing: &str, job: &str) -> String {
    format!("{}/e/{thing}/{job}", hash(thing) % GROUPS)
}

impl Execution {
    pub fn new(thing: &str, job: &str, now_ms: u64) -> Execution {
        let (thing, job) = (thing.to_owned(), job.to_owned());
        Execution { thing, job, number: 1, version: 1, queued_ms: now_ms, updated_ms: now_ms, ..Execution::default() }
    }

    pub fn name(&self) -> String {
        name(&self.thing, &self.job)
    }

    /// Whether the thing may see and update it. So leaving a continuous job holds before the scheduler has recorded it.
    pub fn is_open_to(&self, thing: &Thing, job: &Job) -> bool {
        let is_own = self.ids.as_ref().is_none_or(|ids| ids.thing == thing.id() && ids.job == job.id);
        let has_left = job.follows.as_ref().is_some_and(|selector| !selector.matches_attributes(thing));
        is_own && !(has_left && self.status == Status::Queued)
    }

    pub fn creation(&self) -> [Write; 2] {
        [Write::put(&self.name(), self).if_still(None), self.change(true, false)]
    }

    fn change(&self, is_event: bool, is_retried: bool) -> Write {
        let name = format!("{}/c/{}/{}/{:016x}", hash(&self.thing) % GROUPS, self.thing, self.job, self.version);
        Write::put(&name, &Change { execution: self.clone(), is_event, is_retried })
    }

    pub(super) fn updated(&self, job: &Job, update: &Update, now_ms: u64) -> Result<Execution, Rejection> {
        let reject = |code, message| Err(Rejection { code, message, current: Some(Box::new(self.clone())) });
        if !self.status.is_pending() {
            return reject("TerminalStateReached", format!("the execution has ended as {}", label(self.status)));
        }
        if update.expected_number.is_some_and(|number| number != self.number) {
            return reject("TerminalStateReached", format!("the current execution has the number {}", self.number));
        }
        if update.expected_version.is_some_and(|version| version != self.version) {
            return reject("VersionMismatch", format!("the execution has the version {}", self.version));
        }
        if !job.admits(self.status) && update.status != Status::Canceled {
            return reject("InvalidStateTransition", "the job is canceled".into());
        }
        let started_ms = self.started_ms.or((update.status == Status::InProgress).then_some(now_ms));
        let whole =
            started_ms.zip(job.timeout_ms).map(|(started_ms, timeout_ms)| started_ms.saturating_add(timeout_ms));
        let step = update.step_timeout_ms.map_or(self.deadline_ms, |step| step.map(|timeout_ms| now_ms + timeout_ms));
        Ok(Execution {
            status: update.status,
            version: self.version + 1,
            details: update.details.as_ref().unwrap_or(&self.details).clone(),
            started_ms,
            updated_ms: now_ms,
            deadline_ms: whole.into_iter().chain(step).min().filter(|_| update.status.is_pending()),
            ..self.clone()
        })
    }

    pub(super) fn retry(&self, job: &Job) -> Option<Execution> {
        let has_failed = matches!(self.status, Status::Failed | Status::TimedOut);
        (has_failed && self.number <= job.retries && job.admits(Status::Queued)).then(|| Execution {
            number: self.number + 1,
            version: self.version + 1,
            ids: self.ids.clone(),
            ..Execution::new(&self.thing, &self.job, self.updated_ms)
        })
    }
}

impl Table {
    /// `decide` sees the stored execution, and may decline. Returns the updated attempt, also if a retry has replaced it.
    pub async fn update_execution(
        &self,
        name: &str,
        job: &Job,
        decide: impl Fn(&Execution) -> Option<Update>,
    ) -> Result<Result<Execution, Rejection>, TableError> {
        let change = |old: Option<Execution>| {
            let Some(old) = old else { return (None, Err(Rejection::not_found())) };
            let new = match decide(&old).map(|update| old.updated(job, &update, wall_ms())) {
                Some(Ok(new)) => new,
                unchanged => return (None, unchanged.unwrap_or(Ok(old))),
            };
            let (is_event, retry) = (new.status != old.status, new.retry(job));
            let change =
                (is_event || new.deadline_ms != old.deadline_ms).then(|| new.change(is_event, retry.is_some()));
            let changes = change.into_iter().chain(retry.iter().map(|retry| retry.change(true, false))).collect();
            (Some((retry.unwrap_or_else(|| new.clone()), changes)), Ok(new))
        };
        self.update_with(name, change).await
    }

    /// The executions of all jobs, in no order.
    pub async fn visit_executions(&self, mut visit: impl FnMut(Execution)) -> Result<(), TableError> {
        for prefix in (0..GROUPS).map(|group| format!("{group}/e/")) {
            self.visit::<Execution, TableError>(&prefix, |page| {
                page.readable.into_iter().for_each(|stored| visit(stored.document));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn delete_executions(&self, thing: &str) -> Result<(), TableError> {
        if self.layout().await? == Layout::Single {
            return Ok(());
        }
        for found in self.list::<Execution>(&name(thing, "")).await? {
            self.remove_execution(&found.name, |_| true).await?;
        }
        Ok(())
    }

    /// Deletes the execution if it `is_due`, and tells the scheduler.
    pub async fn remove_execution(&self, name: &str, is_due: impl Fn(&Execution) -> bool) -> Result<(), TableError> {
        while let Some(stored) = self.get::<Execution>(name).await?.filter(|stored| is_due(&stored.document)) {
            let delete = Write::delete(Execution::KIND, name).if_still(Some(&stored.tag));
            let old = stored.document;
            let is_event = old.status.is_pending();
            let removed = Execution {
                status: Status::Removed,
                version: old.version + 1,
                details: BTreeMap::new(),
                updated_ms: wall_ms(),
                ..old
            };
            match self.write([delete, removed.change(is_event, false)]).await {
                Err(TableError::Conflict) => {}
                written => return written,
            }
        }
        Ok(())
    }
}
