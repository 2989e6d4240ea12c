//! The part of the hand-over checker for migrations: a slot's new home knows what the former one knew just before its freeze.

use std::collections::BTreeMap;

use braid_stream::Group;
use braid_stream::migration::{MigrationCommand, MigrationId};
use braid_stream::slot::{Slot, SlotSet};
use braid_stream::tables::{Condition, Scan, TableAnswer, TableRead};

/// The slots that have left a group and not arrived yet: their state in words, and the last incarnation.
#[derive(Default)]
pub(super) struct Migrations(BTreeMap<MigrationId, (Vec<String>, u64)>);

impl Migrations {
    pub fn applied(&mut self, command: &MigrationCommand, before: &Group, after: &Group) -> Result<(), String> {
        let (left, arrived) = (&before.slots() - &after.slots(), &after.slots() - &before.slots());
        if !left.is_empty() {
            self.0.insert(command.id, (describe(before, &left), before.last_incarnation()));
        }
        if arrived.is_empty() {
            return Ok(());
        }
        let (known, incarnation) = self.0.remove(&command.id).ok_or("slots have two homes")?;
        if after.last_incarnation() < incarnation {
            return Err(format!("incarnations go on at {} after {incarnation}", after.last_incarnation()));
        }
        let differing = known.into_iter().zip(describe(after, &arrived)).find(|(known, found)| known != found);
        differing.map_or(Ok(()), |(known, found)| Err(format!("{known:.300} has become {found:.300}")))
    }
}

/// The first line counts the others.
fn describe(group: &Group, slots: &SlotSet) -> Vec<String> {
    let (consumers, tables, mut usage) = (group.consumers(), group.tables(), group.slot_usage());
    usage.retain(|slot, _| slots.contains(*slot));
    let mut lines = vec![format!("{usage:?} in {slots:?}")];
    for (stream, name, found) in
        consumers.all().filter(|(stream, name, _)| slots.contains(Slot::of_consumer_group(*stream, name)))
    {
        let metadata =
            Vec::from_iter(found.leases.keys().map(|shard| consumers.commits().metadata(stream, name, *shard)));
        let members =
            Vec::from_iter(found.holders().map(|member| consumers.incarnations().current(stream, name, member)));
        lines.push(format!("{:?}", (stream, name, found, metadata, members, consumers.idle_hours(stream, name))));
    }
    let list = TableRead::List { prefix: String::new(), after: None, limit: usize::MAX - 1 };
    let Ok(TableAnswer::Names(names, _)) = tables.read(&list) else { unreachable!("a list has names") };
    for table in names.into_iter().filter(|table| slots.contains(Slot::of_table(table))) {
        let (described, filter) =
            (tables.read(&TableRead::DescribeWithSettings(table.clone())), Condition::All(Vec::new()));
        let scan = Scan {
            table,
            index: None,
            keys: None,
            filter,
            after: None,
            limit: usize::MAX,
            bytes: usize::MAX,
            backwards: false,
        };
        lines.push(format!("{described:?} with {:?}", tables.read(&TableRead::Scan(Box::new(scan)))));
    }
    lines
}
