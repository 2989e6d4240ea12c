//! Puts: forwarding, order and refusals.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, Outcome, ShardIteratorType as Kind};
use tonic::{Code, Status};

use crate::support::TestCluster;
use crate::support::calls::{client, create, detail, entry, get, iterator, put, shards, texts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_writes_and_reads_any_shard() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(client(&cluster, node).await);
    }
    create(&mut clients[0], "orders", 6).await;
    let listed = shards(&mut clients[1], "orders").await;
    assert_eq!(listed.len(), 6);
    let groups: BTreeSet<u32> = listed.iter().map(|it| it.group).collect();
    assert!(groups.len() >= 2, "the shards are spread over groups: {groups:?}");

    // Write through every node to every shard: most of these calls are forwarded.
    let mut numbers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut written = BTreeMap::new();
    for n in 0..60usize {
        let (key, data) = (format!("key-{n}"), format!("data-{n}"));
        let answer = clients[n % 3].put_record(put("orders", &key, &data)).await.unwrap().into_inner();
        numbers.entry(answer.shard_id.clone()).or_default().push(answer.sequence_number.clone());
        written.insert(answer.sequence_number, data);
    }
    for numbers in numbers.values() {
        assert!(numbers.is_sorted(), "a shard's numbers grow: {numbers:?}");
    }

    // Every node must return all records of every shard.
    for client in &mut clients {
        let mut read = BTreeMap::new();
        for shard in &listed {
            let from = iterator(client, "orders", &shard.shard_id, Kind::TrimHorizon, "", 0).await;
            let answer = get(client, &from, 0).await.unwrap();
            assert_eq!(answer.millis_behind_latest, 0);
            assert!(!answer.next_shard_iterator.is_empty());
            let empty = get(client, &answer.next_shard_iterator, 0).await.unwrap();
            assert_eq!(empty.records, [], "at the tip there is nothing, at once");
            let records = answer.records.iter();
            read.extend(records.map(|it| (it.sequence_number.clone(), texts(std::slice::from_ref(it)).remove(0))));
        }
        assert_eq!(read, written);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_records_keeps_order_and_refuses_each_record_by_itself() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 2).await;
    create(&mut client, "s", 1).await;

    // The limit is 1 MiB/s: of three records of 500 KB each, at least one exceeds it.
    let large = "x".repeat(500_000);
    let records: Vec<_> = (0..3).map(|n| entry("k", &format!("{n}{large}"))).chain([entry("k", "small")]).collect();
    let request = v1::PutRecordsRequest { stream_name: "s".into(), records, keep_order: true, ..Default::default() };
    let answer = client.put_records(request).await.unwrap().into_inner();
    assert_eq!(answer.records.len(), 4);
    assert!(answer.failed_record_count > 0);
    let refused = answer.records.iter().position(|it| it.outcome() == Outcome::Refused).unwrap();
    assert_eq!(answer.records[refused].error_code(), ErrorReason::Throttled);
    assert_eq!(answer.records[refused].limit(), v1::ShardLimit::BytesIn);
    assert!(answer.records[refused].retry_after_ms > 0);
    for later in &answer.records[refused + 1..] {
        assert_eq!(later.error_code(), ErrorReason::PredecessorRefused, "keep_order holds back what follows");
    }
    for earlier in &answer.records[..refused] {
        assert_eq!(earlier.outcome(), Outcome::Appended);
    }

    // The records of one call keep their order.
    braid_env::time::sleep(Duration::from_millis(1_100)).await;
    let records: Vec<_> = (0..100).map(|n| entry(&format!("k{n}"), &n.to_string())).collect();
    let request = v1::PutRecordsRequest { stream_name: "s".into(), records, keep_order: false, ..Default::default() };
    let answer = client.put_records(request).await.unwrap().into_inner();
    assert_eq!(answer.failed_record_count, 0, "{answer:?}");
    assert!(answer.records.is_sorted_by_key(|it| it.sequence_number.clone()));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_malformed_is_refused_by_name() {
    // Without limits: a new leader assumes that its shards' read limits are used up.
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 1).await;
    let refused = |status: Status, code: Code, reason: ErrorReason, field: &str| {
        let detail = detail(&status);
        assert_eq!((status.code(), detail.reason(), detail.field.as_str()), (code, reason, field), "{status:?}");
        assert_eq!(detail.outcome(), Outcome::Refused);
    };
    use ErrorReason as R;

    let status = client.put_record(put("no such", "k", "d")).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::InvalidArgument, "stream_name");
    let status = client.put_record(put("other", "k", "d")).await.unwrap_err();
    refused(status, Code::NotFound, R::StreamNotFound, "");
    let status = client.put_record(put("s", "", "d")).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::InvalidArgument, "partition_key");
    let hash = v1::PutRecordRequest { explicit_hash_key: "-1".into(), ..put("s", "k", "d") };
    refused(client.put_record(hash).await.unwrap_err(), Code::InvalidArgument, R::InvalidArgument, "explicit_hash_key");
    let status = client.put_record(put("s", "k", &"x".repeat(1 << 20))).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::InvalidArgument, "data");

    let records = vec![entry("k", "a"), entry("", "b")];
    let request = v1::PutRecordsRequest { stream_name: "s".into(), records, keep_order: false, ..Default::default() };
    let status = client.put_records(request).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::InvalidArgument, "records[1].partition_key");
    let request = v1::PutRecordsRequest { stream_name: "s".into(), ..v1::PutRecordsRequest::default() };
    refused(client.put_records(request).await.unwrap_err(), Code::InvalidArgument, R::InvalidArgument, "records");

    let status = get(&mut client, "nonsense", 0).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::IteratorInvalid, "shard_iterator");
    let horizon = iterator(&mut client, "s", "shardId-000000000000", Kind::TrimHorizon, "", 0).await;
    assert_eq!(get(&mut client, &horizon, 0).await.unwrap().records, [], "nothing malformed was appended");
    refused(get(&mut client, &horizon, 10_001).await.unwrap_err(), Code::InvalidArgument, R::InvalidArgument, "limit");

    let wrong_shard = v1::GetShardIteratorRequest {
        stream_name: "s".into(),
        shard_id: "shardId-000000000007".into(),
        shard_iterator_type: Kind::Latest as i32,
        ..v1::GetShardIteratorRequest::default()
    };
    let status = client.get_shard_iterator(wrong_shard).await.unwrap_err();
    refused(status, Code::NotFound, R::ShardNotFound, "");

    let again =
        v1::CreateStreamRequest { stream_name: "s".into(), shard_count: 1, ..v1::CreateStreamRequest::default() };
    refused(client.create_stream(again).await.unwrap_err(), Code::AlreadyExists, R::StreamExists, "");
    let none = v1::CreateStreamRequest { stream_name: "t".into(), ..v1::CreateStreamRequest::default() };
    refused(client.create_stream(none).await.unwrap_err(), Code::InvalidArgument, R::InvalidArgument, "shard_count");

    // Larger than the largest request allowed: refused because of its length, without being read.
    let records = (0..13).map(|_| entry("k", &"x".repeat(1 << 20))).collect();
    let request = v1::PutRecordsRequest { stream_name: "s".into(), records, keep_order: false, ..Default::default() };
    let status = client.put_records(request).await.unwrap_err();
    refused(status, Code::InvalidArgument, R::InvalidArgument, "");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_follow_the_order_of_the_request_across_raft_groups() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.throttle = false).await;
    let mut client = client(&cluster, 0).await;
    create(&mut client, "s", 6).await;
    let records = Vec::from_iter((0..60).map(|n| entry(&format!("k{n}"), &n.to_string())));
    let request = v1::PutRecordsRequest { stream_name: "s".into(), records, ..Default::default() };
    let results = client.put_records(request).await.unwrap().into_inner().records;
    assert_eq!(results.len(), 60);
    for (n, result) in results.iter().enumerate() {
        let at = iterator(&mut client, "s", &result.shard_id, Kind::AtSequenceNumber, &result.sequence_number, 0).await;
        assert_eq!(texts(&get(&mut client, &at, 1).await.unwrap().records), [n.to_string()]);
    }
    cluster.stop_all().await;
}
