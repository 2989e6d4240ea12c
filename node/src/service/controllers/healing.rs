//! Watches for dead nodes on the catalog's leader, and evacuates them when `braid_stream::healing` says so.
//!
//! Invariant: silence counts only within one term of the catalog. A new leader waits the whole time again, so it can only be late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_stream::catalog::TopologyChange;
use braid_stream::healing::{Restraint, dead_nodes};
use braid_stream::ids::NodeId;
use braid_stream::outage::GroupView;
use braid_stream::{Catalog, CatalogCommand, Level};

use crate::call::Error;
use crate::config::NodeConfig;
use crate::reconcile::Reconcile;
use crate::service::cluster::{Cluster, present};
use crate::service::status::Status;

/// Evacuates dead nodes, and readmits those that return.
pub struct Healer {
    cluster: Arc<Cluster>,
    status: Arc<Status>,
    /// How long a node must be silent before it is evacuated. `None`: no node is.
    replace_after: Option<Duration>,
    watch: Mutex<Watch>,
}

#[derive(Default)]
struct Watch {
    /// Since when each node has been silent, and in which term that was.
    silent: BTreeMap<(Term, NodeId), Instant>,
    /// Why silent nodes were not evacuated in the last round.
    restraint: Option<String>,
}

pub struct Snapshot {
    catalog: Catalog,
    /// The nodes that have just reported that they are ready.
    ready: BTreeSet<NodeId>,
    /// For how long each of the silent nodes has not answered.
    silent: BTreeMap<NodeId, Duration>,
    groups: Vec<GroupView>,
    replace_after: Option<Duration>,
    now_ms: u64,
}

pub struct Plan {
    changes: Vec<TopologyChange>,
    /// Why silent nodes are not evacuated.
    restraint: Option<Restraint>,
}

impl Reconcile for Healer {
    type Subject = ();
    type Snapshot = Snapshot;
    type Plan = Plan;
    type Error = Error;

    async fn snapshot(&self, (): ()) -> Result<Option<Snapshot>, Error> {
        let handle = self.cluster.catalog()?;
        let has_evacuated = handle.state(|catalog| !catalog.evacuated().is_empty());
        let is_needed = self.replace_after.is_some() || has_evacuated;
        if !is_needed || handle.state(Catalog::level) < Level::EXTENTS {
            return Ok(None);
        }
        let nodes = handle.state(present);
        let answers = self.status.ask_all(&self.status.report()?, &nodes).await;
        let term = handle.replica().status().replica.term;
        let silent = self.note_silence(term, nodes.into_keys().filter(|node| !answers.contains_key(node)));
        if silent.is_empty() && !has_evacuated {
            // A healthy cluster does not pay for a copy of the catalog.
            self.lock().restraint = None;
            return Ok(None);
        }
        let catalog = handle.state(Catalog::clone);
        Ok(Some(Snapshot {
            ready: answers.values().filter(|report| report.ready).map(|report| report.node).collect(),
            groups: self.status.group_views(&catalog, &answers),
            catalog,
            silent,
            replace_after: self.replace_after,
            now_ms: self.cluster.now_ms(),
        }))
    }

    fn plan(snapshot: &Snapshot) -> Plan {
        let returned = snapshot.catalog.evacuated().intersection(&snapshot.ready);
        let mut plan = Plan { changes: returned.copied().map(TopologyChange::Readmit).collect(), restraint: None };
        let Some(replace_after) = snapshot.replace_after else { return plan };
        match dead_nodes(&snapshot.catalog, &snapshot.silent, &snapshot.groups, replace_after, snapshot.now_ms) {
            Ok(dead) if dead.is_empty() => {}
            Ok(dead) => plan.changes.push(TopologyChange::Evacuate(dead)),
            Err(restraint) => plan.restraint = Some(restraint),
        }
        plan
    }

    async fn act(&self, _: Snapshot, plan: Plan) -> Result<(), Error> {
        self.lock().restraint = plan.restraint.as_ref().map(ToString::to_string);
        for change in plan.changes {
            match self.cluster.decide(CatalogCommand::ChangeTopology(change.clone())).await {
                Ok(_) => tracing::warn!("healing: {change:?}"),
                Err(error) => tracing::warn!("healing: {change:?} failed: {}", error.message),
            }
        }
        Ok(())
    }
}

impl Healer {
    pub fn new(config: &NodeConfig, cluster: Arc<Cluster>, status: Arc<Status>) -> Healer {
        Healer { cluster, status, replace_after: config.replace_after, watch: Mutex::default() }
    }

    /// Runs on the catalog's leader: one round.
    pub async fn run(&self) {
        if let Err(error) = self.reconcile(()).await {
            tracing::debug!("healing: a round is skipped: {}", error.message);
        }
    }

    /// Why silent nodes were not evacuated in the last round.
    pub(super) fn restraint(&self) -> Option<String> {
        self.lock().restraint.clone()
    }

    /// Notes the nodes that are silent now, and returns for how long they have been.
    fn note_silence(&self, term: Term, silent: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, Duration> {
        let mut watch = self.lock();
        let since = |node| ((term, node), watch.silent.get(&(term, node)).copied().unwrap_or_else(Instant::now));
        watch.silent = silent.map(since).collect();
        watch.silent.iter().map(|((_, node), since)| (*node, since.elapsed())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Watch> {
        self.watch.lock().expect("no panic while locked")
    }
}
