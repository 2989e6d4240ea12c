//! A cluster that grows, shrinks, follows its load, and replaces what it has lost.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_client::{Client, ClusterStatus, GroupId, NodeId, ProducerOptions, PutRecord, StreamSettings};
use braid_node::config::NodeConfig;
use futures_util::future::try_join_all;

use crate::leases::{create, put};
use crate::support::calls::{self, whole};
use crate::support::sentinel::until;
use crate::support::{TestCluster, eventually, zone};

fn quick(config: &mut NodeConfig) {
    (config.balance_every_ms, config.trim_every_ms, config.retention_floor_ms) = (200, 200, 1);
    config.throttle = false;
}

fn healing(config: &mut NodeConfig) {
    quick(config);
    (config.data_groups, config.replace_after) = (1, Some(Duration::from_secs(2)));
}

async fn wait_for(admin: &Client, what: &str, holds: impl Fn(&ClusterStatus) -> bool) {
    until(what, || async { admin.cluster_status().await.ok().filter(&holds) }).await;
}

fn is_empty(status: &ClusterStatus, node: u64) -> bool {
    status.moving.is_none() && status.nodes.iter().any(|member| member.id.0 == node && member.groups.is_empty())
}

async fn fill(admin: &Client, count: usize) {
    let producer = admin.producer("s", ProducerOptions::default().exactly_once("p")).await.unwrap();
    try_join_all((0..count).map(|nth| producer.put(PutRecord::new(nth.to_string(), vec![7; 10_000])))).await.unwrap();
}

async fn count_records(cluster: &TestCluster) -> usize {
    let (mut node, mut count) = (calls::client(cluster, 0).await, 0);
    for shard in calls::shards(&mut node, "s").await {
        count += whole(&mut node, "s", &shard.shard_id).await.0.len();
    }
    count
}

async fn wait_for_leaders(admin: &Client, count: usize) {
    until("shards to be spread", || async {
        let leaders: BTreeSet<_> =
            admin.list_shards("s").await.ok()?.into_iter().filter_map(|shard| shard.leader).collect();
        (leaders.len() == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_nodes_lead_shards_and_their_groups_go_away_with_their_last_record() {
    let mut cluster = TestCluster::start_with(quick).await;
    let (admin, stream) = create(&cluster, 6).await;
    fill(&admin, 30).await;
    for id in 4..=6 {
        cluster.add_node_with(id, &zone(id - 4), quick).await;
    }
    cluster.ready().await;
    let plan = admin.plan_spread().await.unwrap();
    assert_eq!(plan.steps[0].action, "add Raft group 4 on nodes 4, 5, 6");
    assert_eq!((plan.automatic, admin.balancer().await.unwrap().steps), (true, vec![]));
    assert_eq!(admin.rebalance().await.unwrap(), [], "no replica is copied");
    wait_for(&admin, "the rebalance", |status| !status.rebalancing && status.groups.len() == 7).await;
    wait_for_leaders(&admin, 6).await;
    fill(&admin, 30).await;

    try_join_all((4..=6).map(|id| admin.drain_node(NodeId(id)))).await.unwrap();
    wait_for(&admin, "the drains", |status| (4..=6).all(|id| is_empty(status, id))).await;
    for nth in 3..6 {
        cluster.stop(nth).await;
    }
    assert_eq!(count_records(&cluster).await, 60);
    stream.update(StreamSettings::of_retention(Duration::from_millis(100))).await.unwrap();
    wait_for(&admin, "the groups' removal", |status| status.groups.len() == 4).await;
    let is_stored = |group| cluster.data_dir(0).join(format!("groups/{group}")).exists();
    eventually("their directories' removal", || (!(4..=6).any(is_stored)).then_some(())).await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.ready().await;
    fill(&admin, 30).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_balancer_spreads_a_hot_group_once_it_is_on() {
    let mut cluster = TestCluster::start_with(|config| {
        quick(config);
        config.shards_per_group = 1;
    })
    .await;
    let (admin, _) = create(&cluster, 6).await;
    admin.set_balancer(false).await.unwrap();
    admin.move_shards("s", &Vec::from_iter((0..6).map(braid_client::ShardId)), GroupId(1)).await.unwrap();
    assert!(!admin.balancer().await.unwrap().automatic);
    admin.set_balancer(true).await.unwrap();
    until("a move", || async {
        fill(&admin, 200).await;
        admin.list_shards("s").await.ok()?.into_iter().find(|shard| shard.group != GroupId(1))
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_evacuated_after_the_maintenance_and_readmitted_when_it_returns() {
    // The copy has to wait for its bandwidth several times.
    let mut cluster = TestCluster::start_with(|config| {
        healing(config);
        config.copy_bytes_per_s = 300_000;
    })
    .await;
    let (admin, _) = create(&cluster, 1).await;
    let restrained = async |why: &str| {
        until(why, || async { admin.balancer().await.ok()?.healing_restraint.filter(|found| found == why) }).await
    };
    fill(&admin, 100).await;
    cluster.stop(2).await;
    restrained("zone zone-c has no other node that could take the replicas").await;
    admin.announce_maintenance(Duration::from_secs(3_600)).await.unwrap();
    cluster.add_node_with(4, &zone(2), healing).await;
    cluster.ready().await;
    restrained("maintenance is announced").await;
    assert_eq!(admin.balancer().await.unwrap().evacuated_nodes, []);
    admin.announce_maintenance(Duration::ZERO).await.unwrap();
    wait_for(&admin, "the evacuation", |status| is_empty(status, 3)).await;
    assert_eq!(admin.balancer().await.unwrap().evacuated_nodes, [NodeId(3)]);

    cluster.stop(1).await;
    fill(&admin, 1).await;
    assert_eq!(count_records(&cluster).await, 101);
    cluster.restart(2).await;
    until("the readmission", || async {
        admin.balancer().await.ok().filter(|status| status.evacuated_nodes.is_empty())
    })
    .await;
    cluster.stop_all().await;
}

/// Nothing is written meanwhile, so only heartbeats can show the leader that the log is gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_cannot_be_repaired_is_rebuilt_in_place() {
    let mut cluster = TestCluster::start_with(healing).await;
    let (admin, stream) = create(&cluster, 1).await;
    admin.set_compression("s", false).await.unwrap();
    fill(&admin, 250).await;
    let corruptions: [fn(std::path::PathBuf) -> std::io::Result<()>; 2] =
        [std::fs::remove_dir_all, |dir| std::fs::remove_file(dir.join("segment-000000000002"))];
    for (nth, corrupt) in [2, 0].into_iter().zip(corruptions) {
        let is_whole = |cluster: &TestCluster| {
            cluster
                .node(nth)
                .groups()
                .get(GroupId(1))?
                .state(|group| group.shards().any(|shard| shard.next.0 == 250).then_some(()))
        };
        eventually("the records", || is_whole(&cluster)).await;
        cluster.stop(nth).await;
        corrupt(cluster.data_dir(nth).join("groups/1")).unwrap();
        cluster.restart(nth).await;
        eventually("the rebuilt replica", || is_whole(&cluster)).await;
    }
    cluster.stop(1).await;
    assert_eq!(put(&stream, 1, 1).await.offset.0, 250);
    assert_eq!(count_records(&cluster).await, 251);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_catalog_is_rebuilt_once_both_peers_respond_and_then_votes() {
    let mut cluster = TestCluster::start_with(healing).await;
    let (admin, _) = create(&cluster, 1).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let segment = cluster.data_dir(2).join("groups/0/segment-000000000001");
    std::fs::copy(cluster.data_dir(2).join("groups/1/segment-000000000001"), &segment).unwrap();
    cluster.restart(2).await;
    eventually("the failure", || cluster.node(2).groups().failures().remove(&GroupId::CATALOG)).await;
    assert!(segment.exists());
    cluster.restart(1).await;
    cluster.ready().await;
    assert_eq!(cluster.node(2).groups().catalog().unwrap().state(|catalog| catalog.streams().count()), 1);
    cluster.stop(0).await;
    admin.set_balancer(false).await.unwrap();
    cluster.stop_all().await;
}
