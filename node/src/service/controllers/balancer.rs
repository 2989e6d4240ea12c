//! Runs the balancer on the catalog's leader: collects load reports, and proposes what `braid_stream::balance` plans.
//!
//! Invariant: the catalog is read before the reports. So a retired group that reports nothing stored can't get anything later.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_stream::balance::{self, History, LoadReports, Step};
use braid_stream::catalog::TopologyChange;
use braid_stream::ids::GroupId;
use braid_stream::{Catalog, CatalogCommand, Level};
use bytes::Bytes;

use super::healing::Healer;
use crate::call::{BalancerView, Call, Error};
use crate::reconcile::Reconcile;
use crate::remote::ask_balancer;
use crate::replication::CatalogHandle;
use crate::service::cluster::{Cluster, Effect, Leader, serve_encoded};
use crate::service::group_loads::{GroupLoads, REPORT};

/// The longest maintenance that one call announces. One that is forgotten must not turn healing off for ever.
const MAINTENANCE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Decides which groups the cluster has, and which shards and slots move.
pub struct Balancer {
    cluster: Arc<Cluster>,
    loads: Arc<GroupLoads>,
    /// Operators see its state beside the balancer's.
    healer: Arc<Healer>,
    /// What the balancer remembers within one term of the catalog.
    history: Mutex<Option<(Term, History)>>,
}

/// Why the balancer runs.
#[derive(Clone, Copy)]
pub enum Round {
    /// An operator has asked for a rebalance.
    Rebalance,
    /// The balancer follows the load, and empties retired groups.
    Load,
}

impl Round {
    fn is_due(self, catalog: &Catalog) -> bool {
        match self {
            Round::Rebalance => catalog.is_spreading() && catalog.shard_moves().is_empty(),
            Round::Load => {
                let has_retired_group = catalog.groups().keys().any(|group| catalog.is_retired(*group));
                !catalog.is_spreading() && (catalog.balances_automatically() || has_retired_group)
            }
        }
    }
}

pub struct Snapshot {
    catalog: Catalog,
    reports: LoadReports,
    history: History,
}

pub struct Plan {
    steps: Vec<Step>,
    /// The operator's rebalance has nothing left to do.
    ends_rebalance: bool,
}

impl Reconcile for Balancer {
    type Subject = Round;
    type Snapshot = Snapshot;
    type Plan = Plan;
    type Error = Error;

    async fn snapshot(&self, round: Round) -> Result<Option<Snapshot>, Error> {
        let handle = self.cluster.catalog()?;
        let Some(catalog) = handle.state(|catalog| round.is_due(catalog).then(|| catalog.clone())) else {
            return Ok(None);
        };
        let reports = self.loads.collect(&catalog).await;
        let history = self.with_history(&handle, |history| {
            history.observe(&catalog, &reports);
            history.clone()
        });
        Ok(Some(Snapshot { catalog, reports, history }))
    }

    fn plan(Snapshot { catalog, reports, history }: &Snapshot) -> Plan {
        let steps = balance::plan(catalog, reports, history);
        // Replicas that move change which node leads a group, so shards may have to be spread again.
        let is_settled = !catalog.is_rebalancing() && catalog.moving().is_none() && catalog.migrations().is_empty();
        let is_spread = catalog.is_spreading() && steps.is_empty() && balance::obstacle(catalog, reports).is_none();
        Plan { steps, ends_rebalance: is_spread && is_settled }
    }

    async fn act(&self, snapshot: Snapshot, plan: Plan) -> Result<(), Error> {
        let handle = self.cluster.catalog()?;
        for step in &plan.steps {
            self.with_history(&handle, |history| history.note(step));
            tracing::info!("balancer: {step}, because {}", step.reason());
        }
        let mut changes = balance::changes(&plan.steps);
        if plan.ends_rebalance {
            changes.push(TopologyChange::SetSpreading { on: false });
        }
        // An operator may have cancelled since the snapshot, or added a node.
        let inputs = |catalog: &Catalog| (catalog.is_spreading(), catalog.balances_automatically(), catalog.places());
        for change in changes {
            if handle.state(inputs) != inputs(&snapshot.catalog) {
                break;
            }
            if let Err(error) = self.cluster.decide(CatalogCommand::ChangeTopology(change)).await {
                tracing::info!("balancer: a step is left to the next round: {}", error.message);
            }
        }
        Ok(())
    }
}

impl Balancer {
    pub fn new(cluster: Arc<Cluster>, loads: Arc<GroupLoads>, healer: Arc<Healer>) -> Balancer {
        Balancer { cluster, loads, healer, history: Mutex::default() }
    }

    /// Runs on the catalog's leader: one round, if it is due.
    pub async fn run(&self, round: Round) {
        if let Err(error) = self.reconcile(round).await {
            tracing::debug!("balancer: a round is skipped: {}", error.message);
        }
    }

    fn with_history<R>(&self, catalog: &CatalogHandle, use_history: impl FnOnce(&mut History) -> R) -> R {
        let term = catalog.replica().status().replica.term;
        let mut known = self.history.lock().expect("no panic while locked");
        known.take_if(|(since, _)| *since != term);
        let (_, history) = known.get_or_insert_with(|| (term, History::default()));
        use_history(history)
    }

    /// The balancer's state and plan. `rebalance`: plan as if an operator had just asked for one.
    pub async fn describe_balancer(&self, call: &Call, rebalance: bool) -> Result<BalancerView, Error> {
        self.cluster.in_force(Level::EXTENTS).await?;
        let catalog = &self.cluster.catalog()?;
        let there = |leader: Leader| ask_balancer(catalog, leader.node, rebalance, call.deadline);
        self.cluster.at_leader(GroupId::CATALOG, Effect::Reads, call, || self.view_balancer(rebalance), there).await
    }

    /// Serves another node's [`Balancer::describe_balancer`].
    pub async fn on_balancer(&self, request: &[u8]) -> Result<Bytes, Error> {
        self.cluster.router.target_now(GroupId::CATALOG, true)?;
        serve_encoded(request, |rebalance| self.view_balancer(rebalance)).await
    }

    async fn view_balancer(&self, rebalance: bool) -> Result<BalancerView, Error> {
        let handle = self.cluster.router.current_catalog(Instant::now() + REPORT).await?;
        let mut catalog = handle.state(Catalog::clone);
        let reports = self.loads.collect(&catalog).await;
        let hops = catalog.shard_moves().values().flat_map(|moves| moves.hops.values());
        let mut view = BalancerView {
            automatic: catalog.balances_automatically(),
            rebalancing: catalog.is_spreading(),
            steps: Vec::new(),
            obstacle: if rebalance || catalog.is_spreading() { balance::obstacle(&catalog, &reports) } else { None },
            moving_shards: hops.map(BTreeSet::len).sum(),
            retired: catalog.groups().keys().copied().filter(|group| catalog.is_retired(*group)).collect(),
            migrating_slots: catalog.migrations().values().map(|migration| migration.slots.len()).sum(),
            stranded: Vec::new(),
            evacuated: catalog.evacuated().clone(),
            restraint: self.healer.restraint(),
            maintenance_until_ms: Some(catalog.maintenance_until_ms())
                .filter(|until_ms| *until_ms > self.cluster.now_ms()),
        };
        let history = self.with_history(&handle, |history| history.clone());
        view.steps = balance::preview(&mut catalog, reports.clone(), history, rebalance);
        view.stranded = balance::stranded(&catalog, &reports);
        Ok(view)
    }

    /// Turns the automatic balancer on or off, and announces maintenance from now on. A duration of zero ends it.
    pub async fn configure_balancer(
        &self,
        call: &Call,
        automatic: Option<bool>,
        maintenance: Option<Duration>,
    ) -> Result<(), Error> {
        if maintenance > Some(MAINTENANCE_MAX) {
            return Err(Error::invalid("maintenance_ms", "at most 7 days are allowed"));
        }
        self.cluster.in_force(Level::EXTENTS).await?;
        if let Some(maintenance) = maintenance {
            let until_ms =
                if maintenance.is_zero() { 0 } else { self.cluster.agreed_ms()? + maintenance.as_millis() as u64 };
            self.cluster.change_topology(call, TopologyChange::SetMaintenance { until_ms }).await?;
        }
        if let Some(automatic) = automatic {
            self.cluster.change_topology(call, TopologyChange::SetBalancer { automatic }).await?;
        }
        Ok(())
    }
}
