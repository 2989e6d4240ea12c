//! What a worker knows about the cluster's other sources and deliveries, also the paused ones, as of its last heartbeat.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use braid_client::Assignment;
use braid_pipeline::{Delivery, Selection, Source, SourceState, Spec, TrackedTable};

#[derive(Default)]
pub struct Peers(Mutex<Vec<Assignment>>);

impl Peers {
    pub fn replace(&self, assignments: &[Assignment]) {
        let is_kept = |assignment: &&Assignment| matches!(&*assignment.resource.kind, Source::KIND | Delivery::KIND);
        *self.all() = assignments.iter().filter(is_kept).cloned().collect();
    }

    /// The uids and the tables of the sources that write the stream with this ARN.
    pub fn sources(&self, stream_arn: &str) -> Vec<(String, Selection)> {
        let all = self.all();
        let resources = all.iter().map(|assignment| &assignment.resource);
        let sources = resources.filter(|resource| resource.kind == Source::KIND && resource.source_arn == stream_arn);
        sources
            .filter_map(|source| Some((source.uid.clone(), Source::from_bytes(&source.spec).ok()?.selection())))
            .collect()
    }

    /// The tables that a source reads now, by their names. `None` if it is gone, or does not track them.
    pub fn tracked_tables(&self, source: &str) -> Option<BTreeMap<String, TrackedTable>> {
        let base = SourceState::decode(&self.find(Source::KIND, source)?.resource.state).ok()?.base?;
        Some(
            base.tables
                .into_iter()
                .filter(|table| !table.is_waiting())
                .filter_map(|table| table.tracked)
                .map(|table| (table.name.clone(), table))
                .collect(),
        )
    }

    pub fn source(&self, name: &str) -> Option<Source> {
        Source::from_bytes(&self.find(Source::KIND, name)?.resource.spec).ok()
    }

    pub fn delivery(&self, name: &str) -> Option<Assignment> {
        self.find(Delivery::KIND, name)
    }

    fn find(&self, kind: &str, name: &str) -> Option<Assignment> {
        self.all().iter().find(|Assignment { resource, .. }| resource.kind == kind && resource.name == name).cloned()
    }

    fn all(&self) -> MutexGuard<'_, Vec<Assignment>> {
        self.0.lock().expect("no holder panics")
    }
}
