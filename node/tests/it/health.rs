//! The HTTP health checks, as a load balancer makes them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use braid_proto::v1;
use braid_stream::moves::Move;
use braid_stream::{CatalogCommand, GroupId, NodeId};
use serde_json::{Value, json};

use crate::doors::browse_at;
use crate::support::sentinel::{client, create, detail, put, until};
use crate::support::{BOUND, TestCluster, eventually, signed, zone};

async fn wait_for_status(ports: [SocketAddr; 2], request: &str, status: u16) {
    let start = Instant::now();
    for port in ports {
        loop {
            let response = browse_at(&port.to_string(), request, &[], b"").await;
            if response.starts_with(&format!("http/1.1 {status} ")) {
                break;
            }
            assert!(start.elapsed() < BOUND, "{request} never had status {status}: {response}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_is_not_ready_before_its_cluster_has_nodes_and_a_data_group() {
    let mut cluster = TestCluster::empty();
    cluster.spawn(1, |_| {}).await;
    let (mut founder, start) = (client(&cluster, 0), Instant::now());
    // No pause: the founding takes only a few fsyncs.
    while !founder.node_status(v1::NodeStatusRequest {}).await.is_ok_and(|own| own.get_ref().ready) {
        assert!(start.elapsed() < BOUND, "the node is never ready");
    }
    let status = founder.cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.nodes.len(), 1);
    assert!(status.groups.len() > 1, "it has only the catalog");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_does_not_describe_the_cluster_as_it_was_before() {
    let mut cluster = TestCluster::start().await;
    cluster.add_node(4, &zone(0)).await;
    let mut joining = client(&cluster, 3);
    let start = Instant::now();
    // No pause: the node copies the catalog within moments.
    let status = loop {
        match joining.cluster_status(v1::ClusterStatusRequest {}).await {
            Ok(status) => break status.into_inner(),
            Err(refusal) => assert!(start.elapsed() < BOUND, "{refusal:?}"),
        }
    };
    assert_eq!(status.nodes.len(), 4, "{status:?}");
    assert!(status.groups.len() > 1, "{status:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_is_live_but_not_ready_and_says_why() {
    let mut cluster = TestCluster::start_with(|config| config.kinesis_listen = "127.0.0.1:0".parse().ok()).await;
    let ports = [cluster.node(0).client_address(), cluster.node(0).kinesis_address()];
    wait_for_status(ports, "GET /readyz", 200).await;
    create(&mut client(&cluster, 0), "clicks", 1).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    wait_for_status(ports, "GET /readyz", 503).await;
    wait_for_status(ports, "GET /livez", 200).await;
    let mut alone = client(&cluster, 0);
    let own = until("both links are down", || {
        let mut alone = alone.clone();
        async move {
            let own = alone.node_status(v1::NodeStatusRequest {}).await.unwrap().into_inner();
            (own.faulty_links.len() == 2).then_some(own)
        }
    });
    let faulty: Vec<_> = own.await.faulty_links.iter().map(|link| (link.node_id, link.fault())).collect();
    assert_eq!(faulty, [(2, v1::LinkFault::Down), (3, v1::LinkFault::Down)]);
    let refused = alone.put_record(put("clicks", "key", "data")).await.unwrap_err();
    assert!(refused.message().contains("reaches no quorum"), "{refused:?}");
    assert_eq!(detail(&refused).unwrap().outcome(), v1::Outcome::Refused);
    cluster.restart(1).await;
    wait_for_status(ports, "HEAD /readyz", 200).await;
    cluster.stop_all().await;
}

/// Five nodes. The catalog's voters are nodes 1 to 3, and the only data group is on nodes 3 to 5.
async fn cluster_with_data_beside_the_catalog() -> TestCluster {
    let mut cluster = TestCluster::start_with(|config| config.data_groups = 1).await;
    for from in [1, 2] {
        cluster.add_node_with(from + 3, &zone(from - 1), |config| config.data_groups = 1).await;
        cluster.ready().await;
        let moving = Move { group: GroupId(1), from: NodeId(from as u64), to: NodeId(from as u64 + 3) };
        let catalogs = || cluster.nodes.iter().flatten().map(|node| node.groups().catalog().unwrap());
        let has_begun = || catalogs().any(|catalog| catalog.state(|c| !c.groups_on(moving.to).is_empty()));
        until("the move to begin", || async {
            let leader = catalogs().find(|catalog| catalog.is_leader())?;
            let _ = leader.propose(CatalogCommand::BeginMove(moving)).await;
            has_begun().then_some(())
        })
        .await;
        let has_ended = || catalogs().all(|catalog| catalog.state(|c| c.has_left(moving.from, moving.group)));
        eventually("the move to end", || has_ended().then_some(())).await;
    }
    cluster
}

async fn kinesis(cluster: &TestCluster, node: usize, operation: &str, input: &Value) -> (u16, String) {
    let request =
        signed::request(("any", "any"), operation, &input.to_string(), &["host", "x-amz-date", "x-amz-target"]);
    signed::ask(cluster.node(node), request).await
}

async fn wait_for_kinesis(
    cluster: &TestCluster,
    node: usize,
    operation: &str,
    input: &Value,
    expected: &str,
) -> String {
    until(operation, || async {
        let (status, body) = kinesis(cluster, node, operation, input).await;
        (status == 200 && body.contains(expected)).then_some(body)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_catalogs_quorum_nodes_are_ready_while_they_can_serve_a_shard() {
    const SHARD: &str = "shardId-000000000000";
    let mut cluster = cluster_with_data_beside_the_catalog().await;
    create(&mut client(&cluster, 0), "clicks", 1).await;
    let stream = json!({"StreamName": "clicks"});
    let summary = wait_for_kinesis(&cluster, 0, "DescribeStreamSummary", &stream, "ACTIVE").await;
    let summary: Value = serde_json::from_str(&summary).unwrap();
    let consumer = json!({"StreamARN": summary["StreamDescriptionSummary"]["StreamARN"], "ConsumerName": "app"});
    wait_for_kinesis(&cluster, 0, "RegisterStreamConsumer", &consumer, "app").await;
    for node in 2..5 {
        wait_for_kinesis(&cluster, node, "DescribeStreamConsumer", &consumer, "ACTIVE").await;
    }
    cluster.stop(0).await;
    cluster.stop(1).await;
    // If the last voter leads, it rightly answers for the quorum until its lease ends.
    let catalog = cluster.node(2).groups().catalog().unwrap();
    until("the lease to end", || async { (!catalog.is_current().await).then_some(()) }).await;

    // The catalog's last voter, and a node that never was one.
    let ports = [2, 3].map(|node| cluster.node(node).client_address());
    for node in [2, 3] {
        wait_for_kinesis(&cluster, node, "ListShards", &stream, SHARD).await;
        let (status, body) = kinesis(&cluster, node, "ListShards", &json!({"StreamName": "unknown"})).await;
        assert!(status >= 500, "only a quorum can say that a stream does not exist: {body}");
        for operation in ["DescribeStream", "DescribeStreamSummary"] {
            wait_for_kinesis(&cluster, node, operation, &stream, "ACTIVE").await;
        }
        wait_for_kinesis(&cluster, node, "ListStreams", &json!({}), "clicks").await;
        let record = json!({"StreamName": "clicks", "PartitionKey": "key", "Data": "eA=="});
        wait_for_kinesis(&cluster, node, "PutRecord", &record, SHARD).await;
        let found = wait_for_kinesis(&cluster, node, "DescribeStreamConsumer", &consumer, "ACTIVE").await;
        let found: Value = serde_json::from_str(&found).unwrap();
        let arn = &found["ConsumerDescription"]["ConsumerARN"];
        let subscription = json!({"ConsumerARN": arn, "ShardId": SHARD, "StartingPosition": {"Type": "LATEST"}});
        wait_for_kinesis(&cluster, node, "SubscribeToShard", &subscription, "events").await;
    }
    wait_for_status(ports, "GET /readyz", 200).await;
    cluster.stop_all().await;
}
