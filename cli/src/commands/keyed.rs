//! `braid cluster state` and `braid cluster move-state`: where consumer groups, tables and the device store are.

use braid_client::{Client, GroupId, HomeGroup, HomeUsage};
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::{Format, print_json, print_result, print_table, print_warning, table};
use crate::units::size::bytes_text;

/// Move consumer groups, tables and the device store to another Raft group, while they stay in use
///
/// The balancer and `braid cluster rebalance` do this by themselves.
///
/// Examples:
///   braid cluster move-state --from-group 1 --to-group 4
///   braid cluster move-state --from-group 1 --to-group 5 --percent 50
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct MoveState {
    /// The source, as `braid cluster state` lists it
    #[arg(long, value_name = "ID")]
    from_group: u32,
    /// The target
    #[arg(long, value_name = "ID")]
    to_group: u32,
    /// How much of the source's slots, rounded up for each kind of state
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
    percent: u32,
}

pub async fn move_state(client: &Client, args: MoveState, format: Format) -> Result<(), Failure> {
    let MoveState { from_group, to_group, percent } = args;
    let slots = client.move_keyed_state(GroupId(from_group), GroupId(to_group), percent).await?;
    let line = format!("slots moved from Raft group {from_group} to {to_group}: {slots}");
    Ok(print_result(format, &line, json!({ "from_group": from_group, "to_group": to_group, "slots": slots }))?)
}

pub async fn state(client: &Client, format: Format) -> Result<(), Failure> {
    let homes = client.keyed_state().await?;
    for home in homes.iter().filter(|home| home.usage.is_none()) {
        print_warning(&format!("Raft group {} has no leader that responds", home.group), format);
    }
    if format == Format::Json {
        return Ok(print_json(&homes.iter().map(to_json).collect())?);
    }
    let mut rows = table(&["RAFT GROUP", "SLOTS", "MIGRATIONS", "CONSUMER GROUPS", "LEASES", "TABLES", "STORE ROWS"]);
    for home in homes {
        let sized = |count: u64, bytes: u64| format!("{count} ({})", bytes_text(bytes));
        let usage = home.usage.map_or(["?"; 4].map(String::from), |usage| {
            let (tables, store) = (sized(usage.tables, usage.table_bytes), sized(usage.store_rows, usage.store_bytes));
            [usage.consumer_groups.to_string(), usage.leases.to_string(), tables, store]
        });
        rows.add_row(
            [&[home.group.0, home.slots, home.migrations].map(|number| number.to_string())[..], &usage].concat(),
        );
    }
    Ok(print_table(&rows)?)
}

fn to_json(home: &HomeGroup) -> Value {
    let usage = |usage: HomeUsage| {
        json!({
            "consumer_groups": usage.consumer_groups,
            "leases": usage.leases,
            "tables": usage.tables,
            "table_bytes": usage.table_bytes,
            "store_rows": usage.store_rows,
            "store_bytes": usage.store_bytes,
        })
    };
    json!({ "group": home.group.0, "slots": home.slots, "migrations": home.migrations, "usage": home.usage.map(usage) })
}
