//! `braid cluster replace-node`: gives the replicas of a lost node to another one, and shows the progress.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_client::{Client, ClusterStatus, GroupId, NodeId, Reason};
use serde_json::json;

use super::members::{move_json, print_moves};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_line};

/// Give all replicas of a lost node to another node in the same zone
///
/// Only for a node whose disk is lost. One that answers is refused: `braid node
/// drain` takes it out without risk. The lost node can never come back, so make
/// sure that nobody starts it again. Each of its Raft groups needs a quorum, from
/// which the new node copies.
///
/// Start the new node first, with a new node id and the same cluster list: it
/// joins by itself. Its replicas then catch up group by group. You can interrupt
/// the command: the cluster continues by itself, and the same command shows its
/// progress again.
///
/// Examples:
///   braid cluster replace-node --from 3 --to 4 --dry-run
///   braid cluster replace-node --from 3 --to 4
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct ReplaceNode {
    /// The lost node
    #[arg(long, value_name = "NODE")]
    from: u64,
    /// The node that takes its place
    #[arg(long, value_name = "NODE")]
    to: u64,
    /// Only print which replicas would move
    #[arg(long)]
    dry_run: bool,
    /// Replace the node even if it still answers. It votes until its successor does: stop it only then
    #[arg(long, conflicts_with = "dry_run")]
    force: bool,
    /// Return immediately; the cluster continues in the background
    #[arg(long)]
    no_wait: bool,
}

/// Interval between progress checks.
const LOOK: Duration = Duration::from_millis(500);

pub async fn run(args: ReplaceNode, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    let (from, to) = (NodeId(args.from), NodeId(args.to));
    let planned = client.plan_replacement(from, to).await;
    if args.dry_run {
        let planned = planned?;
        print_moves(&planned.moves, format)?;
        if planned.from_answers {
            note(format, &format!("Node {from} answers, so it is not lost. To take it out: braid node drain {from}"));
        }
        return Ok(());
    }
    client.replace_node(from, to, args.force).await?;
    // A repeated command has nothing to plan: it only shows the progress.
    let moves = planned.map(|it| it.moves).or_else(|e| match e.reason() {
        Some(Reason::InvalidArgument | Reason::Unsupported) => Ok(Vec::new()),
        _ => Err(e),
    })?;
    match format {
        Format::Json => {
            let moves: Vec<_> = moves.iter().map(move_json).collect();
            print_json(&json!({ "from_node": from, "to_node": to, "moves": moves }))?;
        }
        Format::Table => print_line(&format!("node {to} takes the place of node {from}"))?,
    }
    if !args.no_wait {
        follow(&client, from, to, format).await?;
        note(format, &format!("Node {to} has all replicas of node {from}. Never start node {from} again."));
    }
    Ok(())
}

/// Shows which replicas are still missing, until none is.
async fn follow(client: &Client, from: NodeId, to: NodeId, format: Format) -> Result<(), Failure> {
    let mut said = None;
    loop {
        let missing = missing(&client.cluster_status().await?, from, to);
        if missing.is_empty() {
            return Ok(());
        }
        // How many entries are missing changes all the time: only the groups are news.
        let groups: Vec<GroupId> = missing.iter().map(|(group, _)| *group).collect();
        if said.as_ref() != Some(&groups) {
            let name = |group: GroupId| {
                if group == GroupId::CATALOG { "the catalog".to_string() } else { format!("Raft group {group}") }
            };
            let each = missing.iter().map(|(group, lag)| match lag.filter(|lag| *lag > 0) {
                Some(lag) => format!("{} ({lag} log entries are missing)", name(*group)),
                None => name(*group),
            });
            let each = each.collect::<Vec<_>>().join(", ");
            note(format, &format!("node {to} does not have everything yet: {each}"));
            said = Some(groups);
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The groups in which `from` still votes, or `to` does not vote yet, each with the entries that `to` lacks, if known.
fn missing(status: &ClusterStatus, from: NodeId, to: NodeId) -> Vec<(GroupId, Option<u64>)> {
    let wanted: BTreeSet<GroupId> =
        status.nodes.iter().filter(|it| it.id == to).flat_map(|it| it.groups.iter().copied()).collect();
    let open = status.groups.iter().filter(|group| {
        let votes = |node| group.replicas.iter().any(|it| it.node == node && it.voter);
        votes(from) || (wanted.contains(&group.id) && !votes(to))
    });
    let lag = |group: &braid_client::GroupStatus| {
        let replica = group.replicas.iter().find(|it| it.node == to)?;
        replica.lag_known.then_some(replica.lag)
    };
    // The status lacks a group if none of its replicas answers.
    let unreported = wanted.iter().filter(|id| status.groups.iter().all(|group| group.id != **id));
    open.map(|group| (group.id, lag(group))).chain(unreported.map(|id| (*id, None))).collect()
}
