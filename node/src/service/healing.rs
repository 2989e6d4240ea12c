//! Watches for dead nodes on the catalog's leader, and evacuates them when `braid_stream::healing` says so.
//!
//! Invariant: silence counts only within one term of the catalog. A new leader waits the whole time again, so it can only be late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_stream::catalog::TopologyChange;
use braid_stream::healing::dead_nodes;
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::moves::{Room, Rooms};
use braid_stream::{CatalogCommand, Level};

use super::Service;
use super::moves::{SILENT_TIMEOUTS, views};
use super::upgrade::present;
use crate::call::NodeReport;
use crate::replication::CatalogHandle;

#[derive(Default)]
pub struct Healer(Mutex<Watch>);

#[derive(Default)]
struct Watch {
    /// Since when each node has been silent, and in which term that was.
    silent: BTreeMap<(Term, NodeId), Instant>,
    restraint: Option<String>,
}

impl Healer {
    /// Why silent nodes were not evacuated in the last round.
    pub(super) fn restraint(&self) -> Option<String> {
        self.lock().restraint.clone()
    }

    /// Notes the nodes that are silent now, and returns for how long they have been.
    fn note(&self, term: Term, silent: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, Duration> {
        let mut watch = self.lock();
        let since = |node| ((term, node), watch.silent.get(&(term, node)).copied().unwrap_or_else(Instant::now));
        watch.silent = silent.map(since).collect();
        watch.silent.iter().map(|((_, node), since)| (*node, since.elapsed())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Watch> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Service {
    /// Asks `targets` how much room they have for a copy of this node's replica of the group.
    pub async fn measure_rooms(&self, group: GroupId, targets: BTreeSet<NodeId>) -> Rooms {
        let Ok(mine) = self.report() else { return Rooms::new() };
        let replica_bytes = mine.groups.iter().find(|own| own.group == group).map_or(0, |own| own.log_bytes);
        let mut nodes = self.in_catalog(present);
        nodes.retain(|node, _| targets.contains(node));
        let room = |report: &NodeReport| match report.space {
            Some(space) => Room::new(replica_bytes, space.free, space.total),
            // The node has only just started. New nodes are added to take replicas.
            None => Room::Ample,
        };
        self.ask_all(&mine, &nodes).await.iter().map(|(node, report)| (*node, room(report))).collect()
    }

    /// As the catalog's leader: evacuates nodes that have been silent for `replace_after`, and readmits those that have returned.
    pub async fn heal(&self, catalog: &CatalogHandle, replace_after: Option<Duration>) {
        let (level, nodes, evacuated) = catalog.state(|c| (c.level(), present(c), c.evacuated().clone()));
        if level < Level::EXTENTS || replace_after.is_none() && evacuated.is_empty() {
            return;
        }
        let Ok(mine) = self.report() else { return };
        let answers = self.ask_all(&mine, &nodes).await;
        let returned = evacuated.into_iter().filter(|node| answers.get(node).is_some_and(|report| report.ready));
        let mut changes: Vec<_> = returned.map(TopologyChange::Readmit).collect();
        if let Some(after) = replace_after {
            let term = catalog.replica().status().replica.term;
            let silent = self.healer.note(term, nodes.into_keys().filter(|node| !answers.contains_key(node)));
            let (silent_ms, now_ms) = (SILENT_TIMEOUTS * self.election_timeout_ms, self.clock.now_ms());
            let dead = catalog.state(|c| dead_nodes(c, &silent, &views(c, &answers, silent_ms), after, now_ms));
            self.healer.lock().restraint = dead.as_ref().err().map(ToString::to_string);
            changes.extend(dead.ok().filter(|nodes| !nodes.is_empty()).map(TopologyChange::Evacuate));
        }
        for change in changes {
            match self.decide(CatalogCommand::ChangeTopology(change.clone())).await {
                Ok(_) => tracing::warn!("healing: {change:?}"),
                Err(error) => tracing::warn!("healing: {change:?} failed: {}", error.message),
            }
        }
    }
}
