//! A worker's heartbeat: it reports what it runs, and learns what there is to run.
//!
//! The client caches assignments by digest, so a node sends only those that changed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use braid_proto::v1;

use super::resources::{Resource, Secrets};
use crate::caller::Repeat;
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// What one worker says about one resource that it runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct WorkerReport {
    /// The worker's name. The cluster sets it from the heartbeat.
    pub worker: String,
    /// The resource's uid.
    pub uid: String,
    /// The version of the resource that it runs.
    pub version: u64,
    /// The number of shards that it holds.
    pub shards: u32,
    /// Whether its check of the destination passed.
    pub ready: bool,
    /// Why it makes no progress. The heartbeat sends the first 1,000 bytes.
    pub waiting: Option<String>,
    /// When it began to wait.
    pub waiting_since: Option<SystemTime>,
}

/// A resource, with what a worker needs to run it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    /// Its `workers` are left out.
    pub resource: Resource,
    /// Empty while the resource is denied.
    pub secrets: Secrets,
}

/// The assignments of the last heartbeat, by digest.
#[derive(Clone, Default)]
pub(crate) struct AssignmentCache(Arc<Mutex<BTreeMap<u64, Arc<Assignment>>>>);

impl AssignmentCache {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Assignment>>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl Client {
    /// For workers: replaces this worker's reports, which expire after 10 seconds. Returns all resources of all kinds and
    /// namespaces, also paused and denied ones, in order of kind and name.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: the caller lacks `braid:RunResources`.
    pub async fn worker_heartbeat(&self, worker: &str, reports: Vec<WorkerReport>) -> Result<Vec<Assignment>, Error> {
        let caller = self.caller.bounded();
        let reports: Vec<_> = reports.into_iter().map(wire::to_worker_report).collect();
        let mut known = self.assignments.lock().clone();
        loop {
            let known_digests = known.keys().copied().collect();
            let request = v1::WorkerHeartbeatRequest { worker: worker.into(), reports: reports.clone(), known_digests };
            let call = caller
                .call(Repeat::Read, request, |mut node, request| async move { node.worker_heartbeat(request).await });
            let response = call.await?;
            for digest in &response.obsolete_digests {
                known.remove(digest);
            }
            for assignment in response.assignments {
                known.insert(assignment.digest, Arc::new(wire::assignment(assignment)?));
            }
            self.assignments.lock().clone_from(&known);
            if !response.has_more {
                let mut all: Vec<_> = known.into_values().map(Arc::unwrap_or_clone).collect();
                all.sort_by(|a, b| (&a.resource.kind, &a.resource.name).cmp(&(&b.resource.kind, &b.resource.name)));
                return Ok(all);
            }
        }
    }
}

impl fmt::Debug for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Assignment").field("resource", &self.resource).field("secrets", &self.secrets.keys()).finish()
    }
}
