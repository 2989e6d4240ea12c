//! Real nodes whose disk or process is not what it was: an older copy of the data directory, a copy of a running node's,
//! a lost part of it, a process that is stopped while its connections stay open.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use braid_client::{Client, StreamSettings};
use braid_jepsen::cluster::{Cluster, NODES};
use braid_jepsen::load::{Load, read_all, violations};
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::{PutRecordsRequest, PutRecordsRequestEntry, PutRecordsResponse};
use tonic::Request;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");
const STREAM: &str = "sensors";

/// The node that suffers, counted from 0.
const VICTIM: usize = 2;

/// The deadline of calls to a cluster with a stopped node. They must be over long before it.
const DEADLINE: Duration = Duration::from_secs(80);

/// Starts three nodes whose data is in `node-1` to `node-3` of the returned directory.
async fn cluster() -> (Cluster, tempfile::TempDir) {
    let data = tempfile::tempdir().expect("a directory for the nodes' data");
    let dirs: Vec<PathBuf> = (1..=NODES).map(|id| data.path().join(format!("node-{id}"))).collect();
    let cluster = Cluster::start_in(Path::new(BINARY), "", tempfile::tempdir().expect("a directory"), dirs).await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 12, StreamSettings::default()).await.expect("a stream");
    (cluster, data)
}

fn copy(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs");
    assert!(done.success(), "{} is not copied", from.display());
}

/// Starts the victim, which must end by itself and say these words.
async fn refuses(cluster: &mut Cluster, words: &[&str]) {
    cluster.start_node(VICTIM);
    let said = cluster.ended(VICTIM).await;
    for word in words {
        assert!(said.contains(word), "nothing about {word:?} in:\n{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_of_a_node_refuses_to_take_part() {
    let (mut cluster, data) = cluster().await;
    let (dir, older, newest) = (data.path().join("node-3"), data.path().join("older"), data.path().join("newest"));
    cluster.kill(VICTIM);
    copy(&dir, &older);
    cluster.start_node(VICTIM);
    cluster.serving(&[0, 1, 2]).await;
    let client = cluster.client().await;
    let load = Load::start(&client, STREAM, "w", 8, Duration::ZERO).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let writes = load.stop().await;
    cluster.kill(VICTIM);

    std::fs::rename(&dir, &newest).expect("renamed");
    std::fs::rename(&older, &dir).expect("renamed");
    refuses(&mut cluster, &["older copy", "replace-node"]).await;

    std::fs::remove_dir_all(&dir).expect("removed");
    std::fs::rename(&newest, &dir).expect("renamed");
    cluster.start_node(VICTIM);
    cluster.serving(&[0, 1, 2]).await;
    let wrong = violations(&writes, &read_all(&client, STREAM).await);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_refuses_to_start_and_the_node_goes_on() {
    let (mut cluster, data) = cluster().await;
    let (original, copied) = (data.path().join("node-3"), data.path().join("copied"));
    copy(&original, &copied);
    // The copy runs elsewhere, with a configuration that is otherwise the same.
    let config = std::fs::read_to_string(cluster.config(VICTIM)).expect("a configuration");
    let moved = config.lines().map(|line| match line.split_once(" = ") {
        Some((name @ ("client_listen" | "peer_listen"), _)) => format!("{name} = \"127.0.0.1:0\""),
        Some(("data_dir", _)) => format!("data_dir = {copied:?}"),
        _ => line.to_owned(),
    });
    let path = data.path().join("copied.toml");
    std::fs::write(&path, moved.collect::<Vec<_>>().join("\n")).expect("a configuration");
    let ended = Command::new(BINARY).args(["node", "--config"]).arg(&path).output().expect("braid runs");
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && said.contains("is a copy") && said.contains("identity.json"), "{said}");
    cluster.serving(&[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_catalog_says_so() {
    let (mut cluster, data) = cluster().await;
    let (catalog, past) = (data.path().join("node-3/groups/0"), data.path().join("node-3/past.json"));
    // A node notes how far its logs have got every ten seconds.
    let start = Instant::now();
    while !std::fs::read_to_string(&past).is_ok_and(|past| past.contains(r#""reached":{"0""#)) {
        assert!(start.elapsed() < Duration::from_secs(90), "{:?}", std::fs::read_to_string(&past));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.kill(VICTIM);
    std::fs::remove_dir_all(&catalog).expect("removed");
    refuses(&mut cluster, &["groups/0 is empty", "bring the newest directory back"]).await;
}

/// Puts records into all shards through one node.
async fn put(client: &Client, address: &str) -> PutRecordsResponse {
    let entry = |n: u32| PutRecordsRequestEntry {
        data: "x".into(),
        partition_key: n.to_string(),
        ..PutRecordsRequestEntry::default()
    };
    let records = (0..200).map(entry).collect();
    let mut request = Request::new(PutRecordsRequest {
        stream_name: STREAM.into(),
        records,
        keep_order: false,
        ..Default::default()
    });
    request.set_timeout(DEADLINE);
    let mut node = BraidClient::new(client.channel(address).expect("a channel"));
    node.put_records(request).await.expect("an answer").into_inner()
}

/// Calls to a stopped leader once took their whole deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_holds_nobody_up() {
    let (cluster, _data) = cluster().await;
    let client = cluster.client().await;
    // On a busy machine, it may get its leaderships only after a while.
    let start = Instant::now();
    loop {
        let status = client.cluster_status().await.expect("the cluster's status");
        if status.groups.iter().any(|group| group.leader.is_some_and(|node| node.0 == VICTIM as u64 + 1)) {
            break;
        }
        assert!(start.elapsed() < DEADLINE, "node {} leads nothing: {:?}", VICTIM + 1, status.groups);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let through = &cluster.endpoints()[0];
    cluster.pause(VICTIM, true);
    let start = Instant::now();
    let first = put(&client, through).await;
    let took = start.elapsed();
    let second = put(&client, through).await;
    cluster.pause(VICTIM, false);
    println!("{} of 200 records failed after {took:?}, then {}", first.failed_record_count, second.failed_record_count);
    assert!(took < DEADLINE / 2, "the first call took {took:?}");
    assert_eq!(second.failed_record_count, 0, "{second:?}");
}
