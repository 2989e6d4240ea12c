//! Findings about tiered storage: an object store that nodes can't use, and uploads that fall behind.

use std::time::Duration;

use braid_client::{Client, Reason, StorageStatus};
use braid_stream::Level;
use tokio::time::timeout;

use super::facts::Facts;
use super::words::{groups_text, nodes_text};
use super::{Finding, Step, Urgency};
use crate::text::age_text;

/// A little longer than a node waits for the others' object stores.
const FETCH_TIMEOUT: Duration = Duration::from_secs(6);

/// The alert `BraidUploadsBehind` has the same value.
const LAG_MAX: Duration = Duration::from_secs(600);

pub async fn examine(client: &Client, facts: &Facts) -> Vec<Finding> {
    let reports = facts.nodes.values().filter_map(|node| node.report.as_ref());
    let is_configured =
        reports.clone().any(|report| report.settings.get("object_store").is_some_and(|url| url != "none"));
    // Without the setting, a tiered cluster is in trouble too. But the call would wait for each dead node.
    if facts.level < Some(Level::TIERS.0) || !is_configured && reports.clone().count() < facts.nodes.len() {
        return Vec::new();
    }
    match timeout(FETCH_TIMEOUT, client.storage()).await {
        Ok(Ok(status)) => findings(&status, reports.filter_map(|report| report.disk?.full_in).min()),
        _ if !is_configured => Vec::new(),
        Ok(Err(error)) if error.reason() == Some(Reason::PermissionDenied) => Vec::new(),
        Ok(Err(error)) => vec![Finding::unexamined("The object store", &error.to_string())],
        Err(_) => vec![Finding::unexamined("The object store", "it did not respond in time")],
    }
}

/// At most one: each cause leads to the later ones.
fn findings(status: &StorageStatus, full_in: Option<Duration>) -> Vec<Finding> {
    let slowest =
        status.streams.iter().filter(|stream| stream.upload_lag > LAG_MAX).max_by_key(|stream| stream.upload_lag);
    let (summary, advice) = if let Some(error) = status.node_errors.values().next() {
        let nodes = nodes_text(&Vec::from_iter(status.node_errors.keys().copied()));
        (
            format!("Tiered storage fails on {nodes}: {}.", error.trim_end_matches('.')),
            "Check the object_store settings, the server or mount, and the key.",
        )
    } else if let Some(error) = status.group_errors.values().next() {
        let groups = groups_text(&Vec::from_iter(status.group_errors.keys().copied()));
        (
            format!("In {groups}, {}.", error.trim_end_matches('.')),
            "Check the bucket's quota and lifecycle rules, and the key's permissions.",
        )
    } else if let Some(stream) = slowest {
        (
            format!("The uploads of stream {} have been behind for {}.", stream.stream, age_text(stream.upload_lag)),
            "Check the link to the object store, or raise max_object_uploads.",
        )
    } else {
        return Vec::new();
    };
    let (urgency, reads) = if status.is_tiered && !status.node_errors.is_empty() {
        (Urgency::Now, "Old records may be unreadable for now. ")
    } else {
        (Urgency::Soon, "")
    };
    let full = full_in.map_or(String::new(), |time| format!(" The first is full in {}.", age_text(time)));
    let impact = format!("{reads}Writes go on, and what is not uploaded stays on the disks.{full}");
    vec![Finding {
        urgency,
        summary,
        impact,
        steps: vec![
            Step::manual(advice),
            Step::run("See all errors:", "braid cluster storage"),
            Step::run("Look for lost objects:", "braid cluster check-bucket --deep"),
        ],
    }]
}
