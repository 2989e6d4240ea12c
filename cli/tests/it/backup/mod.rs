//! A backup under load, and new clusters of other sizes made from it. Everything that was acknowledged before the
//! backup began is in each of them, at the same place.

mod continuing;
mod keyed;
mod manifests;
mod moved;
mod resources;
pub mod restoring;
mod rollback;
mod s3;
mod s3_options;
mod safeguards;
mod salvage;
mod tiered;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use braid_client::{Client, StreamSettings};
use braid_jepsen::cluster::Cluster;
use braid_jepsen::history::{Seen, Write};
use braid_jepsen::load::{Load, read_all, violations};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");
const STREAM: &str = "sensors";

/// How long the load runs beside each backup.
const BETWEEN: Duration = Duration::from_secs(1);

/// Runs `braid … -o json`; its result, or its message and exit code.
fn braid(arguments: &[&str]) -> Result<Value, (String, i32)> {
    let ended = Command::new(BINARY).args(arguments).args(["-o", "json"]).output().expect("the braid binary runs");
    match ended.status.success() {
        true => Ok(serde_json::from_slice(&ended.stdout).expect("one JSON document")),
        false => Err((String::from_utf8_lossy(&ended.stderr).into_owned(), ended.status.code().expect("not killed"))),
    }
}

/// Splits the stream's first open shard.
async fn split(client: &Client, endpoints: &str) {
    let open = client.list_shards(STREAM).await.expect("the stream's shards").into_iter().find(|it| it.is_open());
    let shard = open.expect("an open shard").id;
    braid(&["shard", "split", STREAM, &shard.to_string(), "--endpoint", endpoints]).expect("a split");
}

/// What the writers know of a backup that began at `began`: a record that was acknowledged later may be in it.
fn as_of(began: Instant, writes: &[Write]) -> Vec<Write> {
    let mut writes = writes.to_vec();
    for write in writes.iter_mut().filter(|write| write.known > began && write.seen != Seen::Refused) {
        write.seen = Seen::Unknown;
    }
    writes
}

/// Makes a new cluster of this many nodes from a backup.
async fn restored(backups: &str, nodes: usize) -> Cluster {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=nodes).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::configure(Path::new(BINARY), "", dir, data_dirs);
    let config = |i: usize| cluster.config(i).to_str().expect("UTF-8").to_owned();
    let first = braid(&["restore", backups, "--config", &config(0)]).expect("the first node is restored");
    let id = first["cluster"].as_str().expect("the new cluster's id");
    for i in 1..nodes {
        braid(&["restore", backups, "--config", &config(i), "--cluster", id]).expect("the node is restored");
    }
    let (why, code) = braid(&["restore", backups, "--config", &config(0)]).expect_err("the node has data now");
    assert!(code == 4 && why.contains("is not empty"), "{code}: {why}");
    cluster.start_all().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_load_becomes_a_cluster_of_any_size() {
    let cluster = Cluster::start(Path::new(BINARY), "throttle = \"off\"").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 4, StreamSettings::default()).await.expect("a stream");
    let endpoints = cluster.endpoints().join(",");
    let dir = tempfile::tempdir().expect("a directory for the backups");
    let backups = dir.path().to_str().expect("UTF-8");

    let unmounted = dir.path().join("disk");
    let into = unmounted.join("backups").display().to_string();
    let (why, code) = braid(&["backup", "create", &into, "--endpoint", &endpoints]).expect_err("no such disk");
    assert!(code == 4 && why.contains("mount its disk") && !unmounted.exists(), "{code}: {why}");

    let load = Load::start(&client, STREAM, "w", 16, Duration::ZERO).await;
    let mut began = Instant::now();
    let mut copied = Vec::new();
    for _ in 0..3 {
        tokio::time::sleep(BETWEEN).await;
        split(&client, &endpoints).await;
        began = Instant::now();
        let created = braid(&["backup", "create", backups, "--keep", "2", "--endpoint", &endpoints]);
        let created = created.expect("a backup beside the load");
        copied
            .push((created["copied_bytes"].as_u64().expect("a number"), created["bytes"].as_u64().expect("a number")));
    }
    let writes = as_of(began, &load.stop().await);
    drop(cluster);
    assert!(copied[2].0 < copied[2].1, "the third backup copies only what is new: {copied:?}");

    let contents = braid(&["backup", "verify", backups]).expect("a whole backup");
    let acked = writes.iter().filter(|write| matches!(write.seen, Seen::Acked { .. })).count() as u64;
    assert!(acked > 100 && contents["records"].as_u64() >= Some(acked), "{acked} acknowledged before: {contents}");
    for nodes in [1, 4] {
        let cluster = restored(backups, nodes).await;
        let client = cluster.client().await;
        let reads = read_all(&client, STREAM).await;
        println!("{nodes} nodes: {acked} records acknowledged before the backup, {} read", reads.len());
        let wrong = violations(&writes, &reads);
        assert!(wrong.is_empty(), "{} violations, the first: {:#?}", wrong.len(), &wrong[..wrong.len().min(10)]);
    }
}

#[test]
fn a_damaged_backup_is_refused_with_the_name_of_its_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let backups = dir.path().to_str().expect("UTF-8");
    let (why, code) = braid(&["backup", "verify", backups]).expect_err("there is none");
    assert!(code == 4 && why.contains("has no backup"), "{code}: {why}");
    std::fs::write(dir.path().join("2026-12-19T010203.456Z.json"), "{").expect("a file");
    let (why, code) = braid(&["backup", "verify", backups]).expect_err("half a list");
    assert!(code == 1 && why.contains("2026-12-19T010203.456Z.json is corrupt"), "{code}: {why}");
}
