//! Readers are told apart, and what a reader has not read yet grows while it is silent.

use std::time::{Duration, Instant};

use braid_proto::v1;
use braid_proto::v1::ShardIteratorType as Kind;
use tonic::Code;

use crate::support::calls::{Client, client, get_once, iterator, put, shards};
use crate::support::sentinel::create;
use crate::support::{BOUND, TestCluster};

const SHARD: &str = "shardId-000000000000";

async fn contents(client: &mut Client) -> v1::ShardContents {
    let request = v1::DescribeShardContentsRequest { stream_name: "s".into(), ..Default::default() };
    let start = Instant::now();
    loop {
        let found = client.describe_shard_contents(request.clone()).await.unwrap().into_inner();
        if let [shard] = found.shards.as_slice() {
            assert!(found.missing_shard_ids.is_empty(), "{found:?}");
            return shard.clone();
        }
        assert!(start.elapsed() < BOUND, "{found:?}");
    }
}

fn lag<'a>(shard: &'a v1::ShardContents, name: &str) -> &'a v1::ReaderLag {
    shard.readers.iter().find(|it| it.name == name).unwrap_or_else(|| panic!("{name} reads: {shard:?}"))
}

async fn read(client: &mut Client, reader: &str, limit: u32) -> usize {
    let shard_iterator = iterator(client, "s", SHARD, Kind::TrimHorizon, "", 0).await;
    let request = v1::GetRecordsRequest { shard_iterator, limit, reader: reader.into(), max_bytes: 0 };
    let start = Instant::now();
    loop {
        match client.get_records(request.clone()).await {
            Ok(read) => return read.into_inner().records.len(),
            // A new leader allows only few reads at first.
            Err(full) if full.code() == Code::ResourceExhausted && start.elapsed() < BOUND => {
                braid_env::time::sleep(Duration::from_millis(100)).await;
            }
            Err(other) => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_readers_lag_grows_whoever_else_reads() {
    let mut cluster = TestCluster::start().await;
    let mut first = client(&cluster, 0).await;
    create(&mut first, "s", 1).await;
    for nth in 0..5 {
        first.put_record(put("s", "k", &nth.to_string())).await.unwrap();
    }
    // One of the three nodes leads the shard. The others forward the reads and the question.
    assert_eq!(read(&mut first, "dead", 2).await, 2);
    assert_eq!(read(&mut client(&cluster, 1).await, "alive", 0).await, 5);
    let subscribe = v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: SHARD.into(),
        starting_position: Some(v1::StartingPosition { r#type: Kind::Latest as i32, ..Default::default() }),
        consumer: "billing:1769860800000".into(),
        ..Default::default()
    };
    let mut events = client(&cluster, 2).await.subscribe_to_shard(subscribe).await.unwrap().into_inner();
    events.message().await.unwrap().expect("the first event comes at once");

    for node in 0..3 {
        let found = contents(&mut client(&cluster, node).await).await;
        assert_eq!((found.records, found.readers.len()), (5, 3), "{found:?}");
        assert!(found.bytes >= 10 && found.oldest_ms.is_some(), "{found:?}");
        let (dead, alive, billing) = (lag(&found, "dead"), lag(&found, "alive"), lag(&found, "billing"));
        assert_eq!((dead.kind(), dead.unread_records), (v1::ReaderKind::Client, 3));
        assert!(dead.unread_bytes > 0 && dead.lost_in_ms.is_some_and(|ms| (80_000_000..=86_400_000).contains(&ms)));
        assert_eq!((alive.unread_records, alive.behind_ms, alive.lost_in_ms), (0, 0, None));
        assert_eq!((billing.kind(), billing.unread_records), (v1::ReaderKind::Consumer, 0));
    }
    // Time passes, and others read on.
    let before = lag(&contents(&mut first).await, "dead").clone();
    let start = Instant::now();
    loop {
        let at_tip = iterator(&mut first, "s", SHARD, Kind::Latest, "", 0).await;
        let _ = get_once(&mut first, &at_tip, 0).await; // too many reads a second are refused
        let now = lag(&contents(&mut first).await, "dead").clone();
        if now.behind_ms >= before.behind_ms + 300 {
            assert!(now.silent_ms > before.silent_ms && now.lost_in_ms < before.lost_in_ms, "{before:?} {now:?}");
            break;
        }
        assert!(start.elapsed() < BOUND, "{now:?}");
        braid_env::time::sleep(Duration::from_millis(100)).await;
    }
    let request = v1::DescribeShardLoadsRequest { stream_name: "s".into(), ..Default::default() };
    let loads = first.describe_shard_loads(request).await.unwrap().into_inner();
    assert!(loads.shards[0].iterator_age_ms >= before.behind_ms + 300, "the slowest reader counts: {loads:?}");
    drop(events);
    cluster.stop_all().await;
}

/// It had none until a member had processed something, and a deleted group's lag grew until the retention was over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_begins_now_has_a_lag_and_a_deleted_one_has_none() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    client.put_record(put("s", "k", "before")).await.unwrap();
    // A group also gets the records of the millisecond in which it begins.
    braid_env::time::sleep(Duration::from_millis(5)).await;
    let member = v1::ConsumerGroupHeartbeatRequest {
        stream_name: "s".into(),
        group_name: "billing".into(),
        member: "m".into(),
        session_ms: 5_000,
        starting_position: Some(v1::StartingPosition { r#type: Kind::Latest as i32, ..Default::default() }),
        ..Default::default()
    };
    client.consumer_group_heartbeat(member).await.unwrap();
    for data in ["one", "two"] {
        client.put_record(put("s", "k", data)).await.unwrap();
    }
    let unread = |it: &v1::ShardContents| it.readers.iter().find(|it| it.name == "billing").map(|it| it.unread_records);
    until(&mut client, |it| unread(it) == Some(2)).await;
    let delete = v1::ChangeConsumerGroupRequest {
        stream_name: "s".into(),
        group_name: "billing".into(),
        delete: true,
        force: true,
        ..Default::default()
    };
    client.change_consumer_group(delete).await.unwrap();
    until(&mut client, |it| unread(it).is_none()).await;
    cluster.stop_all().await;
}

pub async fn until(client: &mut Client, wanted: impl Fn(&v1::ShardContents) -> bool) {
    let start = Instant::now();
    loop {
        let found = contents(client).await;
        if wanted(&found) {
            return;
        }
        assert!(start.elapsed() < BOUND, "{found:?}");
        braid_env::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Replicas tell each other where the readers are every ten seconds. So this leader has probably not done so yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_learns_of_a_read_just_before_the_handover() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    for nth in 0..5 {
        client.put_record(put("s", "k", &nth.to_string())).await.unwrap();
    }
    assert_eq!(read(&mut client, "dead", 2).await, 2);
    let is_old = |dead: &v1::ReaderLag| dead.silent_ms > 300 && dead.behind_ms > 300;
    until(&mut client, |it| it.readers.iter().any(is_old)).await;
    let before = shards(&mut client, "s").await.remove(0);
    let handover = v1::TransferLeaderRequest { group: before.group, to_node: 1 + before.leader_node % 3 };
    let start = Instant::now();
    loop {
        // Repeated, in case the cluster hands the leadership back.
        let is_handed_over = client.transfer_leader(handover).await.is_ok();
        let found = contents(&mut client).await;
        if is_handed_over && !found.readers.is_empty() {
            assert_eq!(lag(&found, "dead").unread_records, 3, "{found:?}");
            assert!(is_old(lag(&found, "dead")), "{found:?}");
            break;
        }
        assert!(start.elapsed() < BOUND, "the next leader does not know the reader: {found:?}");
        braid_env::time::sleep(Duration::from_millis(200)).await;
    }
    cluster.stop_all().await;
}
