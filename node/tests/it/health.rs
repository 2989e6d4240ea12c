//! The HTTP health checks, as a load balancer makes them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use braid_proto::v1;

use crate::doors::browse_at;
use crate::support::sentinel::{client, create, detail, put, until};
use crate::support::{BOUND, TestCluster};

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
