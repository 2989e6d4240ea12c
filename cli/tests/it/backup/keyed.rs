//! The commands for keyed state, and backups and salvages of it after migrations.

use std::sync::atomic::{AtomicBool, Ordering};

use braid_client::PutRecord;
use braid_jepsen::cluster::Cluster;
use braid_stream::device_store::TABLE as STORE;
use braid_tables::Tables;
use serde_json::{Value, json};

use super::braid;
use super::continuing::{one_node, read, run};
use super::salvage::{file, put, restore};

const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 3";

async fn store(tables: &Tables, partition: &str, count: usize) {
    let item = json!({ "p": { "S": partition }, "n": { "S": "n" }, "count": { "N": count.to_string() } });
    tables.call("PutItem", &json!({ "TableName": STORE, "Item": item })).await.unwrap();
}

async fn counts(cluster: &Cluster) -> Vec<usize> {
    let items =
        Tables::new(&cluster.client().await).unwrap().items("Scan", json!({ "TableName": STORE })).await.unwrap();
    items.iter().map(|item| item["count"]["N"].as_str().unwrap().parse().unwrap()).collect()
}

fn migrate(cluster: &Cluster, from: &str, to: &str, percent: &str) -> String {
    run(cluster, &["cluster", "move-state", "--from-group", from, "--to-group", to, "--percent", percent], 0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_spread_state_and_a_salvage_names_a_lost_home() {
    let mut old = one_node(SETTINGS);
    old.start_all().await;
    run(&old, &["stream", "create", "s", "--shards", "1"], 0);
    put(&old, &[("s", "first"), ("s", "second")]).await;
    let tail = ["tail", "s", "--group", "g", "--from", "trim-horizon", "-n", "1"];
    assert!(run(&old, &tail, 0).contains("first"));
    let client = old.client().await;
    let tables = Tables::new(&client).unwrap();
    for partition in ["a", "b"] {
        store(&tables, partition, 2).await;
    }
    for (segment, total, items) in [(0, 2, Some(2)), (1, 2, Some(0)), (2, 2, None), (0, 1_000_001, None)] {
        let scan = json!({ "TableName": STORE, "Segment": segment, "TotalSegments": total });
        assert_eq!(tables.items("Scan", scan).await.ok().map(|items| items.len()), items);
    }
    assert_eq!(migrate(&old, "1", "2", "100"), "slots moved from Raft group 1 to 2: 4096\n");
    migrate(&old, "2", "3", "50");
    let homes: Value = serde_json::from_str(&run(&old, &["cluster", "state", "-o", "json"], 0)).unwrap();
    assert_eq!([0, 1, 2].map(|nth| homes[nth]["usage"]["store_rows"].clone()), [0, 1, 1]);

    // Like a consumer's position, the counts follow the records.
    let (is_done, backup) = (AtomicBool::new(false), file(&old, "backup"));
    let count_records = async {
        for count in (3..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            client.append("s", vec![PutRecord::new("k", "more")], None).await.unwrap();
            store(&tables, ["a", "b"][count % 2], count).await;
        }
    };
    let back_up = async {
        for mut command in [(); 3].map(|()| old.braid(&["backup", "create", &backup])) {
            assert!(tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap().status.success());
        }
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(count_records, back_up);
    let new = restore(&backup, SETTINGS).await;
    migrate(&new, "3", "1", "100");
    let (found, records) = (counts(&new).await, read(&new.client().await, "s", None).await.unwrap().0.len());
    assert!(found.len() == 2 && found.iter().all(|count| *count <= records), "{found:?} of {records}");
    assert!(run(&new, &tail, 0).contains("second"));

    old.kill(0);
    std::fs::remove_dir_all(file(&old, "data/groups/2")).unwrap();
    let report =
        braid(&["node", "salvage", "--data-dir", &file(&old, "data"), "--to", &file(&old, "salvaged")]).unwrap();
    assert!(report["notes"].to_string().contains("Raft group 2 lacks 2047 of its slots"), "{report}");
    assert_eq!(report["complete"], false);
    let new = restore(&file(&old, "salvaged"), SETTINGS).await;
    migrate(&new, "2", "3", "100");
    assert!(counts(&new).await.len() == 1 && run(&new, &tail, 0).contains("second"));
}
