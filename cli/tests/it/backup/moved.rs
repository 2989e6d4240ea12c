//! The commands that move shards, and a backup of shards that have moved.

use super::continuing::{one_node, read, run};
use super::salvage::{file, put, restore};

const SETTINGS: &str = "disk_reserve_bytes = 0\ndata_groups = 2";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_backups_have_all_extents_and_the_balancers_setting() {
    let mut old = one_node(SETTINGS);
    old.start_all().await;
    run(&old, &["stream", "create", "s", "--shards", "1"], 0);
    assert_eq!(run(&old, &["cluster", "balancer"], 0), "balancer: on\nplan: nothing to do\n");
    assert!(run(&old, &["cluster", "maintenance", "--for", "4h"], 0).contains("maintenance: ends in"));
    assert!(run(&old, &["cluster", "maintenance", "--for", "8d"], 2).contains("at most 7 days"));
    assert!(run(&old, &["shard", "move", "s", "0", "--to-group", "3"], 3).contains("no data group 3"));
    run(&old, &["cluster", "balancer", "off"], 0);
    for (record, group) in [("a", "2"), ("b", "1"), ("c", "2")] {
        put(&old, &[("s", record)]).await;
        run(&old, &["shard", "move", "s", "0", "--to-group", group], 0);
        run(&old, &["backup", "create", &file(&old, "backup")], 0);
    }
    assert_eq!(super::braid(&["backup", "verify", &file(&old, "backup")]).unwrap()["records"], 3);
    let new = restore(&file(&old, "backup"), SETTINGS).await;
    put(&new, &[("s", "z")]).await;
    assert_eq!(read(&new.client().await, "s", None).await.unwrap().0.concat(), "abcz");
    assert_eq!(run(&new, &["cluster", "balancer"], 0), "balancer: off\nplan: nothing to do\n");
}
