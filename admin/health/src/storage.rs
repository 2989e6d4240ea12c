//! What a node without health checks would report about tiered storage, taken from the cluster's storage status.
//!
//! Not here: what that means. `checks.rs` has the rules for all nodes.

use std::time::Duration;

use braid_client::{FailedCheck, GroupId, HealthCheck, NodeId, StorageStatus, StreamStorage};

use crate::text::age_text;

/// Newer nodes, and the alert `BraidUploadsBehind`, have the same value.
const LAG_MAX: Duration = Duration::from_secs(600);

/// `led` are the groups that `node` leads.
pub fn failed_checks(status: &StorageStatus, node: NodeId, led: &[GroupId]) -> Vec<FailedCheck> {
    let failed = |check, group, cause: &str, is_hurt: fn(&StreamStorage) -> bool| {
        let mut failed = FailedCheck::default();
        failed.check = check;
        failed.group = group;
        failed.cause = cause.into();
        failed.streams =
            status.streams.iter().filter(|stream| is_hurt(stream)).map(|hurt| hurt.stream.clone()).collect();
        failed.stream_count = failed.streams.len() as u32;
        failed
    };
    let mut checks = Vec::new();
    if let Some(error) = status.node_errors.get(&node) {
        checks.push(failed(HealthCheck::ObjectStore, None, error, |stream| stream.objects > 0));
    }
    for (group, error) in status.group_errors.iter().filter(|(group, _)| led.contains(group)) {
        checks.push(failed(HealthCheck::Tiering, Some(*group), error, |_| false));
    }
    if let Some(lag) = status.streams.iter().map(|stream| stream.upload_lag).max().filter(|lag| *lag > LAG_MAX) {
        let cause = format!("uploads have been behind for {}", age_text(lag));
        checks.push(failed(HealthCheck::Tiering, None, &cause, |stream| stream.upload_lag > LAG_MAX));
    }
    checks
}
