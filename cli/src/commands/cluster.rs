//! `braid cluster`: members, leaders and replication lag.
//!
//! Every node knows the members, but only a group's leader knows how far the group's replicas are.
//! So this asks each live node about itself, and shows each group as its leader sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use braid_client::{
    Client, ClusterNode, ClusterStatus, FeatureLevels, GroupId, GroupStatus, NodeDetails, NodeId, NodeLevel,
    NodeStanding, NodeStatus,
};
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::certify;
use super::describe::counted;
use super::doctor;
use super::join;
use super::members;
use super::replace;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::output::watch::Watch;
use crate::output::{Format, print_json, print_line, print_table, table};
use crate::units::size::bytes_text;
use crate::units::time::{duration_text, utc};

/// Look at the cluster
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
    },
    Health(doctor::Health),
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
    /// Spread replicas evenly over all nodes, one at a time: after nodes have joined
    ///
    /// Writers and readers go on. You can interrupt the command: the cluster continues by itself.
    ///
    /// Examples:
    ///   braid cluster rebalance --dry-run
    ///   braid cluster rebalance
    ///   braid cluster rebalance --cancel
    #[command(verbatim_doc_comment)]
    Rebalance(members::Rebalance),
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
        Command::Health(args) => return doctor::health(args, endpoints, format).await,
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
        Command::Status { watch } => {
            let client = &client;
            let show = || async move {
                let view = View::of(client).await?;
                watch.clear(format)?;
                match format {
                    Format::Json => Ok(print_json(&view.json())?),
                    Format::Table => view.print(),
                }
            };
            watch.run(format, show).await
        }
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
    members::said(format, "all nodes delete records by the cluster's time", json!({ "nodes": accepted }))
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

/// A node that does not answer within this time is shown as silent.
const NODE_PATIENCE: Duration = Duration::from_secs(2);

/// The cluster's status, put together from the answers of its nodes.
pub struct View {
    pub cluster: ClusterStatus,
    /// Each node's own status, by node id. Nodes that did not answer are missing.
    pub nodes: BTreeMap<NodeId, NodeStatus>,
}

/// A group as one of its replicas sees it.
pub struct GroupView<'a> {
    pub status: &'a GroupStatus,
    /// Whether that replica leads the group.
    pub by_leader: bool,
}

impl View {
    pub async fn of(client: &Client) -> Result<View, Failure> {
        let cluster = client.cluster_status().await?;
        let asked = cluster.nodes.iter().map(|node| async {
            let asked = client.node_status(&node.client_address);
            match tokio::time::timeout(NODE_PATIENCE, asked).await {
                Ok(Ok(status)) => Some((node.id, status)),
                _ => None,
            }
        });
        let nodes = join_all(asked).await.into_iter().flatten().collect();
        Ok(View { cluster, nodes })
    }

    /// Each group as its leader sees it. If no leader answers: as the replica does that knows most.
    pub fn groups(&self) -> Vec<GroupView<'_>> {
        // The node that gave the cluster's status may reach other nodes than this program does. Only a leader knows how
        // long ago it heard from the others.
        let hears = |status: &GroupStatus| status.replicas.iter().any(|replica| replica.heard_ago.is_some());
        let told = self.cluster.groups.iter().map(|status| GroupView { by_leader: hears(status), status });
        let own = self.nodes.iter().flat_map(|(node, own)| own.groups.iter().map(move |status| (node, status)));
        let own = own.map(|(node, status)| {
            let leads = status.leader == Some(*node) && status.stopped_reason.is_none();
            GroupView { by_leader: leads, status }
        });
        let views: Vec<GroupView<'_>> = told.chain(own).collect();
        let led: BTreeSet<GroupId> = views.iter().filter(|it| it.by_leader).map(|it| it.status.id).collect();
        let mut best: BTreeMap<GroupId, GroupView<'_>> = BTreeMap::new();
        for view in views {
            // A replica that can't reach the others may stand for election in ever newer terms.
            let is_candidate = |it: &GroupView<'_>| it.status.leader.is_none() && led.contains(&it.status.id);
            let rank = |it: &GroupView<'_>| (!is_candidate(it), it.status.term, it.by_leader, it.status.applied_index);
            if best.get(&view.status.id).is_none_or(|other| rank(&view) > rank(other)) {
                best.insert(view.status.id, view);
            }
        }
        best.into_values().collect()
    }

    pub fn json(&self) -> Value {
        let c = &self.cluster;
        json!({
            "cluster_id": c.cluster_id,
            "version": c.version,
            "answered_by": c.answered_by,
            "streams": c.streams,
            "open_shards": c.open_shards,
            "shards": c.shards,
            "nodes": c.nodes.iter().map(|node| self.node_json(node)).collect::<Vec<_>>(),
            "groups": self.groups().iter().map(|view| group_json(view.status, self.leader(view))).collect::<Vec<_>>(),
        })
    }

    pub fn node_json(&self, node: &ClusterNode) -> Value {
        let own = self.nodes.get(&node.id);
        json!({
            "node": node.id,
            "zone": node.zone,
            "client_address": node.client_address,
            "peer_address": node.peer_address,
            "live": own.is_some(),
            "live_to_peers": node.live,
            "ready": own.is_some_and(|own| own.ready),
            "standing": members::standing_text(node.standing),
            "version": self.version(node),
            "groups": node.groups,
            "groups_led": node.groups_led,
            "incarnation": node.incarnation.to_string(), // beyond what JSON's readers keep exactly
            "uptime_ms": own.map(|own| own.uptime.as_millis() as u64),
            "disk_used_bytes": own.map(|own| own.disk_used_bytes),
            "disk_free_bytes": own.map(|own| own.disk_free_bytes),
            "warnings": own.map(|own| own.warnings.clone()).unwrap_or_default(),
        })
    }

    /// What a node says about itself. `None` if it did not answer.
    pub fn own_json(&self, node: NodeId) -> Option<Value> {
        let own = self.nodes.get(&node)?;
        let details = own.details.as_ref();
        let failed = details.into_iter().flat_map(|it| &it.failed_replicas);
        Some(json!({
            "node": node,
            "version": own.version,
            "feature_level": own.feature_level,
            "uptime_ms": own.uptime.as_millis() as u64,
            "warnings": own.warnings,
            "groups": own.groups.iter().map(|it| group_json(it, it.leader)).collect::<Vec<_>>(),
            "failed_replicas": failed.map(|it| json!({ "group": it.group, "reason": it.reason })).collect::<Vec<_>>(),
            "wall_ahead_ms": details.map(wall_ahead_ms),
            "clock_settled": details.map(|it| it.clock_settled),
        }))
    }

    /// The group's leader. Other replicas may still name a leader that no longer answers.
    fn leader(&self, view: &GroupView<'_>) -> Option<NodeId> {
        let answers = |id: &NodeId| self.cluster.nodes.iter().any(|it| it.id == *id && it.live);
        view.status.leader.filter(|id| view.by_leader || self.nodes.contains_key(id) || answers(id))
    }

    fn version(&self, node: &ClusterNode) -> Option<String> {
        self.nodes.get(&node.id).map(|own| own.version.clone()).or_else(|| node.version.clone())
    }

    /// Whether a node has left the cluster for good and does not run any more.
    fn is_gone(&self, node: &ClusterNode) -> bool {
        let left = matches!(node.standing, NodeStanding::Removed | NodeStanding::Replaced);
        left && !node.live && !self.nodes.contains_key(&node.id)
    }

    fn print(&self) -> Result<(), Failure> {
        let c = &self.cluster;
        print_line(&format!(
            "cluster {}  version {}  {}, {}  (as node {} sees it)\n",
            c.cluster_id,
            c.version,
            counted(c.streams.into(), "stream"),
            counted(c.open_shards.into(), "open shard"),
            c.answered_by
        ))?;
        self.print_nodes()?;
        print_line("")?;
        self.print_groups()?;
        if let Some(line) = members::progress(c) {
            print_line(&format!("\n{line}"))?;
        }
        for (node, status) in &self.nodes {
            for warning in &status.warnings {
                crate::output::print_stderr(&format!("node {node}: {warning}"));
            }
        }
        if doctor::finds_something_wrong(self) {
            eprintln!("\nSomething is wrong: `braid doctor` says what it is, and how to fix it.");
        }
        Ok(())
    }

    fn print_nodes(&self) -> Result<(), Failure> {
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
        let (gone, here): (Vec<_>, Vec<_>) = self.cluster.nodes.iter().partition(|node| self.is_gone(node));
        for node in here {
            let own = self.nodes.get(&node.id);
            let of_own = |text: fn(&NodeStatus) -> String| own.map_or("-".to_string(), text);
            nodes.add_row([
                node.id.to_string(),
                node.zone.clone(),
                self.state(node),
                members::standing_text(node.standing).to_string(),
                self.version(node).unwrap_or_else(|| "-".into()),
                node.client_address.clone(),
                node.peer_address.clone(),
                groups_text(&node.groups_led),
                of_own(|own| duration_text(Duration::from_secs(own.uptime.as_secs()))),
                of_own(|own| known_bytes(own.disk_used_bytes)),
                of_own(|own| known_bytes(own.disk_free_bytes)),
            ]);
        }
        print_table(&nodes)?;
        if !gone.is_empty() {
            let each = gone.iter().map(|it| format!("node {} ({})", it.id, members::standing_text(it.standing)));
            print_line(&format!("Permanently removed: {}", each.collect::<Vec<_>>().join(", ")))?;
        }
        Ok(())
    }

    fn print_groups(&self) -> Result<(), Failure> {
        let mut groups =
            table(&["group", "leader", "term", "replicas", "lag", "committed", "applied", "shards", "log"]);
        for view in self.groups() {
            let group = view.status;
            groups.add_row([
                if group.id == GroupId::CATALOG { "0 (catalog)".to_string() } else { group.id.to_string() },
                self.leader(&view).map_or("NONE".to_string(), |leader| format!("node {leader}")),
                group.term.to_string(),
                replicas_text(group),
                lag(group).map_or("?".to_string(), |lag| lag.to_string()),
                group.committed_index.to_string(),
                group.applied_index.to_string(),
                group.shards.to_string(),
                bytes_text(group.log_bytes),
            ]);
        }
        Ok(print_table(&groups)?)
    }

    pub fn state(&self, node: &ClusterNode) -> String {
        match self.nodes.get(&node.id) {
            Some(own) if own.ready => "ready".to_string(),
            Some(_) => "starting".to_string(),
            None if node.live => "no answer here".to_string(),
            None => "DOWN".to_string(),
        }
    }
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

/// How many log entries the group's slowest replica lacks. `None` if that is not known of one of them.
fn lag(group: &GroupStatus) -> Option<u64> {
    group.replicas.iter().all(|it| it.lag_known).then_some(group.lag)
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

fn group_json(group: &GroupStatus, leader: Option<NodeId>) -> Value {
    let replicas = group.replicas.iter().map(|replica| {
        let lag = replica.lag_known.then_some(replica.lag);
        json!({ "node": replica.node, "zone": replica.zone, "lag": lag, "voter": replica.voter })
    });
    json!({
        "group": group.id,
        "leader_node": leader.map_or(0, |leader| leader.0),
        "term": group.term,
        "replicas": replicas.collect::<Vec<_>>(),
        "lag": lag(group),
        "last_log_index": group.last_log_index,
        "committed_index": group.committed_index,
        "applied_index": group.applied_index,
        "durable_index": group.durable_index,
        "purged_index": group.purged_index,
        "shards": group.shards,
        "log_bytes": group.log_bytes,
        "stopped_reason": group.stopped_reason.as_deref().unwrap_or_default(),
        "damaged_reason": group.damaged_reason.as_deref().unwrap_or_default(),
    })
}

/// How far a node's wall clock is ahead of the time that the zones agree on; negative if it is behind.
pub fn wall_ahead_ms(details: &NodeDetails) -> i64 {
    details.wall_ahead.as_millis() as i64 - details.wall_behind.as_millis() as i64
}
