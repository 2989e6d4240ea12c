//! Findings about mirrors, and about sources that read Kinesis.

use std::time::Duration;

use braid_client::{Client, Resource};
use braid_mirror::PROMOTION_EXPIRED;
use braid_pipeline::{Mirror, Spec};
use tokio::time::{Instant, timeout_at};

use super::{Finding, Step, Urgency, unexamined};
use crate::mirrors::{MirrorStatus, kinesis_lag};
use crate::resources::State;
use crate::text::{age_text, counted};

/// As for the alert BraidMirrorLagging. A healthy mirror lags by less than a second.
const LAG_MAX: Duration = Duration::from_secs(60);

/// Such a source stores an idle shard's position only every 30 seconds.
const KINESIS_LAG_MAX: Duration = Duration::from_secs(300);

pub async fn examine(client: &Client, resource: &Resource, deadline: Instant) -> Option<Finding> {
    let name = &resource.name;
    let state = State::new(resource);
    if let Some(lag) = kinesis_lag(resource) {
        let summary = summary(&format!("Source {name}"), &state, lag, KINESIS_LAG_MAX)?;
        let impact = "Kinesis removes records after its retention, whether they were copied or not.";
        return Some(finding(Urgency::Soon, summary, impact, resource, &state, "describe"));
    }

    let subject = format!("Mirror {name}");
    let status = match timeout_at(deadline, MirrorStatus::fetch(client, resource.clone())).await {
        Ok(Ok(status)) => status,
        Ok(Err(error)) => return Some(unexamined::from_error(&subject, &error)),
        Err(_) => return Some(unexamined::finding(&subject, "the request timed out")),
    };
    if status.is_promoted() {
        return deleted_copy(&status);
    }
    let lag = status.lag()?;
    if status.spec.promotion.is_some() {
        return Some(unfinished_promotion(resource, &state));
    }
    let impact = format!("If the source is lost now, so are its records of the last {}.", age_text(lag));
    Some(finding(Urgency::Soon, summary(&subject, &state, lag, LAG_MAX)?, &impact, resource, &state, "status"))
}

/// Nothing says whether the stream was deleted before it had switched, or after.
fn deleted_copy(status: &MirrorStatus) -> Option<Finding> {
    let name = &status.resource.name;
    let stream = status.deleted().into_iter().next()?;
    let summary = format!("Mirror {name} has ended: stream {stream} was deleted during or after its promotion.");
    let impact = "The mirror does not copy it again. If the source still takes its writes, it has no second site.";
    let steps = vec![
        Step::run("Delete the mirror:", format!("braid mirror delete {name}")),
        Step::manual("To copy the stream afresh, create a mirror of it."),
    ];
    Some(Finding::new(Urgency::Soon, summary, impact.to_owned(), steps))
}

/// Only the worker knows whether the source was fenced before the promotion's time ran out.
fn unfinished_promotion(resource: &Resource, state: &State) -> Finding {
    let name = &resource.name;
    if !state.reason().is_some_and(|reason| reason.contains(PROMOTION_EXPIRED)) {
        let summary = format!("Mirror {name} is being promoted, and is not done ({state}).");
        return finding(Urgency::Now, summary, "Both sites may be refusing writes.", resource, state, "status");
    }
    let summary = format!("The promotion of mirror {name} has expired.");
    let impact = "The streams that it has not switched still take writes at the source, and are copied.";
    let steps = vec![
        Step::manual("To call it off, delete the mirror and create it again. Nothing is copied twice."),
        Step::manual(format!("To fence the source and switch to this site after all: braid mirror promote {name}")),
        Step::run("To see which streams have switched:", format!("braid mirror status {name}")),
    ];
    Finding::new(Urgency::Soon, summary, impact.to_owned(), steps)
}

/// The read-only streams that no mirror keeps up: fenced ones, and what a deleted mirror or an interrupted restore has left.
pub async fn examine_leftovers(client: &Client, resources: &[Resource], deadline: Instant) -> Option<Finding> {
    let following = resources.iter().filter(|resource| resource.kind == Mirror::KIND).filter_map(|resource| {
        let spec = Mirror::from_bytes(&resource.spec).ok().filter(|spec| spec.promotion.is_none())?;
        Some((split_name(&resource.name).0, spec))
    });
    let following = Vec::from_iter(following);
    let is_kept_up = |name: &str| {
        let (namespace, local) = split_name(name);
        following.iter().any(|(own, spec)| *own == namespace && spec.writes(local))
    };
    // This is only a note, so a key that may not list streams is no problem.
    let streams = timeout_at(deadline, client.list_streams()).await.ok()?.ok()?;
    let left = Vec::from_iter(streams.iter().filter(|stream| stream.read_only && !is_kept_up(&stream.name)));
    let first = &left.first()?.name;
    let summary = format!("No mirror updates {}, such as {first}.", counted(left.len() as u64, "read-only stream"));
    let steps = vec![
        Step::manual("Create a mirror of the site that takes its writes, or delete it."),
        Step::manual(format!("If no other site takes them: braid mirror promote --force --stream {first}")),
    ];
    Some(Finding::new(Urgency::Note, summary, "It refuses records, and gets none from another site.".to_owned(), steps))
}

fn split_name(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// `None` if all is well.
fn summary(subject: &str, state: &State, lag: Duration, lag_max: Duration) -> Option<String> {
    match state {
        State::Running | State::Starting if lag <= lag_max => None,
        State::Running | State::Starting => Some(format!("{subject} lags by {}.", age_text(lag))),
        _ => Some(format!("{subject} lags by {}, and is not running ({state}).", age_text(lag))),
    }
}

fn finding(urgency: Urgency, summary: String, impact: &str, resource: &Resource, state: &State, verb: &str) -> Finding {
    let mut steps = Vec::from_iter(state.advice(resource).map(Step::manual));
    steps.push(Step::run("To follow it:", format!("braid {} {verb} {}", resource.kind, resource.name)));
    Finding::new(urgency, summary, impact.to_owned(), steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_a_finding_also_while_the_worker_reports_no_problem() {
        let summary = |state, lag_s| summary("Mirror dr", &state, Duration::from_secs(lag_s), LAG_MAX);
        assert_eq!(summary(State::Running, 60), None);
        assert!(summary(State::Running, 61).is_some_and(|text| text.starts_with("Mirror dr lags by 1")));
        assert!(summary(State::NoWorker, 1).is_some_and(|text| text.ends_with("(no worker runs it).")));
    }
}
