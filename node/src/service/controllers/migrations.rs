//! Drives [migrations](braid_stream::migration) of keyed state on the catalog's leader, and lets operators see and begin them.
//!
//! Invariant: every step may be repeated, by the same leader of the catalog or the next one. The target's log says where to go on.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, reachable};
use braid_stream::balance::keyed;
use braid_stream::catalog::{CatalogError, HomeChange, Hop, Migration, TopologyChange, TopologyError};
use braid_stream::ids::GroupId;
use braid_stream::migration::{Cursor, MigrationCommand, MigrationId, MigrationStep};
use braid_stream::slot::{SlotSet, SlotUsage, StateKind};
use braid_stream::{Applied, Catalog, CatalogCommand, Group, GroupCommand, Level};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::shard_moves::{AGAIN, STEP};
use crate::call::{Call, Error, HomeView, Reason, SlotCall, SlotReply};
use crate::maintenance::space::DiskSpace;
use crate::reconcile::Reconcile;
use crate::replication::GroupHandle;
use crate::service::cluster::{Cluster, wrong_reply};
use crate::service::group_loads::REPORT;
use crate::service::groups::ConsumerGroups;
use crate::service::homes::Homes;
use crate::service::tables::Tables;

/// Moves slots of keyed state between groups.
pub struct Migrator {
    cluster: Arc<Cluster>,
    homes: Arc<Homes>,
    tables: Arc<Tables>,
    consumer_groups: Arc<ConsumerGroups>,
    space: Arc<DiskSpace>,
}

pub struct Snapshot {
    id: MigrationId,
    migration: Migration,
    /// The piece that the target needs next. `None`: it has all of them.
    next_piece: Option<Cursor>,
}

impl Snapshot {
    fn command(&self, step: MigrationStep) -> MigrationCommand {
        MigrationCommand { id: self.id, slots: self.migration.slots.clone(), step }
    }
}

pub enum Step {
    /// The source stops serving the slots.
    Freeze,
    /// The target imports the pieces from this one on.
    Copy(Cursor),
    /// The catalog makes the target the slots' home.
    Commit,
    /// The source deletes its copy.
    Release,
    /// The catalog forgets the migration.
    End,
}

impl Reconcile for Migrator {
    /// The migration's source.
    type Subject = GroupId;
    type Snapshot = Snapshot;
    type Plan = Vec<Step>;
    type Error = Error;

    async fn snapshot(&self, source: GroupId) -> Result<Option<Snapshot>, Error> {
        let catalog = self.cluster.catalog()?;
        if !catalog.is_leader() {
            return Ok(None);
        }
        let due = catalog.state(|catalog| next_due(catalog, source));
        let Some((id, migration)) = due else { return Ok(None) };
        let mut next_piece = None;
        if !migration.is_committed {
            reachable!(Mark::MigrationBegun);
            // The target is asked first, so nothing is frozen while it has no leader.
            let target = migration.hop.to;
            let report = |group| ready(Ok(progress(&group, id))).boxed();
            next_piece =
                to_cursor(target, self.homes.ask_home(&within(STEP), target, &SlotCall::Progress(id), &report).await?)?;
        }
        Ok(Some(Snapshot { id, migration, next_piece }))
    }

    fn plan(snapshot: &Snapshot) -> Vec<Step> {
        let mut steps = Vec::new();
        if snapshot.next_piece == Some(Cursor::default()) {
            steps.push(Step::Freeze);
        }
        steps.extend(snapshot.next_piece.clone().map(Step::Copy));
        if !snapshot.migration.is_committed {
            steps.push(Step::Commit);
        }
        // The release follows the commit: a backup whose catalog lacks the commit may also lack the import.
        steps.extend([Step::Release, Step::End]);
        steps
    }

    async fn act(&self, snapshot: Snapshot, steps: Vec<Step>) -> Result<(), Error> {
        for step in steps {
            match step {
                Step::Freeze => self.freeze(&snapshot).await?,
                Step::Copy(first) => self.copy(&snapshot, first).await?,
                Step::Commit => {
                    reachable!(Mark::SlotsImported);
                    self.change_homes(HomeChange::Commit(snapshot.id)).await?;
                    self.cluster.catalog()?.announce().await; // callers on every node wait for this
                }
                Step::Release => {
                    reachable!(Mark::MigrationCommitted);
                    self.ask_step(snapshot.migration.hop.from, snapshot.command(MigrationStep::Release)).await?;
                    reachable!(Mark::SlotsReleased);
                }
                Step::End => self.change_homes(HomeChange::End(snapshot.id)).await?,
            }
        }
        Ok(())
    }
}

impl Migrator {
    pub fn new(
        cluster: Arc<Cluster>,
        homes: Arc<Homes>,
        tables: Arc<Tables>,
        consumer_groups: Arc<ConsumerGroups>,
        space: Arc<DiskSpace>,
    ) -> Migrator {
        Migrator { cluster, homes, tables, consumer_groups, space }
    }

    /// The groups that have keyed state, or are about to.
    pub async fn describe_homes(&self, call: &Call) -> Result<Vec<HomeView>, Error> {
        self.cluster.in_force(Level::SLOTS).await?;
        let homes = self.cluster.current_catalog(call).await?.state(|catalog| {
            let view = |group| {
                let own =
                    catalog.migrations().values().filter(|Migration { hop, .. }| [hop.from, hop.to].contains(&group));
                HomeView { group, slots: catalog.slots_in(group).len(), migrations: own.count(), usage: None }
            };
            Vec::from_iter(catalog.keyed_groups().into_iter().map(view))
        });
        let call = &within(REPORT);
        Ok(join_all(
            homes.into_iter().map(|home| async move {
                HomeView { usage: self.homes.slot_usage(call, home.group).await.ok(), ..home }
            }),
        )
        .await)
    }

    /// Begins to move `percent` of each kind's slots, of the used and of the empty ones. Returns how many those are.
    pub async fn move_slots(&self, call: &Call, hop: Hop, percent: usize) -> Result<usize, Error> {
        self.cluster.in_force(Level::SLOTS).await?;
        let own = self.cluster.current_catalog(call).await?.state(|catalog| {
            catalog.groups().get(&hop.from).ok_or(TopologyError::NoSuchGroup(hop.from))?;
            catalog.check_takes_shards(hop.to)?;
            let is_busy = catalog.migrating_groups().iter().any(|group| [hop.from, hop.to].contains(group));
            if is_busy { Err(TopologyError::SlotsMoving) } else { Ok(catalog.slots_in(hop.from)) }
        });
        let own = own.map_err(CatalogError::from)?;
        let mut moving = self.homes.slot_usage(call, hop.from).await.map_err(Error::not_done)?;
        let slots = share(&own, &moving, percent);
        moving.retain(|slot, _| slots.contains(*slot));
        if let Some(kind) =
            keyed::overflow(&self.homes.slot_usage(call, hop.to).await.map_err(Error::not_done)?, &moving)
        {
            let why =
                format!("Raft group {} has no room for these {kind}: move fewer, or choose another group", hop.to);
            return Err(Error::new(Reason::LimitExceeded, why));
        }
        self.check_space(call, hop.to, &moving).await.map_err(Error::not_done)?;
        for (begun, slots) in keyed::batches(&slots, &moving).into_iter().enumerate() {
            let begin = TopologyChange::Homes(HomeChange::Begin { hop, slots, pin: SlotSet::default() });
            let partly = |error: Error| Error::lost(format!("some slots are migrating, but then: {}", error.message));
            self.cluster
                .change_topology(call, begin)
                .await
                .map_err(|error| if begun == 0 { error } else { partly(error) })?;
        }
        Ok(slots.len())
    }

    /// Works on the migrations out of `source` while one is due, and this node leads the catalog.
    pub async fn complete_migrations(&self, source: GroupId) {
        loop {
            match self.reconcile(source).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    let due = self.cluster.in_catalog(|catalog| next_due(catalog, source));
                    let (id, hop) = due.map(|(id, migration)| (id, migration.hop)).unzip();
                    tracing::info!(id, ?hop, "keyed state has not migrated yet: {}", error.message);
                    time::sleep(AGAIN).await;
                }
            }
        }
    }

    async fn freeze(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let Migration { hop, slots, .. } = &snapshot.migration;
        let mut moving = self.homes.slot_usage(&within(STEP), hop.from).await?;
        moving.retain(|slot, _| slots.contains(*slot));
        self.check_space(&within(STEP), hop.to, &moving).await?;
        self.ask_step(hop.from, snapshot.command(MigrationStep::Freeze)).await.map(drop)
    }

    /// Copies the slots piece by piece, beginning at `first`.
    async fn copy(&self, snapshot: &Snapshot, first: Cursor) -> Result<(), Error> {
        let id = snapshot.id;
        let hop = snapshot.migration.hop;
        let mut cursor = Some(first);
        while let Some(from) = &cursor {
            reachable!(Mark::SlotsFrozen);
            let request = SlotCall::Export { id, from: from.clone() };
            let reply = {
                let export = |group| async move { self.export(&group, id, from).await }.boxed();
                self.homes.ask_home(&within(STEP), hop.from, &request, &export).await?
            };
            let SlotReply::Piece(piece) = reply else { return Err(wrong_reply(hop.from)) };
            cursor = self.ask_step(hop.to, snapshot.command(MigrationStep::Import(piece))).await?;
        }
        Ok(())
    }

    async fn change_homes(&self, change: HomeChange) -> Result<(), Error> {
        self.cluster.decide(CatalogCommand::ChangeTopology(TopologyChange::Homes(change))).await.map(drop)
    }

    /// The device store's rows are too many for a disk's reserve. Other state is not.
    async fn check_space(&self, call: &Call, target: GroupId, moving: &SlotUsage) -> Result<(), Error> {
        if moving.iter().any(|(slot, usage)| slot.kind() == StateKind::DeviceStore && usage.entries > 0) {
            self.homes.ask_home(call, target, &SlotCall::CheckSpace, &|_| ready(self.has_space()).boxed()).await?;
        }
        Ok(())
    }

    /// Has the group's leader take a step. Returns the piece that the group needs next, if it is the target.
    async fn ask_step(&self, group: GroupId, command: MigrationCommand) -> Result<Option<Cursor>, Error> {
        let request = SlotCall::Migrate(command.clone());
        let command = &command;
        let take_step = |group| async move { self.take_step(&group, command).await }.boxed();
        to_cursor(group, self.homes.ask_home(&within(STEP), group, &request, &take_step).await?)
    }

    /// Runs on the target's leader: fails if its disk is full.
    pub fn has_space(&self) -> Result<SlotReply, Error> {
        match self.space.full() {
            Some(why) => Err(Error::disk_full(why)),
            None => Ok(SlotReply::HasSpace),
        }
    }

    /// Runs on the leader of the source or the target: proposes the step, and then responds with the [`progress`].
    pub async fn take_step(&self, group: &GroupHandle, command: &MigrationCommand) -> Result<SlotReply, Error> {
        // Sessions from the slots' last time here have run out, although their members may be alive.
        let arriving = &command.slots - &group.state(Group::slots);
        self.consumer_groups.forget_sessions(group, &arriving);
        match self.homes.propose_keyed(group, GroupCommand::Migration(command.clone())).await? {
            Applied::Migration(Ok(_)) => Ok(progress(group, command.id)),
            Applied::Migration(Err(refused)) => Err(Error::new(Reason::NotPossible, refused.to_string())),
            other => panic!("a step of a migration was answered with {other:?}"),
        }
    }

    /// Runs on the source's leader: reads the piece that begins at `from`.
    pub async fn export(&self, group: &GroupHandle, id: MigrationId, from: &Cursor) -> Result<SlotReply, Error> {
        let over = || Error::new(Reason::NotPossible, format!("migration {id} is over"));
        let export = group.state(|state| state.begin_export(id, from)).ok_or_else(over)?;
        let is_frozen = |state: &Group| {
            if state.frozen().is_some() && state.last_migration() == id { Ok(id) } else { Err(over()) }
        };
        self.tables.read_rows(group, is_frozen, |rows| rows.export(export)).await.map(SlotReply::Piece)
    }
}

/// Runs on the target's leader: how far it has got with the migration.
pub fn progress(group: &GroupHandle, id: MigrationId) -> SlotReply {
    SlotReply::Progress(group.state(|state| state.import_cursor(id)))
}

/// The migration out of `source` that can proceed now.
fn next_due(catalog: &Catalog, source: GroupId) -> Option<(MigrationId, Migration)> {
    let (id, migration) = catalog.due_migrations().find(|(_, due)| due.hop.from == source)?;
    Some((id, migration.clone()))
}

fn to_cursor(group: GroupId, reply: SlotReply) -> Result<Option<Cursor>, Error> {
    match reply {
        SlotReply::Progress(cursor) => Ok(cursor),
        _ => Err(wrong_reply(group)),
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
