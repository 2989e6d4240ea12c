//! Which readers a group wakes.
//!
//! This command shows how many:
//!
//!     cargo nextest run -p braid-node --test it waiting:: --no-capture

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use braid_env::{task, time};
use braid_node::replication::{GroupHandle, Transfer, Waiter};
use braid_stream::command::{DropStream, GroupCommand, SealShard, ShardTrim, Trim};
use braid_stream::ids::{GroupId, Offset, ShardId, StreamId};
use braid_stream::name::{PartitionKey, StreamName};
use braid_stream::record::Record;
use futures_util::FutureExt;

use crate::support::{BOUND, TestCluster, eventually, sentinel};

const GROUP: GroupId = GroupId(1);
const STREAM: &str = "s";

/// A cluster with one data group and a stream in it, and the group on its leader.
pub async fn cluster_with(nodes: usize, shards: u32) -> (TestCluster, GroupHandle, StreamId) {
    let cluster = TestCluster::start_nodes(nodes, |config| (config.data_groups, config.throttle) = (1, false)).await;
    sentinel::create(&mut sentinel::client(&cluster, 0), STREAM, shards).await;
    let catalog = cluster.node(0).groups().catalog().unwrap();
    let name = StreamName::parse(STREAM).unwrap();
    let stream = eventually("the stream", || catalog.state(|it| it.stream(&name).map(|stream| stream.id))).await;
    let leader = || cluster.nodes.iter().flatten().filter_map(|it| it.groups().get(GROUP)).find(|it| it.is_leader());
    let group = eventually("the group's leader", leader).await;
    (cluster, group, stream)
}

async fn append(group: &GroupHandle, shard: ShardId) {
    let record = Record::new(PartitionKey::parse("k").unwrap(), "data");
    group.append(vec![(shard, record.into())]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_wakes_the_readers_of_its_shards_only() {
    const SHARDS: u32 = 200;
    const BATCHES: u32 = 100;
    let (mut cluster, group, stream) = cluster_with(1, SHARDS).await;
    // The wake-ups of one reader for each shard, and of as many that wait for the next applied entry instead.
    let (by_shard, by_group) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    for index in 0..SHARDS {
        let mut waiter = group.waiter(ShardId { stream, index });
        let mut applied = group.replica().applied();
        let (woken, woken_by_group) = (by_shard.clone(), by_group.clone());
        task::spawn(async move {
            while waiter.changed().await.is_ok() {
                woken.fetch_add(1, SeqCst);
            }
        });
        task::spawn(async move {
            while applied.changed().await.is_ok() {
                woken_by_group.fetch_add(1, SeqCst);
            }
        });
    }
    for nth in 1..=BATCHES {
        append(&group, ShardId { stream, index: nth % SHARDS }).await;
        let all = (nth * SHARDS) as usize;
        eventually("all readers to be awake", || {
            (by_shard.load(SeqCst) >= nth as usize && by_group.load(SeqCst) >= all).then_some(())
        })
        .await;
    }
    let (by_shard, by_group) = (by_shard.load(SeqCst), by_group.load(SeqCst));
    println!("{BATCHES} batches, {SHARDS} shards with a reader each: {by_shard} wake-ups; by group: {by_group}");
    // A change of the group's members may have woken all of them once.
    assert!(by_shard <= (BATCHES + SHARDS) as usize, "{by_shard} wake-ups for {BATCHES} batches");
    drop(group);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_changes_a_shard_wakes_its_readers() {
    let (mut cluster, group, stream) = cluster_with(1, 3).await;
    let shard = |index| ShardId { stream, index };
    append(&group, shard(1)).await;
    let mut readers: Vec<Waiter> = (0..3).map(|index| group.waiter(shard(index))).collect();
    let at_ms = braid_env::time::wall_ms();
    let trim = ShardTrim { shard: shard(1), below: Offset(1) };
    let commands = [
        ("closing", GroupCommand::SealShard(SealShard { at_ms, shard: shard(0), children: vec![3, 4] }), 0..1),
        ("a trim", GroupCommand::Trim(Trim { at_ms, through: None, shards: vec![trim] }), 1..2),
        ("a deletion", GroupCommand::DropStream(DropStream { at_ms, stream }), 0..3),
    ];
    for (what, command, woken) in commands {
        readers.iter_mut().for_each(Waiter::mark_seen);
        group.propose(command).await.unwrap();
        for index in woken {
            assert!(matches!(readers[index].changed().now_or_never(), Some(Ok(()))), "{what} wakes reader {index}");
        }
    }
    drop(group);
    cluster.stop_all().await;
    for reader in &mut readers {
        let ended = async { while reader.changed().await.is_ok() {} };
        time::timeout(BOUND, ended).await.expect("the end of the replica ends its readers' waiting");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_hears_at_once_that_its_node_leads_no_more() {
    let (mut cluster, group, stream) = cluster_with(3, 1).await;
    let mut reader = group.waiter(ShardId { stream, index: 0 });
    let others = group.replica().status().replica.voters.into_iter();
    let to = others.filter(|node| Some(*node) != group.leader()).min().unwrap();
    let follows = task::spawn({
        let group = group.clone();
        async move {
            loop {
                reader.mark_seen();
                if !group.is_leader() {
                    return;
                }
                reader.changed().await.unwrap();
            }
        }
    });
    // The other node may not be ready to lead yet.
    while group.is_leader() {
        let became = group.replica().transfer_leader(to, BOUND).await;
        assert!(matches!(became, Transfer::Done | Transfer::Refused { .. }), "{became:?}");
    }
    time::timeout(BOUND, follows).await.expect("the reader to be woken").unwrap();
    drop(group);
    cluster.stop_all().await;
}
