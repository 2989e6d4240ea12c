//! `braid cluster replicate`: from one copy of each record to three.
//!
//! Deliberately absent: the checks and the copies. The cluster does both; this command asks for them and shows the progress.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use braid_admin::text::counted;
use braid_client::{Client, ClusterStatus, GroupId, NodeId, ReplicaMove};
use serde_json::json;

use super::members::{group_name, move_json};
use super::node_files::member_table;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_line};

/// Interval between progress checks.
const LOOK: Duration = Duration::from_millis(500);

/// Interval between reports while no Raft group becomes complete.
const REPORT: Duration = Duration::from_secs(10);

/// Keep three copies of each record instead of one: after a cluster of one node has grown
///
/// It needs nodes in three zones, and checks them first. Writers and readers go on. You can interrupt
/// the command: the cluster continues by itself, and the same command shows its progress again.
/// There is no way back to one copy.
///
/// Examples:
///   braid cluster replicate --dry-run
///   braid cluster replicate
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Replicate {
    /// Only check the nodes, and print the new replicas
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    /// Return immediately; the cluster continues in the background
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(client: &Client, args: Replicate, format: Format) -> Result<(), Failure> {
    let copies = if args.dry_run { client.plan_replication().await? } else { client.replicate().await? };
    if format == Format::Json {
        print_json(&json!(copies.iter().map(move_json).collect::<Vec<_>>()))?;
    } else {
        for pair in copies.chunk_by(|left, right| left.group == right.group) {
            let targets: Vec<String> = pair.iter().map(|copy| copy.to.to_string()).collect();
            let name = group_name(pair[0].group);
            print_line(&format!("{name}: copy from node {} to nodes {}", pair[0].from, targets.join(" and ")))?;
        }
    }
    if !copies.is_empty() {
        if args.dry_run || args.no_wait {
            return Ok(());
        }
        follow(client, format).await?;
    }
    note(format, "Every Raft group has three replicas in three zones. Give your clients the addresses of all nodes.");
    note(format, &members_advice(&client.cluster_status().await?));
    Ok(())
}

/// A node whose list has only itself founds a new cluster whenever its disk is empty.
fn members_advice(status: &ClusterStatus) -> String {
    let mut advice =
        "If the [[cluster]] list of the first node has no other, replace it with this one, and restart that node:\n"
            .to_owned();
    for node in status.nodes.iter().filter(|node| node.groups.contains(&GroupId::CATALOG)) {
        advice += &format!("\n{}", member_table(node.id.0, &node.zone, &node.peer_address, &node.client_address));
    }
    advice
}

/// Whether the catalog gives each group one replica.
pub fn keeps_one_copy(status: &ClusterStatus) -> bool {
    status.nodes.iter().filter(|node| node.groups.contains(&GroupId::CATALOG)).count() == 1
}

/// How far the copies are; `None` if there are none.
pub fn progress(status: &ClusterStatus) -> Option<String> {
    let copies = &status.copies_in_progress;
    let groups: BTreeSet<GroupId> = copies.iter().map(|copy| copy.group).collect();
    if groups.is_empty() {
        return None;
    }
    let mut line = format!("replicating: {} left", counted(groups.len() as u64, "Raft group"));
    if let Some(lag) = copies.iter().filter_map(|copy| lag(status, copy)).max() {
        line += &format!("; the slowest replica lacks {lag} log entries");
    }
    let involved: BTreeSet<NodeId> = copies.iter().flat_map(|copy| [copy.from, copy.to]).collect();
    for node in status.nodes.iter().filter(|node| involved.contains(&node.id) && !node.live) {
        line += &format!("; waiting for node {}, which does not respond", node.id);
    }
    Some(line)
}

/// The log entries that a new replica lacks, if its leader knows.
fn lag(status: &ClusterStatus, copy: &ReplicaMove) -> Option<u64> {
    let group = status.groups.iter().find(|group| group.id == copy.group)?;
    group.replicas.iter().find(|replica| replica.node == copy.to && replica.lag_known).map(|replica| replica.lag)
}

async fn follow(client: &Client, format: Format) -> Result<(), Failure> {
    let mut reported: Option<(usize, Instant)> = None;
    loop {
        let status = client.cluster_status().await.map_err(|error| {
            Failure::failed(format!("the progress is unknown: {error}"))
                .hint("The cluster continues by itself. Repeat the command to see its progress.")
        })?;
        let left = status.copies_in_progress.len();
        match progress(&status) {
            // The answering node has not heard of the decision yet.
            None if keeps_one_copy(&status) => {}
            None => return Ok(()),
            Some(_) if reported.is_some_and(|(before, at)| before == left && at.elapsed() < REPORT) => {}
            Some(line) => {
                note(format, &line);
                reported = Some((left, Instant::now()));
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
