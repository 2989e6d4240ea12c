//! The balancer's rules for [slots](crate::slot) of keyed state.
//!
//! Invariant: a move leaves its target no heavier than its source, and within its budget. So slots don't flap, and need no
//! cooldown. Nothing is packed again. Empty slots leave only a retired group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, LoadReports, Step, final_leaders};
use crate::catalog::{HomeChange, Hop};
use crate::consumer_group;
use crate::ids::{GroupId, NodeId};
use crate::limits::{CLUSTER_METADATA_BYTES_MAX, TABLES_BYTES_MAX, TABLES_MAX, TABLES_SHARE};
use crate::slot::{Slot, SlotSet, SlotUsage, StateKind, StateUsage};
use crate::{Catalog, Level};

/// The weight of what one group is meant for.
const FULL: u64 = 1_000_000;

/// One migration copies about this much, unless a single slot has more. Its slots' callers wait for that.
const MIGRATION_BYTES: u64 = 4 << 20;

/// What an entry adds to a migration, besides its counted bytes.
const ENTRY_BYTES: u64 = 64;

/// A slot's largest share of what one group is meant for. Leases stand for the load of their commits and renewals.
fn weight(kind: StateKind, usage: StateUsage) -> u64 {
    let tables = TABLES_MAX / TABLES_SHARE;
    let table_bytes = TABLES_BYTES_MAX / TABLES_SHARE;
    let (count, entries, bytes) = match kind {
        StateKind::ConsumerGroups => (consumer_group::groups_max(), 30_000, CLUSTER_METADATA_BYTES_MAX),
        StateKind::LeaseTables => (tables, 10_000, table_bytes),
        StateKind::DeviceTables => (tables, usize::MAX, table_bytes),
        StateKind::DeviceStore => (usize::MAX, usize::MAX, 256 << 20),
    };
    let shares = [(usage.count, count), (usage.entries, entries), (usage.bytes, bytes)];
    shares.into_iter().map(|(used, most)| (used * FULL).div_ceil(most as u64)).max().unwrap_or(0)
}

/// The migrations to begin now.
pub fn plan(catalog: &Catalog, reports: &LoadReports) -> Vec<Step> {
    if catalog.level() < Level::SLOTS {
        return Vec::new();
    }
    let busy = catalog.migrating_groups();
    let mut bins = BTreeMap::new();
    for (group, leader) in final_leaders(catalog).into_iter().filter(|(group, _)| !busy.contains(group)) {
        let Some(load) = reports.groups.get(&group) else { continue };
        let takes_slots = !catalog.is_retired(group) && reports.short_replica(catalog, group).is_none();
        bins.insert(
            group,
            GroupSlots { leader, takes_slots, slots: &load.keyed, usage: StateUsage::default(), weight: 0 },
        );
    }
    // As for shards: otherwise the new groups that report first would get all.
    let evens_out = catalog.is_spreading() && bins.len() == catalog.groups().len();
    let mut placement = SlotPlacement { catalog, bins, moves: BTreeMap::new() };
    for kind in StateKind::ALL {
        for (from, weight) in placement.weigh(kind) {
            if catalog.is_retired(from) {
                placement.vacate(from, kind);
            } else if evens_out || catalog.balances_automatically() && weight >= FULL / 2 {
                placement.relieve(from, kind);
            }
        }
    }
    let moves = placement.moves.into_iter();
    moves
        .map(|((hop, why), slots)| Step::MoveSlots {
            hop,
            batches: batches(&slots, &reports.groups[&hop.from].keyed),
            why,
        })
        .collect()
}

/// Splits slots into migrations.
pub fn batches(slots: &SlotSet, usage: &SlotUsage) -> Vec<SlotSet> {
    let mut batches: Vec<(SlotSet, u64)> = Vec::new();
    for slot in slots.iter() {
        let bytes = usage.get(&slot).map_or(0, |usage| usage.bytes + usage.entries * ENTRY_BYTES);
        let (mut batch, size) = batches.pop_if(|(_, size)| *size + bytes <= MIGRATION_BYTES).unwrap_or_default();
        batch.insert(slot);
        batches.push((batch, size + bytes));
    }
    batches.into_iter().map(|(batch, _)| batch).collect()
}

/// The kind whose budget would overflow if a group that holds `own` got `arriving` from one other.
pub fn overflow(own: &SlotUsage, arriving: &SlotUsage) -> Option<StateKind> {
    let kinds = BTreeSet::from_iter(arriving.keys().map(|slot| slot.kind()));
    kinds.into_iter().find(|&kind| !fits(kind, StateUsage::of_kind(own, kind), StateUsage::of_kind(arriving, kind)))
}

/// Usage is not reported by account, so all counts as one's. What one group has held fits into an empty one.
fn fits(kind: StateKind, own: StateUsage, arriving: StateUsage) -> bool {
    [own, arriving].contains(&StateUsage::default()) || kind.has_room_for(own + arriving)
}

/// The migrations that give a transaction's slots one home. `usage`: that of their homes and of group 1. `None`: no group has room.
///
/// The lowest id wins, so transactions with overlapping tables agree on a home, and don't pull a table back and forth.
pub fn colocate(catalog: &Catalog, slots: &SlotSet, usage: &BTreeMap<GroupId, SlotUsage>) -> Option<Vec<HomeChange>> {
    let mut homes = catalog.homes(slots);
    let has_room = |to: &GroupId| {
        let stays_or_arrives = |(group, slot): (&GroupId, &Slot)| group == to || slots.contains(*slot);
        let all =
            usage.iter().flat_map(|(group, held)| held.iter().filter(move |(slot, _)| stays_or_arrives((group, slot))));
        let together: SlotUsage = all.map(|(slot, usage)| (*slot, *usage)).collect();
        let is_within_budget = |slot: Slot| slot.kind().has_room_for(StateUsage::of_kind(&together, slot.kind()));
        !catalog.is_retired(*to) && usage.contains_key(to) && slots.iter().all(is_within_budget)
    };
    let to = homes.keys().copied().chain([GroupId::PLACES]).find(has_room)?;
    homes.remove(&to);
    Some(
        homes
            .into_iter()
            .map(|(from, part)| HomeChange::Begin { hop: Hop { from, to }, slots: part, pin: slots.clone() })
            .collect(),
    )
}

struct SlotPlacement<'a> {
    catalog: &'a Catalog,
    bins: BTreeMap<GroupId, GroupSlots<'a>>,
    moves: BTreeMap<(Hop, Cause), SlotSet>,
}

/// A group that reports, and is in no migration.
struct GroupSlots<'a> {
    leader: NodeId,
    takes_slots: bool,
    slots: &'a SlotUsage,
    /// Of one kind, with the slots that arrive. Those that leave make no room until they have left.
    usage: StateUsage,
    /// Of the same kind, after all planned moves.
    weight: u64,
}

impl SlotPlacement<'_> {
    /// Turns to another kind. Returns the groups with their weights, the heaviest first.
    fn weigh(&mut self, kind: StateKind) -> Vec<(GroupId, u64)> {
        for bin in self.bins.values_mut() {
            bin.usage = StateUsage::of_kind(bin.slots, kind);
            bin.weight =
                bin.slots.iter().filter(|(slot, _)| slot.kind() == kind).map(|(_, usage)| weight(kind, *usage)).sum();
        }
        let mut weights = Vec::from_iter(self.bins.iter().map(|(group, bin)| (*group, bin.weight)));
        weights.sort_by_key(|(_, weight)| Reverse(*weight));
        weights
    }

    fn vacate(&mut self, from: GroupId, kind: StateKind) {
        for (slot, usage) in self.heaviest_first(from, kind, &self.catalog.slots_in(from)) {
            if let Some(to) = self.target(kind, usage) {
                self.move_slot(Hop { from, to }, slot, usage, Cause::Retired);
            }
        }
    }

    fn relieve(&mut self, from: GroupId, kind: StateKind) {
        let used: SlotSet = self.bins[&from].slots.keys().copied().collect();
        let movable = &(&used & &self.catalog.slots_in(from)) - self.catalog.pinned_slots();
        for (slot, usage) in self.heaviest_first(from, kind, &movable) {
            let Some(to) = self.target(kind, usage) else { continue };
            let own = self.bins[&from].weight;
            let least = self.bins[&to].weight;
            // Weights that differ by less than a tenth count as equal, so that noise moves nothing.
            if least * 10 < own * 9 && 2 * weight(kind, usage) <= own - least {
                self.move_slot(Hop { from, to }, slot, usage, Cause::Crowded(kind));
            }
        }
    }

    fn heaviest_first(&self, group: GroupId, kind: StateKind, slots: &SlotSet) -> Vec<(Slot, StateUsage)> {
        let usage = |slot| (slot, self.bins[&group].slots.get(&slot).copied().unwrap_or_default());
        let mut found = Vec::from_iter(slots.iter().filter(|slot| slot.kind() == kind).map(usage));
        found.sort_by_key(|(_, usage)| Reverse(weight(kind, *usage)));
        found
    }

    /// The lightest group that has room. Of equal ones, that of the lightest node.
    fn target(&self, kind: StateKind, usage: StateUsage) -> Option<GroupId> {
        let mut nodes = BTreeMap::<NodeId, u64>::new();
        self.bins.values().for_each(|bin| *nodes.entry(bin.leader).or_default() += bin.weight);
        let takers = self.bins.iter().filter(|(_, bin)| bin.takes_slots && fits(kind, bin.usage, usage));
        takers.min_by_key(|(_, bin)| (bin.weight, nodes[&bin.leader])).map(|(group, _)| *group)
    }

    fn move_slot(&mut self, hop: Hop, slot: Slot, usage: StateUsage, why: Cause) {
        let weight = weight(slot.kind(), usage);
        self.bins.entry(hop.from).and_modify(|source| source.weight -= weight);
        self.bins
            .entry(hop.to)
            .and_modify(|target| (target.weight, target.usage) = (target.weight + weight, target.usage + usage));
        self.moves.entry((hop, why)).or_default().insert(slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_does_not_take_an_account_beyond_its_share() {
        let kind = StateKind::LeaseTables;
        let table = |hash, mebibytes: u64| {
            SlotUsage::from([(
                kind.slots().nth(hash).unwrap(),
                StateUsage { count: 1, entries: 1, bytes: mebibytes << 20 },
            )])
        };
        assert_eq!(overflow(&table(1, 18), &table(2, 18)), Some(kind));
        assert_eq!(overflow(&table(1, 18), &table(2, 14)), None);
        assert_eq!(overflow(&SlotUsage::new(), &table(2, 60)), None);
    }
}
