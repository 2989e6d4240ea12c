//! A node that can't confirm that its catalog is current destroys nothing on the word of that catalog.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use braid_env::time;
use braid_node::replication::{GroupHandle, Remedy};
use braid_proto::v1;
use braid_stream::command::GroupCommand;
use braid_stream::consumer_group::{Change, ConsumerGroupCommand, Given};
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::name::{ConsumerName, MemberName, StreamName};

use crate::support::sentinel::{client, create};
use crate::support::{BOUND, TestCluster, eventually, zone};

/// Leaves node 1 with the catalog's only replica. The data groups go on.
async fn take_the_catalogs_quorum(cluster: &TestCluster) {
    for node in [1, 2] {
        let groups = cluster.node(node).groups();
        groups.failed(GroupId::CATALOG, "closed by the test".into(), Remedy::Rebuild, Duration::ZERO);
        groups.remove(GroupId::CATALOG).unwrap().shutdown().await;
    }
    let (catalog, start) = (cluster.node(0).groups().catalog().unwrap(), Instant::now());
    while catalog.is_current().await {
        assert!(start.elapsed() < BOUND, "the read lease does not end");
        time::sleep(Duration::from_millis(20)).await;
    }
}

/// Otherwise, the consumer group would process a new shard's records twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_group_keeps_its_place_in_a_shard_that_the_catalog_lacks() {
    const NEW_SHARD: u32 = 1;
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    let mut client = client(&cluster, 0);
    create(&mut client, "s", 1).await;
    let groups = cluster.node(0).groups();
    let group = eventually("node 1 to lead", || groups.get(GroupId::PLACES).filter(GroupHandle::is_leader)).await;
    let beat = |member: &str| v1::ConsumerGroupHeartbeatRequest {
        stream_name: "s".into(),
        group_name: "billing".into(),
        member: member.into(),
        session_ms: 600_000,
        ..Default::default()
    };
    client.consumer_group_heartbeat(beat("first")).await.unwrap();
    take_the_catalogs_quorum(&cluster).await;

    // As an earlier leader with a newer catalog would have done.
    let stream = groups.catalog().unwrap().state(|it| it.stream(&StreamName::parse("s").unwrap()).unwrap().id);
    let name = ConsumerName::parse("billing").unwrap();
    let given = vec![Given { shard: NEW_SHARD, epoch: 0, to: MemberName::parse("first").unwrap() }];
    let change = Change::Assign { given, forgotten: Vec::new() };
    group
        .propose(GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream, name: name.clone(), change }))
        .await
        .unwrap();

    // A new member starts a rebalance.
    client.consumer_group_heartbeat(beat("second")).await.unwrap();
    assert!(group.state(|it| it.consumers().get(stream, &name).unwrap().leases.contains_key(&NEW_SHARD)));
    drop(group);
    cluster.stop_all().await;
}

/// The Raft group may have come back since, and count on this replica's log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_moved_away_is_kept_until_the_catalog_is_confirmed() {
    /// Several rounds of the job that removes replicas.
    const WATCHED: Duration = Duration::from_secs(2);
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    let (replica, copy) = (cluster.data_dir(2).join("groups/1"), cluster.dir.path().join("copy"));
    cluster.stop(2).await;
    assert!(Command::new("cp").arg("-a").args([&replica, &copy]).status().unwrap().success());
    cluster.restart(2).await;
    cluster.add_node_with(4, &zone(2), |config| config.data_groups = 1).await;
    cluster.ready().await;
    client(&cluster, 0).drain_node(v1::DrainNodeRequest { node_id: 3, ..Default::default() }).await.unwrap();
    let removal = || eventually("the replica's removal", || (!replica.exists()).then_some(()));
    removal().await;
    cluster.stop_all().await;

    // As if node 3 had stopped just before the removal.
    fs::rename(&copy, &replica).unwrap();
    cluster.restart(2).await;
    let has_left = || cluster.node(2).groups().catalog()?.state(|it| it.has_left(NodeId(3), GroupId(1))).then_some(());
    eventually("the catalog to show the move", has_left).await;
    assert!(time::timeout(WATCHED, removal()).await.is_err(), "it was removed without the catalog's leader");
    for node in [0, 1, 3] {
        cluster.restart(node).await;
    }
    removal().await;
    cluster.stop_all().await;
}
