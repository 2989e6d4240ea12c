//! Three `braid node` processes in three zones on loopback.
//!
//! Invariant: this signals only processes that it started, each by its own id. All of them end with
//! the [`Cluster`].

use std::ffi::OsStr;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use braid_client::{Client, ClientOptions};
use rustix::process::{Pid, Signal, kill_process};

/// The time limit of every wait here.
pub const BOUND: Duration = Duration::from_secs(90);

/// Number of nodes in a cluster.
pub const NODES: usize = 3;

/// The unit of processor time in /proc: 10 ms on Linux, whatever the kernel's own timer interval is.
const TICKS_PER_S: u64 = 100;

/// The access key of the clusters' clients, `ID:SECRET`. Nodes that ask for no key ignore it.
pub const KEY: &str = "PLANTEDID:PLANTED-SECRET";

/// Sends a signal to a process of ours. A clean machine has no `kill` program.
pub fn signal(process: u32, signal: Signal) {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw).expect("a process id");
    kill_process(id, signal).expect("our own process");
}

/// Kills the processes. If they collect a profile (scripts/train), they may first exit by themselves, which writes it.
pub fn end_all<'a>(children: impl IntoIterator<Item = &'a mut Child>) {
    let is_running = |child: &mut &mut Child| matches!(child.try_wait(), Ok(None));
    let mut children = Vec::from_iter(children);
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        children.retain_mut(is_running);
        children.iter().for_each(|child| signal(child.id(), Signal::TERM));
        let began = Instant::now();
        while children.iter_mut().any(is_running) && began.elapsed() < BOUND {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    for child in children {
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// The CPU time that the process `id` has used, in user and kernel mode.
pub fn cpu_time(id: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).expect("a process of ours");
    // The second field is the program's name in parentheses. Of the fields after it, the 12th and the 13th are the
    // user and the kernel time (proc(5)).
    let fields = stat.rsplit(')').next().expect("a name in brackets").split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).map(|it| it.parse::<u64>().expect("a number of ticks")).sum();
    Duration::from_millis(ticks * 1_000 / TICKS_PER_S)
}

/// Runs `program`, which is `braid` or runs it. The variables of this process's environment set nothing for it.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("BRAID_")) {
        command.env_remove(name);
    }
    command
}

/// The environment that gives the nodes with odd ids `threads` worker threads. The others keep the default, which is one thread
/// on two cores. One thread hides races, and several hide a call that blocks.
pub(crate) fn worker_threads(node: u64, threads: &str) -> Option<(&'static str, String)> {
    (!node.is_multiple_of(2)).then(|| ("TOKIO_WORKER_THREADS", threads.to_owned()))
}

fn options() -> ClientOptions {
    let mut options = ClientOptions::default();
    options.key = Some(KEY.parse().expect("a key"));
    options
}

/// A running cluster and its files.
pub struct Cluster {
    binary: PathBuf,
    dir: tempfile::TempDir,
    clients: Vec<String>,
    peers: Vec<String>,
    data_dirs: Vec<PathBuf>,
    children: Vec<Option<Child>>,
}

/// Adds `memory_bytes`, unless the settings have it.
pub fn with_memory(settings: &str, size: &str) -> String {
    let has_it = settings.lines().any(|line| line.trim_start().starts_with("memory_bytes"));
    if has_it { settings.to_owned() } else { format!("memory_bytes = {size:?}\n{settings}") }
}

impl Cluster {
    /// Starts three nodes of `binary` and waits until they serve requests. `settings` are additional
    /// lines for every node's configuration file.
    pub async fn start(binary: &Path, settings: &str) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory for the nodes");
        let data_dirs = (1..=NODES).map(|id| dir.path().join(format!("node-{id}"))).collect();
        Cluster::start_in(binary, settings, dir, data_dirs).await
    }

    /// Like [`Cluster::start`], with these directories for the nodes' data. `dir`: for everything else.
    pub async fn start_in(binary: &Path, settings: &str, dir: tempfile::TempDir, data_dirs: Vec<PathBuf>) -> Cluster {
        let mut cluster = Cluster::configure(binary, settings, dir, data_dirs);
        cluster.start_all().await;
        cluster
    }

    /// Writes the configuration of as many nodes as there are `data_dirs`, in three zones, and starts none.
    pub fn configure(binary: &Path, settings: &str, dir: tempfile::TempDir, data_dirs: Vec<PathBuf>) -> Cluster {
        let nodes = data_dirs.len();
        let addresses: Vec<String> = (0..2 * nodes).map(|_| reserve_address().expect("a free port")).collect();
        let (peers, clients) = addresses.split_at(nodes);
        for i in 0..nodes {
            let settings = with_memory(settings, "1GiB");
            let mut text = format!(
                "node_id = {}\nzone = \"{}\"\ndata_dir = {:?}\nclient_listen = {:?}\npeer_listen = {:?}\n\
                 {settings}\n",
                i + 1,
                ["a", "b", "c"][i % 3],
                data_dirs[i],
                clients[i],
                peers[i],
            );
            for j in 0..nodes {
                text.push_str(&format!(
                    "[[cluster]]\nid = {}\nzone = \"{}\"\npeer = {:?}\nclient = {:?}\n",
                    j + 1,
                    ["a", "b", "c"][j % 3],
                    peers[j],
                    clients[j]
                ));
            }
            std::fs::write(dir.path().join(format!("node-{}.toml", i + 1)), text).expect("a configuration");
        }
        for dir in &data_dirs {
            std::fs::create_dir_all(dir).expect("a directory for the node's data");
        }
        Cluster {
            binary: binary.to_path_buf(),
            dir,
            clients: clients.to_vec(),
            peers: peers.to_vec(),
            data_dirs,
            children: (0..nodes).map(|_| None).collect(),
        }
    }

    /// Starts another node with the settings of the last one in its zone, and returns its index. Does not wait for it.
    pub fn add_node(&mut self) -> usize {
        let i = self.children.len();
        let [peer, client] = [(); 2].map(|()| reserve_address().expect("a free port"));
        let data_dir = self.dir.path().join(format!("node-{}", i + 1));
        let text = std::fs::read_to_string(self.config(i - NODES)).expect("a configuration");
        let mut config: toml::Table = text.parse().expect("TOML");
        config["node_id"] = (i as i64 + 1).into();
        config["data_dir"] = data_dir.to_str().expect("UTF-8").into();
        (config["peer_listen"], config["client_listen"]) = (peer.as_str().into(), client.as_str().into());
        std::fs::write(self.config(i), config.to_string()).expect("a configuration");
        std::fs::create_dir(&data_dir).expect("a directory for the node's data");
        self.peers.push(peer);
        self.clients.push(client);
        self.data_dirs.push(data_dir);
        self.children.push(None);
        self.start_node(i);
        i
    }

    /// Starts all nodes and waits until they serve requests.
    pub async fn start_all(&mut self) {
        let nodes: Vec<usize> = (0..self.children.len()).collect();
        for &i in &nodes {
            self.start_node(i);
        }
        self.serving(&nodes).await;
    }

    /// The configuration file of node `i` (from 0).
    pub fn config(&self, i: usize) -> PathBuf {
        self.dir.path().join(format!("node-{}.toml", i + 1))
    }

    /// The addresses for clients.
    pub fn endpoints(&self) -> Vec<String> {
        self.clients.clone()
    }

    /// The `braid` command with these arguments, for this cluster.
    pub fn braid(&self, arguments: &[&str]) -> Command {
        let mut command = command(&self.binary);
        command.args(["--endpoint", &self.endpoints().join(",")]).args(arguments).stdin(Stdio::null());
        command.env("BRAID_KEY", KEY);
        command
    }

    /// The addresses for other nodes.
    pub fn peers(&self) -> Vec<String> {
        self.peers.clone()
    }

    /// A client that knows all nodes.
    pub async fn client(&self) -> Client {
        Client::connect(self.endpoints(), options()).await.expect("a client")
    }

    /// Starts `work` on its own thread and connections, like another program. So it never waits behind this one's load.
    pub fn spawn_client<T: Send + 'static>(
        &self,
        options: ClientOptions,
        work: impl AsyncFnOnce(Client) -> T + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        let endpoints = self.endpoints();
        tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async { work(Client::connect(endpoints, options).await.expect("a client")).await })
        })
    }

    /// Starts node `i` (from 0) with its old data.
    pub fn start_node(&mut self, i: usize) {
        assert!(self.children[i].is_none(), "node {} runs already", i + 1);
        let log =
            std::fs::File::options().create(true).append(true).open(self.log(i)).expect("a file for the node's log");
        // `scripts/test` sets this. Benchmarks measure the default.
        let threads = std::env::var("TEST_NODE_THREADS").ok();
        let child = command(&self.binary)
            .envs(threads.and_then(|threads| worker_threads(i as u64 + 1, &threads)))
            .arg("node")
            .arg("--config")
            .arg(self.config(i))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("the braid binary runs");
        self.children[i] = Some(child);
    }

    /// The process id of node `i`.
    pub fn process(&self, i: usize) -> u32 {
        self.children[i].as_ref().expect("the node runs").id()
    }

    /// Waits until the process of node `i` ends by itself. Returns the end of its log.
    pub async fn ended(&mut self, i: usize) -> String {
        self.exit_code(i).await;
        self.last_words(i)
    }

    /// Waits until the process of node `i` ends by itself. Returns its exit code, if no signal ended it.
    pub async fn exit_code(&mut self, i: usize) -> Option<i32> {
        let start = Instant::now();
        loop {
            let child = self.children[i].as_mut().expect("the node was started");
            if let Some(status) = child.try_wait().expect("our own child") {
                self.children[i] = None;
                return status.code();
            }
            assert!(start.elapsed() < BOUND, "node {} goes on:\n{}", i + 1, self.last_words(i));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops the process of node `i` without ending it (SIGSTOP), or lets it go on. Its connections stay open.
    pub fn pause(&self, i: usize, paused: bool) {
        signal(self.process(i), if paused { Signal::STOP } else { Signal::CONT });
    }

    /// Kills node `i` with `kill -9`.
    pub fn kill(&mut self, i: usize) {
        let mut child = self.children[i].take().expect("the node runs");
        child.kill().expect("a process of ours can be killed");
        child.wait().expect("a killed process ends");
    }

    /// Kills `nodes` with `kill -9`, all at once; starts them again after `down`; waits until all nodes serve requests.
    pub async fn restart(&mut self, nodes: &[usize], down: Duration) {
        for &node in nodes {
            self.kill(node);
        }
        tokio::time::sleep(down).await;
        for &node in nodes {
            self.start_node(node);
        }
        self.serving(&[0, 1, 2]).await;
    }

    /// The resident memory of node `i`, in bytes.
    pub fn resident_bytes(&self, i: usize) -> u64 {
        let id = self.children[i].as_ref().expect("the node runs").id();
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).expect("a process of ours");
        let line = status.lines().find_map(|it| it.strip_prefix("VmRSS:")).expect("a running process has it");
        let kib: u64 = line.trim().trim_end_matches("kB").trim().parse().expect("a number of KiB");
        kib * 1024
    }

    /// The size of all files of node `i`, in bytes. Files that vanish meanwhile are left out.
    pub fn disk_bytes(&self, i: usize) -> u64 {
        let mut bytes = 0;
        let mut left = vec![self.data_dirs[i].clone()];
        while let Some(dir) = left.pop() {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(it) if it.is_dir() => left.push(entry.path()),
                    Ok(it) => bytes += it.blocks() * 512, // without the holes
                    Err(_) => {}
                }
            }
        }
        bytes
    }

    /// The processor time that node `i` has used, in user and kernel mode.
    pub fn cpu(&self, i: usize) -> Duration {
        cpu_time(self.process(i))
    }

    /// Waits until each of `nodes` reports that it is ready and that every group has a leader.
    pub async fn serving(&mut self, nodes: &[usize]) {
        let start = Instant::now();
        for &i in nodes {
            let client = loop {
                match Client::connect(vec![self.clients[i].clone()], options()).await {
                    Ok(client) => break client,
                    Err(e) => self.not_yet(i, start, &e.to_string()).await,
                }
            };
            // Its own replicas have to run, too: other nodes would serve its clients without them.
            loop {
                let own = client.node_status(&self.clients[i]).await;
                match (own, client.cluster_status().await) {
                    (Ok(own), Ok(all)) => {
                        let led = !all.groups.is_empty() && all.groups.iter().all(|it| it.leader.is_some());
                        if own.ready && led && own.details.is_none_or(|it| it.failed_replicas.is_empty()) {
                            break;
                        }
                        self.not_yet(i, start, "a group has no leader, or its replica here does not run").await;
                    }
                    (Err(e), _) | (_, Err(e)) => self.not_yet(i, start, &e.to_string()).await,
                }
            }
        }
    }

    async fn not_yet(&mut self, i: usize, start: Instant, why: &str) {
        let ended = self.children[i].as_mut().and_then(|c| c.try_wait().expect("our own child"));
        assert!(ended.is_none(), "node {} ended: {ended:?}\n{}", i + 1, self.last_words(i));
        assert!(start.elapsed() < BOUND, "node {} does not serve: {why}\n{}", i + 1, self.last_words(i));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    fn log(&self, i: usize) -> PathBuf {
        self.dir.path().join(format!("node-{}.log", i + 1))
    }

    /// The end of node `i`'s log, for a failing test.
    pub fn last_words(&self, i: usize) -> String {
        let text = std::fs::read_to_string(self.log(i)).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        end_all(self.children.iter_mut().flatten());
    }
}

/// A free address whose port is left in TIME_WAIT. For a minute, the kernel gives it to no other test, but a node can
/// bind it.
pub fn reserve_address() -> std::io::Result<String> {
    Ok(format!("127.0.0.1:{}", reserve_port(0)?))
}

/// The same for a given port. 0 stands for any.
pub fn reserve_port(port: u16) -> std::io::Result<u16> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    let _client = TcpStream::connect(listener.local_addr()?)?;
    drop(listener.accept()?);
    Ok(listener.local_addr()?.port())
}
