//! A three-node cluster in this process: real sockets, real files, real fsync.
//!
//! Every wait is for a condition, with a time limit. The kernel chooses the ports.
#![allow(dead_code, clippy::disallowed_methods)]

pub mod calls;
pub mod frames;
pub mod sentinel;
pub mod signed;
pub mod table;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_env::net;
use braid_node::config::NodeConfig;
use braid_node::{ClusterKeys, Listeners, Node};

/// The time limit of every wait: far longer than anything here takes, even on a busy machine.
pub const BOUND: Duration = Duration::from_secs(60);

pub struct TestCluster {
    pub dir: tempfile::TempDir,
    pub seeds: String,
    pub configs: Vec<NodeConfig>,
    pub nodes: Vec<Option<Node>>,
}

async fn bind() -> net::Listener {
    net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap()
}

pub fn config(dir: &Path, id: usize, zone: &str, cluster: &str, peer: &str, client: &str) -> NodeConfig {
    let cluster_key = dir.join("cluster.key");
    if !cluster_key.exists() {
        std::fs::write(&cluster_key, ClusterKeys::create()).unwrap();
    }
    let config = NodeConfig::of(&[
        ("node_id", &id),
        ("zone", &zone),
        ("data_dir", &dir.join(format!("n{id}")).display()),
        ("cluster", &cluster),
        ("peer_listen", &peer),
        ("peer_advertise", &peer),
        ("client_listen", &client),
        ("client_advertise", &client),
        ("data_groups", &3),
        // Small streams then cross Raft groups, as large ones do by default.
        ("shards_per_group", &0),
        ("memory_bytes", &"1GiB"),
        ("cluster_key", &cluster_key.display()),
        ("heartbeat_ms", &100),
        ("election_timeout_min_ms", &500),
        ("election_timeout_max_ms", &1000),
    ]);
    // Smaller than users may set it, so that a test gets many segments.
    NodeConfig { segment_bytes: 1 << 20, ..config.unwrap() }
}

impl TestCluster {
    /// Starts three nodes in three zones and waits until all are ready.
    pub async fn start() -> TestCluster {
        TestCluster::start_with(|_| {}).await
    }

    pub async fn start_with(change: impl Fn(&mut NodeConfig)) -> TestCluster {
        TestCluster::start_nodes(3, change).await
    }

    /// Starts `nodes` nodes. A single node has groups of one replica.
    pub async fn start_nodes(nodes: usize, change: impl Fn(&mut NodeConfig)) -> TestCluster {
        let mut this = TestCluster::empty();
        this.start_at_new_addresses(nodes, change).await;
        this
    }

    pub fn empty() -> TestCluster {
        TestCluster { dir: tempfile::tempdir().unwrap(), seeds: String::new(), configs: Vec::new(), nodes: Vec::new() }
    }

    /// Starts all nodes with their data, if they have any, at other addresses than before.
    pub async fn start_at_new_addresses(&mut self, nodes: usize, change: impl Fn(&mut NodeConfig)) {
        self.spawn(nodes, change).await;
        self.ready().await;
    }

    /// The same, but returns as soon as they listen.
    pub async fn spawn(&mut self, nodes: usize, change: impl Fn(&mut NodeConfig)) {
        let mut listeners = Vec::new();
        for _ in 0..nodes {
            listeners.push(Listeners { peer: bind().await, client: bind().await });
        }
        let address = |l: &net::Listener| l.local_addr().unwrap().to_string();
        let seeds: Vec<String> = listeners
            .iter()
            .enumerate()
            .map(|(i, l)| {
                format!("id={},zone={},peer={},client={}", i + 1, zone(i), address(&l.peer), address(&l.client))
            })
            .collect();
        self.seeds = seeds.join(";");
        (self.configs, self.nodes) = Default::default();
        for (i, l) in listeners.into_iter().enumerate() {
            let (peer, client) = (address(&l.peer), address(&l.client));
            let mut config = config(self.dir.path(), i + 1, &zone(i), &self.seeds, &peer, &client);
            change(&mut config);
            self.configs.push(config.clone());
            self.nodes.push(Some(start_when_closed(config, l).await));
        }
    }

    /// Starts node `i` again with its data, at another address, of which only its own configuration knows.
    pub async fn restart_elsewhere(&mut self, i: usize) {
        let listeners = Listeners { peer: bind().await, client: bind().await };
        let config = &mut self.configs[i];
        config.peer_advertise = listeners.peer.local_addr().unwrap().to_string();
        config.client_advertise = listeners.client.local_addr().unwrap().to_string();
        self.nodes[i] = Some(start_when_closed(config.clone(), listeners).await);
    }

    /// Adds a node with an empty disk to the cluster.
    pub async fn add_node(&mut self, id: usize, zone: &str) {
        self.add_node_with(id, zone, |_| {}).await;
    }

    pub async fn add_node_with(&mut self, id: usize, zone: &str, change: impl Fn(&mut NodeConfig)) {
        let listeners = Listeners { peer: bind().await, client: bind().await };
        let peer = listeners.peer.local_addr().unwrap().to_string();
        let client = listeners.client.local_addr().unwrap().to_string();
        let mut new = config(self.dir.path(), id, zone, &self.seeds, &peer, &client);
        new.segment_bytes = self.configs[0].segment_bytes;
        change(&mut new);
        self.configs.push(new.clone());
        self.nodes.push(Some(Node::start_on(new, listeners).await.unwrap()));
    }

    pub async fn ready(&self) {
        for node in self.nodes.iter().flatten() {
            node.ready(BOUND).await.unwrap();
        }
    }

    pub fn node(&self, i: usize) -> &Node {
        self.nodes[i].as_ref().unwrap()
    }

    pub fn data_dir(&self, i: usize) -> PathBuf {
        self.configs[i].data_dir.clone()
    }

    /// The node serves on until the result is polled.
    pub fn stop(&mut self, i: usize) -> impl Future<Output = ()> + use<> {
        self.nodes[i].take().unwrap().shutdown()
    }

    /// Starts node `i` again, with its old addresses and data.
    pub async fn restart(&mut self, i: usize) {
        let config = self.configs[i].clone();
        let start = Instant::now();
        let node = loop {
            // The old socket may still exist for a moment.
            match Node::start(config.clone()).await {
                Ok(node) => break node,
                Err(e) if start.elapsed() > BOUND => panic!("{e}"),
                Err(_) => braid_env::time::sleep(Duration::from_millis(50)).await,
            }
        };
        self.nodes[i] = Some(node);
    }

    pub async fn stop_all(&mut self) {
        for i in 0..self.nodes.len() {
            if self.nodes[i].is_some() {
                self.stop(i).await;
            }
        }
    }
}

pub fn zone(i: usize) -> String {
    format!("zone-{}", ["a", "b", "c"][i])
}

/// Waits until `condition` returns a value.
pub async fn eventually<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(start.elapsed() < BOUND, "waited {BOUND:?} for {what}");
        braid_env::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A real node's index is closed when its process ends. Here, that is left to the last of the former node's tasks.
async fn start_when_closed(config: NodeConfig, listeners: Listeners) -> Node {
    let lock = config.data_dir.join("index/LOCK");
    eventually("the record index is closed", || (!is_open(&lock)).then_some(())).await;
    Node::start_on(config, listeners).await.unwrap()
}

/// Whether this process has the file open. Always `false` without Linux's `/proc`.
fn is_open(file: &Path) -> bool {
    let mut descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    descriptors.any(|descriptor| descriptor.path().read_link().is_ok_and(|target| target == file))
}
