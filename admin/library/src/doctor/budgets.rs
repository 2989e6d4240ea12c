//! Findings about the budgets of lease tables.
//!
//! `braid cluster health` leaves them out: it gates restarts of nodes, which a full table must not block.

use std::collections::BTreeMap;

use braid_client::TableBudget;
use braid_health::facts::Facts;
use braid_stream::limits::ITEM_BYTES_MAX;

use super::{Finding, Step, Urgency};
use crate::text::bytes_text;

/// The alert `BraidTableBudgetShort` has the same value.
const SHORT_PERCENT: u64 = 80;

pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    let mut fullest = BTreeMap::new();
    // A node that leads nothing may be cut off, and report what was deleted long ago.
    let leaders = facts.groups.values().filter_map(|group| facts.nodes.get(&group.leader?)?.report.as_ref());
    for budget in leaders.flat_map(|report| &report.table_budgets) {
        let known = fullest.entry((&budget.name, &budget.account)).or_insert_with(|| budget.clone());
        (known.bytes, known.tables) = (known.bytes.max(budget.bytes), known.tables.max(budget.tables));
    }
    fullest.values().filter_map(finding).collect()
}

fn finding(budget: &TableBudget) -> Option<Finding> {
    let TableBudget { name, account, bytes, bytes_max, tables, tables_max, .. } = budget;
    let is_short = |used: &u64, most: &u64| used * 100 > most * SHORT_PERCENT;
    if !is_short(bytes, bytes_max) && !is_short(tables, tables_max) {
        return None;
    }
    let is_full = bytes + ITEM_BYTES_MAX as u64 > *bytes_max || tables >= tables_max;
    let whose = account.as_ref().map_or("all accounts".into(), |account| format!("account {account}"));
    let things = Step::run(
        "Delete unused things, or lower retained_bytes_per_thing in the gateways' configuration:",
        "braid thing list",
    );
    let leases = Step::manual("Delete the tables of applications that no longer run, with DynamoDB's DeleteTable.");
    let spread = Step::run(
        "Each Raft group has this budget. Spread the tables, unless one alone fills it:",
        "braid cluster rebalance",
    );
    let (refused, steps) = match name.as_str() {
        "devices" => ("new retained messages, shadows and sessions", vec![things]),
        "leases" => ("new tables and leases, so KCL reads no new shards", vec![spread, leases]),
        _ => {
            let separate = Step::run("Give devices and leases a budget each:", "braid cluster upgrade --finalize");
            ("new leases, things, shadows and retained messages", vec![separate, things, leases])
        }
    };
    Some(Finding::new(
        if is_full { Urgency::Now } else { Urgency::Soon },
        format!(
            "The table budget \"{name}\" of {whose} is {}: {} of {}, and {tables} of {tables_max} tables.",
            if is_full { "full" } else { "almost full" },
            bytes_text(*bytes),
            bytes_text(*bytes_max)
        ),
        format!("When it is full, the cluster refuses {refused}."),
        steps,
    ))
}
