//! The accounts' shares of a Raft group's tables.
//!
//! A budget's own rule gives each account half, so two of them could leave nothing for a third. Only new tables and new items are
//! checked here: a lease must always be renewed.

use std::collections::BTreeSet;

use braid_stream::Group;
use braid_stream::limits::{TABLES_BYTES_MAX, TABLES_MAX};
use braid_stream::tables::{Budget, BudgetUsage, TableCommand, TableError, TableRead, What, Write, account, devices};

use super::Tables;
use crate::replication::GroupHandle;
use crate::service::shares::{SharedLimit, SharedUsage, Turn};

impl Tables {
    /// Fails if the command would add to a share that is used up. Keep the result until the command is applied.
    pub(super) async fn admit(&self, group: &GroupHandle, command: &TableCommand) -> Result<Option<Turn>, TableError> {
        let shares = &self.cluster.shares;
        if !shares.apply() {
            return Ok(None);
        }
        match command {
            TableCommand::Create { table, .. } | TableCommand::CreateWithSettings { table, .. } => {
                let turn = shares.turn(group.id(), account(table)).await;
                group.state(|state| check_new_table(state, table)).map(|()| Some(turn))
            }
            TableCommand::Write(writes) | TableCommand::WriteOnce { writes, .. } => {
                group.state(|state| check_writes(state, writes)).map(|()| None)
            }
            _ => Ok(None),
        }
    }
}

fn check_new_table(group: &Group, table: &str) -> Result<(), TableError> {
    if group.tables().read(&TableRead::Describe(table.into())).is_ok() {
        return Ok(());
    }
    check(group, table, (SharedLimit::Tables, TABLES_MAX), |usage| usage.tables)
}

fn check_writes(group: &Group, writes: &[Write]) -> Result<(), TableError> {
    let growing: BTreeSet<_> =
        writes.iter().filter(|write| adds_item(group, write)).map(|write| &write.table).collect();
    for table in growing {
        check(group, table, (SharedLimit::TableBytes, TABLES_BYTES_MAX), |usage| usage.bytes)?;
    }
    Ok(())
}

fn adds_item(group: &Group, Write { table, what, .. }: &Write) -> bool {
    let (What::Put(item) | What::Update(item, _)) = what else { return false };
    // The registry has a reserve, so that devices can't lock their operators out.
    let is_registry = devices::is_table(table) && devices::is_registry(item);
    !is_registry && !group.tables().has_item(table, item)
}

fn check(
    group: &Group,
    table: &str,
    (limit, most): (SharedLimit, usize),
    amount: fn(&BudgetUsage) -> usize,
) -> Result<(), TableError> {
    let budget = Budget::of_table(table, group.level());
    let all = group.tables().usage(group.level());
    let own_budget = all.iter().filter(|usage| usage.budget == budget);
    let amounts = own_budget.filter_map(|usage| Some((usage.account.as_deref()?, amount(usage))));
    SharedUsage::new(limit, most, amounts).check_share(account(table)).map_err(|error| TableError::Full(error.message))
}
