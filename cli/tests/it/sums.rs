//! Runs `client/examples/exactly_once.rs` while workers and nodes are killed and shards are split: the sums are right to the
//! last click.
#![allow(clippy::too_many_lines)] // a test that tells a long story

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{ConsumerOptions, ProducerOptions, PutRecord};
use braid_jepsen::cluster::{BOUND, Cluster};

#[allow(dead_code)] // its `main`
#[path = "../../../client/examples/exactly_once.rs"]
mod example;

const PAGES: u64 = 13;
const CLICKS: u64 = 12_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_click_is_in_one_sum_while_workers_and_nodes_are_killed() {
    let binary = Path::new(env!("CARGO_BIN_EXE_braid"));
    let mut cluster =
        Cluster::start(binary, "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false").await;
    let client = cluster.client().await;
    let (clicks, sums) = (client.stream("clicks"), client.stream("sums"));
    for stream in [&clicks, &sums] {
        stream.create(3, Default::default()).await.expect("a new stream");
    }
    let work = || {
        let (clicks, sums) = (clicks.clone(), sums.clone());
        tokio::spawn(async move {
            loop {
                // A worker that ends is started again.
                let why = example::count(&clicks, &sums, Duration::from_millis(300)).await.map_err(|e| e.to_string());
                tracing::info!("a worker ended: {why:?}");
            }
        })
    };
    let mut workers: Vec<_> = (0..3).map(|_| work()).collect();

    let producer = clicks.producer(ProducerOptions::default().exactly_once("browser")).await.expect("a producer");
    let put = |n: u64| PutRecord::new(format!("page-{}", n % PAGES), "click");
    let mut acks = Vec::new();
    for n in 0..CLICKS {
        acks.push(producer.reserve(&put(n)).await.expect("room").put(put(n)));
        match n {
            _ if n % 100 == 0 => tokio::time::sleep(Duration::from_millis(50)).await,
            2_001 | 5_001 | 8_001 => {
                // Dies with sums that are half stored. What it had given to its producers is still sent.
                let worker = workers.remove(0);
                worker.abort();
                workers.push(work());
            }
            3_001 => cluster.kill(2),
            4_001 => cluster.start_node(2),
            6_001 => {
                let shards = clicks.shards().await.expect("shards");
                clicks.split(shards[0].id, None).await.expect("a split");
            }
            _ => {}
        }
    }
    for ack in acks {
        ack.await.expect("every click is stored");
    }

    // A click ends the last window of its shard.
    let start = Instant::now();
    let expected: BTreeMap<String, u64> =
        (0..PAGES).map(|page| (format!("page-{page}"), CLICKS.div_ceil(PAGES))).collect();
    let mut late = 0;
    loop {
        let mut found: BTreeMap<String, u64> = BTreeMap::new();
        let mut reader = sums.consumer(ConsumerOptions::default().until_tip(true)).await.expect("a consumer");
        while let Some(batch) = reader.next().await {
            for sum in batch.expect("sums").records {
                let text = String::from_utf8(sum.data.to_vec()).expect("text");
                let (_, clicks) = text.split_once(' ').expect("a window and a sum");
                *found.entry(sum.partition_key).or_default() += clicks.parse::<u64>().expect("a number");
            }
        }
        let sum: u64 = found.iter().filter(|(page, _)| page.starts_with("page-")).map(|(_, clicks)| clicks).sum();
        assert!(sum <= CLICKS, "{sum} of {CLICKS} clicks: some are in two sums");
        if sum == CLICKS {
            assert!(
                found.iter().all(|(page, clicks)| expected.get(page).is_none_or(|most| clicks <= most)),
                "{found:?}"
            );
            break;
        }
        assert!(start.elapsed() < BOUND, "{sum} of {CLICKS} clicks after {:?}", start.elapsed());
        // To every shard, whatever its hash keys are.
        for shard in clicks.shards().await.expect("shards").into_iter().filter(|shard| shard.is_open()) {
            late += 1;
            let end = PutRecord::new(format!("end-{late}"), "").explicit_hash_key(shard.keys.start());
            producer.put(end).await.expect("stored");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    workers.into_iter().for_each(|worker| worker.abort());
}
