//! Runs the balancer on the catalog's leader: surveys the groups, and proposes what `braid_stream::balance` plans.
//!
//! Invariant: the catalog is read before the survey. So a retired group that reports nothing stored can't get anything later.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::Term;
use braid_stream::balance::{self, GroupLoad, History, Survey};
use braid_stream::catalog::TopologyChange;
use braid_stream::extent::{SEALED_EXTENTS_MAX, sealed_extents_max};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::{Catalog, CatalogCommand, Level};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::Service;
use super::cluster::Answers;
use super::leader::{Effect, Leader, serve_encoded};
use super::shard_moves::wrong_reply;
use super::upgrade::present;
use crate::call::{BalancerView, Call, Error, ExtentCall, ExtentReply};
use crate::remote::ask_balancer;
use crate::replication::{CatalogHandle, GroupHandle};

/// How long a group may take to report.
pub(super) const REPORT: Duration = Duration::from_secs(1);

/// Shards whose own load a group reports. So a report's size does not grow with the group.
const BUSIEST: usize = 256;

/// The longest maintenance that one call announces. One that is forgotten must not turn healing off for ever.
const MAINTENANCE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// What the balancer remembers within one term of the catalog.
#[derive(Default)]
pub struct Balancer(Mutex<Option<(Term, History)>>);

impl Balancer {
    fn with_history<R>(&self, catalog: &CatalogHandle, use_history: impl FnOnce(&mut History) -> R) -> R {
        let term = catalog.replica().status().replica.term;
        let mut known = self.0.lock().expect("no panic while locked");
        known.take_if(|(since, _)| *since != term);
        use_history(&mut known.get_or_insert_with(|| (term, History::default())).1)
    }
}

impl Service {
    /// As the catalog's leader: one round of an operator's rebalance, if there is one.
    pub async fn spread(&self, catalog: &CatalogHandle) {
        if catalog.state(|c| c.is_spreading() && c.shard_moves().is_empty()) {
            self.balance_once(catalog).await;
        }
    }

    /// As the catalog's leader: one round of the balancer.
    pub async fn follow_load(&self, catalog: &CatalogHandle) {
        let has_work = |c: &Catalog| c.balances_automatically() || c.groups().keys().any(|group| c.is_retired(*group));
        if catalog.state(|c| has_work(c) && !c.is_spreading()) {
            self.balance_once(catalog).await;
        }
    }

    async fn balance_once(&self, handle: &CatalogHandle) {
        let catalog = handle.state(Catalog::clone);
        let survey = self.survey(&catalog).await;
        let steps = self.balancer.with_history(handle, |history| {
            history.observe(&catalog, &survey);
            let steps = balance::plan(&catalog, &survey, history);
            steps.iter().for_each(|step| history.note(step));
            steps
        });
        for step in &steps {
            tracing::info!("balancer: {step}, because {}", step.reason());
        }
        let mut changes = balance::changes(&steps);
        // Replicas that move change which node leads a group, so shards may have to be spread again.
        let is_settled = !catalog.is_rebalancing() && catalog.moving().is_none() && catalog.migrations().is_empty();
        if catalog.is_spreading() && steps.is_empty() && is_settled && balance::obstacle(&catalog, &survey).is_none() {
            changes.push(TopologyChange::SetSpreading { on: false });
        }
        // An operator may have cancelled during the survey, or added a node.
        let inputs = |c: &Catalog| (c.is_spreading(), c.balances_automatically(), c.places());
        for change in changes.into_iter().take_while(|_| handle.state(inputs) == inputs(&catalog)) {
            if let Err(error) = self.decide(CatalogCommand::ChangeTopology(change)).await {
                tracing::info!("balancer: a step is left to the next round: {}", error.message);
            }
        }
    }

    pub(super) async fn survey(&self, catalog: &Catalog) -> Survey {
        let call = &Call::of_node(Instant::now() + REPORT);
        let loads = catalog
            .groups()
            .keys()
            .map(|&group| async move { Some((group, self.load_of_group(call, group).await.ok()?)) });
        let nodes = async { Some(self.ask_all(&self.report().ok()?, &present(catalog)).await) };
        let (loads, nodes) = join(join_all(loads), nodes).await;
        Survey {
            groups: loads.into_iter().flatten().collect(),
            short_of_space: short_of_space(&nodes.unwrap_or_default()),
        }
    }

    pub(super) async fn load_of_group(&self, call: &Call, group: GroupId) -> Result<GroupLoad, Error> {
        match self.ask_group(call, group, &ExtentCall::Load).await? {
            ExtentReply::Load(load) => Ok(load),
            ExtentReply::LoadWithLongChains(load, long_chains) => Ok(GroupLoad { long_chains, ..load }),
            _ => Err(wrong_reply(group)),
        }
    }

    /// As the group's confirmed leader.
    pub(super) fn measure_group(&self, group: &GroupHandle) -> ExtentReply {
        let mut loads = self.throttle.admit(group, |rates| rates.loads());
        let mut report = GroupLoad::default();
        let mut long_chains = BTreeMap::new();
        group.state(|state| {
            loads.retain(|(shard, load)| *load > 0 && state.shard(*shard).is_some());
            for (shard, sealed) in state.moved_in() {
                if sealed.len() >= sealed_extents_max(state.level()) {
                    report.pinned.insert(shard.id);
                } else if sealed.len() > SEALED_EXTENTS_MAX {
                    long_chains.insert(shard.id, sealed.len());
                }
            }
            report.is_empty = state.stored_shards().next().is_none() && state.tier().ids().next().is_none();
            report.keyed = state.slot_usage();
        });
        loads.sort_unstable_by_key(|&(shard, load)| (Reverse(load), shard));
        report.total = loads.iter().map(|(_, load)| load).sum();
        report.busiest = loads.into_iter().take(BUSIEST).collect();
        if long_chains.is_empty() {
            ExtentReply::Load(report)
        } else {
            ExtentReply::LoadWithLongChains(report, long_chains)
        }
    }

    /// The balancer's state and plan. `rebalance`: plan as if an operator had just asked for one.
    pub async fn describe_balancer(&self, call: &Call, rebalance: bool) -> Result<BalancerView, Error> {
        self.in_force(Level::EXTENTS).await?;
        let catalog = &self.router.catalog()?;
        let there = |leader: Leader| ask_balancer(catalog, leader.node, rebalance, call.deadline);
        self.at_leader(GroupId::CATALOG, Effect::Reads, call, || self.view_balancer(rebalance), there).await
    }

    /// Serves another node's [`Service::describe_balancer`].
    pub async fn on_balancer(&self, request: &[u8]) -> Result<Bytes, Error> {
        self.router.target_now(GroupId::CATALOG, true)?;
        serve_encoded(request, |rebalance| self.view_balancer(rebalance)).await
    }

    async fn view_balancer(&self, rebalance: bool) -> Result<BalancerView, Error> {
        let handle = self.router.current_catalog(Instant::now() + REPORT).await?;
        let mut catalog = handle.state(Catalog::clone);
        let survey = self.survey(&catalog).await;
        let hops = catalog.shard_moves().values().flat_map(|moves| moves.hops.values());
        let mut view = BalancerView {
            automatic: catalog.balances_automatically(),
            rebalancing: catalog.is_spreading(),
            steps: Vec::new(),
            obstacle: balance::obstacle(&catalog, &survey).filter(|_| rebalance || catalog.is_spreading()),
            moving_shards: hops.map(BTreeSet::len).sum(),
            retired: catalog.groups().keys().copied().filter(|group| catalog.is_retired(*group)).collect(),
            migrating_slots: catalog.migrations().values().map(|migration| migration.slots.len()).sum(),
            stranded: Vec::new(),
            evacuated: catalog.evacuated().clone(),
            restraint: self.healer.restraint(),
            maintenance_until_ms: Some(catalog.maintenance_until_ms())
                .filter(|until_ms| *until_ms > self.clock.now_ms()),
        };
        let history = self.balancer.with_history(&handle, |history| history.clone());
        view.steps = balance::preview(&mut catalog, survey.clone(), history, rebalance);
        view.stranded = balance::stranded(&catalog, &survey);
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
        self.in_force(Level::EXTENTS).await?;
        if let Some(maintenance) = maintenance {
            let until_ms = if maintenance.is_zero() { 0 } else { self.agreed_ms()? + maintenance.as_millis() as u64 };
            self.change_topology(call, TopologyChange::SetMaintenance { until_ms }).await?;
        }
        if let Some(automatic) = automatic {
            self.change_topology(call, TopologyChange::SetBalancer { automatic }).await?;
        }
        Ok(())
    }
}

/// The nodes with less than a tenth of their disk free, if another has more than a fifth. Otherwise no move would help.
fn short_of_space(nodes: &Answers) -> BTreeSet<NodeId> {
    let spaces = || nodes.iter().filter_map(|(node, report)| Some((*node, report.space?)));
    let has_room = spaces().any(|(_, space)| space.free > space.total / 5);
    spaces().filter(|(_, space)| has_room && space.free < space.total / 10).map(|(node, _)| node).collect()
}
