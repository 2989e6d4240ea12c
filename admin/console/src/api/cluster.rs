//! Nodes, the doctor's findings, and what can be stopped.

use std::collections::BTreeSet;

use axum::extract::State;
use braid_client::{Client, NodeId, NodeStanding};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::extract::User;
use super::{App, CALLS_AT_ONCE, Json, Reply};
use crate::error::ApiError;

pub async fn status(State(app): App, User(client): User) -> Reply {
    app.reports.cluster(&client).await.map(Json)
}

pub async fn doctor(State(app): App, User(client): User) -> Reply {
    app.reports.doctor(&client).await.map(Json)
}

/// Asks about each node and each zone by itself.
pub async fn stop_checks(User(client): User) -> Reply<Vec<Value>> {
    let mut nodes = client.cluster_status().await?.nodes;
    nodes.retain(|node| !matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced));
    let zones: BTreeSet<String> = nodes.iter().map(|node| node.zone.clone()).collect();
    let mut checks: Vec<_> = nodes.iter().map(|node| stop_check(&client, Some(node.id), None)).collect();
    checks.extend(zones.into_iter().map(|zone| stop_check(&client, None, Some(zone))));
    stream::iter(checks).buffered(CALLS_AT_ONCE).try_collect().await.map(Json)
}

async fn stop_check(client: &Client, node: Option<NodeId>, zone: Option<String>) -> Result<Value, ApiError> {
    let check = client.safe_to_stop(node.as_slice(), zone.as_deref()).await?;
    Ok(json!({ "node": node, "zone": zone, "safe": check.safe, "reasons": check.reasons }))
}
