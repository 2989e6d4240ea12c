//! The accounts' shares of a Raft group's tables.
//!
//! A budget's own rule gives each account half, so two of them could leave nothing for a third. Only new tables and new items are
//! checked here: a lease must always be renewed.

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
                group.state(|state| writes.iter().try_for_each(|write| check_write(state, write))).map(|()| None)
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

fn check_write(group: &Group, Write { table, what, .. }: &Write) -> Result<(), TableError> {
    let (What::Put(item) | What::Update(item, _)) = what else { return Ok(()) };
    // The registry has a reserve, so that devices can't lock their operators out.
    let is_registry = devices::is_table(table) && devices::is_registry(item);
    if is_registry || group.tables().has_item(table, item) {
        return Ok(());
    }
    check(group, table, (SharedLimit::TableBytes, TABLES_BYTES_MAX), |usage| usage.bytes)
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
