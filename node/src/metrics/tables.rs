//! Metrics per budget of lease tables. Accounts come and go, and the facade can't remove a series.

use std::fmt::Write;
use std::sync::Mutex;

use braid_stream::ids::NodeId;
use braid_stream::tables::BudgetUsage;

use super::heading;

/// Name, meaning and value.
type Gauge = (&'static str, &'static str, fn(&BudgetUsage) -> usize);

pub(super) const GAUGES: &[Gauge] = &[
    (
        "braid_table_budget_bytes",
        "Bytes of lease tables in the node's fullest Raft group, by `budget` and `account`, or for `all`.",
        |usage| usage.bytes,
    ),
    ("braid_table_budget_limit_bytes", "The bytes that this budget allows.", BudgetUsage::bytes_max),
    ("braid_table_budget_tables", "Lease tables, by `budget` and `account`.", |usage| usage.tables),
    ("braid_table_budget_limit_tables", "The tables that this budget allows.", BudgetUsage::tables_max),
];

/// The last measurement of all budgets.
#[derive(Default)]
pub(super) struct BudgetTable(Mutex<Vec<BudgetUsage>>);

impl BudgetTable {
    pub(super) fn set(&self, all: Vec<BudgetUsage>) {
        *self.0.lock().expect("no panic while locked") = all;
    }

    pub(super) fn render(&self, node: NodeId, page: &mut String) {
        let all = self.0.lock().expect("no panic while locked");
        for (gauge, text, value) in GAUGES.iter().filter(|_| !all.is_empty()) {
            heading(page, gauge, "gauge", text);
            for usage in all.iter() {
                // An account is twelve digits, so it needs no escape.
                let (budget, account) = (usage.budget.name(), usage.account.as_deref().unwrap_or("all"));
                let labels = format!(r#"node="{node}",budget="{budget}",account="{account}""#);
                writeln!(page, "{gauge}{{{labels}}} {}", value(usage)).expect("a string grows");
            }
        }
    }
}
