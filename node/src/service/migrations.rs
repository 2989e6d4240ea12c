//! Drives [migrations](braid_stream::migration) of keyed state on the catalog's leader, and lets operators see and begin them.
//!
//! Invariant: every step may be repeated, by the same leader of the catalog or the next one. The target's log says where to go on.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, reachable};
use braid_stream::balance::keyed;
use braid_stream::catalog::{CatalogError, HomeChange, Hop, Migration, TopologyChange, TopologyError};
use braid_stream::ids::GroupId;
use braid_stream::migration::{Cursor, MigrationCommand, MigrationId, MigrationStep, Piece};
use braid_stream::slot::{SlotSet, SlotUsage, StateKind};
use braid_stream::{Applied, CatalogCommand, Group, GroupCommand, Level};
use futures_util::future::join_all;

use super::Service;
use super::balancer::REPORT;
use super::shard_moves::{AGAIN, STEP, wrong_reply};
use crate::call::{Call, Error, HomeView, Reason, SlotCall, SlotReply};
use crate::replication::{CatalogHandle, GroupHandle};

impl Service {
    /// The groups that have keyed state, or are about to.
    pub async fn describe_homes(&self, call: &Call) -> Result<Vec<HomeView>, Error> {
        self.in_force(Level::SLOTS).await?;
        let homes = self.current_catalog(call).await?.state(|catalog| {
            let view = |group| {
                let own =
                    catalog.migrations().values().filter(|Migration { hop, .. }| [hop.from, hop.to].contains(&group));
                HomeView { group, slots: catalog.slots_in(group).len(), migrations: own.count(), usage: None }
            };
            Vec::from_iter(catalog.keyed_groups().into_iter().map(view))
        });
        let call = &within(REPORT);
        Ok(join_all(
            homes
                .into_iter()
                .map(|home| async move { HomeView { usage: self.slot_usage(call, home.group).await.ok(), ..home } }),
        )
        .await)
    }

    /// Begins to move `percent` of each kind's slots, of the used and of the empty ones. Returns how many those are.
    pub async fn move_slots(&self, call: &Call, hop: Hop, percent: usize) -> Result<usize, Error> {
        self.in_force(Level::SLOTS).await?;
        let own = self.current_catalog(call).await?.state(|catalog| {
            catalog.groups().get(&hop.from).ok_or(TopologyError::NoSuchGroup(hop.from))?;
            catalog.check_takes_shards(hop.to)?;
            let is_busy = catalog.migrating_groups().iter().any(|group| [hop.from, hop.to].contains(group));
            if is_busy { Err(TopologyError::SlotsMoving) } else { Ok(catalog.slots_in(hop.from)) }
        });
        let own = own.map_err(CatalogError::from)?;
        let mut moving = self.slot_usage(call, hop.from).await.map_err(Error::not_done)?;
        let slots = share(&own, &moving, percent);
        moving.retain(|slot, _| slots.contains(*slot));
        if let Some(kind) = keyed::overflow(&self.slot_usage(call, hop.to).await.map_err(Error::not_done)?, &moving) {
            let why =
                format!("Raft group {} has no room for these {kind}: move fewer, or choose another group", hop.to);
            return Err(Error::new(Reason::LimitExceeded, why));
        }
        self.check_space(call, hop.to, &moving).await.map_err(Error::not_done)?;
        for (begun, slots) in keyed::batches(&slots, &moving).into_iter().enumerate() {
            let begin = TopologyChange::Homes(HomeChange::Begin { hop, slots, pin: SlotSet::default() });
            let partly = |error: Error| Error::lost(format!("some slots are migrating, but then: {}", error.message));
            self.change_topology(call, begin).await.map_err(|error| if begun == 0 { error } else { partly(error) })?;
        }
        Ok(slots.len())
    }

    /// Works on the migrations out of `source` while one is due, and this node leads the catalog.
    pub async fn complete_migrations(&self, catalog: &CatalogHandle, source: GroupId) {
        let next = || {
            catalog.state(|c| {
                c.due_migrations().find(|(_, due)| due.hop.from == source).map(|(id, due)| (id, due.clone()))
            })
        };
        while let Some((id, migration)) = next().filter(|_| catalog.is_leader()) {
            if let Err(error) = self.migrate(catalog, id, &migration).await {
                tracing::info!(id, hop = ?migration.hop, "keyed state has not migrated yet: {}", error.message);
                time::sleep(AGAIN).await;
            }
        }
    }

    async fn migrate(&self, catalog: &CatalogHandle, id: MigrationId, migration: &Migration) -> Result<(), Error> {
        let &Migration { hop, ref slots, is_committed } = migration;
        let step = |step| SlotCall::Migrate(MigrationCommand { id, slots: slots.clone(), step });
        let change = |change| self.decide(CatalogCommand::ChangeTopology(TopologyChange::Homes(change)));
        if !is_committed {
            reachable!(Mark::MigrationBegun);
            // The target first: nothing is frozen while it has no leader.
            let mut cursor = self.progress(hop.to, SlotCall::Progress(id)).await?;
            if cursor == Some(Cursor::default()) {
                let mut moving = self.slot_usage(&within(STEP), hop.from).await?;
                moving.retain(|slot, _| slots.contains(*slot));
                self.check_space(&within(STEP), hop.to, &moving).await?;
                self.progress(hop.from, step(MigrationStep::Freeze)).await?;
            }
            while let Some(from) = cursor {
                reachable!(Mark::SlotsFrozen);
                let SlotReply::Piece(piece) =
                    self.ask_home(&within(STEP), hop.from, &SlotCall::Export { id, from }).await?
                else {
                    return Err(wrong_reply(hop.from));
                };
                cursor = self.progress(hop.to, step(MigrationStep::Import(piece))).await?;
            }
            reachable!(Mark::SlotsImported);
            change(HomeChange::Commit(id)).await?;
            catalog.announce().await; // callers on every node wait for this
        }
        // Only now: a backup whose catalog lacks the commit may also lack the import.
        reachable!(Mark::MigrationCommitted);
        self.progress(hop.from, step(MigrationStep::Release)).await?;
        reachable!(Mark::SlotsReleased);
        change(HomeChange::End(id)).await.map(drop)
    }

    /// The device store's rows are too many for a disk's reserve. Other state is not.
    async fn check_space(&self, call: &Call, target: GroupId, moving: &SlotUsage) -> Result<(), Error> {
        if moving.iter().any(|(slot, usage)| slot.kind() == StateKind::DeviceStore && usage.entries > 0) {
            self.ask_home(call, target, &SlotCall::CheckSpace).await?;
        }
        Ok(())
    }

    async fn progress(&self, group: GroupId, request: SlotCall) -> Result<Option<Cursor>, Error> {
        let SlotReply::Progress(cursor) = self.ask_home(&within(STEP), group, &request).await? else {
            return Err(wrong_reply(group));
        };
        Ok(cursor)
    }

    /// As the group's leader.
    pub(super) async fn take_step(&self, group: &GroupHandle, command: &MigrationCommand) -> Result<(), Error> {
        // Sessions from the slots' last time here have run out, although their members may be alive.
        self.members(group).forget(&(&command.slots - &group.state(Group::slots)));
        match self.propose_keyed(group, GroupCommand::Migration(command.clone())).await? {
            Applied::Migration(done) => {
                done.map(drop).map_err(|refused| Error::new(Reason::NotPossible, refused.to_string()))
            }
            other => panic!("a step of a migration was answered with {other:?}"),
        }
    }

    /// As the source's leader.
    pub(super) async fn export(&self, group: &GroupHandle, id: MigrationId, from: &Cursor) -> Result<Piece, Error> {
        let over = || Error::new(Reason::NotPossible, format!("migration {id} is over"));
        let export = group.state(|state| state.begin_export(id, from)).ok_or_else(over)?;
        let is_frozen =
            |state: &Group| state.frozen().map(|_| id).filter(|_| state.last_migration() == id).ok_or_else(over);
        self.read_rows(group, is_frozen, |rows| rows.export(export)).await
    }
}

fn within(time: Duration) -> Call {
    Call::of_node(Instant::now() + time)
}

fn share(own: &SlotSet, usage: &SlotUsage, percent: usize) -> SlotSet {
    let classes = StateKind::ALL.into_iter().flat_map(|kind| [(kind, true), (kind, false)]);
    let shares = classes.flat_map(|class| {
        let mut slots = Vec::from_iter(own.iter().filter(|slot| (slot.kind(), usage.contains_key(slot)) == class));
        slots.truncate((slots.len() * percent).div_ceil(100));
        slots
    });
    shares.collect()
}
