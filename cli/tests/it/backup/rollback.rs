//! A cluster that goes back to a copy of its disk keeps its id.

use super::braid;
use super::continuing::{one_node, run};
use super::salvage::{copy, file, put, rename};

const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 1\nsegment_bytes = '32MiB'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_from_before_a_rollback_are_neither_continued_nor_pruned() {
    let mut cluster = one_node(SETTINGS);
    let backups = file(&cluster, "backups");
    let create = ["backup", "create", &backups, "--keep", "1"];
    cluster.start_all().await;
    run(&cluster, &["stream", "create", "s", "--shards", "1"], 0);
    put(&cluster, &[("s", "first")]).await;
    run(&cluster, &create, 0);
    cluster.kill(0);
    copy(&cluster, "data", "snapshot");
    cluster.start_all().await;
    put(&cluster, &[("s", "old"); 10]).await;
    run(&cluster, &create, 0);

    cluster.kill(0);
    rename(&cluster, &[("data", "undone"), ("snapshot", "data")]);
    cluster.start_all().await;
    // First the cluster's log is shorter than the backup's, and then longer.
    for count in [1, 20] {
        put(&cluster, &vec![("s", "new"); count]).await;
        let refusal = run(&cluster, &create, 4);
        assert!(refusal.contains("rolled back") && refusal.contains("use another directory"), "{refusal}");
    }
    assert_eq!(braid(&["backup", "verify", &backups]).unwrap()["records"], 11);

    let other = file(&cluster, "other");
    run(&cluster, &["backup", "create", &other], 0);
    assert_eq!(braid(&["backup", "verify", &other]).unwrap()["records"], 22);
}
