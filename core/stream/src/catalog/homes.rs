//! The home group of each [slot](crate::slot), and the queue of [migrations](crate::migration): a section of the catalog.
//!
//! Invariant: every slot has one home, and is in at most one migration that is not committed. A migration that has begun is
//! always completed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, Hop, TopologyError, Violation};
use crate::command::GroupCommand;
use crate::group::Group;
use crate::ids::GroupId;
use crate::migration::{MigrationCommand, MigrationId, MigrationStep};
use crate::slot::{Slot, SlotSet};

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Homes {
    /// Without group 1, which has all other slots. No set is empty.
    slots: BTreeMap<GroupId, SlotSet>,
    migrations: BTreeMap<MigrationId, Migration>,
    /// Transactions have needed these in one group with others, so the balancer leaves them there.
    pinned: SlotSet,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migration {
    pub hop: Hop,
    pub slots: SlotSet,
    /// The target is their home, and the source may delete its copy.
    pub is_committed: bool,
}

/// The order of the variants is the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HomeChange {
    /// Queues a migration, and pins these or other slots.
    Begin {
        hop: Hop,
        slots: SlotSet,
        pin: SlotSet,
    },
    Commit(MigrationId),
    End(MigrationId),
}

impl Homes {
    pub(super) fn assign(&mut self, slots: &SlotSet, home: GroupId) {
        self.slots.entry(home).or_default();
        self.slots.retain(|group, own| {
            *own = if *group == home { &*own | slots } else { &*own - slots };
            *group != GroupId::PLACES && !own.is_empty()
        });
    }
}

impl Catalog {
    pub fn home(&self, slot: Slot) -> GroupId {
        self.homes.slots.iter().find(|(_, own)| own.contains(slot)).map_or(GroupId::PLACES, |(group, _)| *group)
    }

    /// Splits `slots` by their homes.
    pub fn homes(&self, slots: &SlotSet) -> BTreeMap<GroupId, SlotSet> {
        let mut homes = BTreeMap::<GroupId, SlotSet>::new();
        slots.iter().for_each(|slot| homes.entry(self.home(slot)).or_default().insert(slot));
        homes
    }

    /// The slots whose home is `group`.
    pub fn slots_in(&self, group: GroupId) -> SlotSet {
        if group == GroupId::PLACES {
            return self.homes.slots.values().fold(SlotSet::all(), |rest, others| &rest - others);
        }
        self.homes.slots.get(&group).cloned().unwrap_or_default()
    }

    pub fn pinned_slots(&self) -> &SlotSet {
        &self.homes.pinned
    }

    /// Those that are queued or in progress.
    pub fn migrations(&self) -> &BTreeMap<MigrationId, Migration> {
        &self.homes.migrations
    }

    /// Those that share no group with an earlier one.
    pub fn due_migrations(&self) -> impl Iterator<Item = (MigrationId, &Migration)> {
        let mut busy = BTreeSet::new();
        let due = self
            .migrations()
            .iter()
            .filter(move |(_, Migration { hop, .. })| busy.insert(hop.from) & busy.insert(hop.to));
        due.map(|(id, migration)| (*id, migration))
    }

    /// The sources and targets of all migrations.
    pub fn migrating_groups(&self) -> BTreeSet<GroupId> {
        self.migrations().values().flat_map(|migration| [migration.hop.from, migration.hop.to]).collect()
    }

    /// The groups that may store keyed state.
    pub fn keyed_groups(&self) -> BTreeSet<GroupId> {
        self.homes.slots.keys().copied().chain(self.migrating_groups()).chain([GroupId::PLACES]).collect()
    }

    /// The slots that will get another home.
    pub fn migrating_slots(&self) -> SlotSet {
        let open = self.migrations().values().filter(|migration| !migration.is_committed);
        open.fold(SlotSet::default(), |all, migration| &all | &migration.slots)
    }

    pub(super) fn change_homes(&mut self, change: &HomeChange) -> Result<(), TopologyError> {
        match change {
            HomeChange::Begin { hop, slots, pin } => {
                self.check_takes_shards(hop.to)?;
                let movable = &self.slots_in(hop.from) - &self.migrating_slots();
                if hop.from == hop.to || slots.is_empty() || !slots.is_subset(&movable) {
                    return Err(TopologyError::SlotsMoving);
                }
                let migration = Migration { hop: *hop, slots: slots.clone(), is_committed: false };
                self.homes.migrations.insert(self.head.revision + 1, migration);
                self.homes.pinned = &(&self.homes.pinned - slots) | pin;
            }
            HomeChange::Commit(id) => {
                if let Some(migration) = self.homes.migrations.get_mut(id).filter(|migration| !migration.is_committed) {
                    migration.is_committed = true;
                    let Migration { hop, slots, .. } = migration.clone();
                    self.homes.assign(&slots, hop.to);
                }
            }
            HomeChange::End(id) => {
                self.homes.migrations.retain(|known, migration| known != id || !migration.is_committed)
            }
        }
        Ok(())
    }

    /// For a restore or a salvage, whose logs end at different moments: ends all migrations, and gives each slot to the group with
    /// its newest whole state. Returns the commands that it has applied to the groups.
    ///
    /// A group that has missed a slot's departure has missed that migration. So of two groups that claim a slot, the one that
    /// knows the later migration is right. If both know the same one, its target is.
    pub fn settle_slots(&mut self, groups: &mut BTreeMap<GroupId, Group>) -> BTreeMap<GroupId, Vec<GroupCommand>> {
        let mut claims = Vec::new();
        for group in groups.values() {
            claims.extend(group.frozen().map(|(slots, _)| (group.last_migration(), false, group.id(), slots.clone())));
            claims.push((group.last_migration(), true, group.id(), group.slots()));
        }
        claims.sort_by_key(|&(migration, is_served, ..)| (migration, is_served));
        for (migration, _, group, slots) in claims {
            self.head.revision = self.head.revision.max(migration);
            self.homes.assign(&slots, group);
        }
        self.homes.migrations.clear();
        let mut commands = BTreeMap::new();
        for (&id, group) in groups {
            let slots = self.slots_in(id);
            if group.is_migrating() || group.slots() != slots {
                let reset = GroupCommand::Migration(MigrationCommand {
                    id: self.head.revision,
                    slots,
                    step: MigrationStep::Reset,
                });
                group.apply_next(&reset);
                commands.insert(id, vec![reset]);
            }
        }
        commands
    }

    /// For a salvage: the slots of `home` for which no group has what was last written under this catalog, or something newer.
    pub(super) fn lost_slots(&self, home: GroupId, groups: &BTreeMap<GroupId, Group>) -> SlotSet {
        let mut lost = self.slots_in(home);
        for group in groups.values() {
            let last = group.last_migration();
            let is_ahead =
                last > self.revision() || self.migrations().get(&last).is_some_and(|migration| !migration.is_committed);
            if group.id() == home || is_ahead {
                lost = group.frozen().into_iter().fold(&lost - &group.slots(), |lost, (frozen, _)| &lost - frozen);
            }
        }
        lost
    }

    pub(super) fn check_homes(&self, found: &mut Vec<Violation>) {
        if self.homes == Homes::default() {
            return;
        }
        let assigned: usize = self.groups().keys().map(|group| self.slots_in(*group).len()).sum();
        let mut open = self.migrations().values().filter(|migration| !migration.is_committed);
        if assigned != SlotSet::all().len()
            || !open.all(|migration| migration.slots.is_subset(&self.slots_in(migration.hop.from)))
            || !self.keyed_groups().iter().all(|group| self.groups().contains_key(group))
        {
            found.push(Violation::WrongHomes);
        }
    }
}
