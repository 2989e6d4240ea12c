//! Leaders that move, stop, or have damaged data.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, ShardIteratorType as Kind};
use braid_stream::ids::GroupId;
use futures_util::FutureExt;
use tonic::Code;

use crate::support::calls::{client, create, create_uncompressed, detail, get, iterator, put, shards, texts};
use crate::support::{BOUND, TestCluster, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_a_node_goes() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 3).await;
    let mut acknowledged = BTreeSet::new();
    let start = Instant::now();
    for n in 0..40 {
        if n == 20 {
            cluster.stop(2).await;
        }
        let data = format!("data-{n}");
        loop {
            assert!(start.elapsed() < BOUND, "writing goes on without the third node");
            match first.put_record(put("s", &format!("k{n}"), &data)).await {
                Ok(answer) => {
                    acknowledged.insert((answer.into_inner().sequence_number, data.clone()));
                    break;
                }
                Err(status) => {
                    assert!(detail(&status).retryable, "{status:?}");
                    braid_env::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
    let mut second = client(&cluster, 1).await;
    let mut read = BTreeSet::new();
    for shard in shards(&mut second, "s").await {
        let from = iterator(&mut second, "s", &shard.shard_id, Kind::TrimHorizon, "", 0).await;
        let records = get(&mut second, &from, 0).await.unwrap().records;
        read.extend(
            records.iter().map(|it| (it.sequence_number.clone(), String::from_utf8(it.data.to_vec()).unwrap())),
        );
    }
    assert!(read.is_superset(&acknowledged), "lost: {:?}", acknowledged.difference(&read));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_moves_where_it_is_told() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 0).await;
    let status = client.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
    let group = status.groups.iter().find(|it| it.group == 1).unwrap();
    let to_node = 1 + group.leader_node % 3;
    let moved = client.transfer_leader(v1::TransferLeaderRequest { group: 1, to_node }).await.unwrap().into_inner();
    assert_eq!(moved.leader_node, to_node);
    assert!(moved.term > group.term);
    let status = client.transfer_leader(v1::TransferLeaderRequest { group: 99, to_node }).await.unwrap_err();
    assert_eq!(detail(&status).reason(), ErrorReason::GroupNotFound);
    let status = client.transfer_leader(v1::TransferLeaderRequest { group: 1, to_node: 99 }).await.unwrap_err();
    assert_eq!(detail(&status).reason(), ErrorReason::NodeNotFound);
    cluster.stop_all().await;
}

/// Otherwise the balancer brings back what the node has just handed over, and the group loses its leader after all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_takes_no_leadership() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 1).await;
    let leads = |node, group| cluster.node(node).groups().get(GroupId(group)).filter(|group| group.is_leader());
    eventually("nodes 1 and 2 to lead their groups", || leads(0, 1).and(leads(1, 2)).map(drop)).await;
    let mut stopping = Box::pin(cluster.stop(0));
    assert!(stopping.as_mut().now_or_never().is_none());

    let status = client.transfer_leader(v1::TransferLeaderRequest { group: 2, to_node: 1 }).await.unwrap_err();
    assert!(status.message().contains("it is stopping"), "{status:?}");
    stopping.await;
    cluster.stop_all().await;
}

/// Found by the simulator: a leader that could not read its own log stayed leader, and a consumer waited forever for
/// records that two other replicas had intact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_damaged_at_the_leader_is_given_by_another_replica() {
    const RECORDS: usize = 115;
    let mut cluster = TestCluster::start_with(|config| {
        config.throttle = false;
        config.segment_bytes = 256 << 10;
        config.cache_bytes = 64 << 10;
    })
    .await;
    let mut client = client(&cluster, 0).await;
    create_uncompressed(&mut client, "s", 1).await;
    let group = shards(&mut client, "s").await[0].group;
    let data = "x".repeat(10_000);
    for n in 0..RECORDS {
        client.put_record(put("s", "k", &format!("{n}-{data}"))).await.unwrap();
    }
    // A leader that has to send a corrupt entry to a follower restarts its replica.
    let has_all = |node: usize| {
        let replica = cluster.node(node).groups().get(braid_stream::ids::GroupId(group)).unwrap();
        replica.state(|state| state.shards().any(|shard| shard.next.0 == RECORDS as u64))
    };
    crate::support::eventually("all replicas to have the records", || (0..3).all(has_all).then_some(())).await;
    let leads =
        |status: v1::ClusterStatusResponse| status.groups.iter().find(|it| it.group == group).unwrap().leader_node;
    let led_by = leads(client.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner());
    let damaged = usize::try_from(led_by).unwrap() - 1;

    // In the segment that is being written.
    let files = std::fs::read_dir(cluster.data_dir(damaged).join(format!("groups/{group}"))).unwrap();
    let segments = files.map(|it| it.unwrap().path()).filter(|it| it.to_string_lossy().contains("/segment-"));
    let segment = segments.max().unwrap();
    let file = std::fs::OpenOptions::new().read(true).write(true).open(&segment).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 30_000).unwrap();
    assert_eq!(byte, *b"x", "the segment has too few records");
    file.write_all_at(&[byte[0] ^ 4], 30_000).unwrap();

    // Read through each node, including the damaged one.
    for node in 0..3 {
        let mut client = self::client(&cluster, node).await;
        let mut at = iterator(&mut client, "s", "shardId-000000000000", Kind::TrimHorizon, "", 0).await;
        let mut read = Vec::new();
        while read.len() < RECORDS {
            let answer = get(&mut client, &at, 40).await.unwrap();
            read.extend(texts(&answer.records));
            at = answer.next_shard_iterator;
        }
        assert!(read.iter().enumerate().all(|(n, it)| *it == format!("{n}-{data}")));
    }

    // The node's status reports the repair, and the node does not get the leadership back at once.
    let repaired = || cluster.node(damaged).groups().replica(GroupId(group))?.status().replica.last_repair;
    let repair = eventually("the segment to be repaired", repaired).await;
    let mut of_damaged = self::client(&cluster, damaged).await;
    let status = of_damaged.node_status(v1::NodeStatusRequest {}).await.unwrap().into_inner();
    assert!(status.warnings.contains(&repair), "{:?}", status.warnings);
    assert_ne!(leads(client.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner()), led_by);
    let back = v1::TransferLeaderRequest { group, to_node: led_by };
    let status = client.transfer_leader(back).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
    assert!(status.message().contains("corrupt"), "{status:?}");
    cluster.stop_all().await;
}

/// The others may have elected a leader and acknowledged more. A backup that ended here would lack those records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_gives_no_end_of_its_log() {
    // With a read lease, it could be sure for a moment longer.
    let mut cluster = TestCluster::start_with(|config| (config.data_groups, config.read_lease) = (1, false)).await;
    let mut client = client(&cluster, 0).await;
    let group = || cluster.node(0).groups().get(GroupId(1)).filter(|group| group.is_leader());
    eventually("node 1 to lead", group).await;
    let request = v1::ReadLogRequest { group: 1, ..Default::default() };
    client.read_log(request).await.unwrap();
    for follower in [1, 2] {
        cluster.stop(follower).await;
    }
    client.read_log(request).await.unwrap_err();
    cluster.stop_all().await;
}
