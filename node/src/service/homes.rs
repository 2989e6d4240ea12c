//! Takes calls for keyed state to the home group of their [slot](braid_stream::slot).
//!
//! Invariant: the group decides whether it serves a slot; this node's catalog is only a hint. A call that meets a migration has
//! done nothing, and the node that the client asked repeats it at the new home.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::balance::{self, Step, keyed};
use braid_stream::catalog::TopologyChange;
use braid_stream::ids::GroupId;
use braid_stream::migration::MigrationId;
use braid_stream::slot::{Slot, SlotSet, SlotUsage};
use braid_stream::{Applied, Catalog, Group, GroupCommand, Level};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join_all};

use super::checks::{CallKind, Checks};
use super::cluster::{Cluster, Effect, Leader, Serve, late, wrong_reply};
use super::group_loads::GroupLoads;
use crate::call::{Call, Error, Reason, SlotCall, SlotReply};
use crate::remote::ask_slots;
use crate::replication::GroupHandle;
use crate::routing::LEADER_WAIT;

/// The longest pause before a call looks for its slot's home again. A change of the catalog ends it.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Pause between two searches for room that find none. Each asks all groups.
const SEARCH_AGAIN: Duration = Duration::from_secs(1);

/// How often a call is repeated after a full budget. Other callers may take the new room first.
const ROOM_RETRIES: usize = 3;

/// Knows which group is the home of a slot.
pub struct Homes {
    cluster: Arc<Cluster>,
    loads: Arc<GroupLoads>,
    checks: Arc<Checks>,
    /// Held during a search for room. It has the time of the last search that found none.
    room_search: tokio::sync::Mutex<Option<Instant>>,
}

impl Homes {
    pub fn new(cluster: Arc<Cluster>, loads: Arc<GroupLoads>, checks: Arc<Checks>) -> Homes {
        Homes { cluster, loads, checks, room_search: tokio::sync::Mutex::default() }
    }

    pub fn of_slot(&self, slot: Slot) -> Result<GroupId, Error> {
        Ok(self.cluster.catalog()?.state(|catalog| catalog.home(slot)))
    }

    pub fn of_slots(&self, slots: &SlotSet) -> Result<BTreeMap<GroupId, SlotSet>, Error> {
        Ok(self.cluster.catalog()?.state(|catalog| catalog.homes(slots)))
    }

    /// Repeats `attempt` while it fails with [`elsewhere`].
    pub async fn across_migrations<'a, R>(
        &self,
        call: &Call,
        attempt: impl Fn() -> BoxFuture<'a, Result<R, Error>>,
    ) -> Result<R, Error> {
        let until = call.deadline.min(Instant::now() + LEADER_WAIT);
        let result = loop {
            let mut changed = self.cluster.catalog()?.applied();
            match attempt().await {
                Err(error) if error.has_moved() && Instant::now() + LOOK_AGAIN >= until => {
                    // Clients of all versions retry after this reason.
                    break Err(Error { reason: Reason::NoLeader, ..error });
                }
                Err(error) if error.has_moved() => drop(time::timeout(LOOK_AGAIN, changed.changed()).await),
                result => break result,
            }
        };
        if let Err(error) = &result {
            self.checks.calls.note(call, CallKind::KeyedState, error);
        }
        result
    }

    /// The same for a change that a full budget may refuse. Then it does the balancer's work at once, and tries again.
    pub async fn with_room<'a, R>(
        &self,
        call: &Call,
        slot: Slot,
        is_full: fn(&Result<R, Error>) -> bool,
        attempt: impl Fn() -> BoxFuture<'a, Result<R, Error>>,
    ) -> Result<R, Error> {
        for _ in 0..ROOM_RETRIES {
            let revision = self.cluster.in_catalog(Catalog::revision);
            let result = self.across_migrations(call, &attempt).await;
            if !is_full(&result)
                || !self.cluster.in_catalog(|c| c.level() >= Level::SLOTS && c.balances_automatically())
            {
                return result;
            }
            let spare = (call.deadline - Instant::now()) / 2;
            if let Ok(Err(error)) = time::timeout(spare, Box::pin(self.make_room(call, slot, revision))).await {
                tracing::debug!("no room was made for keyed state: {}", error.message);
            }
            if self.cluster.in_catalog(Catalog::revision) == revision {
                return result;
            }
        }
        self.across_migrations(call, attempt).await
    }

    /// Moves slots out of the slot's home, unless the catalog has changed since `revision`, and waits until they have left.
    async fn make_room(&self, call: &Call, slot: Slot, revision: u64) -> Result<(), Error> {
        let mut futile = self.room_search.lock().await;
        let handle = self.cluster.current_catalog(call).await?;
        let home = self.of_slot(slot)?;
        if handle.state(Catalog::revision) == revision && futile.is_none_or(|since| since.elapsed() >= SEARCH_AGAIN) {
            let catalog = handle.state(Catalog::clone);
            let mut steps = keyed::plan(&catalog, &self.loads.collect(&catalog).await);
            steps.retain(|step| matches!(step, Step::MoveSlots { hop, .. } if hop.from == home));
            *futile = steps.is_empty().then(Instant::now);
            for step in &steps {
                tracing::info!("balancer: {step}, because a budget is full");
            }
            self.begin_migrations(call, balance::changes(&steps)).await?;
        }
        let mut changed = handle.applied();
        while handle.state(|catalog| catalog.migrating_groups().contains(&home)) && changed.changed().await.is_ok() {}
        Ok(())
    }

    /// Begins to give the slots one home, unless some are migrating. Returns false if no group has room for all of them.
    pub async fn colocate(&self, call: &Call, slots: &SlotSet) -> Result<bool, Error> {
        let catalog = self.cluster.current_catalog(call).await?;
        let (revision, mut homes, migrating) = catalog.state(|c| (c.revision(), c.homes(slots), c.migrating_slots()));
        if homes.len() == 1 || !slots.is_disjoint(&migrating) {
            return Ok(true);
        }
        homes.entry(GroupId::PLACES).or_default();
        let usage =
            homes.into_keys().map(|group| async move { Ok::<_, Error>((group, self.slot_usage(call, group).await?)) });
        let usage = BTreeMap::from_iter(try_join_all(usage).await?);
        let Some(changes) = catalog.state(|c| keyed::colocate(c, slots, &usage)) else {
            return Ok(catalog.state(Catalog::revision) != revision);
        };
        reachable!(Mark::TablesColocated);
        self.begin_migrations(call, Vec::from_iter(changes.into_iter().map(TopologyChange::Homes))).await.map(|()| true)
    }

    /// Skips those that another node has forestalled.
    async fn begin_migrations(&self, call: &Call, changes: Vec<TopologyChange>) -> Result<(), Error> {
        for change in changes {
            match self.cluster.change_topology(call, change).await {
                Err(error) if error.reason == Reason::NotPossible => {}
                begun => begun?,
            }
        }
        Ok(())
    }

    pub async fn slot_usage(&self, call: &Call, group: GroupId) -> Result<SlotUsage, Error> {
        let measure = |group: GroupHandle| ready(Ok(SlotReply::Usage(group.state(Group::slot_usage)))).boxed();
        let SlotReply::Usage(usage) = self.ask_home(call, group, &SlotCall::Usage, &measure).await? else {
            return Err(wrong_reply(group));
        };
        Ok(usage)
    }

    /// Has a group's leader serve `request`. If that is this node, `serve` does the work.
    pub async fn ask_home(
        &self,
        call: &Call,
        group: GroupId,
        request: &SlotCall,
        serve: Serve<'_, SlotReply>,
    ) -> Result<SlotReply, Error> {
        let catalog = &self.cluster.catalog()?;
        let here = || async { serve(self.lead_slots(group).await?).await };
        let there = |leader: Leader| ask_slots(catalog, leader.node, group, request, call.deadline);
        let served = self.cluster.at_leader(group, Effect::Reads, call, here, there);
        time::timeout_at(call.deadline, Box::pin(served)).await.map_err(|_| late(group))?
    }

    /// This node's replica of the group, if it is the confirmed leader and the group knows slots.
    pub async fn lead_slots(&self, group: GroupId) -> Result<GroupHandle, Error> {
        let group = self.cluster.group(group)?;
        self.cluster.confirm_leader(&group).await?;
        self.cluster.needs_level(&group, Level::SLOTS).await?;
        Ok(group)
    }

    /// Runs on the group's leader: proposes a command for keyed state. Fails with [`elsewhere`] if its slot has left.
    pub async fn propose_keyed(&self, group: &GroupHandle, command: GroupCommand) -> Result<Applied, Error> {
        match group.propose(command).await.map_err(|error| self.cluster.not_proposed(group.id(), error))? {
            Applied::SlotElsewhere => Err(elsewhere()),
            applied => Ok(applied),
        }
    }

    /// The group's [`tenure`]. A replica that is merely behind says that it does not lead.
    pub async fn enter(&self, group: &GroupHandle, slots: &SlotSet) -> Result<MigrationId, Error> {
        if let Ok(tenure) = group.state(|state| tenure(state, slots)) {
            return Ok(tenure);
        }
        self.cluster.confirm_leader(group).await?;
        group.state(|state| tenure(state, slots))
    }
}

/// Fails unless the group serves the slots. If it returns the same number twice, the group has served them in between.
pub fn tenure(group: &Group, slots: &SlotSet) -> Result<MigrationId, Error> {
    let serves = slots.is_subset(&group.slots()) || planted(Bug::SlotOnBelief) && group.frozen().is_some();
    if serves { Ok(group.last_migration()) } else { Err(elsewhere()) }
}

/// The error for a call whose slot is migrating, or has done so.
pub fn elsewhere() -> Error {
    Error::new(Reason::WrongRange, "this consumer group or table is migrating to another Raft group: try again")
        .retry(LOOK_AGAIN)
}

/// For [`Homes::with_room`].
pub fn exceeds_limit<R>(result: &Result<R, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.reason == Reason::LimitExceeded)
}
