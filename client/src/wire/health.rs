//! Converts the results of a node's health checks.

use std::time::Duration;

use braid_proto::v1;
use braid_stream::GroupId;

use crate::admin::health::{FailedCheck, HealthCheck};

pub(super) fn failed_checks(wire: v1::NodeHealth) -> Vec<FailedCheck> {
    wire.failed_checks.into_iter().map(failed_check).collect()
}

fn failed_check(wire: v1::FailedCheck) -> FailedCheck {
    let check = match wire.check() {
        v1::HealthCheck::Unspecified => HealthCheck::Unspecified,
        v1::HealthCheck::Probes => HealthCheck::Probes,
        v1::HealthCheck::Disk => HealthCheck::Disk,
        v1::HealthCheck::Commit => HealthCheck::Commit,
        v1::HealthCheck::Read => HealthCheck::Read,
        v1::HealthCheck::LostRecords => HealthCheck::LostRecords,
        v1::HealthCheck::ObjectStore => HealthCheck::ObjectStore,
        v1::HealthCheck::Tiering => HealthCheck::Tiering,
        v1::HealthCheck::Calls => HealthCheck::Calls,
        v1::HealthCheck::Load => HealthCheck::Load,
        v1::HealthCheck::Progress => HealthCheck::Progress,
        v1::HealthCheck::Limits => HealthCheck::Limits,
        v1::HealthCheck::Settings => HealthCheck::Settings,
        v1::HealthCheck::Consumers => HealthCheck::Consumers,
    };
    FailedCheck {
        check,
        group: wire.group.map(GroupId),
        streams: wire.streams,
        stream_count: wire.stream_count,
        cause: wire.cause,
        failing_for: Duration::from_millis(wire.failing_ms),
    }
}
