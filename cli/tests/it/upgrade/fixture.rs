//! A recording, unpacked, with a node of this version on its data.
//!
//! Invariant: the node and every program have a clock that continues where the release stopped. By the real one, records,
//! sessions and producers would have expired.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant, SystemTime};

use braid_env::net;
use braid_env::seam::Seams;
use braid_env::time::{WallClock, unix_ms};
use braid_jepsen::cluster::command;
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use flate2::read::GzDecoder;
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

use super::{BOUND, ROOT};

#[derive(Deserialize)]
pub struct Manifest {
    stopped_ms: u64,
    key: String,
    settings: BTreeMap<String, Value>,
    /// Where it must be unpacked, if its data has absolute paths.
    directory: Option<PathBuf>,
    /// The folder that is the node's object store.
    bucket: Option<String>,
    /// Where its specs expect PostgreSQL.
    pub database_port: Option<u16>,
    /// The variables in which its scripts expect free ports.
    #[serde(default = "only_mqtt_port")]
    pub ports: Vec<String>,
    /// The script that starts each program.
    #[serde(default)]
    pub programs: BTreeMap<String, String>,
}

fn only_mqtt_port() -> Vec<String> {
    vec!["MQTT_PORT".to_owned()]
}

pub struct Fixture {
    pub manifest: Manifest,
    directory: PathBuf,
    clock_offset_s: i64,
    /// Has the clock's library, and the recording unless that names its own directory.
    temporary: TempDir,
    /// Keeps other test runs out of that directory.
    _lock: Option<File>,
}

impl Fixture {
    pub fn unpack(recording: &Path) -> Fixture {
        let archive = || tar::Archive::new(GzDecoder::new(File::open(recording.join("stored.tar.gz")).unwrap()));
        let temporary = tempfile::tempdir().unwrap();
        let mut directory = temporary.path().join("recording");
        archive().unpack(&directory).unwrap();
        let manifest: Manifest = serde_json::from_slice(&fs::read(directory.join("manifest.json")).unwrap()).unwrap();
        let lock = manifest.directory.as_deref().map(claim);
        if let Some(fixed) = &manifest.directory {
            archive().unpack(fixed).unwrap();
            directory = fixed.clone();
        }
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(temporary.path().join("clock.so"));
        assert!(compiler.arg(format!("{ROOT}/tests/releases/clock.c")).status().unwrap().success());
        let clock_offset_s = (manifest.stopped_ms as i64 - unix_ms(SystemTime::now()) as i64) / 1_000 + 1;
        Fixture { manifest, directory, clock_offset_s, temporary, _lock: lock }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// For the node.
    pub fn clock(&self) -> Seams {
        let now_ms = unix_ms(SystemTime::now()).saturating_add_signed(1_000 * self.clock_offset_s);
        Seams::real().with_wall_clock(&WallClock::starting_at(now_ms))
    }

    /// The release's settings, with new ports.
    pub async fn configure(&self, data_dir: &str) -> (NodeConfig, Listeners) {
        let any = || net::listen("127.0.0.1:0".parse().unwrap());
        let listeners = Listeners { peer: any().await.unwrap(), client: any().await.unwrap() };
        let (peer, client) = (listeners.peer.local_addr().unwrap(), listeners.client.local_addr().unwrap());
        let mut text = format!(
            "node_id = 1\nzone = 'z1'\ndata_dir = {:?}\npeer_listen = '{peer}'\nclient_listen = '{client}'\n\
             metrics_listen = '127.0.0.1:0'\ndisk_reserve_bytes = 0\ncluster = 'id=1,zone=z1,peer={peer},client={client}'\n",
            self.path(data_dir)
        );
        for (name, value) in &self.manifest.settings {
            let file = value.as_str().map(|name| self.path(name)).filter(|path| path.exists());
            text += &file.map_or_else(|| format!("{name} = {value}\n"), |path| format!("{name} = {path:?}\n"));
        }
        if let Some(bucket) = &self.manifest.bucket {
            text += &format!("object_store = 'file://{}'\n", self.path(bucket).display());
        }
        (NodeConfig::from_sources(Some((Path::new("node.toml"), &text)), [], []).unwrap(), listeners)
    }

    pub async fn start(&self, config: NodeConfig, listeners: Listeners) -> Node {
        let node = Node::start_on(config, listeners).await.unwrap();
        node.ready(BOUND).await.unwrap();
        let (catalog, address) = (node.groups().catalog().unwrap(), node.client_address().to_string());
        let started = Instant::now();
        while catalog.state(|c| c.nodes().values().any(|member| member.addresses.client != address)) {
            assert!(started.elapsed() < BOUND, "the node does not register its new address");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        node
    }

    /// A shell in the recording's directory, with this version's programs.
    pub fn shell(&self, node: &Node, script: &str) -> Command {
        let programs = Path::new(env!("CARGO_BIN_EXE_braid")).parent().unwrap();
        let mut shell = command("bash");
        shell.args(["--norc", "-euo", "pipefail", "-c", script]).current_dir(&self.directory);
        shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        shell.env("LD_PRELOAD", self.temporary.path().join("clock.so"));
        shell.env("CLOCK_OFFSET_S", self.clock_offset_s.to_string());
        shell.env("BRAID_ENDPOINT", node.client_address().to_string());
        if self.manifest.settings.contains_key("credentials") {
            shell.env("BRAID_KEY", &self.manifest.key);
        }
        shell
    }

    pub async fn run(&self, node: &Node, script: &str) -> Output {
        let mut shell = self.shell(node, script);
        tokio::task::spawn_blocking(move || shell.output().unwrap()).await.unwrap()
    }

    /// Repeats the commands of a recording, and compares their JSON documents with the recorded ones.
    pub async fn replay(&self, node: &Node, recording: &Path, matches: fn(&Value, &Value) -> bool) {
        // The first release printed its errors as text, so its recording does not say which commands failed.
        let has_json_errors = !recording.parent().unwrap().ends_with("c133759");
        let mut changed = Vec::new();
        for entry in fs::read_to_string(recording).unwrap().lines() {
            let (line, recorded): (String, Value) = serde_json::from_str(entry).unwrap();
            let output = self.run(node, &format!("braid {line} -o json")).await;
            if recorded == Value::Array(Vec::new()) && output.status.success() {
                continue; // The release printed no JSON, as for an empty list of errors.
            }
            let text = String::from_utf8(if output.stdout.is_empty() { output.stderr } else { output.stdout }).unwrap();
            let documents: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            let is_new_error = has_json_errors && is_error(documents.first()) && !is_error(recorded.get(0));
            if documents.is_empty()
                || is_new_error
                || !matches(&by_shard(recorded.clone()), &by_shard(documents.into()))
            {
                changed.push(format!("braid {line}\nrecorded: {recorded}\nnow: {text}"));
            }
        }
        assert!(changed.is_empty(), "{}:\n{}", recording.display(), changed.join("\n"));
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.manifest.programs.keys() {
                eprintln!("== {name}\n{}", fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default());
            }
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Waits until no other test uses the directory, and empties it.
fn claim(directory: &Path) -> File {
    let path = directory.with_extension("lock");
    // Another user may own the file.
    let lock = File::open(&path).or_else(|_| File::create(&path)).unwrap();
    lock.lock().unwrap();
    if directory.exists() {
        fs::remove_dir_all(directory).unwrap();
    }
    fs::create_dir(directory).unwrap();
    lock
}

fn is_error(document: Option<&Value>) -> bool {
    document.is_some_and(|document| document.pointer("/error/exit_code").is_some())
}

/// Records have an order only within their shard.
fn by_shard(mut documents: Value) -> Value {
    documents.as_array_mut().unwrap().sort_by_key(|document| document["shard"].to_string());
    documents
}
