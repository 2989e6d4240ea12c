//! Runs the commands of docs/operate/upgrade.md, as they are written there, while clients write. The "previous version" is this
//! build with a lower feature level; `scripts/test-upgrade` uses real ones. The modules test against recordings of the releases.

mod completeness;
mod fixture;
mod interfaces;
mod outputs;
mod programs;
mod stored;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use braid_client::{Client, ClientOptions, StreamSettings};
use braid_env::net;
use braid_jepsen::cluster::command;
use braid_jepsen::history::Seen;
use braid_jepsen::load::{Load, read_all, violations};
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use braid_stream::Level;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const STREAM: &str = "sensors";

/// The time limit of every wait.
const BOUND: Duration = Duration::from_secs(60);

/// The folder of each release.
fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(format!("{ROOT}/tests/releases")).unwrap();
    let releases: Vec<_> =
        entries.map(|entry| entry.unwrap().path()).filter(|path| path.join("stored.tar.gz").exists()).collect();
    assert!(releases.len() >= 2, "{releases:?}");
    releases
}

/// This file or folder of each release that has it.
fn recorded(name: &str) -> Vec<PathBuf> {
    let found = Vec::from_iter(releases().into_iter().map(|release| release.join(name)).filter(|path| path.exists()));
    assert!(!found.is_empty(), "no release has {name}");
    found
}

/// Runs a program in the checkout. It must succeed. Returns what it printed.
fn run_tool(program: &str, arguments: &[&str]) -> String {
    let output = std::process::Command::new(program).args(arguments).current_dir(ROOT).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

struct Cluster {
    _dir: tempfile::TempDir,
    configs: Vec<NodeConfig>,
    nodes: Vec<Option<Node>>,
}

impl Cluster {
    async fn start(level: Level) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let any = || net::listen("127.0.0.1:0".parse().unwrap());
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(Listeners { peer: any().await.unwrap(), client: any().await.unwrap() });
        }
        let address = |it: &net::Listener| it.local_addr().unwrap().to_string();
        let zones = ["a", "b", "c"];
        let founder = |(i, it): (usize, &Listeners)| {
            format!("id={},zone={},peer={},client={}", i + 1, zones[i], address(&it.peer), address(&it.client))
        };
        let founders = listeners.iter().enumerate().map(founder).collect::<Vec<_>>().join(";");
        let mut cluster = Cluster { _dir: dir, configs: Vec::new(), nodes: Vec::new() };
        for (i, it) in listeners.into_iter().enumerate() {
            let config = NodeConfig::of(&[
                ("node_id", &(i + 1)),
                ("zone", &zones[i]),
                ("data_dir", &cluster._dir.path().join(format!("node-{i}")).display()),
                ("cluster", &founders),
                ("peer_listen", &address(&it.peer)),
                ("client_listen", &address(&it.client)),
                ("data_groups", &3),
                ("memory_bytes", &"1GiB"),
                ("disk_reserve_bytes", &0),
            ]);
            let config = NodeConfig { level, ..config.unwrap() };
            cluster.configs.push(config.clone());
            cluster.nodes.push(Some(Node::start_on(config, it).await.unwrap()));
        }
        for node in cluster.nodes.iter().flatten() {
            node.ready(BOUND).await.unwrap();
        }
        cluster
    }

    fn endpoints(&self) -> Vec<String> {
        self.configs.iter().map(|it| it.client_advertise.clone()).collect()
    }

    /// Runs a `braid` command, which must succeed. Returns what it printed.
    async fn braid(&self, line: &str) -> String {
        let mut command = command(env!("CARGO_BIN_EXE_braid"));
        command.args(line.split_whitespace().skip(1)).args(["--endpoint", &self.endpoints().join(",")]);
        let output = tokio::task::spawn_blocking(move || command.output().expect("braid runs")).await.unwrap();
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{line}\n{out}\n{err}");
        out.into_owned()
    }

    /// Does what a line of the page says, for node `i` (from 0).
    async fn play(&mut self, line: &str, i: usize, new: Level) {
        let line = line.replace("NODE", &(i + 1).to_string());
        if line.starts_with("sudo apt install") {
            self.configs[i].level = new;
        } else if line == "sudo systemctl restart braid" {
            let start = Instant::now();
            // The old socket may still exist for a moment.
            self.nodes[i] = loop {
                match Node::start(self.configs[i].clone()).await {
                    Ok(node) => break Some(node),
                    Err(e) => assert!(start.elapsed() < BOUND, "{e}"),
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
        } else if line.starts_with("braid node stop") {
            let node = self.nodes[i].take().expect("it runs");
            // As the process of `braid node` does.
            let ends = async {
                node.told_to_stop().await;
                node.shutdown().await;
            };
            tokio::join!(self.braid(&line), ends);
        } else {
            assert!(line.starts_with("braid "), "this test does not know the command {line:?}");
            self.braid(&line).await;
        }
    }
}

/// The commands in the section of the page that begins with `heading`.
fn commands(page: &str, heading: &str) -> Vec<String> {
    let section = page.split(heading).nth(1).expect(heading).split("\n## ").next().unwrap_or_default();
    section.lines().filter_map(|line| line.strip_prefix("    ")).map(str::to_string).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_level_17_a_backup_is_not_recorded_and_protection_is_refused() {
    let cluster = Cluster::start(Level::MANIFESTS).await;
    cluster.braid("braid stream create orders").await;
    let dir = tempfile::tempdir().unwrap();
    let created = cluster.braid(&format!("braid backup create {} -o json", dir.path().display())).await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&created).unwrap()["recorded"], false);
    let client = Client::connect(cluster.endpoints(), ClientOptions::default()).await.unwrap();
    assert_eq!(client.cluster_status().await.unwrap().backup, None);
    let refused = client.set_deletion_protection("orders", true).await.unwrap_err();
    assert!(refused.to_string().contains("needs feature level 17"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upgrade_works_as_it_is_described() {
    let page = include_str!("../../../../docs/operate/upgrade.md");
    let (before, each, after) = (commands(page, "## 1."), commands(page, "## 2."), commands(page, "## 3."));
    assert_eq!((before.len(), each.len(), after.len()), (2, 4, 2));
    let mut cluster = Cluster::start(Level::FIRST).await;
    let client = Client::connect(cluster.endpoints(), ClientOptions::default()).await.unwrap();
    client.create_and_wait_active(STREAM, 6, StreamSettings::default()).await.unwrap();
    let load = Load::start(&client, STREAM, "w", 4, Duration::ZERO).await;

    cluster.braid("braid cluster health --wait=60s").await; // The cluster is new.
    for line in &before {
        cluster.play(line, 0, Level::NEWEST).await;
    }
    // To the new version, back, and there again.
    for (new, nodes) in [(Level::NEWEST, 0..3), (Level::FIRST, 1..2), (Level::NEWEST, 1..2)] {
        for i in nodes {
            for line in &each {
                cluster.play(line, i, new).await;
            }
        }
    }
    let shown = cluster.braid(&after[0]).await;
    let newest = Level::NEWEST;
    assert!(shown.contains(&format!("level 1 is in force; every node knows {newest}")), "{shown}");
    let shown = cluster.braid(&after[1]).await;
    assert!(shown.contains(&format!("level {newest} is in force, the highest that every node knows")), "{shown}");
    let writes = load.stop().await;
    let wrong = violations(&writes, &read_all(&client, STREAM).await);
    let acked = writes.iter().filter(|write| matches!(write.seen, Seen::Acked { .. })).count();
    assert!(acked > 100, "the load hardly ran: {acked} acknowledged");
    assert!(wrong.is_empty(), "{wrong:#?}");
    for node in cluster.nodes.into_iter().flatten() {
        node.shutdown().await;
    }
}
