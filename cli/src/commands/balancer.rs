//! `braid cluster balancer` and `braid cluster maintenance`: what the cluster may decide by itself, and what it plans.

use std::fmt::Display;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use braid_client::{BalancerStatus, BalancerStep, Client};
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Format, print_json, print_line};
use crate::units::time::{duration_text, parse_duration};

/// Show what the balancer plans and why, or turn it on or off
///
/// It moves shards off busy nodes and nearly full disks, packs those of idle Raft groups, and spreads keyed state.
///
/// Examples:
///   braid cluster balancer
///   braid cluster balancer off
///   braid cluster balancer --if-rebalanced -o json
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Balancer {
    /// Whether it follows the load
    #[arg(value_parser = ["on", "off"])]
    state: Option<String>,
    /// Show what it would do after `braid cluster rebalance`
    #[arg(long)]
    if_rebalanced: bool,
}

/// Announce maintenance: until it ends, the cluster does not give up on silent nodes
///
/// Examples:
///   braid cluster maintenance --for 4h
///   braid cluster maintenance --end
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
#[group(required = true, multiple = false)]
pub struct Maintenance {
    /// How long it takes from now on; at most 7d
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// End it now
    #[arg(long)]
    end: bool,
}

pub async fn balancer(client: &Client, args: Balancer, format: Format) -> Result<(), Failure> {
    if let Some(state) = args.state {
        client.set_balancer(state == "on").await?;
    }
    print(&if args.if_rebalanced { client.plan_spread().await? } else { client.balancer().await? }, format)
}

pub async fn maintenance(client: &Client, args: Maintenance, format: Format) -> Result<(), Failure> {
    client.announce_maintenance(args.duration.unwrap_or_default()).await?;
    let mut status = client.balancer().await?;
    status.healing_restraint = None; // it was judged before this change
    print(&status, format)
}

fn print(status: &BalancerStatus, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        let step = |step: &BalancerStep| json!({ "action": step.action, "reason": step.reason });
        let until_ms = status
            .maintenance_until
            .and_then(|until| until.duration_since(UNIX_EPOCH).ok())
            .map(|since| since.as_millis());
        return Ok(print_json(&json!({
            "automatic": status.automatic,
            "rebalancing": status.rebalancing,
            "steps": status.steps.iter().map(step).collect::<Vec<_>>(),
            "waiting_for": status.waiting_for,
            "moving_shards": status.moving_shards,
            "migrating_slots": status.migrating_slots,
            "retired_groups": status.retired_groups,
            "stranded": status.stranded,
            "evacuated_nodes": status.evacuated_nodes,
            "healing_restraint": status.healing_restraint,
            "maintenance_until_ms": until_ms,
        }))?);
    }
    let left =
        |until: SystemTime| Duration::from_secs(until.duration_since(SystemTime::now()).unwrap_or_default().as_secs());
    let rows = [
        ("balancer", Some(if status.automatic { "on" } else { "off" }.to_owned())),
        ("rebalance", status.rebalancing.then(|| "in progress".into())),
        ("moving shards", (status.moving_shards > 0).then(|| status.moving_shards.to_string())),
        ("migrating slots", (status.migrating_slots > 0).then(|| status.migrating_slots.to_string())),
        ("retired Raft groups", list(&status.retired_groups)),
        ("evacuated nodes", list(&status.evacuated_nodes)),
        ("healing waits", status.healing_restraint.clone()),
        ("maintenance", status.maintenance_until.map(|until| format!("ends in {}", duration_text(left(until))))),
        ("plan", status.steps.is_empty().then(|| "nothing to do".into())),
    ];
    for (name, value) in rows.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        print_line(&format!("{name}: {value}"))?;
    }
    print_steps(status)
}

/// The plan's steps, and what it waits for.
pub fn print_steps(status: &BalancerStatus) -> Result<(), Failure> {
    for step in &status.steps {
        print_line(&format!("{}: {}", step.action, step.reason))?;
    }
    status.stranded.iter().try_for_each(|why| print_line(why))?;
    if let Some(why) = &status.waiting_for {
        print_line(&format!("shards can't be spread yet: {why}"))?;
    }
    Ok(())
}

fn list(items: &[impl Display]) -> Option<String> {
    (!items.is_empty()).then(|| items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}
