//! `kill -9` of real nodes under load: no acknowledged record is lost, the records of a key stay in
//! order, no record appears that was not put, and writes continue.
//!
//! `JEPSEN_KILLS=20 ./scripts/test --release -p braid-cli kills:: --no-capture` measures the
//! gaps in writes over twenty kills.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{Client, ProducerOptions, PutRecord, StreamSettings};
use braid_jepsen::cluster::{BOUND, Cluster, NODES};
use braid_jepsen::history::Seen;
use braid_jepsen::load::{Load, longest_silence, read_all, violations};
use braid_jepsen::soak;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");
const STREAM: &str = "sensors";
const PROBES: &str = "probes";
const WRITERS: usize = 48;

/// How long the load runs before and after each kill.
const BETWEEN: Duration = Duration::from_secs(3);

async fn cluster_with_stream() -> Cluster {
    let cluster = Cluster::start(Path::new(BINARY), "").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 12, StreamSettings::default()).await.expect("a stream");
    cluster
}

/// Writes must succeed while a node is still down, within the producer's delivery timeout.
async fn assert_every_shard_fails_over(client: &Client) {
    let producer = client.producer(PROBES, ProducerOptions::default().retry_unknown(true)).await.expect("a producer");
    let puts = (0..200).map(|key| producer.put(PutRecord::new(key.to_string(), "probe")));
    let acks = futures_util::future::try_join_all(puts).await.expect("two nodes take writes");
    assert_eq!(acks.iter().map(|ack| ack.shard).collect::<BTreeSet<_>>().len(), 12);
}

fn assert_sound(wrong: Vec<String>) {
    assert!(wrong.is_empty(), "{} violations, the first: {:#?}", wrong.len(), &wrong[..wrong.len().min(10)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_any_node_in_the_middle_of_a_load_loses_nothing() {
    let kills: usize = std::env::var("JEPSEN_KILLS").ok().and_then(|n| n.parse().ok()).unwrap_or(3);
    let mut cluster = cluster_with_stream().await;
    let client = cluster.client().await;
    let load = Load::start(&client, STREAM, "w", WRITERS, Duration::ZERO).await;
    client.create_and_wait_active(PROBES, 12, StreamSettings::default()).await.expect("a stream");
    let mut blows = Vec::new();
    for i in 0..kills {
        tokio::time::sleep(BETWEEN).await;
        // Kill the nodes in turn: each leads a third of the groups.
        let node = i % NODES;
        let at = Instant::now();
        cluster.kill(node);
        tokio::time::sleep(BETWEEN).await;
        blows.push((node, at, Instant::now()));
        assert_every_shard_fails_over(&client).await;
        cluster.start_node(node);
        cluster.serving(&[0, 1, 2]).await;
    }
    let writes = load.stop().await;
    let reads = read_all(&client, STREAM).await;
    let mut gaps: Vec<Duration> = blows.iter().map(|(_, at, until)| longest_silence(&writes, *at, *until)).collect();
    println!("{} writes, {} records read, gaps in writes by kill: {gaps:?}", writes.len(), reads.len());
    assert_sound(violations(&writes, &reads));
    let acked = writes.iter().filter(|write| matches!(write.seen, Seen::Acked { .. })).count();
    assert!(acked > 100, "the load hardly ran: {acked} acknowledged");
    gaps.sort_unstable();
    println!("gap in writes over {kills} kills: median {:?}, longest {:?}", gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_before_any_election_timeout() {
    // Without the hint of the closed connections, nobody would stand for election within 50 s.
    let settings = "election_timeout_min_ms = 20000\nelection_timeout_max_ms = 30000\ndata_groups = 1";
    let mut cluster = Cluster::start(Path::new(BINARY), settings).await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 1, StreamSettings::default()).await.expect("a stream");
    // A new Raft group holds no early election until its replicas have applied its feature level. A numbered record follows that.
    let options = ProducerOptions::default().exactly_once("writer").delivery_timeout(Duration::from_secs(30));
    let producer = client.producer(STREAM, options).await.expect("a producer");
    producer.put(PutRecord::new("key", "before")).await.expect("three nodes take writes");
    let (group, began) = (client.cluster_status().await.expect("a status").groups.remove(1), Instant::now());
    for node in cluster.endpoints() {
        while client.node_status(&node).await.expect("a status").groups[1].applied_index < group.committed_index {
            assert!(began.elapsed() < BOUND, "{node} does not apply the first record");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    cluster.kill(group.leader.expect("it has just acknowledged").0 as usize - 1);
    producer.put(PutRecord::new("key", "after")).await.expect("two nodes take writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_all_nodes_at_once_loses_nothing() {
    let mut cluster = cluster_with_stream().await;
    let client = cluster.client().await;
    let load = Load::start(&client, STREAM, "before", WRITERS, Duration::ZERO).await;
    tokio::time::sleep(BETWEEN).await;
    for node in 0..NODES {
        cluster.kill(node);
    }
    let mut writes = load.stop().await;
    for node in 0..NODES {
        cluster.start_node(node);
    }
    cluster.serving(&[0, 1, 2]).await;
    let load = Load::start(&client, STREAM, "after", WRITERS, Duration::ZERO).await;
    tokio::time::sleep(BETWEEN).await;
    writes.extend(load.stop().await);
    let reads = read_all(&client, STREAM).await;
    let acked = writes.iter().filter(|w| matches!(w.seen, Seen::Acked { .. })).count();
    println!("{} writes, {acked} acknowledged, {} records read", writes.len(), reads.len());
    assert!(acked > 100, "the load hardly ran: {acked} acknowledged");
    assert_sound(violations(&writes, &reads));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn splitting_and_merging_while_nodes_are_killed_loses_nothing() {
    let plan = soak::Plan { duration: Duration::from_secs(24), kill_every: Duration::from_secs(12) };
    let report = soak::run(Path::new(BINARY), plan).await;
    let changed = report.changes.splits.len() + report.changes.merges.len();
    println!("{changed} splits and merges, {} kills, {} acknowledged", report.kills.len(), report.acked());
    assert!(changed > 0 && report.kills.len() == 2 && report.acked() > 100, "little happened: {:?}", report.changes);
    assert_sound(report.violations);
}
