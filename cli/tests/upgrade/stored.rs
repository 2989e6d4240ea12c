//! Starts this version on the data directories and backups that the releases wrote, and repeats the commands whose output
//! they recorded (`releases/README.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use braid_env::net;
use braid_env::seam::Seams;
use braid_env::time::WallClock;
use braid_jepsen::cluster::command;
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use braid_stream::Level;
use flate2::read::GzDecoder;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{BOUND, releases};

/// Keys whose values depend on the run, not on the stored data; and a closed shard's ending number, which c133759 computed
/// differently from Kinesis.
const VOLATILE: &[&str] = &[
    "elapsed_ms",
    "ending_sequence_number",
    "leader_address",
    "consumers",
    "hottest_shard",
    "hottest_shard_write_percent",
];

#[derive(Deserialize)]
struct Manifest {
    stopped_ms: u64,
    key: String,
    settings: BTreeMap<String, Value>,
}

/// A release's files, unpacked.
struct Fixture {
    dir: tempfile::TempDir,
    manifest: Manifest,
}

impl Fixture {
    fn unpack(release: &Path) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let archive = GzDecoder::new(File::open(release.join("stored.tar.gz")).unwrap());
        tar::Archive::new(archive).unpack(&dir).unwrap();
        let manifest = serde_json::from_slice(&fs::read(dir.path().join("manifest.json")).unwrap()).unwrap();
        Fixture { dir, manifest }
    }

    /// A clock that continues where the release stopped. By the real one, retention would delete the records some day.
    fn clock(&self) -> Seams {
        Seams::real().with_wall_clock(&WallClock::starting_at(self.manifest.stopped_ms + 1_000))
    }

    /// The release's settings, with new ports.
    async fn configure(&self, data_dir: &str) -> (NodeConfig, Listeners) {
        let any = || net::listen("127.0.0.1:0".parse().unwrap());
        let listeners = Listeners { peer: any().await.unwrap(), client: any().await.unwrap() };
        let (peer, client) = (listeners.peer.local_addr().unwrap(), listeners.client.local_addr().unwrap());
        let mut text = format!(
            "node_id = 1\nzone = 'z1'\ndata_dir = {:?}\npeer_listen = '{peer}'\nclient_listen = '{client}'\n\
             metrics_listen = '127.0.0.1:0'\ndisk_reserve_bytes = 0\ncluster = 'id=1,zone=z1,peer={peer},client={client}'\n",
            self.dir.path().join(data_dir)
        );
        for (name, value) in &self.manifest.settings {
            let file = value.as_str().map(|name| self.dir.path().join(name)).filter(|path| path.exists());
            text += &file.map_or_else(|| format!("{name} = {value}\n"), |path| format!("{name} = {path:?}\n"));
        }
        (NodeConfig::from_sources(Some((Path::new("node.toml"), &text)), [], []).unwrap(), listeners)
    }

    async fn start(&self, config: NodeConfig, listeners: Listeners) -> Node {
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

    async fn braid(&self, node: &Node, line: &str) -> Output {
        let mut braid = command(env!("CARGO_BIN_EXE_braid"));
        braid.args(line.split(' ')).current_dir(&self.dir).env("BRAID_ENDPOINT", node.client_address().to_string());
        if self.manifest.settings.contains_key("credentials") {
            braid.env("BRAID_KEY", &self.manifest.key);
        }
        tokio::task::spawn_blocking(move || braid.output().unwrap()).await.unwrap()
    }

    /// Repeats the commands of a recording, and compares their JSON documents with the recorded ones.
    async fn replay(&self, node: &Node, recording: &Path, matches: fn(&Value, &Value) -> bool) {
        let mut changed = Vec::new();
        for entry in fs::read_to_string(recording).unwrap().lines() {
            let (line, recorded): (String, Value) = serde_json::from_str(entry).unwrap();
            let output = self.braid(node, &format!("{line} -o json")).await;
            let text = String::from_utf8(if output.stdout.is_empty() { output.stderr } else { output.stdout }).unwrap();
            let documents: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            if documents.is_empty() || !matches(&by_shard(recorded.clone()), &by_shard(documents.into())) {
                changed.push(format!("braid {line}\nrecorded: {recorded}\nnow: {text}"));
            }
        }
        assert!(changed.is_empty(), "{}:\n{}", recording.display(), changed.join("\n"));
    }

    async fn assert_whole(&self, node: &Node, release: &Path, matches: fn(&Value, &Value) -> bool) {
        self.replay(node, &release.join("values.jsonl"), matches).await;
        let bulk = self.braid(node, "get bulk --lines").await;
        assert!(
            bulk.stdout == fs::read(self.dir.path().join("bulk")).unwrap(),
            "{}",
            String::from_utf8_lossy(&bulk.stderr)
        );
    }
}

/// Records have an order only within their shard.
fn by_shard(mut documents: Value) -> Value {
    documents.as_array_mut().unwrap().sort_by_key(|document| document["shard"].to_string());
    documents
}

/// Whether `now` has all of `recorded`'s values. It may have more keys.
fn has_values(recorded: &Value, now: &Value) -> bool {
    match (recorded, now) {
        (Value::Object(recorded), _) => recorded.iter().all(|(key, value)| {
            let matches = if VOLATILE.contains(&key.as_str()) { has_keys } else { has_values };
            now.get(key).is_some_and(|now| matches(value, now))
        }),
        (Value::Array(recorded), Value::Array(now)) => {
            recorded.len() == now.len() && recorded.iter().zip(now).all(|(recorded, now)| has_values(recorded, now))
        }
        _ => recorded == now,
    }
}

/// Like [`has_values`], for the documents of a restored cluster. It has closed all shards, and continues in new ones.
fn has_restored_values(recorded: &Value, now: &Value) -> bool {
    let (mut recorded, mut now) = (recorded.clone(), now.clone());
    let is_shard_list = recorded.pointer("/0/0/state").is_some();
    let shards = if is_shard_list { "/0" } else { "/0/shards" };
    match (recorded.pointer_mut(shards), now.pointer_mut(shards)) {
        (Some(Value::Array(recorded)), Some(Value::Array(now))) => {
            now.truncate(recorded.len());
            recorded.iter_mut().filter_map(|shard| shard.get_mut("state")).for_each(|state| *state = "closed".into());
        }
        (Some(recorded), Some(now)) if now.as_u64() > recorded.as_u64() => *now = recorded.clone(),
        _ => {}
    }
    has_values(&recorded, &now)
}

/// Whether `now` has all of `recorded`'s keys, with the same types. `null` and an empty array fit any.
fn has_keys(recorded: &Value, now: &Value) -> bool {
    match (recorded, now) {
        (Value::Null, _) | (_, Value::Null) => true,
        (Value::Object(recorded), _) => recorded
            .iter()
            .all(|(key, value)| key.starts_with("shardId-") || now.get(key).is_some_and(|now| has_keys(value, now))),
        (Value::Array(recorded), Value::Array(now)) => {
            now.is_empty() || recorded.iter().all(|recorded| now.iter().any(|now| has_keys(recorded, now)))
        }
        // c133759 printed 64-bit ids as numbers, which many JSON parsers round.
        (Value::Number(id), Value::String(text)) if id.as_u64() > Some(1 << 53) => id.to_string() == *text,
        _ => std::mem::discriminant(recorded) == std::mem::discriminant(now),
    }
}

/// Waits until the node has exported each recorded series with all of its labels.
async fn assert_metrics(node: &Node, release: &Path) {
    let recorded = fs::read_to_string(release.join("metrics.txt")).unwrap();
    let mut missing: BTreeSet<Vec<&str>> = recorded.lines().map(|line| line.split(' ').collect()).collect();
    let started = Instant::now();
    while !missing.is_empty() {
        assert!(started.elapsed() < BOUND, "{}: metrics are gone: {missing:#?}", release.display());
        let mut socket = tokio::net::TcpStream::connect(node.metrics_address().unwrap()).await.unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut page = String::new();
        socket.read_to_string(&mut page).await.unwrap();
        for line in page.lines() {
            let words: Vec<&str> = line.split(['{', '=', ',', ' ']).collect();
            missing.retain(|series| series[0] != words[0] || !series.iter().all(|word| words.contains(word)));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn released_data_directories_open_whole_and_keep_their_json_keys_and_metrics() {
    for release in releases() {
        let fixture = Fixture::unpack(&release);
        let _clock = fixture.clock().enter();
        let (config, listeners) = fixture.configure("data-1").await;
        let node = fixture.start(config, listeners).await;
        fixture.assert_whole(&node, &release, has_values).await;
        fixture.braid(&node, "cluster upgrade --finalize").await;
        assert_eq!(node.groups().catalog().unwrap().state(|c| c.level()), Level::NEWEST);
        fixture.replay(&node, &release.join("values.jsonl"), has_values).await;
        fixture.replay(&node, &release.join("keys.jsonl"), has_keys).await;
        assert_metrics(&node, &release).await;
        node.shutdown().await;
    }
}

#[tokio::test]
async fn released_backups_restore_whole() {
    // The first release had no backups.
    for release in releases().into_iter().filter(|release| !release.ends_with("c133759")) {
        let fixture = Fixture::unpack(&release);
        let _clock = fixture.clock().enter();
        let (config, listeners) = fixture.configure("restored").await;
        fs::create_dir(&config.data_dir).unwrap();
        let store = braid_backup::Store::at(&fixture.dir.path().join("backup"));
        braid_backup::restore(config.clone(), &store, &store.open(None).await.unwrap(), None).await.unwrap();
        let node = fixture.start(config, listeners).await;
        fixture.assert_whole(&node, &release, has_restored_values).await;
        node.shutdown().await;
    }
}
