//! Iterators, read limits and subscriptions.

use std::time::Duration;

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, ShardIteratorType as Kind};
use tonic::Code;

use crate::support::TestCluster;
use crate::support::calls::{client, create, detail, entry, get, get_once, iterator, put, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_five_kinds_of_iterator_and_limits_of_a_read() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 1).await;
    create(&mut client, "s", 1).await;
    let shard = "shardId-000000000000";
    let latest = iterator(&mut client, "s", shard, Kind::Latest, "", 0).await;
    let mut numbers = Vec::new();
    for n in 0..10 {
        let answer = client.put_record(put("s", "k", &n.to_string())).await.unwrap().into_inner();
        numbers.push(answer.sequence_number);
        braid_env::time::sleep(Duration::from_millis(5)).await;
    }
    let all: Vec<String> = (0..10).map(|n| n.to_string()).collect();
    let answer = get(&mut client, &latest, 0).await.unwrap();
    assert_eq!(texts(&answer.records), all, "LATEST of an empty shard is its beginning");

    let at = iterator(&mut client, "s", shard, Kind::AtSequenceNumber, &numbers[4], 0).await;
    let answer = get(&mut client, &at, 3).await.unwrap();
    assert_eq!(texts(&answer.records), all[4..7], "the limit holds");
    assert!(answer.millis_behind_latest > 0);
    let answer = get(&mut client, &answer.next_shard_iterator, 0).await.unwrap();
    assert_eq!(texts(&answer.records), all[7..], "and the next iterator goes on exactly there");

    let after = iterator(&mut client, "s", shard, Kind::AfterSequenceNumber, &numbers[9], 0).await;
    assert_eq!(get(&mut client, &after, 0).await.unwrap().records, []);

    let horizon = iterator(&mut client, "s", shard, Kind::TrimHorizon, "", 0).await;
    let records = get(&mut client, &horizon, 0).await.unwrap().records;
    let time = records[6].approximate_arrival_timestamp_ms;
    let first = records.iter().position(|it| it.approximate_arrival_timestamp_ms >= time).unwrap();
    let by_time = iterator(&mut client, "s", shard, Kind::AtTimestamp, "", time).await;
    assert_eq!(texts(&get(&mut client, &by_time, 0).await.unwrap().records), all[first..]);
    let future = iterator(&mut client, "s", shard, Kind::AtTimestamp, "", u64::MAX).await;
    assert_eq!(get(&mut client, &future, 0).await.unwrap().records, [], "a time to come acts as LATEST");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latest_begins_right_after_a_batch() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let records = Vec::from_iter((0..30).map(|n| entry("k", &n.to_string())));
    client.put_records(v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() }).await.unwrap();
    let shard = "shardId-000000000000";
    let latest = iterator(&mut client, "s", shard, Kind::Latest, "", 0).await;
    client.put_record(put("s", "k", "30")).await.unwrap();
    assert_eq!(texts(&get(&mut client, &latest, 0).await.unwrap().records), ["30"]);
    let horizon = iterator(&mut client, "s", shard, Kind::TrimHorizon, "", 0).await;
    let all = Vec::from_iter((0..=30).map(|n| n.to_string()));
    assert_eq!(texts(&get(&mut client, &horizon, 0).await.unwrap().records), all);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sixth_read_of_a_second_is_throttled() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let horizon = iterator(&mut client, "s", "shardId-000000000000", Kind::TrimHorizon, "", 0).await;
    let mut refused = None;
    for _ in 0..12 {
        if let Err(status) = get_once(&mut client, &horizon, 0).await {
            refused = Some(status);
            break;
        }
    }
    let status = refused.expect("twelve reads at once are too many");
    let detail = detail(&status);
    assert_eq!((status.code(), detail.reason()), (Code::ResourceExhausted, ErrorReason::Throttled));
    assert_eq!(detail.limit(), v1::ShardLimit::CallsOut);
    assert!((1..=1_000).contains(&detail.retry_after_ms), "{detail:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_pushes_what_is_there_and_what_comes_and_resumes_exactly() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut writer = client(&cluster, 0).await;
    create(&mut writer, "s", 1).await;
    for n in 0..50 {
        writer.put_record(put("s", "k", &n.to_string())).await.unwrap();
    }
    let subscribe = |kind: Kind, number: String| v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: "shardId-000000000000".into(),
        starting_position: Some(v1::StartingPosition { r#type: kind as i32, sequence_number: number, timestamp_ms: 0 }),
        ..Default::default()
    };
    // Through each node: one of them leads the shard, the others forward.
    for node in 0..3 {
        let mut reader = client(&cluster, node).await;
        let mut events =
            reader.subscribe_to_shard(subscribe(Kind::TrimHorizon, String::new())).await.unwrap().into_inner();
        let (mut seen, mut last) = (Vec::new(), String::new());
        while seen.len() < 50 {
            let event = events.message().await.unwrap().unwrap();
            seen.extend(texts(&event.records));
            last = event.continuation_sequence_number;
        }
        let before = 50 + node;
        assert_eq!(seen[..50], (0..50).map(|n| n.to_string()).collect::<Vec<_>>()[..]);
        drop(events);
        let mut events =
            reader.subscribe_to_shard(subscribe(Kind::AfterSequenceNumber, last)).await.unwrap().into_inner();
        writer.put_record(put("s", "k", &before.to_string())).await.unwrap();
        let mut resumed = Vec::new();
        while resumed.last() != Some(&before.to_string()) {
            resumed.extend(texts(&events.message().await.unwrap().unwrap().records));
        }
        let expected: Vec<String> = (seen.len()..=before).map(|n| n.to_string()).collect();
        assert_eq!(resumed, expected, "no gap and no repeat");
    }
    // Without new records, the node still sends events, which say where to continue.
    let mut reader = client(&cluster, 1).await;
    let mut events = reader.subscribe_to_shard(subscribe(Kind::Latest, String::new())).await.unwrap().into_inner();
    let event = events.message().await.unwrap().unwrap();
    assert_eq!(event.records, []);
    assert!(!event.continuation_sequence_number.is_empty());
    drop(events);
    cluster.stop_all().await;
}
