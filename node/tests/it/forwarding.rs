//! Single records that reach a node which does not lead their group.

use std::collections::BTreeMap;

use braid_proto::v1::ShardIteratorType as Kind;
use futures_util::future::join_all;

use crate::memory::metrics_page;
use crate::support::TestCluster;
use crate::support::calls::{get, iterator, put, texts};
use crate::support::sentinel::{client, create};

const STREAM: &str = "s";

/// The sum of all nodes' series that begin with `name` and contain `label`.
async fn total(cluster: &TestCluster, name: &str, label: &str) -> u64 {
    let pages = join_all((0..3).map(|node| metrics_page(cluster, node))).await.concat();
    let series = pages.lines().filter(|line| line.starts_with(name) && line.contains(label));
    series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_puts_share_forwarded_calls_and_each_gets_its_own_sequence_number() {
    let mut cluster = TestCluster::start_with(|config| {
        config.throttle = false;
        config.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
    })
    .await;
    let mut clients = [0, 1, 2].map(|node| client(&cluster, node));
    create(&mut clients[0], STREAM, 1).await;
    let puts = (0..300).map(|nth: usize| {
        let mut client = clients[nth % 3].clone();
        async move {
            let ack = client.put_record(put(STREAM, "key", &nth.to_string())).await.unwrap().into_inner();
            (ack.sequence_number, nth.to_string())
        }
    });
    let acknowledged: BTreeMap<String, String> = join_all(puts).await.into_iter().collect();

    let forwarded_puts = total(&cluster, "braid_requests_forwarded_total{", "").await;
    let forwarded_calls = total(&cluster, "braid_requests_total{", "method=\"PutRecords\"").await;
    assert!(forwarded_calls > 0 && 2 * forwarded_calls < forwarded_puts, "{forwarded_puts} in {forwarded_calls} calls");

    let oldest = iterator(&mut clients[0], STREAM, "shardId-000000000000", Kind::TrimHorizon, "", 0).await;
    let records = get(&mut clients[0], &oldest, 0).await.unwrap().records;
    let numbers = records.iter().map(|record| record.sequence_number.clone());
    assert_eq!(numbers.zip(texts(&records)).collect::<BTreeMap<_, _>>(), acknowledged);
    assert_eq!(records.len(), 300);
    cluster.stop_all().await;
}
