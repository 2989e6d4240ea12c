//! Replicas move while clients write: a node is drained, stopped and removed, and a new node gets its share.

use std::time::Instant;

use crate::support::sentinel::{Client, client};
use crate::support::{BOUND, TestCluster, eventually};
use braid_proto::v1;
use braid_stream::ids::{GroupId, NodeId};
use tonic::Code;

async fn status(client: &mut Client) -> v1::ClusterStatusResponse {
    client.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner()
}

/// Waits until the cluster's status fits.
async fn until(client: &mut Client, what: &str, fits: impl Fn(&v1::ClusterStatusResponse) -> bool) {
    let start = Instant::now();
    loop {
        let found = status(client).await;
        if fits(&found) {
            return;
        }
        assert!(start.elapsed() < BOUND, "waited {BOUND:?} for {what}: {found:#?}");
        braid_env::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

fn groups_of(found: &v1::ClusterStatusResponse, node: u64) -> Vec<u32> {
    found.nodes.iter().find(|it| it.node_id == node).map(|it| it.groups.clone()).unwrap_or_default()
}

async fn put(client: &mut Client, nth: usize) {
    let request = v1::PutRecordRequest {
        stream_name: "sensors".into(),
        data: nth.to_string().into_bytes().into(),
        partition_key: format!("key-{nth}"),
        ..v1::PutRecordRequest::default()
    };
    let start = Instant::now();
    // A leader that hands over refuses for a moment, and says that nothing was done.
    while let Err(status) = client.put_record(request.clone()).await {
        assert!(start.elapsed() < BOUND && status.code() != Code::Aborted, "record {nth}: {status:?}");
    }
}

/// The data of all records of all shards.
async fn read_all(client: &mut Client) -> Vec<usize> {
    let listing = v1::ListShardsRequest { stream_name: "sensors".into(), ..v1::ListShardsRequest::default() };
    let shards = client.list_shards(listing).await.unwrap().into_inner().shards;
    let mut found = Vec::new();
    for shard in shards {
        let begin = v1::GetShardIteratorRequest {
            stream_name: "sensors".into(),
            shard_id: shard.shard_id,
            shard_iterator_type: v1::ShardIteratorType::TrimHorizon.into(),
            ..v1::GetShardIteratorRequest::default()
        };
        let mut iterator = client.get_shard_iterator(begin).await.unwrap().into_inner().shard_iterator;
        loop {
            let page = v1::GetRecordsRequest { shard_iterator: iterator, ..v1::GetRecordsRequest::default() };
            let page = client.get_records(page).await.unwrap().into_inner();
            found
                .extend(page.records.iter().map(|it| std::str::from_utf8(&it.data).unwrap().parse::<usize>().unwrap()));
            if page.millis_behind_latest == 0 {
                break;
            }
            iterator = page.next_shard_iterator;
        }
    }
    found.sort_unstable();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_drained_under_load_and_leaves() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut asked = client(&cluster, 0);
    let create =
        v1::CreateStreamRequest { stream_name: "sensors".into(), shard_count: 6, ..v1::CreateStreamRequest::default() };
    asked.create_stream(create).await.unwrap();
    cluster.add_node(4, &crate::support::zone(2)).await;
    cluster.node(3).ready(BOUND).await.unwrap();
    for nth in 0..200 {
        put(&mut asked, nth).await;
    }

    // An impossible request is refused, and changes nothing.
    let drain = |node_id| v1::DrainNodeRequest { node_id, ..v1::DrainNodeRequest::default() };
    for (node, code, why) in [(9, Code::NotFound, "not registered"), (2, Code::FailedPrecondition, "no node can take")]
    {
        let refused = asked.drain_node(drain(node)).await.unwrap_err();
        assert!(refused.code() == code && refused.message().contains(why), "{refused:?}");
    }
    let alive = v1::ReplaceNodeRequest { from_node: 3, to_node: 4, force: false };
    let refused = asked.replace_node(alive).await.unwrap_err();
    assert!(refused.message().contains("node 3 answers"), "{refused:?}");
    let planned = asked.plan_replacement(v1::PlanReplacementRequest { from_node: 3, to_node: 4 }).await.unwrap();
    let v1::PlanReplacementResponse { moves, from_answers } = planned.into_inner();
    assert_eq!((moves.iter().map(|it| it.group).collect::<Vec<_>>(), from_answers), (vec![0, 1, 2, 3], true));
    let early = asked.remove_node(v1::RemoveNodeRequest { node_id: 3 }).await.unwrap_err();
    assert!(early.message().contains("drain it first"), "{early:?}");
    let planned = asked.drain_node(v1::DrainNodeRequest { dry_run: true, ..drain(3) }).await.unwrap().into_inner();
    assert_eq!(planned.planned_moves.len(), 4, "three groups, and the vote in the catalog");
    assert!(status(&mut asked).await.nodes.iter().all(|it| it.standing() == v1::NodeStanding::Member));

    asked.drain_node(drain(3)).await.unwrap();
    let mut writer = client(&cluster, 1);
    let write = tokio::spawn(async move {
        for nth in 200..600 {
            put(&mut writer, nth).await;
        }
    });
    until(&mut asked, "node 3 to be empty", |it| groups_of(it, 3).is_empty() && it.moving.is_none()).await;
    write.await.unwrap();
    let dir = cluster.data_dir(2).join("groups");
    eventually("node 3 to forget its groups", || {
        let names = std::fs::read_dir(&dir).ok()?.filter_map(|it| it.ok()?.file_name().into_string().ok());
        let mut names: Vec<String> = names.collect();
        names.sort();
        // Only the votes of its former replicas may remain.
        (names == ["0", "1.left", "2.left", "3.left"]).then_some(())
    })
    .await;
    assert!(cluster.node(2).groups().all().iter().all(|it| it.id() == GroupId::CATALOG));

    let stop = |node_ids: &[u64]| v1::SafeToStopRequest { node_ids: node_ids.to_vec(), ..Default::default() };
    let start = Instant::now();
    loop {
        let answer = asked.safe_to_stop(stop(&[3])).await.unwrap().into_inner();
        if answer.safe {
            break;
        }
        assert!(start.elapsed() < BOUND, "{answer:?}");
    }
    cluster.stop(2).await;
    asked.remove_node(v1::RemoveNodeRequest { node_id: 3 }).await.unwrap();
    let left = |it: &v1::ClusterStatusResponse| {
        let learners = it.groups.iter().flat_map(|group| &group.replicas).any(|replica| replica.node_id == 3);
        !learners && it.nodes.iter().any(|it| it.node_id == 3 && it.standing() == v1::NodeStanding::Removed)
    };
    until(&mut asked, "node 3 to be out of every group", left).await;
    let again = v1::ReplaceNodeRequest { from_node: 3, to_node: 4, force: true };
    let refused = asked.replace_node(again).await.unwrap_err();
    assert!(refused.message().contains("node 3 was removed"), "{refused:?}");
    cluster.restart(2).await;
    let why = cluster.node(2).ready(BOUND).await.unwrap_err();
    assert!(why.contains("node 3 was removed from the cluster") && why.contains("Keep this node stopped"), "{why}");
    cluster.stop(2).await;
    // Node 4 gets a replica of every group, and its vote in the catalog.
    until(&mut asked, "node 4 to count", |it| groups_of(it, 4) == [0, 1, 2, 3]).await;
    let both = asked.safe_to_stop(stop(&[1, 2])).await.unwrap().into_inner();
    assert!(!both.safe && both.reasons.len() == 4, "{both:?}");
    cluster.stop(1).await;
    put(&mut asked, 600).await;
    assert_eq!(read_all(&mut asked).await, (0..=600).collect::<Vec<_>>());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_level_10_replicas_are_evened_out_over_new_nodes() {
    let mut cluster = TestCluster::start_with(|config| config.level = braid_stream::Level::PACKING).await;
    let mut asked = client(&cluster, 0);
    let even = |dry_run| v1::RebalanceRequest { dry_run, cancel: false };
    assert_eq!(asked.rebalance(even(false)).await.unwrap().into_inner().planned_moves, []);
    for (id, zone) in [(4, 0), (5, 1), (6, 2)] {
        cluster.add_node(id, &crate::support::zone(zone)).await;
    }
    cluster.ready().await;
    // A new node has a copy of the catalog, but no vote in it. So it could not take over the leadership.
    let offer = v1::TransferLeaderRequest { group: 0, to_node: 4 };
    let refused = asked.transfer_leader(offer).await.unwrap_err();
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("does not vote"), "{refused:?}");
    let planned = asked.rebalance(even(true)).await.unwrap().into_inner().planned_moves;
    assert_eq!(planned.len(), 3, "one group of three in each zone: {planned:?}");
    asked.rebalance(even(false)).await.unwrap();
    until(&mut asked, "it to be even", |it| !it.rebalancing && it.moving.is_none()).await;
    let found = status(&mut asked).await;
    let data = |node| groups_of(&found, node).into_iter().filter(|group| *group > 0).count();
    assert!((1..=6).all(|node| (1..=2).contains(&data(node))), "{found:#?}");
    cluster.stop_all().await;
}

/// It once waited for ever for the removed node to say what time it is, and led nothing before that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_that_is_left_leads_after_a_restart() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    cluster.add_node(2, &crate::support::zone(0)).await;
    cluster.ready().await;
    let (mut first, mut second) = (client(&cluster, 0), client(&cluster, 1));
    first.drain_node(v1::DrainNodeRequest { node_id: 1, ..Default::default() }).await.unwrap();
    let is_empty = |it: &v1::ClusterStatusResponse| {
        let named = it.groups.iter().flat_map(|group| &group.replicas).any(|it| it.node_id == 1 && it.voter);
        groups_of(it, 1).is_empty() && !named && it.moving.is_none()
    };
    // Node 2 may not have heard yet that node 1 has groups, and node 1 not that it has got another one.
    until(&mut first, "node 1 to be empty", is_empty).await;
    until(&mut second, "node 2 to know that", is_empty).await;
    cluster.stop(0).await;
    second.remove_node(v1::RemoveNodeRequest { node_id: 1 }).await.unwrap();
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.node(1).ready(BOUND).await.unwrap();
    cluster.stop_all().await;
}

/// Two operators once got both nodes, and the cluster was without a majority until somebody started one again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_nodes_are_not_stopped_at_the_same_time() {
    let mut cluster = TestCluster::start().await;
    let (mut first, mut second) = (client(&cluster, 0), client(&cluster, 1));
    for node in [1, 2] {
        let ask = v1::SafeToStopRequest { node_ids: vec![node], zone: String::new() };
        let start = Instant::now();
        while !first.safe_to_stop(ask.clone()).await.unwrap().into_inner().safe {
            assert!(start.elapsed() < BOUND, "node {node} alone can't be stopped either");
        }
    }
    let stop = |node_id| v1::StopNodeRequest { node_id };
    let (first, second) = tokio::join!(first.stop_node(stop(1)), second.stop_node(stop(2)));
    assert!(first.is_err() || second.is_err(), "both are told to stop");
    cluster.stop_all().await;
}

/// A node without replicas remembers who led a group. It once asked that node for ever, and left its shards out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_load_of_every_shard_is_known_after_leaders_have_changed() {
    let mut cluster = TestCluster::start().await;
    cluster.add_node(4, &crate::support::zone(2)).await;
    cluster.ready().await;
    let mut asked = client(&cluster, 3);
    let create =
        v1::CreateStreamRequest { stream_name: "sensors".into(), shard_count: 6, ..v1::CreateStreamRequest::default() };
    asked.create_stream(create).await.unwrap();
    crate::support::calls::settle(&mut asked, "sensors").await;
    for to_node in [1, 2, 3, 1] {
        for group in 1..=3 {
            let start = Instant::now();
            while asked.transfer_leader(v1::TransferLeaderRequest { group, to_node }).await.is_err() {
                assert!(start.elapsed() < BOUND, "node {to_node} does not take over group {group}");
            }
        }
        let request = v1::DescribeShardLoadsRequest { stream_name: "sensors".into(), ..Default::default() };
        let found = asked.describe_shard_loads(request).await.unwrap().into_inner();
        assert_eq!((found.shards.len(), found.missing_shard_ids), (6, Vec::new()), "node {to_node} leads");
    }
    cluster.stop_all().await;
}

/// The lag was the whole log after an election, and 0 for a node that was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lag_that_nobody_knows_is_not_a_number() {
    let mut cluster = TestCluster::start().await;
    let mut asked = client(&cluster, 0);
    let create =
        v1::CreateStreamRequest { stream_name: "sensors".into(), shard_count: 3, ..v1::CreateStreamRequest::default() };
    asked.create_stream(create).await.unwrap();
    for nth in 0..100 {
        put(&mut asked, nth).await;
    }
    let replicas = |it: &v1::ClusterStatusResponse| -> Vec<v1::GroupReplica> {
        it.groups.iter().flat_map(|group| group.replicas.clone()).collect()
    };
    let known = |it: &v1::GroupReplica| !it.lag_unknown && it.lag == 0;
    until(&mut asked, "no lag", |it| replicas(it).iter().all(known)).await;
    // Nothing is written from here on.
    for to_node in [2, 1, 2, 1] {
        for group in 1..=3 {
            let _ = asked.transfer_leader(v1::TransferLeaderRequest { group, to_node }).await;
            let found = replicas(&status(&mut asked).await);
            assert!(found.iter().all(|it| it.lag < 50), "after an election: {found:#?}");
        }
    }
    cluster.stop(2).await;
    let of_node_3 = |it: &v1::ClusterStatusResponse| replicas(it).into_iter().filter(|it| it.node_id == 3);
    let only_theirs = |it: &v1::ClusterStatusResponse| {
        let others = replicas(it).into_iter().filter(|it| it.node_id != 3).all(|it| known(&it));
        others && of_node_3(it).count() == 4 && of_node_3(it).all(|it| it.lag_unknown)
    };
    until(&mut asked, "only node 3's lag to be unknown", only_theirs).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_set_to_more_groups_than_the_cluster_has_becomes_ready() {
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    cluster.add_node_with(4, &crate::support::zone(2), |config| config.data_groups = 6).await;
    assert_eq!(cluster.node(3).ready(BOUND).await, Ok(()));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_machines_give_a_new_cluster_more_groups() {
    let mut cluster = TestCluster::start_with(|config| {
        config.data_groups = 1;
        config.founding_groups = 4;
    })
    .await;
    let groups = || Some(cluster.node(0).groups().catalog()?.state(|catalog| catalog.groups().len()));
    eventually("four groups", || groups().filter(|count| *count == 4)).await;
    cluster.stop_all().await;
}

/// Such a learner once stayed for ever. When its node got a replica of the group again, the leader sent it nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_shall_not_vote_is_removed() {
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    let leader = || {
        let replicas = cluster.nodes.iter().flatten().filter_map(|node| node.groups().replica(GroupId(1)));
        replicas.into_iter().find(|replica| replica.is_leader())
    };
    let learners = || Some(leader()?.status().replica.learners);
    eventually("a leader", leader).await.add_learner(NodeId(9), "127.0.0.1:9").await.unwrap();
    eventually("the learner to be gone", || learners().filter(Vec::is_empty)).await;
    cluster.stop_all().await;
}
