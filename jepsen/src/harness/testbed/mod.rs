//! The cluster under test: real nodes with TLS and access keys, on a network and on disks that can fail.
//!
//! The nodes are configured as a user would: with `braid cluster init` and `braid node join`.

pub mod disk;
pub mod drive;
mod namespaces;
pub mod network;
pub mod node;
mod proxies;
pub mod sandbox;
pub mod shim;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use braid_client::{AccessKey, Client, ClientOptions, ClientTls};
use braid_stream::{GroupId, NodeId};
use futures_util::future::{join_all, try_join_all};
use tokio::process::Command;

use self::network::Network;
use self::node::Node;
use super::client::Session;
use super::client::aws::Aws;
use super::client::grpc::Grpc;
use super::history::{Leadership, Recorder};
use super::plan::Plan;
use crate::cluster::{BOUND, command};

/// Where `braid cluster init` assumes that a node's files are.
const INSTALLED_IN: &str = "/etc/braid";

/// The object store's directory in [`Testbed::scratch`].
pub const BUCKET: &str = "bucket";

/// A cluster and its clients. Call [`Testbed::stop`] to release its disks and its network.
pub struct Testbed {
    pub plan: Plan,
    pub recorder: Recorder,
    pub network: Network,
    /// The initial members, by id from 1.
    pub nodes: Vec<Node>,
    /// Knows all nodes, and retries.
    pub client: Client,
    /// One for each of `nodes`.
    pub sessions: Vec<Session>,
    /// Holds configurations and data, and is deleted after the run.
    pub scratch: PathBuf,
    /// Holds the logs and the report.
    pub out: PathBuf,
}

impl Testbed {
    /// Creates the network, the disks and the configurations, and starts the nodes.
    pub async fn start(plan: &Plan, scratch: &Path, out: &Path, recorder: &Recorder) -> Result<Testbed> {
        let network = Network::create(plan.nodes, plan.rootless).await?;
        let ids = || (1..=plan.nodes as u64).map(NodeId);
        let folder = scratch.join("cluster");
        let mut init = Command::from(command(plan.first_program()));
        init.args(["cluster", "init", "--installed-in", INSTALLED_IN]).arg(&folder);
        for id in ids() {
            init.arg("--node").arg(format!("{}={}", zone(id), network.host(id).client));
        }
        execute(&mut init).await?;

        let mut nodes = Vec::new();
        for id in ids() {
            let site = node::Site { plan, network: &network, host: id, scratch, out, recorder };
            nodes.push(Node::install(id, &folder.join(format!("node-{id}")), site).await?);
        }
        for node in &nodes {
            node.start(plan.first_program()).await;
        }
        let ca = std::fs::read(folder.join("ca.pem"))?;
        let key: AccessKey = std::fs::read_to_string(folder.join("admin.key"))?.trim().parse()?;
        let mut options = ClientOptions::default();
        (options.tls, options.key) = (Some(ClientTls::new(&ca)?), Some(key.clone()));
        let endpoints: Vec<String> = ids().map(|id| format!("https://{}", network.host(id).client)).collect();
        let client = retry("the first node to answer", || async {
            Ok(Client::connect(endpoints.clone(), options.clone()).await?)
        })
        .await?;
        let session = |id| {
            let address = network.host(id).client;
            let grpc = Grpc::new(client.channel(&address.to_string())?);
            Ok(Session::new(id, grpc, Aws::new(address, &ca, &key)?, recorder.clone()))
        };
        let sessions = ids().map(session).collect::<Result<_>>()?;
        let (plan, recorder, scratch, out) = (plan.clone(), recorder.clone(), scratch.into(), out.into());
        Ok(Testbed { plan, recorder, network, nodes, client, sessions, scratch, out })
    }

    /// Waits for the new cluster. If a released version has created it, upgrades the nodes without finalizing, so that
    /// they can go back.
    pub async fn prepare(&self) -> Result<()> {
        self.healthy().await?;
        if self.plan.released.is_some() {
            for node in &self.nodes {
                node.kill().await;
                node.start(&self.plan.braid).await;
                self.healthy().await?;
            }
        }
        Ok(())
    }

    /// Kills the nodes, and removes their disks and their network.
    pub async fn stop(&self) -> Result<()> {
        try_join_all(self.nodes.iter().map(Node::remove)).await?;
        self.network.remove().await
    }

    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize - 1]
    }

    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// A command for `program`, with the cluster's endpoints and the administrator's key in its environment.
    pub fn tool(&self, program: &Path) -> Command {
        let endpoints: Vec<String> = self.nodes.iter().map(|node| format!("https://{}", node.address)).collect();
        let mut tool = Command::from(command(program));
        tool.env("BRAID_ENDPOINT", endpoints.join(","))
            .env("BRAID_CA", self.scratch.join("cluster/ca.pem"))
            .env("BRAID_KEY_FILE", self.scratch.join("cluster/admin.key"))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        tool
    }

    /// Invites a new node into `zone`, and starts it on the spare host.
    pub async fn join(&self, zone: &str) -> Result<Node> {
        let host = NodeId(self.nodes.len() as u64 + 1);
        let invited = execute(self.tool(&self.plan.braid).args(["cluster", "invite"])).await?;
        let invitation = invited.split_whitespace().find(|word| word.trim_matches('\'').starts_with("braid://"));
        let invitation = invitation.context("`braid cluster invite` printed no invitation")?.trim_matches('\'');
        let folder = tempfile::tempdir_in(&self.scratch)?.keep();
        let mut join = Command::from(command(&self.plan.braid));
        join.args(["node", "join", invitation])
            .arg(format!("{zone}={}", self.network.host(host).client))
            .arg("--installed-in")
            .arg(&folder)
            .arg("--data-dir")
            .arg(folder.join("data"));
        execute(&mut join).await?;
        let config: toml::Table = std::fs::read_to_string(folder.join("node.toml"))?.parse()?;
        let id = config.get("node_id").and_then(toml::Value::as_integer).context("the new node has no id")?;
        let Testbed { plan, network, scratch, out, recorder, .. } = self;
        let site = node::Site { plan, network, host, scratch, out, recorder };
        let node = Node::install(NodeId(id as u64), &folder, site).await?;
        node.start(&plan.braid).await;
        Ok(node)
    }

    /// Waits until every node is ready and runs all its replicas, and every Raft group has a leader.
    pub async fn healthy(&self) -> Result<()> {
        retry("a healthy cluster", || async {
            for node in &self.nodes {
                self.check_node(node).await.with_context(|| format!("node {}", node.id))?;
            }
            let groups = self.client.cluster_status().await?.groups;
            ensure!(groups.len() > 1 && groups.iter().all(|group| group.leader.is_some()), "a group has no leader");
            Ok(())
        })
        .await
    }

    /// Succeeds if the node is ready and runs all its replicas.
    pub async fn check_node(&self, node: &Node) -> Result<()> {
        let status = self.client.node_status(&node.address).await?;
        if let Some(failed) = status.details.iter().flat_map(|details| &details.failed_replicas).next() {
            bail!("it does not run group {}: {}", failed.group, failed.reason);
        }
        ensure!(status.ready, "it is not ready");
        let members = self.client.cluster_status().await?.nodes;
        for group in members.iter().filter(|member| member.id == node.id).flat_map(|member| &member.groups) {
            ensure!(status.groups.iter().any(|running| running.id == *group), "it has not opened group {group}");
        }
        Ok(())
    }

    /// The last known leader of each Raft group.
    pub fn leaders(&self) -> std::collections::BTreeMap<GroupId, NodeId> {
        self.recorder.history().leaders.iter().map(|leadership| (leadership.group, leadership.node)).collect()
    }

    /// Asks every node, at the plan's pace, which groups it leads, and records each new term. Never returns.
    pub async fn watch_leaders(&self) {
        let watch = async |node: &Node| {
            loop {
                let status = tokio::time::timeout(Duration::from_secs(2), self.client.node_status(&node.address)).await;
                let groups = status.ok().and_then(Result::ok).map(|status| status.groups).unwrap_or_default();
                for group in groups.iter().filter(|group| group.leader == Some(node.id)) {
                    let at = self.recorder.now();
                    let leaders = &mut self.recorder.history().leaders;
                    if leaders.iter().rfind(|known| known.group == group.id).is_none_or(|last| last.term < group.term) {
                        leaders.push(Leadership { at, group: group.id, node: node.id, term: group.term });
                    }
                }
                tokio::time::sleep(self.plan.pace).await;
            }
        };
        join_all(self.nodes.iter().map(watch)).await;
    }
}

/// The zone of an initial member. Five nodes are in the zones a, b, c, a and b.
pub fn zone(id: NodeId) -> &'static str {
    ["a", "b", "c"][(id.0 as usize - 1) % 3]
}

/// Repeats `attempt` until it succeeds. After [`BOUND`], returns its last error.
pub async fn retry<T, Attempt>(what: &str, mut attempt: impl FnMut() -> Attempt) -> Result<T>
where
    Attempt: Future<Output = Result<T>>,
{
    let start = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > BOUND => {
                return Err(error.context(format!("waited {} s for {what}", BOUND.as_secs())));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Runs a command to its end, and returns its output. A failure names the program and quotes its complaint.
pub async fn execute(command: &mut Command) -> Result<String> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let output = command.kill_on_drop(true).output().await.with_context(|| format!("can't run {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
