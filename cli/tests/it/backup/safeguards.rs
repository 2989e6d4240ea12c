//! Deletion protection, and the age of the last backup, before and after a restore.

use std::path::Path;
use std::time::Duration;

use braid_client::{Client, LastBackup};
use braid_jepsen::cluster::{Cluster, reserve_address};
use serde_json::Value;

use super::{BINARY, braid, restored};

const HOUR: Duration = Duration::from_secs(3_600);

fn run(cluster: &Cluster, line: &str) -> Result<Value, (String, i32)> {
    let endpoint = cluster.endpoints().join(",");
    braid(&Vec::from_iter(["--endpoint", &endpoint].into_iter().chain(line.split(' '))))
}

fn assert_protected(cluster: &Cluster) -> String {
    assert_eq!(run(cluster, "stream describe orders").expect("a stream")["deletion_protection"], true);
    let (why, code) = run(cluster, "stream delete orders --yes").expect_err("it is protected");
    assert!(code == 4 && why.contains("stream orders is protected from deletion"), "{code}: {why}");
    why
}

/// The age of the last backup, according to the node's metrics.
async fn measured_age(client: &Client, cluster: &Cluster) -> Duration {
    let page = client.debug_node(&cluster.endpoints()[0]).await.expect("the metrics").metrics;
    assert!(page.contains("braid_backup_max_age_seconds{node=\"1\"} 7200\n"), "{page}");
    let value = page.lines().find_map(|line| line.strip_prefix("braid_backup_age_seconds{node=\"1\"} "));
    Duration::from_secs_f64(value.expect("the series").parse().expect("a number"))
}

/// The doctor's finding about backups, if it has one.
fn finding(cluster: &Cluster) -> Option<Value> {
    let output = cluster.braid(&["doctor", "-o", "json"]).output().expect("the braid binary runs");
    let diagnosis: Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    let findings = diagnosis["findings"].as_array().expect("a list");
    findings.iter().find(|finding| finding["what"].to_string().contains("backup")).cloned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_protects_the_same_streams_and_has_no_backup() {
    let dir = tempfile::tempdir().expect("a directory");
    let backups = dir.path().join("backups").display().to_string();
    let metrics = reserve_address().expect("a free port");
    let settings =
        format!("disk_reserve_bytes = 0\ndata_groups = 1\nbackup_max_age_hours = 2\nmetrics_listen = {metrics:?}");
    let data_dirs = vec![dir.path().join("node")];
    let old =
        Cluster::start_in(Path::new(BINARY), &settings, tempfile::tempdir().expect("a directory"), data_dirs).await;
    let client = old.client().await;
    run(&old, "stream create orders --deletion-protection on").expect("a stream");
    assert_protected(&old);
    assert_eq!(finding(&old), None);
    assert_eq!(measured_age(&client, &old).await, Duration::ZERO);

    let cluster_id = client.cluster_status().await.expect("the status").cluster_id;
    let refused = client.record_backup(&"0".repeat(32), HOUR).await.expect_err("a wrong id");
    assert!(refused.to_string().contains("another cluster"), "{refused}");
    client.record_backup(&cluster_id, 3 * HOUR).await.expect("an old backup");
    assert!(measured_age(&client, &old).await >= 3 * HOUR);
    assert_eq!(finding(&old).expect("the backup is overdue")["urgency"], "soon");
    assert_eq!(run(&old, &format!("backup create {backups}")).expect("a backup")["recorded"], true);
    assert!(measured_age(&client, &old).await < HOUR);
    assert_eq!(finding(&old), None);
    drop(old);

    let new = restored(&backups, 1).await;
    let status = new.client().await.cluster_status().await.expect("the status").backup.expect("level 17");
    assert!(status.last == LastBackup::Restored && status.age < HOUR, "{status:?}");
    let why = assert_protected(&new);
    let advice: Vec<&str> = why.split('`').nth(1).expect("a command").split(' ').skip(1).collect();
    let pasted = new.braid(&advice).output().expect("the braid binary runs");
    assert!(pasted.status.success(), "{pasted:?}");
    run(&new, "stream delete orders --yes").expect("it is no longer protected");
}
