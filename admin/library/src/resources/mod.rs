//! Deliveries, triggers, queries, alerts, channels and sources: their state, progress and failures, and replays.

pub mod failures;
mod progress;
mod replay;
mod reset;
mod state;

use braid_client::{Client, Reason, Resource};
use braid_pipeline::schema::FENCE;
use braid_pipeline::{AlertProgress, Counts, Delivery, Kind, QueryProgress, Source, SourceProgress, Spec};
use serde_json::Value;

use crate::Error;
use crate::consumers::Lag;
pub use progress::{Positions, lag};
pub use replay::Replay;
pub use reset::Reset;
pub use state::State;
pub(crate) use state::remedies;

/// The resource's spec, if it is a delivery.
pub(crate) fn delivery_spec(resource: &Resource) -> Option<Delivery> {
    if resource.kind == Delivery::KIND { Delivery::from_bytes(&resource.spec).ok() } else { None }
}

/// What `braid KIND describe` shows. A part that can't be fetched holds the reason.
#[derive(Debug)]
#[non_exhaustive]
pub struct Description {
    pub resource: Resource,
    pub state: State,
    pub lag: Result<Lag, Error>,
    /// The records that it has read from its stream, by outcome.
    pub totals: Result<Counts, Error>,
    /// The failures that were replayed, by outcome.
    pub replayed: Result<Counts, Error>,
    /// The checkpoint, if it is a query that has stored one.
    pub query: Option<QueryProgress>,
    /// The same for a source.
    pub source: Option<SourceProgress>,
    /// The rest of an alert's checkpoint, beside `query`.
    pub alert: Option<AlertProgress>,
}

impl Description {
    pub async fn fetch(client: &Client, resource: Resource) -> Description {
        let (lag, source, errors) = tokio::join!(
            lag(client, &resource),
            Positions::in_source(client, &resource),
            Positions::in_error_stream(client, &resource),
        );
        let query = source.as_ref().ok().and_then(|positions| positions.query.clone());
        let checkpoint = source.as_ref().ok().and_then(|positions| positions.source.clone());
        let alert = source.as_ref().ok().and_then(|positions| positions.alert);
        let [totals, replayed] = [source, errors].map(|positions| Ok(positions?.totals));
        Description { state: State::new(&resource), resource, lag, totals, replayed, query, source: checkpoint, alert }
    }
}

/// The resources of a kind. There are none if the nodes are too old to know the kind.
pub async fn list(client: &Client, kind: &str) -> Result<Vec<Resource>, braid_client::Error> {
    match client.resources(kind).list().await {
        Err(error) if matches!(error.reason(), Some(Reason::Unsupported | Reason::InvalidArgument)) => Ok(Vec::new()),
        listed => listed,
    }
}

/// Its settings. `None` if they are newer than this program.
pub fn spec_json(resource: &Resource) -> Option<Value> {
    (Kind::named(&resource.kind)?.to_json)(&resource.spec).ok()
}

/// The schema that its workers have inferred, without the line that keeps older workers from running a query.
pub fn stored_schema(resource: &Resource) -> Option<String> {
    let text = String::from_utf8_lossy(&resource.state);
    Some(text.strip_prefix(FENCE).unwrap_or(&text).to_owned())
        .filter(|schema| !schema.is_empty() && resource.kind != Source::KIND)
}
