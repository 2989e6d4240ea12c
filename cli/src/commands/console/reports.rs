//! Gives the console the reports of `braid cluster`, `doctor`, `consumer` and the pipelines' commands.

use std::time::Duration;

use async_trait::async_trait;
use braid_client::{Client, LinkFault, Reason, RegisteredConsumer, Resource, StreamContents};
use braid_console::{ApiError, Cause, Reports};
use braid_pipeline::KINDS;
use braid_stream::Level;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::commands::cluster::View;
use crate::commands::consumer::{Lag, lags};
use crate::commands::doctor::Examined;
use crate::commands::resource::progress::Positions;
use crate::commands::resource::report::Description;
use crate::commands::resource::state::State;
use crate::commands::resource::{failures, replay, report};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};

/// Each costs three calls.
const DESCRIBED_AT_ONCE: usize = 8;

pub struct CommandReports;

#[async_trait]
impl Reports for CommandReports {
    async fn cluster(&self, client: &Client) -> Result<Value, ApiError> {
        let view = View::of(client).await?;
        let mut status = view.json();
        status["links"] = links(&view);
        Ok(status)
    }

    async fn doctor(&self, client: &Client) -> Result<Value, ApiError> {
        // The page adds the flags to each command.
        let endpoints = Endpoints { given: Vec::new(), ca: None, key_file: None, patience: Duration::ZERO };
        let view = View::of(client).await?;
        let examined = Examined::of(&view, &endpoints);
        let without_pipelines = examined.json();
        // Without a quorum, listing the pipelines takes until its timeout, and the page would have no current verdict.
        if without_pipelines["findings"][0]["urgency"] == "now" {
            return Ok(without_pipelines);
        }
        Ok(examined.with_resources(client, &endpoints).await.json())
    }

    fn consumers(&self, contents: &StreamContents, registered: &[RegisteredConsumer]) -> Vec<Value> {
        lags(Some(contents), registered).iter().map(Lag::to_json).collect()
    }

    async fn pipelines(&self, client: &Client) -> Result<Value, ApiError> {
        let (mut resources, mut denials) = (Vec::new(), Vec::new());
        for kind in KINDS {
            match client.resources(kind.name).list().await {
                Ok(listed) => resources.extend(listed),
                // Older nodes have none.
                Err(error) if error.reason() == Some(Reason::Unsupported) => {}
                Err(error) if error.reason() == Some(Reason::PermissionDenied) => denials.push((kind.name, error)),
                Err(error) => return Err(error.into()),
            }
        }
        let described: Vec<_> = resources.into_iter().map(|resource| self.pipeline(client, resource)).collect();
        let pipelines: Vec<Value> = stream::iter(described).buffered(DESCRIBED_AT_ONCE).collect().await;
        if denials.len() == KINDS.len() {
            return Err(denials.remove(0).1.into());
        }
        let denied: Vec<&str> = denials.iter().map(|(kind, _)| *kind).collect();
        Ok(json!({ "pipelines": pipelines, "denied_kinds": denied }))
    }

    async fn pipeline(&self, client: &Client, resource: Resource) -> Value {
        let state = State::new(&resource);
        let advice = state.advice(&resource);
        let mut value = if state == State::Hidden {
            report::to_json(&resource, &state)
        } else {
            Description::fetch(client, resource).await.to_json()
        };
        value["advice"] = json!(advice);
        value
    }

    async fn failures(&self, client: &Client, resource: &Resource, limit: u64) -> Result<Vec<Value>, ApiError> {
        let replayed = Positions::in_error_stream(client, resource).await?;
        let mut found = Vec::new();
        let collect = |entry: failures::Entry| {
            found.push(json!(entry.record));
            Ok(())
        };
        failures::scan(client, resource, &replayed, Some(limit), collect).await?;
        Ok(found)
    }

    async fn replay(&self, client: &Client, resource: &Resource) -> Result<u64, ApiError> {
        Ok(replay::request(client, resource).await?.failures)
    }
}

/// Each node's links, by its own probes. Nodes before feature level 7 don't probe, so they have none here.
fn links(view: &View) -> Value {
    let mut links = Vec::new();
    let probing = view.nodes.iter().filter(|(_, node)| Level(node.feature_level) >= Level::FENCING);
    for (from, details) in probing.filter_map(|(id, node)| Some((id, node.details.as_ref()?))) {
        for to in view.cluster.nodes.iter().map(|node| node.id).filter(|to| to != from) {
            let state = match details.faulty_links.get(&to) {
                None => "ok",
                Some(LinkFault::Lossy) => "lossy",
                Some(LinkFault::SmallOnly) => "drops large packets",
                Some(LinkFault::Down) => "down",
                Some(_) => "faulty",
            };
            links.push(json!({ "from": from, "to": to, "state": state }));
        }
    }
    links.into()
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> ApiError {
        let cause = match (failure.reason, failure.exit) {
            (Some(Reason::Unauthenticated), _) => Cause::Unauthenticated,
            (Some(Reason::PermissionDenied), _) => Cause::Denied,
            (_, Exit::Usage) => Cause::Invalid,
            (_, Exit::NotFound) => Cause::NotFound,
            (_, Exit::Refused) => Cause::Refused,
            (_, Exit::Unknown) => Cause::UnknownOutcome,
            (_, Exit::Unreachable) => Cause::Unavailable,
            _ => Cause::Internal,
        };
        // Its hint is about the command line.
        ApiError::new(cause, failure.message())
    }
}
