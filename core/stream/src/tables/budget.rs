//! How many tables and bytes there may be. Each budget has the same limits, for a data group and for each account in it.
//!
//! Invariant: from level 8 on, no write to one budget's tables is refused because of another's. At every level, a write that
//! grows no item succeeds, so a lease can be renewed and a thing revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{TableError, Tables, Written, devices, item_bytes};
use crate::level::Level;
use crate::limits::{REGISTRY_RESERVE_BYTES, TABLES_BYTES_MAX, TABLES_MAX, TABLES_SHARE};

/// A set of tables that share their limits.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Budget {
    /// All tables, below level 8.
    Shared,
    /// All but the tables of devices.
    Leases,
    /// The tables named [`devices::TABLE`].
    Devices,
}

/// What an account, or all of them, use of a data group's budget.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BudgetUsage {
    pub budget: Budget,
    /// `None`: all accounts.
    pub account: Option<String>,
    pub tables: usize,
    pub bytes: usize,
}

impl Budget {
    /// The budget that a table counts against.
    pub fn of_table(table: &str, level: Level) -> Budget {
        if level < Level::BUDGETS {
            Budget::Shared
        } else if devices::is_table(table) {
            Budget::Devices
        } else {
            Budget::Leases
        }
    }

    /// Its name in metrics and errors.
    pub fn name(self) -> &'static str {
        match self {
            Budget::Shared => "shared",
            Budget::Leases => "leases",
            Budget::Devices => "devices",
        }
    }
}

impl BudgetUsage {
    fn new(budget: Budget, account: Option<&str>) -> BudgetUsage {
        BudgetUsage { budget, account: account.map(Into::into), tables: 0, bytes: 0 }
    }

    /// Of several groups' figures, the highest for each budget and account.
    pub fn fullest(mut all: Vec<BudgetUsage>) -> Vec<BudgetUsage> {
        all.sort_by_key(|usage| (usage.budget, usage.account.clone()));
        all.dedup_by(|other, kept| {
            let is_same = (other.budget, &other.account) == (kept.budget, &kept.account);
            if is_same {
                (kept.tables, kept.bytes) = (kept.tables.max(other.tables), kept.bytes.max(other.bytes));
            }
            is_same
        });
        all
    }

    pub fn tables_max(&self) -> usize {
        self.limit(TABLES_MAX)
    }

    /// Without the reserve for the devices' registry.
    pub fn bytes_max(&self) -> usize {
        self.limit(TABLES_BYTES_MAX)
    }

    fn limit(&self, of_cluster: usize) -> usize {
        if self.account.is_some() { of_cluster / TABLES_SHARE } else { of_cluster }
    }

    fn includes(&self, table: &str, level: Level) -> bool {
        Budget::of_table(table, level) == self.budget && self.account.as_ref().is_none_or(|own| own == account(table))
    }
}

/// Such as `the table budget "devices" of account 111122223333`.
impl fmt::Display for BudgetUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the table budget {:?} of ", self.budget.name())?;
        match &self.account {
            Some(account) => write!(f, "account {account}"),
            None => f.write_str("all accounts"),
        }
    }
}

impl Tables {
    /// What each account, and all together, use of each budget that has a table.
    pub fn usage(&self, level: Level) -> Vec<BudgetUsage> {
        let mut all = BTreeMap::new();
        for (name, table) in &self.by_name {
            for (budget, account) in scopes(name, level) {
                let usage = all.entry((budget, account)).or_insert_with(|| BudgetUsage::new(budget, account));
                usage.tables += 1;
                usage.bytes += table.bytes;
            }
        }
        all.into_values().collect()
    }

    /// Checks that there is room for a new table of this name.
    pub(super) fn check_count(&self, table: &str, level: Level) -> Result<(), TableError> {
        for (budget, account) in scopes(table, level) {
            let usage = self.usage_of(budget, account, level);
            if usage.tables >= usage.tables_max() {
                return Err(TableError::Full(format!(
                    "{usage} is full: it allows {} tables in a Raft group",
                    usage.tables_max()
                )));
            }
        }
        Ok(())
    }

    /// Checks that there is room for these changes, each with its table.
    pub(super) fn check_bytes(&self, changes: &[(&str, &Written)], level: Level) -> Result<(), TableError> {
        let growing = changes.iter().filter_map(|&(table, Written { before, after })| {
            let after = after.as_ref()?;
            let growth = item_bytes(after).saturating_sub(before.as_ref().map_or(0, item_bytes));
            // Below level 8, the first table's account pays for the whole request.
            let payer = if level < Level::BUDGETS { changes[0].0 } else { table };
            (growth > 0).then_some((payer, after, growth))
        });
        let growing = Vec::from_iter(growing);
        for (budget, account) in BTreeSet::from_iter(growing.iter().flat_map(|(table, ..)| scopes(table, level))) {
            let usage = self.usage_of(budget, account, level);
            let charged = || growing.iter().filter(|(table, ..)| usage.includes(table, level));
            let is_registry = budget == Budget::Devices && charged().all(|(_, item, _)| devices::is_registry(item));
            let most = usage.bytes_max() + if is_registry { usage.limit(REGISTRY_RESERVE_BYTES) } else { 0 };
            if usage.bytes + charged().map(|(.., growth)| growth).sum::<usize>() > most {
                return Err(TableError::Full(format!("{usage} is full: it allows {most} bytes in a Raft group")));
            }
        }
        Ok(())
    }

    fn usage_of(&self, budget: Budget, account: Option<&str>, level: Level) -> BudgetUsage {
        let mut usage = BudgetUsage::new(budget, account);
        for (name, table) in &self.by_name {
            if usage.includes(name, level) {
                usage.tables += 1;
                usage.bytes += table.bytes;
            }
        }
        usage
    }
}

/// The limits that a table counts against: that of all accounts, and its own account's.
fn scopes(table: &str, level: Level) -> [(Budget, Option<&str>); 2] {
    [None, Some(account(table))].map(|account| (Budget::of_table(table, level), account))
}

/// The account that a table belongs to.
pub fn account(table: &str) -> &str {
    table.split(['.', '/']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests;
