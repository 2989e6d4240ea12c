//! The nodes of a cluster, and where its replicas are: `braid node list|drain|remove`, `braid cluster rebalance`,
//! `braid safe-to-stop`.
//!
//! Deliberately absent: moving replicas. The cluster decides and continues by itself; these commands only send the
//! request and show the progress.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use braid_admin::cluster::{ClusterView, standing_name};
use braid_client::{BalancerStatus, Client, ClusterStatus, ErrorKind, GroupId, NodeId, Reason, ReplicaMove};
use serde_json::json;

use super::balancer::print_steps;
use super::join;
use super::replicate;
use super::salvage;
use super::stop;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line, print_result, print_table, print_warning, table};

/// Interval between progress checks.
const LOOK: Duration = Duration::from_millis(500);

/// Interval between reports about a move that takes long: a replica needs more time if its log is large.
const SLOW: Duration = Duration::from_secs(60);

/// Manage the nodes of a cluster
#[derive(clap::Subcommand)]
pub enum Command {
    /// List nodes, their status and the replicas on them
    ///
    /// Examples:
    ///   braid node list
    ///   braid node list -o json
    #[command(verbatim_doc_comment)]
    List,
    /// Move every replica off a node, so that it can be removed
    ///
    /// Writers and readers go on. You can interrupt the command: the cluster continues by itself, and
    /// the same command shows its progress again. Until you remove the node, --cancel lets it keep
    /// the replicas that it still has.
    ///
    /// Examples:
    ///   braid node drain 3 --dry-run
    ///   braid node drain 3
    ///   braid node drain 3 --cancel
    #[command(verbatim_doc_comment)]
    Drain {
        /// The node
        node: u64,
        /// Only print the moves that this takes
        #[arg(long, conflicts_with = "cancel")]
        dry_run: bool,
        /// Stop draining: the node keeps the replicas that it still has
        #[arg(long)]
        cancel: bool,
        /// Return immediately; the cluster continues in the background
        #[arg(long)]
        no_wait: bool,
    },
    /// Stop a node, if the cluster can do without it now
    ///
    /// The node checks that itself, hands over its leaderships, and ends with exit code 0. So a service
    /// manager that restarts only after failures leaves it stopped. The command returns once the node
    /// takes no new calls; its process may need some more seconds.
    ///
    /// Examples:
    ///   braid node stop 3
    ///   braid node stop 3 --when-safe
    #[command(verbatim_doc_comment)]
    Stop {
        /// The node
        node: u64,
        /// Wait until the cluster can do without it
        #[arg(long)]
        when_safe: bool,
    },
    /// Make this machine a node of a running cluster, with an invitation
    ///
    /// Writes the node's configuration, its certificate, and the secrets that all nodes share.
    ///
    /// Example:
    ///   sudo braid node join braid://… eu-1a=10.0.0.4
    #[command(verbatim_doc_comment)]
    Join(Box<join::Join>),
    /// Make a backup from the data directories that survive a lost quorum
    ///
    /// It needs no running node, and changes nothing in the directories. It reports how far each shard
    /// reaches, and what may be missing. `braid restore` makes a new cluster from the backup.
    ///
    /// Example:
    ///   braid node salvage --data-dir /var/lib/braid --to /mnt/backups/salvaged
    #[command(verbatim_doc_comment)]
    Salvage(Box<salvage::Salvage>),
    /// Check whether the nodes at the endpoints take requests: for health checks
    ///
    /// Exit code: 0 if all of them do, 4 if one is up but does not, 6 if one can't be reached.
    ///
    /// Example:
    ///   braid node ready --endpoint localhost:7070
    #[command(verbatim_doc_comment)]
    Ready,
    /// Remove a drained node from the cluster permanently; its id can't be used again
    ///
    /// Example:
    ///   braid node drain 3 && braid node remove 3
    #[command(verbatim_doc_comment)]
    Remove {
        /// The node
        node: u64,
    },
}

/// What `braid cluster rebalance` takes.
#[derive(clap::Args)]
pub struct Rebalance {
    /// Only print the moves that this takes
    #[arg(long, conflicts_with = "cancel")]
    dry_run: bool,
    /// Stop after the current move
    #[arg(long)]
    cancel: bool,
    /// Return immediately; the cluster continues in the background
    #[arg(long)]
    no_wait: bool,
}

/// Check whether a node or a zone can be stopped now without interrupting the cluster
///
/// Prints "yes" (exit code 0), or "no" (4) with a reason for each group that would stand still.
/// The answer holds for this moment: ask again before each node.
///
/// Examples:
///   braid safe-to-stop 2
///   braid safe-to-stop a
///   braid safe-to-stop --zone 3
///   braid safe-to-stop 2 && systemctl stop braid
#[derive(clap::Args)]
#[command(verbatim_doc_comment)]
pub struct SafeToStop {
    /// Node ids, or the name of a zone. A number is always a node's id
    #[arg(required_unless_present = "zone", value_name = "NODE|ZONE")]
    what: Vec<String>,
    /// A zone's name, also if it is a number
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let command = match command {
        Command::Join(args) => return join::join(*args, endpoints.patience, format).await,
        Command::Salvage(args) => return salvage::run(*args, format).await,
        command => command,
    };
    let client = if matches!(command, Command::Ready) {
        Endpoints { client_zone: None, ..endpoints.clone() }.connect_now().await?
    } else {
        endpoints.connect().await?
    };
    match command {
        Command::Join(_) | Command::Salvage(_) => unreachable!("taken above"),
        Command::List => list(&client, format).await,
        Command::Ready => ready(&client, format).await,
        Command::Drain { node, dry_run: true, .. } => print_moves(&client.plan_drain(NodeId(node)).await?, format),
        Command::Drain { node, cancel: true, .. } => {
            client.cancel_drain(NodeId(node)).await?;
            Ok(print_result(
                format,
                &format!("node {node} keeps what it has"),
                json!({ "node": node, "standing": "member" }),
            )?)
        }
        Command::Drain { node, no_wait, .. } => {
            let moves = client.drain_node(NodeId(node)).await?;
            print_moves(&moves, format)?;
            if !no_wait {
                follow(&client, |view| drained(view, NodeId(node))).await?;
                eprintln!("Node {node} has no replicas any more: stop it, then `braid node remove {node}`.");
            }
            Ok(())
        }
        Command::Stop { node, when_safe } => stop::run(&client, NodeId(node), when_safe, format).await,
        Command::Remove { node } => {
            client.remove_node(NodeId(node)).await?;
            Ok(print_result(
                format,
                &format!("node {node} left the cluster permanently"),
                json!({ "node": node, "standing": "removed" }),
            )?)
        }
    }
}

pub async fn rebalance(args: Rebalance, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    let Rebalance { dry_run, cancel, no_wait } = args;
    if cancel {
        client.cancel_rebalance().await?;
        return Ok(print_result(format, "no further moves begin", json!({ "rebalancing": false }))?);
    }
    // A policy may allow only the rebalance itself.
    if client.cluster_status().await.is_ok_and(|status| status.nodes.len() > 1 && replicate::keeps_one_copy(&status)) {
        let warning = "the cluster keeps one copy of each record, and after a rebalance the loss of any one node loses some: \
                       `braid cluster replicate` makes three";
        crate::output::print_warning(warning, format);
    }
    let spread = match client.plan_spread().await {
        // An older cluster moves only replicas, and an older policy may allow only the rebalance itself.
        Err(error)
            if matches!(
                error.reason(),
                Some(Reason::Unsupported | Reason::InvalidArgument | Reason::PermissionDenied)
            ) =>
        {
            crate::output::print_stderr(&format!("Only moves of replicas are shown: {error}"));
            BalancerStatus::default()
        }
        planned => planned?,
    };
    let moves = if dry_run { client.plan_rebalance().await? } else { client.rebalance().await? };
    if format == Format::Table {
        print_steps(&spread)?;
        if !moves.is_empty() {
            crate::output::note(
                format,
                "These replicas are copied, to even out their zone or to empty a drained node:",
            );
        }
    } else if !spread.steps.is_empty() {
        let others = "`braid cluster balancer --if-rebalanced -o json` has the other steps";
        crate::output::print_warning(&format!("only moves of replicas are listed: {others}"), format);
    }
    if format == Format::Json || !moves.is_empty() || spread.steps.is_empty() && spread.waiting_for.is_none() {
        print_moves(&moves, format)?;
    }
    if dry_run || no_wait {
        return Ok(());
    }
    follow(&client, |view| !view.rebalancing && view.moving.is_none()).await?;
    crate::output::note(format, "The rebalance has ended.");
    Ok(())
}

pub async fn safe_to_stop(args: SafeToStop, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    let mut nodes = Vec::new();
    let mut zone = args.zone;
    for what in args.what {
        match (what.parse(), &zone) {
            (Ok(node), _) => {
                warn_of_namesake_zone(&client, &what, NodeId(node), format).await;
                nodes.push(NodeId(node));
            }
            (Err(_), None) => zone = Some(what),
            (Err(_), Some(zone)) => {
                return Err(Failure::usage(format!("{zone} and {what}: one zone at a time can be asked about")));
            }
        }
    }
    let answer = match client.safe_to_stop(&nodes, zone.as_deref()).await {
        Err(error) if error.kind() == ErrorKind::NotFound && zone.is_some() => {
            let nodes = client.cluster_status().await?.nodes;
            let zones: BTreeSet<&str> = nodes.iter().map(|node| node.zone.as_str()).collect();
            let zones = zones.into_iter().collect::<Vec<_>>().join(", ");
            return Err(Failure::from(error).hint(format!("The cluster's zones: {zones}")));
        }
        answer => answer?,
    };
    match format {
        Format::Json => {
            print_json(&json!({ "safe": answer.safe, "nodes": answer.nodes, "reasons": answer.reasons }))?;
        }
        Format::Table if answer.safe => print_line("yes")?,
        Format::Table => {
            print_line("no")?;
            for reason in &answer.reasons {
                print_line(&format!("  {reason}"))?;
            }
        }
    }
    match answer.safe {
        true => Ok(()),
        false => Err(Failure::new(Exit::Refused, "")),
    }
}

/// Warns if a node's id is also the name of a zone with other nodes.
async fn warn_of_namesake_zone(client: &Client, text: &str, node: NodeId, format: Format) {
    // Unlike the cluster's status, this call needs no further permission. It fails if there is no such zone.
    if client.safe_to_stop(&[], Some(text)).await.is_ok_and(|zone| zone.nodes != [node]) {
        print_warning(&format!("{text} means node {node} here. To ask about zone {text}, write --zone {text}"), format);
    }
}

/// `client` must be new, and have no zone: then it knows only the endpoints given, and no other nodes.
async fn ready(client: &Client, format: Format) -> Result<(), Failure> {
    let mut all = true;
    for address in client.addresses() {
        let node = client.node_status(&address).await?;
        all &= node.ready;
        let text = if node.ready { "is ready" } else { "does not take requests" };
        print_result(
            format,
            &format!("node {} in zone {} {text}", node.id, node.zone),
            json!({ "node": node.id, "zone": node.zone, "ready": node.ready }),
        )?;
    }
    if all { Ok(()) } else { Err(Failure::new(Exit::Refused, "")) }
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let view = ClusterView::fetch(client).await?;
    if format == Format::Json {
        return Ok(print_json(&json!(braid_admin::json::ClusterNode::all(&view)))?);
    }
    let mut nodes = table(&["node", "zone", "standing", "state", "replicas", "leads", "client", "peer"]);
    for node in &view.cluster.nodes {
        nodes.add_row([
            node.id.to_string(),
            node.zone.clone(),
            standing_name(node.standing).to_string(),
            view.state(node),
            node.groups.len().to_string(),
            node.groups_led.len().to_string(),
            node.client_address.clone(),
            node.peer_address.clone(),
        ]);
    }
    print_table(&nodes)?;
    if let Some(line) = progress(&view.cluster) {
        crate::output::print_stderr(&line);
    }
    Ok(())
}

fn drained(view: &ClusterStatus, node: NodeId) -> bool {
    let holds = view.nodes.iter().any(|it| it.id == node && !it.groups.is_empty());
    let moving = view.moves_in_progress.iter().any(|it| it.from == node || it.to == node);
    !holds && !moving
}

pub fn group_name(group: GroupId) -> String {
    if group == GroupId::CATALOG { "the catalog".to_string() } else { format!("Raft group {group}") }
}

fn move_text(it: &ReplicaMove) -> String {
    format!("{}: node {} to node {}", group_name(it.group), it.from, it.to)
}

pub fn move_json(it: &ReplicaMove) -> serde_json::Value {
    json!({ "group": it.group, "from_node": it.from, "to_node": it.to })
}

pub fn print_moves(moves: &[ReplicaMove], format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return Ok(print_json(&json!(moves.iter().map(move_json).collect::<Vec<_>>()))?);
    }
    if moves.is_empty() {
        print_line("nothing has to move")?;
    }
    for it in moves {
        print_line(&move_text(it))?;
    }
    Ok(())
}

/// The current move, and how many will follow; `None` if nothing moves.
pub fn progress(view: &ClusterStatus) -> Option<String> {
    let stuck = view.stuck_reason.as_ref().map(|why| format!("stuck: {why}"));
    let moves: Vec<String> = view.moves_in_progress.iter().map(move_text).collect();
    let moving =
        (!moves.is_empty()).then(|| format!("moving {}, {} to come", moves.join("; "), view.planned_moves.len()));
    match (moving, stuck) {
        (Some(moving), Some(stuck)) => Some(format!("{moving}; {stuck}")),
        (moving, stuck) => moving.or(stuck).or_else(|| replicate::progress(view)),
    }
}

/// Prints each move when it begins, until `over` is true.
async fn follow(client: &Client, over: impl Fn(&ClusterStatus) -> bool) -> Result<(), Failure> {
    let (mut said, mut since) = (None, Instant::now());
    loop {
        let view = client.cluster_status().await?;
        if over(&view) {
            return Ok(());
        }
        if let Some(why) = &view.stuck_reason
            && view.moving.is_none()
            && view.planned_moves.is_empty()
        {
            return Err(Failure::new(Exit::Refused, why).hint("It goes on by itself once there is such a node."));
        }
        let line = progress(&view);
        if line != said {
            eprintln!("{}", line.as_deref().unwrap_or("waiting for the next move to begin"));
            (said, since) = (line, Instant::now());
        } else if since.elapsed() > SLOW {
            eprintln!("… still on its way: `braid cluster status` shows how many entries its replica lacks");
            since = Instant::now();
        }
        tokio::time::sleep(LOOK).await;
    }
}
