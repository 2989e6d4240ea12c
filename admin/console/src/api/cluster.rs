//! Nodes, the doctor's findings, and what can be stopped.

use std::collections::BTreeSet;

use braid_admin::cluster::ClusterView;
use braid_admin::doctor::{Diagnosis, Urgency, diagnose, diagnose_nodes};
use braid_admin::json::{self, Link};
use braid_client::{Client, NodeId, NodeStanding};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use ts_rs::TS;

use super::extract::User;
use super::{CALLS_AT_ONCE, Json, Reply};
use crate::error::ApiError;

#[derive(Serialize, TS)]
pub struct Cluster {
    #[serde(flatten)]
    status: json::Cluster,
    links: Vec<Link>,
}

#[derive(Serialize, TS)]
pub struct StopCheck {
    node: Option<u64>,
    zone: Option<String>,
    safe: bool,
    reasons: Vec<String>,
}

pub async fn status(User(client): User) -> Reply<Cluster> {
    let view = ClusterView::fetch(&client).await?;
    Ok(Json(Cluster { status: json::Cluster::new(&view), links: Link::all(&view) }))
}

/// The page adds the flags to each command.
pub async fn doctor(User(client): User) -> Reply<Diagnosis> {
    let view = ClusterView::fetch(&client).await?;
    let of_nodes = diagnose_nodes(&view);
    // Without a quorum, listing the pipelines takes until its timeout, and the page would have no current verdict.
    let may_lack_quorum = of_nodes.nodes_that_may_fail == 0 || view.groups().iter().any(|group| !group.by_leader);
    if may_lack_quorum && of_nodes.findings.first().is_some_and(|finding| finding.urgency == Urgency::Now) {
        return Ok(Json(of_nodes));
    }
    Ok(Json(diagnose(&client, &view).await))
}

/// Asks about each node and each zone by itself.
pub async fn stop_checks(User(client): User) -> Reply<Vec<StopCheck>> {
    let mut nodes = client.cluster_status().await?.nodes;
    nodes.retain(|node| !matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced));
    let zones: BTreeSet<String> = nodes.iter().map(|node| node.zone.clone()).collect();
    let mut checks: Vec<_> = nodes.iter().map(|node| stop_check(&client, Some(node.id), None)).collect();
    checks.extend(zones.into_iter().map(|zone| stop_check(&client, None, Some(zone))));
    stream::iter(checks).buffered(CALLS_AT_ONCE).try_collect().await.map(Json)
}

async fn stop_check(client: &Client, node: Option<NodeId>, zone: Option<String>) -> Result<StopCheck, ApiError> {
    let check = client.safe_to_stop(node.as_slice(), zone.as_deref()).await?;
    Ok(StopCheck { node: node.map(|node| node.0), zone, safe: check.safe, reasons: check.reasons })
}
