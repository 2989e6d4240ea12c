//! Jobs for devices (ADR 37). This file has what every protocol needs: a thing's pending executions, and their updates.
//!
//! `topics` is AWS's MQTT API, and `files` reads a job's file. On one gateway at a time, `scheduler` drives each job's `rollout`
//! and sends the `events`.

mod events;
pub mod files;
mod rollout;
pub mod scheduler;
pub mod topics;

use braid_devices::jobs::Job;
use braid_devices::jobs::execution::{self, Execution, Rejection, Status, Update};
use braid_table_client::BATCH_MAX;

use crate::gateway::Gateway;
use crate::refusal::Refusal;

/// An execution with its job.
pub struct Assignment {
    pub execution: Execution,
    pub job: Job,
}

/// Those in progress come first, then the oldest.
pub async fn pending(gateway: &Gateway, thing: &str) -> Result<Vec<Assignment>, Refusal> {
    let stored = gateway.table().list_each::<Execution>(&execution::name(thing, "")).await?.readable;
    let mut executions = Vec::from_iter(stored.into_iter().map(|stored| stored.document));
    executions.retain(|execution| execution.status.is_pending());
    executions.sort_by_key(|execution| (execution.status == Status::Queued, execution.queued_ms));
    let names = Vec::from_iter(executions.iter().take(BATCH_MAX).map(|execution| execution.job.clone()));
    let jobs = if names.is_empty() { Vec::new() } else { gateway.table().get_many::<Job>(&names).await?.readable };
    let assign = |execution: Execution| {
        let job = &jobs.iter().find(|job| job.name == execution.job)?.document;
        job.admits(execution.status).then(|| Assignment { execution, job: job.clone() })
    };
    Ok(executions.into_iter().filter_map(assign).collect())
}

pub async fn next(gateway: &Gateway, thing: &str) -> Result<Option<Assignment>, Refusal> {
    Ok(pending(gateway, thing).await?.into_iter().next())
}

pub async fn find(gateway: &Gateway, thing: &str, job: &str) -> Result<Option<Assignment>, Refusal> {
    let Some(stored) = gateway.table().get::<Execution>(&execution::name(thing, job)).await? else { return Ok(None) };
    Ok(gateway.table().get::<Job>(job).await?.map(|job| Assignment { execution: stored.document, job: job.document }))
}

/// The scheduler sends the event.
pub async fn update(
    gateway: &Gateway,
    thing: &str,
    job: &str,
    update: &Update,
) -> Result<Result<Assignment, Rejection>, Refusal> {
    let (table, name) = (gateway.table(), execution::name(thing, job));
    let Some(job) = table.get::<Job>(job).await? else { return Ok(Err(Rejection::not_found())) };
    let updated = table.update_execution(&name, &job.document, |_| Some(update.clone())).await?;
    Ok(updated.map(|execution| Assignment { execution, job: job.document }))
}
