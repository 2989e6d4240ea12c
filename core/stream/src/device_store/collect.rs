//! Collects some of the device store's items from a group's log, for a tool that has no index.

use std::collections::{BTreeMap, BTreeSet};

use super::items::decode;
use super::{PARTITION_KEY, Row, RowKey};
use crate::command::GroupCommand;
use crate::group::Applied;
use crate::migration::{Migrated, MigrationCommand, MigrationStep};
use crate::slot::{Slot, SlotSet};
use crate::tables::{Item, Value};

/// The current items whose partition keys have one prefix.
pub struct Collector {
    prefix: String,
    items: BTreeMap<(Slot, RowKey), Item>,
}

impl Collector {
    pub fn new(prefix: String) -> Collector {
        Collector { prefix, items: BTreeMap::new() }
    }

    /// Takes the log's next command, and what the group has made of it.
    pub fn observe(&mut self, command: &GroupCommand, applied: &Applied) {
        match (command, applied) {
            (GroupCommand::DeviceStore(write), Applied::DeviceStore(Ok(()))) => {
                write.changes.iter().for_each(|change| self.set(write.slot, &change.key, change.new.as_ref()));
            }
            (
                GroupCommand::Migration(MigrationCommand { step: MigrationStep::Import(piece), .. }),
                Applied::Migration(Ok(Migrated::Imported)),
            ) => piece.rows.iter().for_each(|(slot, key, row)| self.set(*slot, key, Some(row))),
            (_, Applied::Migration(Ok(Migrated::Deleted(slots)))) => {
                let deleted: BTreeSet<Slot> = slots.iter().copied().collect();
                self.items.retain(|(slot, _), _| !deleted.contains(slot));
            }
            _ => {}
        }
    }

    /// The items in these slots, each with its account.
    pub fn into_items(self, slots: &SlotSet) -> Vec<(String, Item)> {
        let items = self.items.into_iter().filter(|((slot, _), _)| slots.contains(*slot));
        items.map(|((_, key), item)| (key.account(), item)).collect()
    }

    fn set(&mut self, slot: Slot, key: &RowKey, row: Option<&Row>) {
        // The row of an idempotency token is no item.
        let item = row.and_then(|row| decode(key, row).ok());
        let is_wanted =
            |item: &Item| matches!(item.get(PARTITION_KEY), Some(Value::S(key)) if key.starts_with(&self.prefix));
        match item.filter(is_wanted) {
            Some(item) => self.items.insert((slot, key.clone()), item),
            None => self.items.remove(&(slot, key.clone())),
        };
    }
}
