//! The device store: the nodes' memory and checkpoints as it grows, and how long its callers wait while it migrates.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use braid_client::{Client, ErrorKind, GroupId};
use braid_env::random;
use braid_jepsen::cluster::{Cluster, NODES};
use braid_stream::device_store::TABLE;
use braid_tables::{BATCH_MAX, Tables};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::table;

const ITEM_BYTES: usize = 1_000;
const LOADERS: usize = 4;
const WRITERS: usize = 8;

/// A writer's pause between two calls.
const PACE: Duration = Duration::from_millis(20);

/// Stores `items` in one Raft group, then moves them all to another.
pub async fn run(binary: &Path, items: usize) {
    let cluster = Cluster::start(binary, "").await;
    let client = cluster.client().await;
    client.set_balancer(false).await.expect("the balancer is off");
    let (tables, hubs, mut stored) = (&Tables::new(&client).expect("valid addresses"), items / BATCH_MAX, 0);
    let mut sizes = table(&["items of 1 kB", "items/s", "a node's memory, MiB", "largest checkpoint, KiB"]);
    for end in [hubs / 4, hubs / 2, hubs] {
        let began = Instant::now();
        stream::iter(stored..end).for_each_concurrent(LOADERS, |hub| store_hub(tables, hub)).await;
        let rate = ((end - stored) * BATCH_MAX) as f64 / began.elapsed().as_secs_f64();
        let memory = (0..NODES).map(|node| cluster.resident_bytes(node)).max().unwrap_or(0);
        sizes.add_row([(end * BATCH_MAX) as u64, rate as u64, memory >> 20, checkpoint_bytes(&cluster) >> 10]);
        stored = end;
    }
    println!("{sizes}\n");
    let mut waits = table(&["updates of random items", "seconds", "calls", "median, ms", "p99", "longest"]);
    waits.add_row(measure("at rest", tables, hubs, tokio::time::sleep(Duration::from_secs(10))).await);
    waits.add_row(measure("while all migrate", tables, hubs, migrate(&client)).await);
    println!("{waits}");
    let usage = client.keyed_state().await.expect("the homes").into_iter().filter_map(|home| home.usage);
    assert_eq!(Vec::from_iter(usage.map(|usage| usage.store_rows)), [0, (hubs * BATCH_MAX) as u64]);
}

fn key(hub: usize, topic: usize) -> Value {
    json!({ "p": { "S": format!("hub-{hub}") }, "n": { "S": format!("topic-{topic}") } })
}

async fn store_hub(tables: &Tables, hub: usize) {
    let puts = (0..BATCH_MAX).map(|topic| {
        let mut item = key(hub, topic);
        item["d"] = json!({ "S": "x".repeat(ITEM_BYTES) });
        json!({ "PutRequest": { "Item": item } })
    });
    tables.call("BatchWriteItem", &json!({ "RequestItems": { TABLE: Value::from_iter(puts) } })).await.expect("room");
}

fn checkpoint_bytes(cluster: &Cluster) -> u64 {
    let files = std::fs::read_dir(cluster.config(0).with_file_name("node-1/groups/1"))
        .expect("the group's directory")
        .flatten();
    let checkpoints = files.filter(|file| file.file_name().to_string_lossy().starts_with("checkpoint"));
    checkpoints.filter_map(|file| file.metadata().ok()).map(|file| file.len()).max().unwrap_or(0)
}

async fn migrate(client: &Client) {
    let moved = client.move_keyed_state(GroupId(1), GroupId(2), 100).await;
    assert!(moved.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::TimedOut), "{moved:?}");
    let began = Instant::now();
    while client.keyed_state().await.expect("the homes")[0].migrations > 0 {
        assert!(began.elapsed() < Duration::from_secs(3_600), "the migration does not end");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Returns a row with the writers' waits during `phase`.
async fn measure(name: &str, tables: &Tables, hubs: usize, phase: impl Future<Output = ()>) -> Vec<String> {
    let (is_over, began) = (&AtomicBool::new(false), Instant::now());
    let write = |_| async move {
        let mut waits = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            let update = json!({
                "TableName": TABLE,
                "Key": key(random::below(hubs as u64) as usize, 0),
                "ConditionExpression": "attribute_exists(d)",
                "UpdateExpression": "ADD v :one",
                "ExpressionAttributeValues": { ":one": { "N": "1" } },
            });
            let called = Instant::now();
            tables.call("UpdateItem", &update).await.expect("the item is there");
            waits.push(called.elapsed().as_millis());
            tokio::time::sleep(PACE).await;
        }
        waits
    };
    let phase = async {
        phase.await;
        is_over.store(true, Ordering::Relaxed);
    };
    let mut waits = tokio::join!(futures_util::future::join_all((0..WRITERS).map(write)), phase).0.concat();
    waits.sort_unstable();
    let quantiles = [50, 99, 100].map(|percent| waits[(waits.len() - 1) * percent / 100].to_string());
    [[name.into(), began.elapsed().as_secs().to_string(), waits.len().to_string()], quantiles].concat()
}
