//! The part of the hand-over checker for migrations: a slot's new home knows what the former one knew just before its freeze.

use std::collections::{BTreeMap, VecDeque};

use braid_stream::consumer_group::{Change, ConsumerGroupCommand};
use braid_stream::migration::{Cursor, MigrationCommand, MigrationId, MigrationStep, Piece};
use braid_stream::slot::{Slot, SlotSet};
use braid_stream::tables::{Condition, Scan, TableAnswer, TableCommand, TableRead};
use braid_stream::{Group, GroupCommand, GroupId};

const TRANSACTIONS_KEPT: usize = 4;

#[derive(Default)]
pub(super) struct Migrations {
    /// The slots that have left a group, and not arrived yet.
    frozen: BTreeMap<MigrationId, Frozen>,
    /// The newest transactions with a token.
    transactions: VecDeque<TableCommand>,
}

struct Frozen {
    /// Their state in words.
    description: Vec<String>,
    last_incarnation: u64,
    /// The transactions that a client could have repeated without an effect.
    settled: Vec<TableCommand>,
}

impl Migrations {
    pub fn note_transaction(&mut self, command: TableCommand) {
        if matches!(command, TableCommand::WriteOnce { .. }) {
            self.transactions.push_front(command);
            self.transactions.truncate(TRANSACTIONS_KEPT);
        }
    }

    pub fn applied(&mut self, command: &MigrationCommand, before: &Group, after: &Group) -> Result<(), String> {
        let left = &before.slots() - &after.slots();
        if !left.is_empty() {
            check_idle_hours(command, before)?;
            let description = describe(before, &left);
            let leaving = self.transactions.iter().filter(|transaction| transaction.slots().is_subset(&left));
            let settled = leaving.filter(|transaction| describe(&repeat(before, transaction), &left) == description);
            let settled = settled.cloned().collect();
            self.frozen
                .insert(command.id, Frozen { description, last_incarnation: before.last_incarnation(), settled });
        }
        let arrived = &after.slots() - &before.slots();
        if arrived.is_empty() {
            return Ok(());
        }
        let frozen = self.frozen.remove(&command.id).ok_or("slots have two homes")?;
        if after.last_incarnation() < frozen.last_incarnation {
            return Err(format!(
                "incarnations go on at {} after {}",
                after.last_incarnation(),
                frozen.last_incarnation
            ));
        }
        let description = describe(after, &arrived);
        if let Some((known, found)) = frozen.description.iter().zip(&description).find(|(known, found)| known != found)
        {
            return Err(format!("{known:.300} has become {found:.300}"));
        }
        if frozen.settled.iter().any(|transaction| describe(&repeat(after, transaction), &arrived) != description) {
            return Err("a repeated transaction would count again in the slots' new home".to_owned());
        }
        Ok(())
    }
}

/// No run has a consumer group that is idle for hours. So this repeats the migration on a copy in which all are.
fn check_idle_hours(freeze: &MigrationCommand, before: &Group) -> Result<(), String> {
    let mut source = before.clone();
    for (stream, name, _) in before.consumers().all() {
        let idle = ConsumerGroupCommand { stream, name: name.clone(), change: Change::Idle { hours: 5 } };
        source.apply_next(&GroupCommand::ConsumerGroup(idle));
    }
    source.apply_next(&GroupCommand::Migration(freeze.clone()));
    let Some((_, snapshot)) = source.frozen() else { return Ok(()) };

    let piece = Piece { from: Cursor::default(), snapshot: snapshot.to_vec(), rows: Vec::new(), is_last: true };
    let mut target = Group::new(GroupId(u32::MAX));
    target.apply_next(&GroupCommand::Migration(MigrationCommand {
        step: MigrationStep::Import(piece),
        ..freeze.clone()
    }));
    let consumers = target.consumers();
    match consumers.all().find(|(stream, name, _)| consumers.idle_hours(*stream, name) != 5) {
        Some((_, name, _)) => Err(format!("consumer group {name} would lose its idle hours")),
        None => Ok(()),
    }
}

fn repeat(group: &Group, transaction: &TableCommand) -> Group {
    let mut after = group.clone();
    after.apply_next(&GroupCommand::Tables(transaction.clone()));
    after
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
