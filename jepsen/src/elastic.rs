//! Grows a cluster with default settings under steady writers and a reader, moves shards one by one, and shrinks it to three nodes
//! again. Then it reads all records back.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use braid_client::{Client, HashKey, HashRange, NodeId, StreamSettings};
use futures_util::future::try_join_all;

use crate::cluster::{Cluster, NODES};
use crate::harness::testbed::retry;
use crate::history::{Seen, Write};
use crate::load::{Load, Reading, open_shards, read_all, violations};
use crate::reshard::Change;
use crate::soak::{Waits, longest, same};

const STREAM: &str = "sensors";
const SHARDS: u32 = 24;
const WRITERS: usize = 96;
/// Time between two moves. It is the control: the same keys without a move.
const CALM: Duration = Duration::from_millis(150);

#[derive(Debug)]
pub struct Report {
    pub violations: Vec<String>,
    pub put: usize,
    pub acknowledged: usize,
    /// From the call of the rebalance until every node led a shard.
    pub spread: Duration,
    /// Until the new nodes had no replicas any more.
    pub drained: Duration,
    pub waits: Vec<Waits>,
}

pub async fn run(binary: &Path, nodes: usize, moves: usize, rate: u32) -> Result<Report> {
    let mut cluster = Cluster::start(binary, "").await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, SHARDS, StreamSettings::default()).await?;
    let beside = Reading::start(&client, STREAM).await;
    let load = Load::start(&client, STREAM, "w", WRITERS, Duration::from_secs(WRITERS as u64) / rate).await;

    let added: Vec<usize> = (NODES..nodes).map(|_| cluster.add_node()).collect();
    cluster.serving(&added).await;
    let rebalance = timed(HashRange::FULL, spread(&client, nodes)).await?;
    let mut writes = Vec::new();
    let (calm, moved) = move_shards(&client, moves, &mut writes).await?;
    let ids = || added.iter().map(|i| NodeId(*i as u64 + 1));
    let drains = timed(HashRange::FULL, drain(&client, ids().collect())).await?;
    writes.extend(load.stop().await);
    added.iter().for_each(|i| cluster.kill(*i));
    try_join_all(ids().map(|node| client.remove_node(node))).await?;

    let beside = beside.finish(&client, STREAM).await;
    let violations = [violations(&writes, &beside), same(&beside, &read_all(&client, STREAM).await)].concat();
    let waits = |(event, changes): (&'static str, Vec<Change>)| {
        let waits =
            changes.iter().map(|change| longest(&writes, |key| change.keys.contains(key), change.from, change.to));
        Waits::new(event, waits.filter(|wait| !wait.is_zero()).collect())
    };
    Ok(Report {
        violations,
        put: writes.len(),
        acknowledged: writes.iter().filter(|write| matches!(write.seen, Seen::Acked { .. })).count(),
        spread: rebalance.to - rebalance.from,
        drained: drains.to - drains.from,
        waits: [
            ("no move", calm),
            ("a shard's move", moved),
            ("the rebalance", vec![rebalance]),
            ("the drains", vec![drains]),
        ]
        .map(waits)
        .into(),
    })
}

async fn timed(keys: HashRange, change: impl Future<Output = Result<()>>) -> Result<Change> {
    let from = Instant::now();
    change.await?;
    Ok(Change { keys, from, to: Instant::now() })
}

async fn spread(client: &Client, nodes: usize) -> Result<()> {
    client.rebalance().await?;
    retry("every node to lead a shard", || async {
        let leaders =
            BTreeSet::from_iter(client.list_shards(STREAM).await?.into_iter().filter_map(|shard| shard.leader));
        ensure!(leaders.len() == nodes && !client.cluster_status().await?.rebalancing, "{leaders:?} do");
        Ok(())
    })
    .await
}

/// Rotates the shards through their groups, so the load stays even. Returns the times before the moves, and the moves.
async fn move_shards(client: &Client, count: usize, writes: &mut Vec<Write>) -> Result<(Vec<Change>, Vec<Change>)> {
    let (mut shards, mut calm, mut moved) = (open_shards(client, STREAM).await, Vec::new(), Vec::new());
    let groups = BTreeSet::from_iter(shards.iter().map(|shard| shard.group));
    for nth in 0..count {
        let shard = &mut shards[nth % SHARDS as usize];
        shard.group = *groups.iter().find(|group| **group > shard.group).or(groups.first()).expect("a group");
        // One more writer puts to this shard without a break, so that it meets the whole pause.
        let is_in_shard = |name: &String| shard.keys.contains(HashKey::of_partition_key(&format!("{name}-0")));
        let name = (0..u32::MAX).map(|salt| format!("probe-{nth}-{salt}")).find(is_in_shard).expect("a key");
        let probe = Load::start(client, STREAM, &name, 1, Duration::ZERO).await;
        let from = Instant::now();
        tokio::time::sleep(CALM).await;
        let change =
            timed(shard.keys, async { Ok(client.move_shards(STREAM, &[shard.id], shard.group).await?) }).await?;
        calm.push(Change { from, to: from + (change.to - change.from).min(CALM / 2), ..change });
        moved.push(change);
        writes.extend(probe.stop().await);
    }
    Ok((calm, moved))
}

async fn drain(client: &Client, nodes: Vec<NodeId>) -> Result<()> {
    try_join_all(nodes.iter().map(|node| client.drain_node(*node))).await?;
    for node in nodes {
        retry(&format!("node {node} to be empty"), || async {
            let status = client.cluster_status().await?;
            let holds = status.nodes.iter().any(|member| member.id == node && !member.groups.is_empty());
            ensure!(
                !holds && status.moves_in_progress.iter().all(|moving| moving.from != node),
                "{:?}",
                status.moves_in_progress
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}
