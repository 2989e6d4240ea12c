//! The slots of keyed state that a data group serves, and its part in a [migration](crate::migration): a section of its state.
//!
//! Invariant: the group's consumer groups and tables all belong to slots that it serves. Those of frozen slots exist only in their
//! snapshot, where no command can change them.

use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use serde::{Deserialize, Serialize};

use super::{Group, Violation};
use crate::command::GroupCommand;
use crate::ids::GroupId;
use crate::level::Level;
use crate::migration::{
    Cursor, Export, Migrated, MigrationCommand, MigrationId, MigrationRefused, MigrationStep, Piece, piece_bytes,
};
use crate::slot::{Slot, SlotSet, SlotUsage, StateKind};
use crate::versioned::as_bytes;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Slots {
    /// `None` until the first migration: group 1 serves all, and the others none.
    served: Option<SlotSet>,
    /// The newest migration that the group knows.
    fence: MigrationId,
    transfer: Option<Transfer>,
    /// Added to a log index to make a member's incarnation. A slot's former home may have had a longer log.
    incarnation_offset: u64,
}

/// Slots that the group stores, and does not serve.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Transfer {
    slots: SlotSet,
    /// The checkpoint of a group that has only these slots' consumer groups and tables, or its beginning.
    #[serde(with = "as_bytes")]
    snapshot: Vec<u8>,
    /// `None` in the source.
    imported: Option<Cursor>,
}

impl Group {
    /// The slots whose home this group is.
    pub fn slots(&self) -> SlotSet {
        let first = || if self.id() == GroupId::PLACES { SlotSet::all() } else { SlotSet::default() };
        self.slots.served.clone().unwrap_or_else(first)
    }

    pub fn serves(&self, slot: Slot) -> bool {
        self.slots.served.as_ref().map_or(self.id() == GroupId::PLACES, |served| served.contains(slot))
    }

    /// The newest migration that the group knows. It grows before a slot that has left can return.
    pub fn last_migration(&self) -> MigrationId {
        self.slots.fence
    }

    /// The slots that the last migration has frozen and not released, with their snapshot.
    pub fn frozen(&self) -> Option<(&SlotSet, &[u8])> {
        let transfer = self.slots.transfer.as_ref().filter(|transfer| transfer.imported.is_none())?;
        Some((&transfer.slots, &transfer.snapshot))
    }

    /// As the source of a migration: prepares a piece. `None` unless its slots are frozen.
    pub fn begin_export(&self, id: MigrationId, from: &Cursor) -> Option<Export> {
        let (slots, snapshot) = self.frozen().filter(|_| self.slots.fence == id)?;
        let snapshot = snapshot.get(from.bytes as usize..)?.chunks(piece_bytes()).next().unwrap_or_default().to_vec();
        let partitions = self.device_store.partitions().filter(|(slot, _)| slots.contains(*slot));
        Some(Export {
            from: from.clone(),
            snapshot,
            partitions: partitions.map(|(slot, partition)| (slot, partition.rows)).collect(),
        })
    }

    /// Whether it stores slots that it does not serve.
    pub fn is_migrating(&self) -> bool {
        self.slots.transfer.is_some()
    }

    /// As the target of a migration: where the next piece begins. `None`: it has had all.
    pub fn import_cursor(&self, id: MigrationId) -> Option<Cursor> {
        if id > self.slots.fence {
            return Some(Cursor::default());
        }
        self.slots.transfer.as_ref().filter(|_| id == self.slots.fence)?.imported.clone()
    }

    /// What the slots that it serves hold.
    pub fn slot_usage(&self) -> SlotUsage {
        let mut usage = self.stored_slots();
        usage.retain(|slot, _| self.serves(*slot));
        usage
    }

    fn stored_slots(&self) -> SlotUsage {
        let mut all = SlotUsage::new();
        for (slot, usage) in
            self.consumers.slot_usage().chain(self.tables.slot_usage()).chain(self.device_store.slot_usage())
        {
            *all.entry(slot).or_default() += usage;
        }
        all
    }

    /// Whether the command is for a slot that has left since its leader proposed it.
    pub(super) fn has_lost_slot_of(&self, command: &GroupCommand) -> bool {
        let Some(served) = self.slots.served.as_ref().filter(|_| !planted(Bug::FrozenSlotWritten)) else {
            return false;
        };
        match command {
            GroupCommand::Tables(command) => !command.slots().is_subset(served),
            GroupCommand::ConsumerGroup(command) => {
                !served.contains(Slot::of_consumer_group(command.stream, &command.name))
            }
            GroupCommand::DeviceStore(write) => !served.contains(write.slot),
            _ => false,
        }
    }

    pub(super) fn migrate(&mut self, log_index: u64, command: &MigrationCommand) -> Result<Migrated, MigrationRefused> {
        let (&MigrationCommand { id, ref slots, ref step }, known) = (command, self.slots.fence);
        if id < known {
            return Err(MigrationRefused::Stale { id, known });
        }
        let is_free = id == known || !self.is_migrating();
        match step {
            MigrationStep::Freeze if id == known => {
                reachable!(Mark::FreezeRepeated);
                Ok(Migrated::NoRows)
            }
            MigrationStep::Freeze if is_free && slots.is_subset(&self.slots()) => {
                let snapshot = self.split_off(slots).encode().into();
                self.slots.served = Some(&self.slots() - slots);
                (self.slots.fence, self.slots.transfer) =
                    (id, Some(Transfer { slots: slots.clone(), snapshot, imported: None }));
                Ok(Migrated::NoRows)
            }
            MigrationStep::Import(piece) if self.import_cursor(id).as_ref() != Some(&piece.from) => {
                Ok(Migrated::NoRows)
            }
            MigrationStep::Import(piece) if is_free && slots.is_disjoint(&self.slots()) => {
                self.import(log_index, command, piece)
            }
            MigrationStep::Release if self.import_cursor(id).is_none() => Ok(self.end_transfer()),
            MigrationStep::Reset => self.reset(log_index, id, slots),
            _ => Err(MigrationRefused::Unfit(id)),
        }
    }

    fn import(
        &mut self,
        log_index: u64,
        command: &MigrationCommand,
        piece: &Piece,
    ) -> Result<Migrated, MigrationRefused> {
        let earlier = self.slots.transfer.as_ref().map_or(&[][..], |transfer| &transfer.snapshot);
        let whole = piece.is_last.then(|| decode(command.id, &[earlier, &piece.snapshot].concat())).transpose()?;
        sometimes!(whole.is_none(), Mark::ImportedInPieces);
        self.slots.fence = command.id;
        self.device_store.import(log_index, &piece.rows);
        let mut snapshot = self.slots.transfer.take().map(|transfer| transfer.snapshot).unwrap_or_default();
        if let Some(whole) = whole {
            self.absorb(log_index, whole);
            self.slots.served = Some(&self.slots() | &command.slots);
        } else {
            snapshot.extend(&piece.snapshot);
            self.slots.transfer =
                Some(Transfer { slots: command.slots.clone(), snapshot, imported: Some(piece.end()) });
        }
        Ok(Migrated::Imported)
    }

    fn reset(&mut self, log_index: u64, id: MigrationId, slots: &SlotSet) -> Result<Migrated, MigrationRefused> {
        let mut whole = self.slots();
        if let Some((frozen, snapshot)) = self.frozen() {
            whole = &whole | frozen;
            self.absorb(log_index, decode(id, snapshot)?);
        }
        self.split_off(&(&whole - slots));
        self.slots.served = Some(&whole & slots);
        let deleted = self.end_transfer();
        (self.slots.fence, self.slots.served) = (id, Some(slots.clone()));
        Ok(deleted)
    }

    /// Deletes all that the group stores and does not serve.
    fn end_transfer(&mut self) -> Migrated {
        self.slots.transfer = None;
        Migrated::Deleted(self.device_store.retain(&self.slots()))
    }

    /// Removes the slots' consumer groups and tables. The result's log index is the highest incarnation that the log can have issued.
    fn split_off(&mut self, slots: &SlotSet) -> Group {
        let mut part = Group::new(self.id());
        (part.head.level, part.head.applied) = (Level::SLOTS, Some(self.last_incarnation()));
        (part.consumers, part.tables) = (self.consumers.split_off(slots), self.tables.split_off(slots));
        part
    }

    fn absorb(&mut self, log_index: u64, part: Group) {
        let issued = part.applied().filter(|_| !planted(Bug::IncarnationsRestart)).unwrap_or(0);
        self.slots.incarnation_offset = self.slots.incarnation_offset.max(issued.saturating_sub(log_index));
        self.consumers.absorb(part.consumers);
        self.tables.absorb(part.tables);
    }

    /// The incarnation that the last applied entry would have issued to a new member.
    pub fn last_incarnation(&self) -> u64 {
        self.applied().unwrap_or(0) + self.slots.incarnation_offset
    }

    pub(super) fn check_slots(&self, found: &mut Vec<Violation>) {
        let Slots { served: Some(served), transfer, .. } = &self.slots else { return };
        let is_in_transfer = |slot: Slot| {
            slot.kind() == StateKind::DeviceStore
                && transfer.as_ref().is_some_and(|transfer| transfer.slots.contains(slot))
        };
        let stray = self.stored_slots().into_keys().filter(|slot| served.contains(*slot) == is_in_transfer(*slot));
        found.extend(stray.map(Violation::StraySlot));
    }
}

fn decode(id: MigrationId, snapshot: &[u8]) -> Result<Group, MigrationRefused> {
    Group::decode(snapshot).map_err(|_| MigrationRefused::Malformed(id))
}
