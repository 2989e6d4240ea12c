//! Jobs for devices (ADR 37). This file has what every protocol needs: a thing's pending executions, and their updates.
//!
//! `requests` is AWS's API for devices, `topics` its form in MQTT, and `files` reads a job's file. On one gateway at a time,
//! `scheduler` drives each job's `rollout` and sends the `events`.
//!
//! Invariant: a thing sees only executions that are [open to it](Execution::is_open_to).

mod events;
pub mod files;
pub mod requests;
mod rollout;
pub mod scheduler;
pub mod topics;

use std::net::IpAddr;
use std::sync::Arc;

use braid_devices::jobs::Job;
use braid_devices::jobs::execution::{self, Execution, Rejection, Status, Update};
use braid_devices::registry::Thing;
use braid_table_client::BATCH_MAX;

use crate::gateway::Gateway;
use crate::principal::{Credential, Principal};
use crate::refusal::Refusal;

/// An execution with its job.
pub struct Assignment {
    pub execution: Execution,
    pub job: Job,
}

/// The thing that a response or a notification is for.
pub struct Recipient {
    pub name: String,
    pub thing: Arc<Thing>,
    /// The tags of the credentials that a file's URL ends with, joined by dots.
    pub credentials: String,
}

impl Recipient {
    pub fn new(principal: &Principal) -> Result<Recipient, Refusal> {
        let name = principal.name();
        let thing = principal.thing_item().ok_or_else(|| Refusal::Denied(format!("{name} is revoked")))?;
        Ok(Recipient { name, thing, credentials: principal.credential.tag() })
    }
}

/// A principal for each of the thing's credentials that is valid now.
pub async fn valid_principals(
    gateway: &Gateway,
    name: &str,
    thing: &Thing,
    address: IpAddr,
) -> Result<Vec<Principal>, Refusal> {
    let mut valid = Vec::new();
    for credential in Credential::all_of(name, thing) {
        let principal = Principal::for_thing(credential, address);
        match principal.authenticate(gateway.table()).await {
            Ok(()) => valid.push(principal),
            Err(Refusal::Denied(_)) => {}
            Err(refusal) => return Err(refusal),
        }
    }
    Ok(valid)
}

/// Those in progress come first, then the oldest.
pub async fn pending(gateway: &Gateway, name: &str, thing: &Thing) -> Result<Vec<Assignment>, Refusal> {
    let stored = gateway.table().list_each::<Execution>(&execution::name(name, "")).await?.readable;
    let mut executions = Vec::from_iter(stored.into_iter().map(|stored| stored.document));
    executions.retain(|execution| execution.status.is_pending());
    executions.sort_by_key(|execution| (execution.status == Status::Queued, execution.queued_ms));
    let names = Vec::from_iter(executions.iter().take(BATCH_MAX).map(|execution| execution.job.clone()));
    let jobs = if names.is_empty() { Vec::new() } else { gateway.table().get_many::<Job>(&names).await?.readable };
    let assign = |execution: Execution| {
        let job = &jobs.iter().find(|job| job.name == execution.job)?.document;
        let is_offered = job.admits(execution.status) && execution.is_open_to(thing, job);
        is_offered.then(|| Assignment { execution, job: job.clone() })
    };
    Ok(executions.into_iter().filter_map(assign).collect())
}

pub async fn find(gateway: &Gateway, name: &str, thing: &Thing, job: &str) -> Result<Option<Assignment>, Refusal> {
    let Some(execution) = gateway.table().get::<Execution>(&execution::name(name, job)).await? else { return Ok(None) };
    let Some(job) = gateway.table().get::<Job>(job).await? else { return Ok(None) };
    let found = Assignment { execution: execution.document, job: job.document };
    Ok(found.execution.is_open_to(thing, &found.job).then_some(found))
}

/// The scheduler sends the event.
pub async fn update(
    gateway: &Gateway,
    recipient: &Recipient,
    job: &str,
    update: &Update,
) -> Result<Result<Assignment, Rejection>, Refusal> {
    let name = execution::name(&recipient.name, job);
    let Some(job) = gateway.table().get::<Job>(job).await?.map(|stored| stored.document) else {
        return Ok(Err(Rejection::not_found()));
    };
    let is_open = |execution: &Execution| execution.is_open_to(&recipient.thing, &job);
    let updated = gateway.table().update_execution(&name, &job, |old| is_open(old).then(|| update.clone())).await?;
    Ok(match updated {
        Ok(execution) if !is_open(&execution) => Err(Rejection::not_found()),
        updated => updated.map(|execution| Assignment { execution, job }),
    })
}
