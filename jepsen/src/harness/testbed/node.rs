//! One node: its configuration, its disk, and its process under a supervisor.
//!
//! Invariant: the supervisor does what the systemd unit does. It restarts a process that has ended by itself, except
//! after the exit codes that ask for an operator.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use braid_stream::NodeId;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use toml::{Table, Value};

use super::disk::Disk;
use super::network::Network;
use super::shim::{Shim, Word};
use super::{BUCKET, INSTALLED_IN};
use crate::cluster::signal;
use crate::harness::history::Recorder;
use crate::harness::nemesis::Fault;
use crate::harness::plan::Plan;

/// Short segments, so that logs roll over during a run. No throttling, because the readers poll more than Kinesis
/// allows.
const SETTINGS: &str = r#"
    memory_bytes = "1GiB"
    segment_bytes = "32MiB"
    disk_reserve_bytes = "128MiB"
    throttle = false
    metrics_listen = "off"
"#;

/// Where a node is installed.
pub struct Site<'a> {
    pub plan: &'a Plan,
    pub network: &'a Network,
    /// The network's host. It differs from the node's id only for a node that has joined.
    pub host: NodeId,
    pub scratch: &'a Path,
    pub out: &'a Path,
    pub recorder: &'a Recorder,
}

pub struct Node {
    pub id: NodeId,
    /// The address for clients.
    pub address: String,
    pub data_dir: PathBuf,
    disk: Option<Disk>,
    shim: Option<Shim>,
    /// The command that puts the node on its host.
    launcher: Vec<String>,
    config: PathBuf,
    log: PathBuf,
    recorder: Recorder,
    process: Arc<Process>,
    supervisor: Mutex<Option<Supervisor>>,
}

/// What the supervisor shares with the node.
#[derive(Default)]
struct Process {
    /// The id of the last process that was started.
    id: AtomicU32,
    /// How often a process has ended by itself.
    exits: AtomicU32,
    exits_expected: AtomicBool,
}

struct Supervisor {
    /// Closing this channel kills the process.
    signals: mpsc::UnboundedSender<Signal>,
    /// Returns whether it killed a running process.
    task: JoinHandle<bool>,
}

impl Node {
    /// Adapts the configuration in `folder` to the node's host and disk.
    pub(super) async fn install(id: NodeId, folder: &Path, site: Site<'_>) -> Result<Node> {
        let home = site.scratch.join(format!("node-{id}"));
        std::fs::create_dir(&home)?;
        let disk = if site.plan.needs_disks() { Some(Disk::create(&home).await?) } else { None };
        let data_dir = disk.as_ref().map_or(home.as_path(), Disk::mount_point).join("data");
        std::fs::create_dir(&data_dir)?;
        // An operator's `mkdir` is on disk long before the first power loss.
        File::open(data_dir.join(".."))?.sync_all()?;
        let shim = if site.plan.needs_shim() { Some(Shim::create(site.scratch, &home).await?) } else { None };
        let config = folder.join("node.toml");
        let settings = adapt(std::fs::read_to_string(&config)?.parse()?, folder, &data_dir, &site)?;
        std::fs::write(&config, settings.to_string())?;
        let host = site.network.host(site.host);
        if let (Some(shim), Some(source)) = (&shim, host.source) {
            shim.set(Word::SourceAddress, source.to_bits().into())?;
        }
        Ok(Node {
            id,
            address: host.client.to_string(),
            data_dir,
            disk,
            shim,
            launcher: host.launcher.clone(),
            config,
            log: site.out.join(format!("node-{id}.log")),
            recorder: site.recorder.clone(),
            process: Arc::default(),
            supervisor: Mutex::new(None),
        })
    }

    /// Starts `program` as this node.
    pub async fn start(&self, program: &Path) {
        let mut words = self.launcher.iter().map(Path::new).chain([program]);
        let mut command = Command::from(crate::cluster::command(words.next().expect("the program is there")));
        command.args(words).args(["node", "--config"]).arg(&self.config).stdin(Stdio::null()).kill_on_drop(true);
        command.envs(crate::cluster::worker_threads(self.id.0, "4"));
        if let Some(shim) = &self.shim {
            shim.preload(&mut command);
        }
        let (signals, received) = mpsc::unbounded_channel();
        let (id, log, recorder, process) = (self.id, self.log.clone(), self.recorder.clone(), self.process.clone());
        let task = tokio::spawn(async move {
            let ended = supervise(command, &log, received, &process, |status| {
                if !process.exits_expected.load(Ordering::Relaxed) {
                    let crash = format!("node {id} ended with {status} at {:.1?}", recorder.now());
                    recorder.history().crashes.push(crash);
                }
            });
            ended.await.unwrap_or_else(|error| {
                recorder.history().crashes.push(format!("node {id} could not be started: {error}"));
                false
            })
        });
        let previous = self.supervisor.lock().await.replace(Supervisor { signals, task });
        assert!(previous.is_none(), "node {id} was started twice");
    }

    /// Kills the process with SIGKILL, and waits for its end. Returns whether it was running.
    pub async fn kill(&self) -> bool {
        let Some(Supervisor { signals, task }) = self.supervisor.lock().await.take() else { return false };
        drop(signals);
        task.await.expect("the supervisor does not panic")
    }

    pub async fn signal(&self, signal: Signal) {
        if let Some(supervisor) = &*self.supervisor.lock().await {
            // A supervisor that has given up has recorded why.
            let _ = supervisor.signals.send(signal);
        }
    }

    pub fn process(&self) -> u32 {
        self.process.id.load(Ordering::Relaxed)
    }

    /// How often the node has ended by itself.
    pub fn exits(&self) -> u32 {
        self.process.exits.load(Ordering::Relaxed)
    }

    /// While exits are expected, only a panic counts as a crash.
    pub fn expect_exits(&self, expected: bool) {
        self.process.exits_expected.store(expected, Ordering::Relaxed);
    }

    /// The lines of the node's log that contain `text`.
    pub fn logged(&self, text: &str) -> Result<Vec<String>> {
        let log = std::fs::read(&self.log)?;
        Ok(String::from_utf8_lossy(&log).lines().filter(|line| line.contains(text)).map(str::to_owned).collect())
    }

    /// Whether the kernel reports the process as stopped by a signal.
    pub fn is_paused(&self) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process()));
        status.is_ok_and(|status| status.contains("State:\tT"))
    }

    pub fn disk(&self) -> Result<&Disk> {
        self.disk.as_ref().context("the node has no disk of its own")
    }

    pub fn shim(&self) -> Result<&Shim> {
        self.shim.as_ref().context("the node runs without the shim")
    }

    /// Kills the node, records the panics in its log, and unmounts its disk.
    pub async fn remove(&self) -> Result<()> {
        self.kill().await;
        let panics = self.logged("panicked at")?.into_iter();
        self.recorder.history().crashes.extend(panics.map(|line| format!("node {}: {line}", self.id)));
        match &self.disk {
            Some(disk) => disk.remove().await,
            None => Ok(()),
        }
    }
}

fn adapt(mut config: Table, folder: &Path, data_dir: &Path, site: &Site<'_>) -> Result<Table> {
    let text = |value: &dyn ToString| Value::from(value.to_string());
    for (_, value) in config.iter_mut() {
        if let Some(file) = value.as_str().and_then(|path| Path::new(path).strip_prefix(INSTALLED_IN).ok()) {
            *value = text(&folder.join(file).display());
        }
    }
    let host = site.network.host(site.host);
    config.extend(SETTINGS.parse::<Table>()?);
    // The workloads' small streams cross Raft groups, as large ones do by default, and as all do in a release.
    if site.plan.released.is_none() {
        config.insert("shards_per_group".into(), 1.into());
    }
    if site.plan.schedule.faults().any(|fault| fault == Fault::LostNode) {
        config.insert("replace_after".into(), "20s".into());
    }
    if site.plan.schedule.faults().any(|fault| fault == Fault::Bucket) {
        let bucket = site.scratch.join(BUCKET);
        std::fs::create_dir_all(&bucket)?;
        config.insert("object_store".into(), format!("file://{}", bucket.display()).into());
        config.insert("default_local_retention_hours".into(), 0.into());
    }
    config.insert("data_dir".into(), text(&data_dir.display()));
    config.insert("client_listen".into(), text(&host.client));
    config.insert("peer_listen".into(), text(&host.peer_listen));
    if config.contains_key("peer_advertise") {
        config.insert("peer_advertise".into(), text(&host.peer));
    }
    let members =
        config.get_mut("cluster").and_then(Value::as_array_mut).context("the configuration has no members")?;
    for member in members {
        let id = member["id"].as_integer().context("a member has no id")?;
        member["peer"] = text(&site.network.host(NodeId(id as u64)).peer);
    }
    Ok(config)
}

async fn supervise(
    mut command: Command,
    log: &Path,
    mut signals: mpsc::UnboundedReceiver<Signal>,
    process: &Process,
    crashed: impl Fn(ExitStatus),
) -> std::io::Result<bool> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdout(log.try_clone()?).stderr(log);
    while !signals.is_closed() {
        let mut child = command.spawn()?;
        let id = child.id().expect("nobody has waited for it yet");
        process.id.store(id, Ordering::Relaxed);
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                received = signals.recv() => match received {
                    Some(received) => signal(id, received),
                    None => return child.kill().await.map(|()| true),
                },
            }
        };
        process.exits.fetch_add(1, Ordering::Relaxed);
        // docs/reference/cli.md has the exit codes.
        match status.code() {
            Some(1 | 7) => {}
            Some(2 | 8) => {
                crashed(status);
                break;
            }
            _ => crashed(status),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(false)
}
