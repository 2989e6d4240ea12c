//! `braid doctor` with real nodes: what it says of a cluster that is well, of a node that is down, and of a setting that
//! differs. (`admin/health/src/rules_tests.rs` has a table of everything that it can find.)

use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{BOUND, Cluster, NODES};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");

/// However full the disk of the machine is that runs the test, the nodes don't mind.
const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 3";

fn braid(cluster: &Cluster, arguments: &[&str]) -> Output {
    cluster.braid(arguments).output().expect("the braid binary runs")
}

/// Asks the doctor until its findings are these: for each, a part of what is wrong. Returns them.
async fn findings(cluster: &Cluster, expected: &[&str]) -> Vec<Value> {
    let start = Instant::now();
    loop {
        let answer = braid(cluster, &["doctor", "-o", "json"]);
        let told: Value = serde_json::from_slice(&answer.stdout).expect("one JSON document");
        let found = told["findings"].as_array().expect("a list").clone();
        let says = |(finding, part): (&Value, &&str)| finding["what"].as_str().is_some_and(|what| what.contains(*part));
        if found.len() == expected.len() && found.iter().zip(expected).all(says) {
            let code = if expected.is_empty() { 0 } else { 4 };
            assert_eq!(
                (answer.status.code(), &told["well"]),
                (Some(code), &Value::from(expected.is_empty())),
                "{told}"
            );
            return found;
        }
        assert!(start.elapsed() < BOUND, "expected {expected:?}, found {told:#}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_node_that_is_down_and_how_to_start_or_replace_it() {
    let mut cluster = Cluster::start(Path::new(BINARY), SETTINGS).await;
    // All is well, too, before the new cluster has created its groups.
    let start = Instant::now();
    loop {
        let said = String::from_utf8(braid(&cluster, &["doctor"]).stdout).expect("text");
        if said.starts_with("All is well: 3 nodes and 4 Raft groups") && said.lines().count() == 1 {
            break;
        }
        assert!(start.elapsed() < BOUND, "{said}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    cluster.kill(2);
    let found = findings(&cluster, &["Node 3 in zone c does not answer"]).await;
    assert_eq!(found[0]["urgency"], "soon");
    let means = found[0]["means"].as_str().expect("text");
    assert!(
        means.starts_with("Reads and writes go on. The catalog and Raft groups 1 to 3 have 2 good replicas of 3"),
        "{means}"
    );
    let commands: Vec<&str> =
        found[0]["mend"].as_array().expect("a list").iter().filter_map(|it| it["command"].as_str()).collect();
    let replace = format!("braid --endpoint {} cluster replace-node --from 3 --to 4", cluster.endpoints().join(","));
    assert!(commands.contains(&"systemctl start braid") && commands.contains(&replace.as_str()), "{commands:?}");
    let status = braid(&cluster, &["cluster", "status"]);
    let pointer = String::from_utf8_lossy(&status.stderr).into_owned();
    assert!(
        status.status.success() && pointer.trim_end().ends_with("`braid doctor` says what it is, and how to fix it.")
    );

    cluster.start_node(2);
    cluster.serving(&[0, 1, 2]).await;
    findings(&cluster, &[]).await;
}

/// It waits for the other founding nodes. Once, the doctor said that no node answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_says_what_the_first_node_of_a_new_cluster_waits_for() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=NODES).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::configure(Path::new(BINARY), SETTINGS, dir, data_dirs);
    cluster.start_node(0);
    let start = Instant::now();
    loop {
        let answer = braid(&cluster, &["doctor"]);
        let said = String::from_utf8_lossy(&answer.stderr).into_owned();
        assert_eq!(answer.status.code(), Some(6), "{said}");
        if said.contains("A node answers, but it waits for the other nodes") {
            assert!(!said.contains("no endpoint answered") && !said.contains("No node answers"), "{said}");
            return;
        }
        assert!(start.elapsed() < BOUND, "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_shows_both_values_of_a_setting_that_differs() {
    let dir = tempfile::tempdir().expect("a directory for the nodes");
    let data_dirs = (1..=NODES).map(|id| dir.path().join(format!("node-{id}"))).collect();
    let mut cluster = Cluster::configure(Path::new(BINARY), SETTINGS, dir, data_dirs);
    let config = std::fs::read_to_string(cluster.config(1)).expect("a configuration");
    std::fs::write(cluster.config(1), format!("throttle = \"off\"\n{config}")).expect("a changed configuration");
    cluster.start_all().await;
    let found = findings(&cluster, &["different values of throttle: off (node 2), on (nodes 1 and 3)"]).await;
    assert!(
        found[0]["mend"][0]["say"].as_str().is_some_and(|say| say.contains("configuration of node 2")),
        "{found:?}"
    );
}
