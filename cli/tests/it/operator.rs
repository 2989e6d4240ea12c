//! What an operator types while a cluster is in trouble, against real nodes.
#![allow(clippy::too_many_lines)] // a long story

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use braid_admin::scan::Scan;
use braid_client::Position;
use braid_jepsen::cluster::{BOUND, Cluster, KEY, command, signal};
use flate2::read::GzDecoder;
use rustix::process::Signal;
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");

/// However full the disk of the machine is that runs the test, the nodes don't mind.
const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 3";

fn braid(cluster: &Cluster, arguments: &[&str]) -> Output {
    cluster.braid(arguments).output().expect("the braid binary runs")
}

/// Runs a command that must end with this code. Returns what it printed: results, and everything else.
fn expect(code: i32, cluster: &Cluster, arguments: &[&str]) -> (String, String) {
    let output = braid(cluster, arguments);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{arguments:?}\n{out}\n{err}");
    (out, err)
}

/// Repeats a command until it prints this. Returns all that it printed.
async fn until(cluster: &Cluster, arguments: &[&str], part: &str) -> String {
    until_output(cluster, arguments, part, |out| out.contains(part)).await
}

async fn until_output(cluster: &Cluster, arguments: &[&str], what: &str, holds: impl Fn(&str) -> bool) -> String {
    let start = Instant::now();
    loop {
        let (out, _) = expect(0, cluster, arguments);
        if holds(&out) {
            return out;
        }
        assert!(start.elapsed() < BOUND, "{arguments:?} does not print {what:?}:\n{out}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The files of a `.tar.gz`, by their names without the first folder.
fn files(path: &Path) -> Vec<(String, String)> {
    let mut archive = tar::Archive::new(GzDecoder::new(std::fs::File::open(path).expect("the bundle")));
    let file = |entry: std::io::Result<tar::Entry<'_, _>>| {
        let mut entry = entry.expect("a whole archive");
        let name = entry.path().expect("a name").iter().skip(1).collect::<std::path::PathBuf>().display().to_string();
        let mut text = String::new();
        entry.read_to_string(&mut text).expect("text");
        (name, text)
    };
    archive.entries().expect("an archive").map(file).collect()
}

/// Node 4 is in the zone of node 1, so that it can take its place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_stopped_and_replaced() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=4).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::start_in(Path::new(BINARY), SETTINGS, dir, data_dirs).await;
    let (out, _) = expect(0, &cluster, &["cluster", "health", "--wait=60s"]);
    assert_eq!(out, "HEALTHY  Any one node may fail.\n");
    let (out, err) = expect(0, &cluster, &["cluster", "replace-node", "--from", "1", "--to", "4", "--dry-run"]);
    assert!(out.contains("the catalog: node 1 to node 4") && err.contains("braid node drain 1"), "{out}\n{err}");
    let refused = braid(&cluster, &["cluster", "replace-node", "--from", "1", "--to", "4"]);
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("node 1 answers"));

    // A client that sends HTTP/2's preface and then hangs keeps the process alive beyond the command.
    let mut hung = TcpStream::connect(cluster.endpoints()[0].as_str()).expect("a connection");
    hung.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("the node reads it");
    let (out, err) = expect(0, &cluster, &["node", "stop", "1", "--when-safe"]);
    assert_eq!(out, "node 1 has stopped\n");
    assert!(err.contains("systemctl restart braid"), "{err}");
    signal(cluster.process(0), Signal::TERM); // as that command does
    drop(hung);
    assert_eq!(cluster.exit_code(0).await, Some(0), "a service manager would start it again");
    let (_, err) = expect(4, &cluster, &["node", "stop", "2"]);
    assert!(err.contains("node 2 can't be stopped now") && err.contains("--when-safe"), "{err}");
    let (out, _) = expect(10, &cluster, &["cluster", "health"]);
    assert!(out.starts_with("AT RISK") && out.contains("- Node 1 in zone a does not answer"), "{out}");
    assert!(out.contains("      systemctl start braid\n"), "{out}");
    let (out, _) = expect(10, &cluster, &["cluster", "health", "-o", "json"]);
    let health: Value = serde_json::from_str(&out).expect("one JSON document");
    assert_eq!(
        (&health["verdict"], &health["problems"][0]["command"]),
        (&"at_risk".into(), &"systemctl start braid".into())
    );
    let out = until(&cluster, &["cluster", "status"], "1:a?").await; // nobody knows what node 1 lacks
    let first = out.lines().find(|line| line.starts_with("1 ")).expect("node 1's line");
    assert!(first.contains("DOWN") && first.contains("member"), "{out}");

    let (_, err) = expect(0, &cluster, &["cluster", "replace-node", "--from", "1", "--to", "4"]);
    assert!(err.contains("Node 4 has all replicas of node 1. Never start node 1 again."), "{err}");
    expect(0, &cluster, &["cluster", "replace-node", "--from", "1", "--to", "4"]); // shows the progress again
    let (out, _) = expect(0, &cluster, &["cluster", "health", "--wait=60s"]);
    assert!(out.starts_with("HEALTHY"), "{out}");
    // The lags are unknown while a leadership moves to the new node.
    let out = until_output(&cluster, &["cluster", "status"], "all lags", |out| !out.contains('?')).await;
    assert!(out.contains("Permanently removed: node 1 (replaced)") && !out.contains("DOWN"), "{out}");
    let (_, err) = expect(3, &cluster, &["node", "stop", "9"]);
    assert!(err.contains("there is no node 9"), "{err}");

    cluster.start_node(0);
    let said = cluster.ended(0).await;
    assert!(said.contains("node 1 was replaced by node 4") && said.contains("Keep this node stopped"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_health_check_asks_no_other_node_of_the_clients_zone() {
    let cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    expect(0, &cluster, &["cluster", "health", "--wait=60s"]);
    let mut ready = command(BINARY);
    ready.args(["node", "ready", "--client-zone=c", "--endpoint"]).arg(&cluster.endpoints()[0]);
    let output = ready.env("BRAID_KEY", KEY).output().expect("the braid binary runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "node 1 in zone a is ready\n", "{output:?}");
}

/// `braid get` reads with a scan, which begins at the node in the client's zone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_leaves_a_silent_node_in_time_and_for_all_shards() {
    let dir = tempfile::tempdir().expect("a directory for the node");
    let data_dirs = vec![dir.path().join("node-1")];
    let cluster = Cluster::start_in(Path::new(BINARY), SETTINGS, dir, data_dirs).await;
    expect(0, &cluster, &["stream", "create", "s", "--shards", "24"]);
    expect(0, &cluster, &["put", "s", "record"]);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoints = vec![silent.local_addr().expect("an address").to_string(), cluster.endpoints().remove(0)];
    let scan =
        Scan { client: cluster.client().await, endpoints, patience: Duration::from_secs(10), stream: "s".into() };
    let shards = scan.client.list_shards("s").await.expect("the shards");

    let mut records = 0;
    for (_, mut pages) in scan.shards(shards.iter().map(|shard| (shard.id, Position::TrimHorizon)).collect()) {
        while let Some(page) = pages.recv().await {
            records += page.expect("a page from the other node").len();
        }
    }
    assert_eq!(records, 1);
    silent.set_nonblocking(true).expect("an open socket");
    let connections = silent.incoming().take_while(Result::is_ok).count();
    assert!(connections < shards.len(), "{connections} readers have waited for the silent node");
}

/// Raft group 2 is on nodes 2, 3 and 4. The catalog keeps its quorum on nodes 1 and 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_not_replaced_while_one_of_its_groups_has_no_quorum() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=4).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::start_in(Path::new(BINARY), SETTINGS, dir, data_dirs).await;
    expect(0, &cluster, &["cluster", "health", "--wait=60s"]);
    cluster.kill(1);
    cluster.kill(3);
    let replace = |flag: &'static str| ["cluster", "replace-node", "--from", "4", "--to", "1", flag];
    for flag in ["--dry-run", "--no-wait", "--force"] {
        let (_, err) = expect(4, &cluster, &replace(flag));
        assert!(err.contains("Raft group 2 has no quorum") && err.contains("salvage.md"), "{err}");
    }

    cluster.start_node(1);
    cluster.serving(&[1]).await;
    expect(0, &cluster, &replace("--no-wait"));
    cluster.kill(1);
    expect(0, &cluster, &replace("--no-wait")); // a repeated command needs no quorum of the group
}

/// Node 1 is in zone 2, node 2 in zone 1, and node 3 in zone 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_with_a_number_as_its_name_can_be_asked_about() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=3).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::configure(Path::new(BINARY), SETTINGS, dir, data_dirs);
    for i in 0..3 {
        let text = std::fs::read_to_string(cluster.config(i)).expect("a configuration");
        let text = text.replace("\"a\"", "\"2\"").replace("\"b\"", "\"1\"").replace("\"c\"", "\"3\"");
        std::fs::write(cluster.config(i), text).expect("a configuration");
    }
    cluster.start_all().await;
    expect(0, &cluster, &["cluster", "health", "--wait=60s"]);
    for (what, node, warns) in [("1", 1, true), ("--zone=1", 2, false), ("3", 3, false)] {
        let output = braid(&cluster, &["safe-to-stop", what, "-o", "json"]);
        let answer: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
        assert_eq!(answer["nodes"], serde_json::json!([node]), "{what}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("write --zone"), warns, "{output:?}");
    }
}

/// Once, the command waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_is_not_stopped_when_that_is_safe() {
    let dir = tempfile::tempdir().expect("a directory for the node");
    let data_dirs = vec![dir.path().join("node-1")];
    let cluster = Cluster::start_in(Path::new(BINARY), SETTINGS, dir, data_dirs).await;
    let (_, err) = expect(4, &cluster, &["node", "stop", "1", "--when-safe"]);
    assert!(err.contains("the only replica") && err.contains("systemctl restart braid"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_debug_bundle_has_everything_but_secrets() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let keys = dir.path().join("credentials");
    let (id, secret) = KEY.split_once(':').expect("a key");
    let key = format!("[[key]]\nid = {id:?}\nsecret = {secret:?}\naccount = \"000000000000\"\nuser = \"me\"\n");
    std::fs::write(&keys, key).expect("a file");
    let settings = format!("{SETTINGS}\ncredentials = {keys:?}\nmetrics_listen = \"127.0.0.1:0\"");
    let mut cluster = Cluster::start(Path::new(BINARY), &settings).await;
    expect(0, &cluster, &["stream", "create", "clicks", "--shards", "1"]);
    expect(0, &cluster, &["put", "clicks", "PLANTED-RECORD", "--key", "PLANTED-KEY"]);
    cluster.kill(2);
    let bundle = dir.path().join("bundle.tar.gz");
    let path = bundle.display().to_string();
    let (out, _) = expect(0, &cluster, &["debug", "bundle", "--out", &path]);
    assert_eq!(out.trim_end(), path);
    let found = files(&bundle);
    let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
    let node = |id| ["status.json", "settings.json", "metrics.txt"].map(|name| format!("nodes/{id}/{name}"));
    let expected = ["README.txt", "status.json", "doctor.json"].map(String::from);
    let expected = [&expected[..], &node(1), &node(2), &["nodes/3/error.txt".into()]].concat();
    assert_eq!(names, expected);
    let text = |name: &str| &found.iter().find(|it| it.0 == name).expect("it is there").1;
    assert!(text("doctor.json").contains("Node 3 in zone c does not answer"));
    assert!(text("nodes/1/settings.json").contains("\"data_groups\": \"3\""));
    assert!(text("nodes/1/metrics.txt").contains("braid_group_term{node=\"1\""));
    let leaks: Vec<&str> = found.iter().filter(|it| it.1.contains("PLANTED")).map(|it| it.0.as_str()).collect();
    assert!(leaks.is_empty(), "secrets in {leaks:?}");
    let (_, err) = expect(1, &cluster, &["debug", "bundle", "--out", &path]);
    assert!(err.contains("exists"), "an older bundle is not overwritten: {err}");
}
