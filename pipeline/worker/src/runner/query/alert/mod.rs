//! Runs one version of one alert: a query whose results are observations, and a delivery of the transitions (ADR 44).
//!
//! | | |
//! |---|---|
//! | `condition` | the SQL of an alert, and what its rows mean |
//! | `tracker` | the pure part: when a key fires and resolves |
//! | `evaluator` | records → the query's state and engine → the tracker |
//! | `changelog` | writes the transitions, and finds each key's latest one again |
//! | `execution` | the elected worker's loop, and its checkpoint |
//! | `trial` | what `braid alert create` and `test` ask |

mod changelog;
mod condition;
mod evaluator;
mod execution;
#[cfg(test)]
mod tests;
mod tracker;
pub mod trial;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{Resource, ShardLease};
use braid_pipeline::alert::Latest;
use braid_pipeline::{Alert, Progress};
use braid_runner::runner::Assigned;
use braid_runner::supervisor::HEARTBEAT_INTERVAL;
use futures_util::FutureExt;
use humantime::format_duration;
use tokio::sync::watch;
use tokio::time::sleep;

use super::engine::Engine;
use super::leases::with_mirror;
use super::retention_advice;
use crate::context::Worker;
use crate::runner::election::{Candidate, End, Job};
use crate::runner::health::{Health, Part};
use crate::runner::pipeline::decode;
use crate::sinks::notifications::{self, alertmanager};
use crate::stall::Stall;
use execution::Execution;

struct AlertRunner {
    candidate: Candidate,
    spec: Alert,
}

pub async fn run(assigned: Assigned<Worker>) {
    let Assigned { client, member, context, resource, health, stop, memory } = assigned;
    let candidate = Candidate { client, member, context, resource, health, stop };
    let Some(spec) = candidate.qualify(|| open(&candidate)).await else { return };
    let runner = AlertRunner { candidate, spec };
    let candidate = &runner.candidate;
    if runner.spec.to.is_empty() {
        candidate.health.checked(Ok(()));
        return candidate.run(&runner).await;
    }
    let mut transitions = candidate.resource.clone();
    transitions.source.clone_from(&runner.spec.output_stream);
    let health = Arc::new(Health::new("notification", &transitions.name));
    let delivery = Assigned {
        client: candidate.client.clone(),
        member: candidate.member.clone(),
        context: candidate.context.clone(),
        resource: transitions,
        memory,
        health: health.clone(),
        stop: candidate.stop.clone(),
    };
    let both = async { tokio::join!(candidate.run(&runner), braid_runner::runner::run(delivery, notifications::open)) };
    tokio::select! {
        _ = both => {}
        () = report_notifications(&health, &candidate.health) => {}
    }
}

async fn open(candidate: &Candidate) -> Result<Alert, Stall> {
    let Resource { spec, source, .. } = &candidate.resource;
    let spec: Alert = decode(spec)?;
    let reach = Duration::from_millis(spec.reach_ms());
    let retention = candidate.client.stream(source).describe().await?.retention;
    if retention <= reach {
        return Err(Stall(format!(
            "the alert needs the records of {}, but stream {source} keeps them for only {}: {}",
            format_duration(reach),
            format_duration(retention),
            retention_advice(source, reach),
        )));
    }
    let limits = &candidate.context.worker.config.queries;
    Engine::start(&condition::query(&spec), limits).await.map_err(condition::without_position)?;
    Ok(spec)
}

/// The alert is ready once its destination has been checked, with either outcome.
async fn report_notifications(delivery: &Health, alert: &Health) {
    loop {
        let report = delivery.report();
        match &report.waiting {
            Some(reason) => alert.stall(Part::Notifications, &Stall(format!("can't notify: {reason}"))),
            None => alert.clear(Part::Notifications),
        }
        if report.ready || report.waiting.is_some() {
            alert.checked(Ok(()));
        }
        sleep(HEARTBEAT_INTERVAL / 2).await;
    }
}

impl Job for AlertRunner {
    async fn lead(
        &self,
        lease: &ShardLease,
        checkpoint: Progress,
        mut end: End<'_>,
        mut succeeded: impl FnMut() + Send,
    ) -> Result<(), Stall> {
        let Candidate { context, resource, health, .. } = &self.candidate;
        let stored = watch::Sender::new(checkpoint.query.unwrap_or_default());
        let progress = checkpoint.alert.unwrap_or_default();
        let latest = Mutex::new(Latest::new(&resource.uid, &progress));
        let execute = async {
            let mut execution = tokio::select! {
                execution = Execution::resume(self, lease, &stored, progress, &latest).boxed() => execution?,
                () = &mut end => return Ok(()),
            };
            tokio::select! {
                result = execution.run(end, &mut succeeded).boxed() => result,
                never = alertmanager::remind(context, &self.spec, &latest, health) => match never {},
            }
        };
        with_mirror(&self.candidate, self.spec.start_ms(), &stored, execute).await
    }
}
