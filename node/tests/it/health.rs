//! The HTTP health checks, as a load balancer makes them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::doors::browse_at;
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
async fn a_node_without_a_quorum_is_live_but_not_ready() {
    let mut cluster = TestCluster::start_with(|config| config.kinesis_listen = "127.0.0.1:0".parse().ok()).await;
    let ports = [cluster.node(0).client_address(), cluster.node(0).kinesis_address()];
    wait_for_status(ports, "GET /readyz", 200).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    wait_for_status(ports, "GET /readyz", 503).await;
    wait_for_status(ports, "GET /livez", 200).await;
    cluster.restart(1).await;
    wait_for_status(ports, "HEAD /readyz", 200).await;
    cluster.stop_all().await;
}
