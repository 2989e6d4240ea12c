//! Consumer groups, as their members see them.

use braid_proto::v1;
use braid_stream::Level;
use tonic::Code;

use crate::support::TestCluster;
use crate::support::calls::put;
use crate::support::sentinel::{Client, client, create, delete};

async fn beat(client: &mut Client, progress: Vec<v1::ShardProgress>) -> Vec<v1::ShardLease> {
    let request = v1::ConsumerGroupHeartbeatRequest {
        stream_name: "s".into(),
        group_name: "billing".into(),
        member: "m".into(),
        session_ms: 600_000,
        progress,
        ..Default::default()
    };
    client.consumer_group_heartbeat(request).await.unwrap().into_inner().leases
}

/// A member's first lease in a new stream had the same epoch as the one in the old stream. So it said how far it was in the old
/// one, and nobody could read the new one from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_place_in_a_deleted_stream_does_not_count_in_the_next_one_of_its_name() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 0);
    create(&mut client, "s", 1).await;
    let old = beat(&mut client, vec![]).await;
    let last = client.put_record(put("s", "k", "old")).await.unwrap().into_inner().sequence_number;
    delete(&mut client, "s").await;
    create(&mut client, "s", 1).await;
    let new = beat(&mut client, vec![]).await;
    assert!(new[0].epoch > old[0].epoch, "the member begins to read anew: {old:?} and {new:?}");
    let late = v1::ShardProgress {
        shard_id: old[0].shard_id.clone(),
        epoch: old[0].epoch,
        sequence_number: last,
        ..Default::default()
    };
    assert_eq!(beat(&mut client, vec![late]).await, new);
    // The new lease's epoch counts.
    let last = client.put_record(put("s", "k", "new")).await.unwrap().into_inner().sequence_number;
    let progress = v1::ShardProgress {
        shard_id: new[0].shard_id.clone(),
        epoch: new[0].epoch,
        sequence_number: last.clone(),
        ..Default::default()
    };
    let after = beat(&mut client, vec![progress]).await;
    assert_eq!(after[0].starting_position.as_ref().map(|it| &it.sequence_number), Some(&last), "{after:?}");
    cluster.stop_all().await;
}

/// It once said that it was not the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_replicas_lists_the_consumer_groups() {
    let mut cluster = TestCluster::start().await;
    let mut first = client(&cluster, 0);
    create(&mut first, "s", 2).await;
    let member = v1::ConsumerGroupHeartbeatRequest {
        stream_name: "s".into(),
        group_name: "billing".into(),
        member: "m".into(),
        session_ms: 600_000,
        ..Default::default()
    };
    first.consumer_group_heartbeat(member).await.unwrap();
    cluster.add_node(4, &crate::support::zone(0)).await;
    cluster.ready().await;
    for name in ["", "billing"] {
        let request = v1::DescribeConsumerGroupsRequest { stream_name: "s".into(), group_name: name.into() };
        let found = client(&cluster, 3).describe_consumer_groups(request).await.unwrap().into_inner().groups;
        assert_eq!((found.len(), &*found[0].group_name, &found[0].members[..]), (1, "billing", &["m".to_string()][..]));
    }
    let request = v1::DescribeConsumerGroupsRequest { stream_name: "s".into(), group_name: "other".into() };
    assert_eq!(client(&cluster, 3).describe_consumer_groups(request).await.unwrap_err().code(), Code::NotFound);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_fenced_from_level_7_on_and_old_clients_never() {
    let mut cluster = TestCluster::start_with(|config| config.level = Level::ONLY_PRODUCERS).await;
    create(&mut client(&cluster, 0), "s", 1).await;
    let send = async |cluster: &TestCluster, node, incarnation, leaves| {
        let (stream_name, group_name, member) = ("s".into(), "billing".into(), "m".into());
        let request = v1::ConsumerGroupHeartbeatRequest {
            stream_name,
            group_name,
            member,
            session_ms: 600_000,
            incarnation,
            leaves,
            ..Default::default()
        };
        client(cluster, node).consumer_group_heartbeat(request).await.map(tonic::Response::into_inner)
    };
    let unfenced = send(&cluster, 0, Some(0), false).await.unwrap();
    assert_eq!((unfenced.incarnation, unfenced.leases.len()), (None, 1));
    for node in 0..3 {
        cluster.stop(node).await;
        cluster.configs[node].level = Level::NEWEST;
        cluster.restart(node).await;
        cluster.ready().await;
    }
    client(&cluster, 2).upgrade_cluster(v1::UpgradeClusterRequest { finalize: true }).await.unwrap();
    let older = send(&cluster, 2, Some(0), false).await.unwrap().incarnation;
    let old_leases = send(&cluster, 1, older, false).await.unwrap().leases;
    let newer = send(&cluster, 2, Some(0), false).await.unwrap().incarnation;
    let leases = send(&cluster, 0, newer, false).await.unwrap().leases;
    assert!(newer > older && leases[0].epoch > old_leases[0].epoch);
    for node in 0..3 {
        let fenced = send(&cluster, node, older, true).await.unwrap_err();
        assert!(fenced.code() == Code::FailedPrecondition && fenced.message().contains("fenced"), "{fenced}");
        for incarnation in [newer, None] {
            assert_eq!(send(&cluster, node, incarnation, false).await.unwrap().leases, leases);
        }
    }
    cluster.stop_all().await;
}
