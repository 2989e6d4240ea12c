//! Pauses and deletes resources, and waits for the workers' verdict on a change.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use braid_admin::json::Pipeline;
use braid_admin::mirrors::kinesis_progress;
use braid_admin::resources::{Positions, State, failures};
use braid_admin::text::counted;
use braid_client::{Reason, Resource};
use braid_pipeline::{Alert, Mirror, Query, Source, Spec};
use serde_json::json;

use super::{Admin, Change, POLL, slot, uses};
use crate::exit::{Exit, Failure};
use crate::output::confirm::confirm;
use crate::output::{Format, note, print_json, print_line, print_warning, waiting};
use crate::units::time::duration_text;

/// A worker needs two heartbeats to report a new resource. This allows for ten.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);
/// Longer than a worker's connect timeout, so that an unreachable destination is reported.
const CHECKED_WITHIN: Duration = Duration::from_secs(15);
/// Counting reads the failures. Beyond this, the exact number changes nobody's mind.
const COUNTED_MAX: u64 = 10_000;
/// What a deletion takes along, if nothing more is known.
const OWN_STREAMS: &str = "the streams that it owns";

impl Admin {
    /// Prints what was `done` and the state that followed. The change is stored, so no state is a failure.
    pub async fn conclude(&self, mut resource: Resource, done: &str, no_wait: bool) -> Result<(), Failure> {
        let state = self.settle(&mut resource, no_wait).await;
        match self.format {
            Format::Json => Ok(print_json(&json!(Pipeline::new(&resource, &state)))?),
            Format::Table => self.print_outcome(&resource, &state, done),
        }
    }

    /// The state that follows a change.
    pub(super) async fn settle(&self, resource: &mut Resource, no_wait: bool) -> State {
        let verdict = if no_wait || resource.paused {
            None
        } else {
            waiting("waiting for a worker".into(), self.verdict(resource)).await
        };
        verdict.unwrap_or_else(|| match State::new(resource) {
            State::NoWorker => State::Starting,
            state => state,
        })
    }

    pub(super) fn print_outcome(&self, resource: &Resource, state: &State, done: &str) -> Result<(), Failure> {
        print_line(&format!("{done} {} {}: {state}", self.kind, resource.name))?;
        if let Some(advice) = state.advice(resource) {
            note(self.format, &advice);
        }
        Ok(())
    }

    /// `None` if the caller can't find out, for example with a key that may create but not describe.
    async fn verdict(&self, resource: &mut Resource) -> Option<State> {
        let start = Instant::now();
        // A worker reports nothing between stopping one version and starting the next.
        let mut last_report = Duration::ZERO;
        loop {
            let waited = start.elapsed();
            *resource = self.fetch(&resource.name).await.ok()?;
            match State::new(resource) {
                State::NoWorker if waited < last_report + REPORTED_WITHIN => {}
                State::Starting if waited < CHECKED_WITHIN => last_report = waited,
                state => return Some(state),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) async fn pause(&self, Change { name, no_wait }: &Change) -> Result<(), Failure> {
        let mut resource = self.resources.pause(name).await?;
        let mut state = State::Pausing;
        if !no_wait && State::new(&resource) != State::Hidden {
            resource = waiting("waiting for the workers to stop".into(), self.until_stopped(name)).await?;
            state = State::Paused;
        }
        match self.format {
            Format::Json => Ok(print_json(&json!(Pipeline::new(&resource, &state)))?),
            Format::Table => Ok(print_line(&format!("{} {name} is {state}", self.kind))?),
        }
    }

    async fn until_stopped(&self, name: &str) -> Result<Resource, Failure> {
        let start = Instant::now();
        loop {
            let resource = self.fetch(name).await?;
            if !resource.paused {
                return Err(Failure::failed(format!("somebody has resumed {} {name}", self.kind)));
            }
            // A worker may hold shards before its first report arrives, or while its reports are lost.
            let positions = Positions::in_source(&self.client, &resource).await;
            if resource.workers.is_empty() && positions.unwrap_or_default().members.is_empty() {
                return Ok(resource);
            }
            if start.elapsed() >= self.timeout() {
                let message =
                    format!("the pause is stored, but a worker still runs after {}", duration_text(self.timeout()));
                return Err(Failure::new(Exit::Unknown, message).hint("Repeat the command to keep waiting."));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) async fn delete(&self, name: &str, yes: bool, keep_slot: bool) -> Result<(), Failure> {
        let kind = self.kind;
        let reads_kinesis = self.fetch(name).await.is_ok_and(|resource| kinesis_progress(&resource).is_some());
        let has_slot = kind == Source::KIND && !reads_kinesis;
        if keep_slot && !has_slot {
            return Err(Failure::usage("--keep-slot applies only to sources that read PostgreSQL"));
        }
        let losses = match self.fetch(name).await {
            Err(failure) if failure.reason == Some(Reason::PermissionDenied) => vec![OWN_STREAMS.into()],
            resource => self.losses(&resource?).await,
        };
        let with = if losses.is_empty() { String::new() } else { format!(", with {}", losses.join(" and ")) };
        if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
            confirm(&format!("Delete {kind} {name}{with}?")).await?;
        } else if !yes && !losses.is_empty() {
            return Err(Failure::usage(format!("this would delete {kind} {name}{with}")).hint("To do so, add --yes."));
        }
        if keep_slot {
            print_warning(&slot::instructions(&self.fetch(name).await?.uid), self.format);
        } else if has_slot {
            waiting("waiting for a worker to drop the slot".into(), self.drop_slot(name)).await?;
        }
        self.resources.delete(name).await?;
        match self.format {
            Format::Json => Ok(print_json(&json!({ "kind": kind, "name": name, "deleted": true, "lost": losses }))?),
            Format::Table => Ok(print_line(&format!("Deleted {kind} {name}{with}."))?),
        }
    }

    /// The records that the cluster deletes together with the resource, in words.
    async fn losses(&self, resource: &Resource) -> Vec<String> {
        let Some(uses) = uses(resource) else { return vec![OWN_STREAMS.into()] };
        if self.kind == Mirror::KIND {
            return Vec::new();
        }
        let mut losses = Vec::from_iter(uses.owns_source.then(|| format!("all records of stream {}", resource.source)));
        if uses.error_stream.is_none() {
            let lost = match failures::count(&self.client, resource, COUNTED_MAX).await {
                Ok(0) => return losses,
                Ok(COUNTED_MAX) => format!("at least {COUNTED_MAX} failures"),
                Ok(count) => counted(count, "failure"),
                Err(_) => "any failures".to_owned(),
            };
            losses.push(if matches!(self.kind, Query::KIND | Alert::KIND | Source::KIND) {
                lost
            } else {
                format!("{lost} never replayed")
            });
        }
        losses
    }
}
