//! Workers' reports, and the calls for the node that keeps them. One node sends these to another as they are.

use std::collections::BTreeMap;

use braid_pipeline::{KINDS, Kind};
use braid_stream::catalog::{ResourceKey, ResourceUid};
use serde::{Deserialize, Serialize};

use super::Error;

/// What one worker says about one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerReport {
    pub worker: String,
    /// The version of the resource that it runs.
    pub version: u64,
    pub shards: u32,
    /// Its check of the destination passed.
    pub ready: bool,
    /// Why it makes no progress.
    pub waiting: Option<String>,
    pub waiting_since_ms: Option<u64>,
}

/// A call for the resources' coordinator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum CoordinatorCall {
    /// Replaces a worker's reports.
    Report { worker: String, reports: BTreeMap<ResourceUid, WorkerReport> },
    /// Returns the reports about these resources.
    GetReports(Vec<ResourceUid>),
    /// This resource was created or deleted: do now what follows from that. For the home of its consumer group.
    Reconcile(ResourceKey),
}

/// Empty, except for [`CoordinatorCall::GetReports`].
pub type CoordinatorReply = BTreeMap<ResourceUid, Vec<WorkerReport>>;

/// The kind of this name.
pub fn resource_kind(name: &str) -> Result<&'static Kind, Error> {
    Kind::named(name).ok_or_else(|| {
        let known: Vec<_> = KINDS.iter().map(|kind| kind.name).collect();
        Error::invalid("kind", format!("must be one of {}", known.join(", ")))
    })
}
