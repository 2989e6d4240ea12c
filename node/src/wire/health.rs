//! The results of a node's health checks.

use std::time::Duration;

use braid_proto::v1;
use braid_stream::GroupId;

use crate::call::{Check, FailedCheck};

pub(super) fn to_health(failed: Vec<FailedCheck>) -> v1::NodeHealth {
    let convert = |failed: FailedCheck| v1::FailedCheck {
        check: to_check(failed.check).into(),
        group: failed.group.map(|group| group.0),
        streams: failed.streams,
        stream_count: failed.stream_count,
        cause: failed.cause,
        failing_ms: u64::try_from(failed.failing_for.as_millis()).unwrap_or(u64::MAX),
    };
    v1::NodeHealth { failed_checks: failed.into_iter().map(convert).collect() }
}

/// Leaves out the checks that only a newer version knows.
pub(super) fn from_health(health: v1::NodeHealth) -> Vec<FailedCheck> {
    let convert = |failed: v1::FailedCheck| {
        let (check, _) = Check::ALL.into_iter().find(|(check, _)| to_check(*check) == failed.check())?;
        Some(FailedCheck {
            check,
            group: failed.group.map(GroupId),
            streams: failed.streams,
            stream_count: failed.stream_count,
            cause: failed.cause,
            failing_for: Duration::from_millis(failed.failing_ms),
        })
    };
    health.failed_checks.into_iter().filter_map(convert).collect()
}

fn to_check(check: Check) -> v1::HealthCheck {
    match check {
        Check::Probes => v1::HealthCheck::Probes,
        Check::Disk => v1::HealthCheck::Disk,
        Check::Commit => v1::HealthCheck::Commit,
        Check::Read => v1::HealthCheck::Read,
        Check::LostRecords => v1::HealthCheck::LostRecords,
        Check::ObjectStore => v1::HealthCheck::ObjectStore,
        Check::Tiering => v1::HealthCheck::Tiering,
        Check::Calls => v1::HealthCheck::Calls,
        Check::Load => v1::HealthCheck::Load,
        Check::Progress => v1::HealthCheck::Progress,
        Check::Limits => v1::HealthCheck::Limits,
        Check::Settings => v1::HealthCheck::Settings,
        Check::Consumers => v1::HealthCheck::Consumers,
    }
}
