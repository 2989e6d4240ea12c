//! Reads stay in their zone.

use braid_client::{Client, ErrorKind, Position};
use braid_proto::v1;
use braid_proto::v1::ShardIteratorType as Kind;
use braid_stream::GroupId;

use crate::bad_bytes::metrics_page;
use crate::support::calls::{self, client, create_uncompressed, entry, texts, whole};
use crate::support::{BOUND, TestCluster, eventually, zone};

const SHARD: &str = "shardId-000000000000";
const RECORD_BYTES: usize = 100_000;

/// Three nodes with one group, and a stream with one shard.
struct Zones {
    cluster: TestCluster,
    leader: usize,
    follower: usize,
    records: Vec<String>,
}

fn configure(config: &mut braid_node::config::NodeConfig) {
    config.data_groups = 1;
    config.throttle = false;
    config.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
}

impl Zones {
    /// Returns once all replicas have `count` records.
    async fn start(count: usize, zone_reads: bool) -> Zones {
        let cluster = TestCluster::start_with(|config| {
            configure(config);
            config.zone_reads = zone_reads;
        })
        .await;
        let mut client = client(&cluster, 0).await;
        create_uncompressed(&mut client, "s", 1).await;
        let records = Vec::from_iter((0..count).map(|n| format!("{n:010}").repeat(RECORD_BYTES / 10)));
        for batch in records.chunks(5) {
            let records = batch.iter().map(|data| entry("key", data)).collect();
            let request = v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() };
            assert_eq!(client.put_records(request).await.unwrap().into_inner().failed_record_count, 0);
        }
        let replica = |node: usize| cluster.node(node).groups().get(GroupId(1)).unwrap();
        let has_all = |node| replica(node).state(|group| group.shards().any(|shard| shard.next.0 == count as u64));
        eventually("all replicas to have the records", || (0..3).all(has_all).then_some(())).await;
        let leader = eventually("a leader", || (0..3).find(|node| replica(*node).is_leader())).await;
        Zones { cluster, leader, follower: (leader + 1) % 3, records }
    }

    /// The sum of the node's series whose lines contain both texts.
    async fn metric(&self, node: usize, name: &str, label: &str) -> usize {
        let page = metrics_page(&self.cluster.node(node).metrics_address().unwrap().to_string()).await;
        let lines = page.lines().filter(|line| line.starts_with(name) && line.contains(label));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
    }

    /// Reads the shard at `node` in each of the three ways. Returns the bytes that its calls have moved between zones.
    async fn read_at(&self, node: usize) -> usize {
        let before = self.metric(node, "braid_peer_bytes_total", "cross_zone").await;
        let mut client = client(&self.cluster, node).await;
        assert!(texts(&whole(&mut client, "s", SHARD).await.0) == self.records);
        assert!(subscribe(&mut client, self.records.len()).await == self.records);
        let fetched = fetch(&mut client).await.event.unwrap().records;
        assert!(!fetched.is_empty() && self.records.starts_with(&texts(&fetched)));
        self.metric(node, "braid_peer_bytes_total", "cross_zone").await - before
    }
}

fn oldest() -> Option<v1::StartingPosition> {
    Some(v1::StartingPosition { r#type: Kind::TrimHorizon.into(), ..Default::default() })
}

async fn subscribe(client: &mut calls::Client, count: usize) -> Vec<String> {
    let request = v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: SHARD.into(),
        starting_position: oldest(),
        ..Default::default()
    };
    let mut events = client.subscribe_to_shard(request).await.unwrap().into_inner();
    let mut records = Vec::new();
    while records.len() < count {
        let event = braid_env::time::timeout(BOUND, events.message()).await.unwrap().unwrap().unwrap();
        assert_eq!((event.missed, event.omitted.len()), (0, 0));
        records.extend(texts(&event.records));
    }
    records
}

async fn fetch(client: &mut calls::Client) -> v1::FetchRecordsResponse {
    let request = v1::FetchRecordsRequest {
        stream_name: "s".into(),
        shard_id: SHARD.into(),
        starting_position: oldest(),
        max_bytes: 2 << 20,
        reader: "reader".into(),
        ..Default::default()
    };
    client.fetch_records(request).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slices_of_single_records_cross_zones_compressed() {
    let zones = Zones::start(1, true).await;
    let mut client = client(&zones.cluster, zones.leader).await;
    calls::create(&mut client, "wide", 500).await;
    let line = |nth: usize| format!("GET /orders/{nth} 200 ").repeat(10);
    let before = zones.metric(zones.leader, "braid_peer_bytes_total", "cross_zone").await;
    let mut written = 0;
    for call in 0..20 {
        let records = Vec::from_iter((call * 500..(call + 1) * 500).map(|nth| entry(&nth.to_string(), &line(nth))));
        written += records.iter().map(|record| record.data.len()).sum::<usize>();
        let request = v1::PutRecordsRequest { stream_name: "wide".into(), records, ..Default::default() };
        assert_eq!(client.put_records(request).await.unwrap().into_inner().failed_record_count, 0);
    }
    let replica = |node: usize| zones.cluster.node(node).groups().get(GroupId(1)).unwrap();
    let has_all = |node| replica(node).state(|group| group.shards().map(|shard| shard.next.0).sum::<u64>() == 10_001);
    eventually("all replicas to have the records", || (0..3).all(has_all).then_some(())).await;
    let crossed = zones.metric(zones.leader, "braid_peer_bytes_total", "cross_zone").await - before;
    // Without compression, the two followers would get more than twice as much as was written.
    assert!(crossed < written, "{crossed} bytes for {written}");
}

/// The subscription is longer than the leader's window.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_and_its_neighbor_read_in_their_zone() {
    let mut zones = Zones::start(100, true).await;
    let crossed = zones.read_at(zones.follower).await;
    assert!(crossed < 10 * RECORD_BYTES, "{crossed}");
    assert_eq!(fetch(&mut client(&zones.cluster, zones.follower).await).await.leader_address, "");

    zones.cluster.add_node_with(4, &zone(zones.follower), configure).await;
    zones.cluster.ready().await;
    let crossed = zones.read_at(3).await;
    assert!(crossed < 10 * RECORD_BYTES, "{crossed}");
    assert!(zones.metric(3, "braid_peer_bytes_total", "same_zone").await > 200 * RECORD_BYTES);

    zones.cluster.stop(zones.follower).await;
    assert!(zones.read_at(3).await > 200 * RECORD_BYTES, "without the zone's replica, the leader has the records");
    zones.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_the_setting_off_the_leader_returns_the_records() {
    let mut zones = Zones::start(5, false).await;
    assert!(zones.read_at(zones.follower).await > 15 * RECORD_BYTES);
    let hint = fetch(&mut client(&zones.cluster, zones.follower).await).await.leader_address;
    assert_eq!(hint, zones.cluster.node(zones.leader).client_address().to_string());
    zones.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reads_at_its_zones_node_while_that_runs() {
    let mut zones = Zones::start(1, true).await;
    let builder = Client::builder().endpoints(&zones.cluster.node(zones.leader).client_address().to_string());
    let malformed = builder.clone().zone("two words").connect().await.unwrap_err();
    assert_eq!(malformed.kind(), ErrorKind::InvalidArgument);
    let client = builder.zone(&zone(zones.follower)).connect().await.unwrap();
    let shard = client.stream("s").shards().await.unwrap().remove(0);
    let fetch = async || client.fetch("s", &shard, Position::TrimHorizon, 1 << 20, "reader").await.unwrap();

    assert_eq!(fetch().await.records.len(), 1);
    assert_eq!(zones.metric(zones.follower, "braid_requests_total", "FetchRecords").await, 1);
    // `braid get` reads at the first of these.
    assert_eq!(client.addresses()[0], zones.cluster.node(zones.follower).client_address().to_string());
    zones.cluster.stop(zones.follower).await;
    assert_eq!(fetch().await.records.len(), 1);
    zones.cluster.stop_all().await;
}
