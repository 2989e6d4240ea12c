//! `braid cluster`: members, leaders and replication lag.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use braid_admin::cluster::{ClusterView, replica_lag, standing_name};
use braid_admin::doctor::diagnose_nodes;
use braid_admin::text::counted;
use braid_client::{
    Client, ClusterNode, FeatureLevels, GroupId, GroupStatus, NodeId, NodeLevel, NodeStanding, NodeStatus,
};
use serde_json::{Value, json};

use super::certify;
use super::health;
use super::join;
use super::members;
use super::replace;
use super::{balancer, keyed, replicate, rotation, storage, verify};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::watch::Watch;
use crate::output::{Format, print_json, print_line, print_result, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::{duration_text, utc};

/// Rows of a table in `cluster status`, unless more need attention.
const ROWS_MAX: usize = 20;

/// A busy Raft group's followers may lack this many entries.
const LAG_USUAL: u64 = 64;

/// Inspect, set up, rebalance and upgrade the cluster
#[derive(clap::Subcommand)]
pub enum Command {
    /// Show nodes, zones, leaders and how far replicas lag
    ///
    /// LAG: the log entries that the slowest replica of a Raft group lacks.
    /// `?`: a replica does not answer its leader, or the leader was just elected.
    ///
    /// Examples:
    ///   braid cluster status
    ///   braid cluster status --watch
    ///   braid cluster status -o json
    #[command(verbatim_doc_comment)]
    Status {
        #[command(flatten)]
        watch: Watch,
        /// List every node and Raft group, also if there are more than 20
        #[arg(long)]
        all: bool,
    },
    Health(health::Args),
    /// Make the configuration and the certificates of a new cluster
    ///
    /// Writes one folder per node, for its machine. With these certificates, only nodes of this cluster can talk to
    /// each other, and clients can use TLS. No cluster has to run.
    ///
    /// Examples:
    ///   braid cluster init prod --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3
    ///   braid cluster init try --node a=localhost
    #[command(verbatim_doc_comment)]
    Init(certify::Init),
    /// Renew the nodes' certificates, or make those of further nodes
    ///
    /// Running nodes use the new files as soon as they are in place.
    ///
    /// Examples:
    ///   braid cluster certify prod
    ///   braid cluster certify prod --add a=10.0.0.4
    #[command(verbatim_doc_comment)]
    Certify(certify::Certify),
    /// Invite a new machine: print what `braid node join` needs there
    ///
    /// The invitation contains an access key that can be used for nothing else, and expires.
    ///
    /// Examples:
    ///   braid cluster invite
    ///   braid cluster invite --valid 10m
    #[command(verbatim_doc_comment)]
    Invite(join::Invite),
    Replicate(replicate::Replicate),
    RotateKey(rotation::cluster_key::RotateKey),
    ReplaceCa(rotation::authority::ReplaceCa),
    /// Move a Raft group's leadership to another of its replicas
    ///
    /// Example:
    ///   braid cluster transfer-leader --group 3 --to 2
    #[command(verbatim_doc_comment)]
    TransferLeader {
        /// The Raft group
        #[arg(long)]
        group: u32,
        /// The node that should lead it
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
    /// Spread shards and replicas evenly over all nodes: after nodes have joined
    ///
    /// New nodes get new Raft groups, and shards move there without copying a record.
    /// Writers and readers go on. You can interrupt the command: the cluster continues by itself.
    ///
    /// Examples:
    ///   braid cluster rebalance --dry-run
    ///   braid cluster rebalance
    ///   braid cluster rebalance --cancel
    #[command(verbatim_doc_comment)]
    Rebalance(members::Rebalance),
    Balancer(balancer::Balancer),
    Maintenance(balancer::Maintenance),
    /// Show which Raft groups hold the consumer groups, the tables and the device store
    ///
    /// Examples:
    ///   braid cluster state
    #[command(verbatim_doc_comment)]
    State,
    MoveState(keyed::MoveState),
    /// Show each stream's bytes on the disks and in the object store
    ///
    /// Examples:
    ///   braid cluster storage
    #[command(verbatim_doc_comment)]
    Storage,
    /// Check that the object store has all of the cluster's objects
    ///
    /// Examples:
    ///   braid cluster check-bucket
    ///   braid cluster check-bucket --deep
    #[command(verbatim_doc_comment)]
    CheckBucket {
        /// Download and verify all bytes, not only each object's index
        #[arg(long)]
        deep: bool,
    },
    Verify(verify::Verify),
    /// Show which feature level is in force, or raise it after all nodes were upgraded
    ///
    /// Nodes of two versions work together, and each can go back to the older one until you
    /// finalize. Then the cluster may use what only the new version knows.
    ///
    /// Examples:
    ///   braid cluster upgrade
    ///   braid cluster upgrade --finalize
    #[command(verbatim_doc_comment)]
    Upgrade {
        /// Put the highest level that every node knows in force; there is no way back to older versions
        #[arg(long)]
        finalize: bool,
    },
    ReplaceNode(replace::ReplaceNode),
    /// Say that the cluster's time is right, after it has jumped forward by more than an hour
    ///
    /// Until then, nodes delete records too late: a wrong time server must not make everything old.
    /// `braid doctor` says when this is needed.
    ///
    /// Example:
    ///   braid cluster accept-time
    #[command(verbatim_doc_comment)]
    AcceptTime {
        /// Even if this machine's clock shows another time
        #[arg(long)]
        force: bool,
    },
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let command = match command {
        Command::Init(args) => return certify::init(args, format),
        Command::Certify(args) => return certify::certify(args, format),
        Command::Invite(args) => return join::invite(&args, endpoints, format),
        Command::Rebalance(args) => return members::rebalance(args, endpoints, format).await,
        Command::ReplaceNode(args) => return replace::run(args, endpoints, format).await,
        Command::Health(args) => return health::run(args, endpoints, format).await,
        command => command,
    };
    let client = endpoints.connect().await?;
    match command {
        Command::Init(_)
        | Command::Certify(_)
        | Command::Invite(_)
        | Command::Rebalance(_)
        | Command::ReplaceNode(_)
        | Command::Health(_) => unreachable!("taken above"),
        Command::Status { watch, all } => {
            let client = &client;
            let show = || async move {
                let view = ClusterView::fetch(client).await?;
                watch.clear(format)?;
                match format {
                    Format::Json => Ok(print_json(&json!(braid_admin::json::Cluster::new(&view)))?),
                    Format::Table => print_status(&view, if all { usize::MAX } else { ROWS_MAX }),
                }
            };
            watch.run(format, show).await
        }
        Command::Replicate(args) => replicate::run(&client, args, format).await,
        Command::RotateKey(args) => rotation::cluster_key::run(&client, &args, format).await,
        Command::ReplaceCa(args) => rotation::authority::run(&client, &args, endpoints.ca.as_deref(), format).await,
        Command::Balancer(args) => balancer::balancer(&client, args, format).await,
        Command::Storage => storage::status(&client, format).await,
        Command::CheckBucket { deep } => storage::check_bucket(&client, deep, format).await,
        Command::Verify(args) => verify::run(&client, args, format).await,
        Command::State => keyed::state(&client, format).await,
        Command::MoveState(args) => keyed::move_state(&client, args, format).await,
        Command::Maintenance(args) => balancer::maintenance(&client, args, format).await,
        Command::AcceptTime { force } => accept_time(&client, force, format).await,
        Command::Upgrade { finalize: false } => print_levels(&client.feature_levels().await?, format),
        Command::Upgrade { finalize: true } => print_levels(&client.finalize_upgrade().await?, format),
        Command::TransferLeader { group, to } => {
            let leader = client.transfer_leader(GroupId(group), NodeId(to)).await?;
            match format {
                Format::Json => print_json(&json!({ "group": group, "leader_node": leader }))?,
                Format::Table => print_line(&format!("node {leader} leads Raft group {group}"))?,
            }
            Ok(())
        }
    }
}

/// This machine's clock may differ from the cluster's time by this much.
const CLOCKS_APART: Duration = Duration::from_secs(300);

async fn accept_time(client: &Client, force: bool, format: Format) -> Result<(), Failure> {
    let nodes = client.cluster_status().await?.nodes;
    let (mut accepted, mut silent) = (Vec::new(), Vec::new());
    for node in nodes {
        let status = match client.node_status(&node.client_address).await {
            Ok(status) => status,
            Err(why) => {
                silent.push(format!("node {}: {why}", node.id));
                continue;
            }
        };
        let (ahead, behind) = status.details.map_or_else(Default::default, |it| (it.wall_ahead, it.wall_behind));
        let (theirs, mine) = (status.wall - ahead + behind, SystemTime::now());
        let apart = theirs.duration_since(mine).unwrap_or_else(|e| e.duration());
        if apart > CLOCKS_APART && !force {
            let since_1970 = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default();
            let shown = |at| utc(since_1970(at).as_millis() as u64);
            let why =
                format!("node {} goes by {}, and this machine's clock says {}", node.id, shown(theirs), shown(mine));
            return Err(Failure::new(Exit::Refused, why).hint("If the cluster's time is right: --force"));
        }
        match client.accept_time(&node.client_address, node.id).await {
            Ok(()) => accepted.push(node.id),
            Err(why) => silent.push(format!("node {}: {why}", node.id)),
        }
    }
    if !silent.is_empty() {
        let why =
            format!("{} nodes have accepted the time, and these have not:\n{}", accepted.len(), silent.join("\n"));
        return Err(Failure::failed(why).hint("Repeat the command when they answer."));
    }
    Ok(print_result(format, "all nodes delete records by the cluster's time", json!({ "nodes": accepted }))?)
}

fn print_levels(levels: &FeatureLevels, format: Format) -> Result<(), Failure> {
    let in_force = levels.in_force;
    if format == Format::Json {
        let node = |node: &NodeLevel| {
            let known = node.known.unwrap_or(0);
            json!({ "node": node.id, "version": node.version, "feature_level": known })
        };
        let nodes: Vec<Value> = levels.nodes.iter().map(node).collect();
        let known = levels.known.unwrap_or(0);
        print_json(&json!({ "feature_level": in_force, "known_level": known, "nodes": nodes }))?;
        return Ok(());
    }
    let mut rows = table(&["node", "version", "knows level"]);
    for node in &levels.nodes {
        let (version, level) = match node.known {
            None => ("does not answer".to_string(), "-".to_string()),
            Some(level) => (node.version.clone(), level.to_string()),
        };
        rows.add_row([node.id.to_string(), version, level]);
    }
    print_table(&rows)?;
    print_line(&match levels.known {
        None => format!("level {in_force} is in force; it can be raised once every node answers"),
        Some(known) if known > in_force => {
            format!(
                "level {in_force} is in force; every node knows {known}: `braid cluster upgrade --finalize` raises it"
            )
        }
        Some(_) => format!("level {in_force} is in force, the highest that every node knows"),
    })?;
    Ok(())
}

/// Whether a node has left the cluster for good and does not run any more.
fn is_gone(view: &ClusterView, node: &ClusterNode) -> bool {
    let left = matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced);
    left && !node.live && !view.nodes.contains_key(&node.id)
}

fn print_status(view: &ClusterView, rows_max: usize) -> Result<(), Failure> {
    let c = &view.cluster;
    print_line(&format!(
        "cluster {}  version {}  {}, {}  (as node {} sees it)\n",
        c.cluster_id,
        c.version,
        counted(c.streams.into(), "stream"),
        counted(c.open_shards.into(), "open shard"),
        c.answered_by
    ))?;
    print_nodes(view, rows_max)?;
    print_line("")?;
    print_groups(view, rows_max)?;
    if let Some(line) = members::progress(c) {
        print_line(&format!("\n{line}"))?;
    }
    for (node, status) in &view.nodes {
        for warning in &status.warnings {
            crate::output::print_stderr(&format!("node {node}: {warning}"));
        }
    }
    if !diagnose_nodes(view).is_healthy {
        eprintln!("\nSomething is wrong: `braid doctor` says what it is, and how to fix it.");
    }
    Ok(())
}

fn print_nodes(view: &ClusterView, rows_max: usize) -> Result<(), Failure> {
    let mut nodes = table(&[
        "node",
        "zone",
        "state",
        "standing",
        "version",
        "client",
        "peer",
        "leads",
        "up",
        "disk used",
        "disk free",
    ]);
    let (gone, here): (Vec<_>, Vec<_>) = view.cluster.nodes.iter().partition(|node| is_gone(view, node));
    let is_well = |node: &&ClusterNode| {
        node.standing == NodeStanding::Member
            && view.nodes.get(&node.id).is_some_and(|own| own.ready && own.warnings.is_empty())
    };
    let (here, omitted) = shorten(here, rows_max, is_well);
    for node in here {
        let own = view.nodes.get(&node.id);
        let of_own = |text: fn(&NodeStatus) -> String| own.map_or("-".to_string(), text);
        nodes.add_row([
            node.id.to_string(),
            node.zone.clone(),
            view.state(node),
            standing_name(node.standing).to_string(),
            view.version(node).unwrap_or_else(|| "-".into()),
            node.client_address.clone(),
            node.peer_address.clone(),
            groups_text(&node.groups_led),
            of_own(|own| duration_text(Duration::from_secs(own.uptime.as_secs()))),
            of_own(|own| known_bytes(own.disk_used_bytes)),
            of_own(|own| known_bytes(own.disk_free_bytes)),
        ]);
    }
    print_table(&nodes)?;
    print_omitted(omitted, "healthy node")?;
    if !gone.is_empty() {
        let each = gone.iter().map(|it| format!("node {} ({})", it.id, standing_name(it.standing)));
        print_line(&format!("Permanently removed: {}", each.collect::<Vec<_>>().join(", ")))?;
    }
    Ok(())
}

fn print_groups(view: &ClusterView, rows_max: usize) -> Result<(), Failure> {
    let mut groups = table(&["group", "leader", "term", "replicas", "lag", "committed", "applied", "shards", "log"]);
    let (shown, omitted) = shorten(view.groups(), rows_max, |seen| {
        view.leader(seen).is_some() && replica_lag(seen.status).is_some_and(|lag| lag <= LAG_USUAL)
    });
    for seen in shown {
        let group = seen.status;
        groups.add_row([
            if group.id == GroupId::CATALOG { "0 (catalog)".to_string() } else { group.id.to_string() },
            view.leader(&seen).map_or("NONE".to_string(), |leader| format!("node {leader}")),
            group.term.to_string(),
            replicas_text(group),
            replica_lag(group).map_or("?".to_string(), |lag| lag.to_string()),
            group.committed_index.to_string(),
            group.applied_index.to_string(),
            group.shards.to_string(),
            bytes_text(group.log_bytes),
        ]);
    }
    print_table(&groups)?;
    print_omitted(omitted, "healthy Raft group")
}

/// Leaves out the last rows that are well, until `most` are left. Returns the others, and how many it has left out.
fn shorten<T>(mut rows: Vec<T>, most: usize, is_well: impl Fn(&T) -> bool) -> (Vec<T>, usize) {
    let all = rows.len();
    let mut room = 0..most.saturating_sub(rows.iter().filter(|row| !is_well(row)).count());
    rows.retain(|row| !is_well(row) || room.next().is_some());
    let omitted = all - rows.len();
    (rows, omitted)
}

fn print_omitted(count: usize, noun: &str) -> Result<(), Failure> {
    if count > 0 {
        print_line(&format!("Not shown: {}; --all lists everything", counted(count as u64, noun)))?;
    }
    Ok(())
}

/// Nodes send 0 for a size that they don't know.
fn known_bytes(bytes: u64) -> String {
    if bytes == 0 { "-".to_string() } else { bytes_text(bytes) }
}

fn groups_text(groups: &[GroupId]) -> String {
    match groups.is_empty() {
        true => "-".to_string(),
        false => groups.iter().map(GroupId::to_string).collect::<Vec<_>>().join(","),
    }
}

/// `1:a 2:b+3 3:c?`: node, zone, and how many log entries the replica is behind; `?` if that is not known.
fn replicas_text(group: &GroupStatus) -> String {
    let replicas = group.replicas.iter().map(|replica| {
        let lag = match replica.lag {
            _ if !replica.lag_known => "?".to_string(),
            0 => String::new(),
            lag => format!("+{lag}"),
        };
        let role = if replica.voter { "" } else { "(learner)" };
        format!("{}:{}{lag}{role}", replica.node, replica.zone)
    });
    replicas.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_table_keeps_every_row_that_needs_attention() {
        assert_eq!(shorten(Vec::from_iter(1..=100), 4, |node| node % 50 != 0), (vec![1, 2, 50, 100], 96));
        assert_eq!(shorten(Vec::from_iter(1..=100), 2, |node| node % 30 != 0), (vec![30, 60, 90], 97));
        assert_eq!(shorten(vec![1, 2, 3], usize::MAX, |_| true), (vec![1, 2, 3], 0));
    }
}
