//! `--producer`: a file is stored once, in order, however often its `braid put` and the nodes are killed on the way.

mod input;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use braid_jepsen::cluster::Cluster;
use braid_jepsen::once;
use serde_json::Value;

const LINES: u64 = 40_000;
const KEYS: u64 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_stored_once_and_in_order_however_often_its_put_is_killed() {
    let binary = Path::new(env!("CARGO_BIN_EXE_braid"));
    let mut cluster =
        Cluster::start(binary, "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false").await;
    let run = |cluster: &Cluster, arguments: &[&str]| {
        let output = cluster.braid(arguments).output().expect("braid runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    };
    run(&cluster, &["stream", "create", "s", "--shards", "2"]);
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("lines.ndjson");
    let mut text = String::new();
    for n in 0..LINES {
        writeln!(text, "{{\"key\":\"k{}\",\"n\":{n}}}", n % KEYS).expect("a string grows");
    }
    std::fs::write(&path, text).expect("a file");
    let put = ["-o", "json", "put", "s", "--file", path.to_str().expect("a path"), "--key-field", "key"];
    let put = [&put[..], &["--producer", "import"]].concat();

    for round in 0..6 {
        let mut child = cluster.braid(&put).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("braid runs");
        tokio::time::sleep(Duration::from_millis(150 + 100 * round)).await;
        match round {
            1 => drop(run(&cluster, &["shard", "split", "s", "0"])),
            3 => cluster.kill(0),
            _ => {}
        }
        child.kill().expect("it runs, or has ended");
        child.wait().expect("it ends");
        if round == 3 {
            cluster.start_node(0);
        }
    }
    cluster.serving(&[0, 1, 2]).await;
    let last: Value = serde_json::from_slice(&run(&cluster, &put)).expect("one JSON document");
    assert_eq!(last["acked"].as_u64().expect("a number") + last["stored_before"].as_u64().expect("a number"), LINES);
    let again: Value = serde_json::from_slice(&run(&cluster, &put)).expect("one JSON document");
    assert_eq!((again["acked"].as_u64(), again["stored_before"].as_u64()), (Some(0), Some(LINES)), "{again}");

    let stored = String::from_utf8(run(&cluster, &["get", "s", "--lines"])).expect("text");
    let mut next: BTreeMap<String, u64> = (0..KEYS).map(|key| (format!("k{key}"), key)).collect();
    for line in stored.lines() {
        let record: Value = serde_json::from_str(line).expect("a line of the file");
        let next = next.get_mut(record["key"].as_str().expect("a key")).expect("a known key");
        assert_eq!(record["n"].as_u64(), Some(*next), "each key's lines, in order, and once");
        *next += KEYS;
    }
    assert_eq!(stored.lines().count() as u64, LINES);
}

/// Two halves of a merged shard once overtook each other, and the records of one of them were lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_that_are_killed_while_shards_are_split_and_merged_store_each_record_once() {
    let plan = once::Plan { duration: Duration::from_secs(14), kill_every: Duration::from_secs(12), rate: 4_000 };
    let report = once::run(Path::new(env!("CARGO_BIN_EXE_braid")), plan).await;
    let changed = report.changes.splits.len() + report.changes.merges.len();
    assert!(changed > 0 && report.kills.0 == 1 && report.stored > 10_000, "little happened: {report:?}");
    assert_eq!(report.violations, Vec::<String>::new());
}
