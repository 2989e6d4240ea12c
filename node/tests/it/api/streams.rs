//! Streams and their shards, as they are listed and changed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use braid_proto::v1;
use braid_proto::v1::{ErrorReason, Outcome, ShardIteratorType as Kind};
use tonic::{Code, Status};

use crate::support::calls::{client, create, detail, entry, settle_as, shards, whole};
use crate::support::{BOUND, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_are_listed_described_and_deleted_through_any_node() {
    let mut cluster = TestCluster::start().await;
    let mut clients = [client(&cluster, 0).await, client(&cluster, 1).await, client(&cluster, 2).await];
    for (n, name) in ["c", "a", "b"].iter().enumerate() {
        create(&mut clients[n], name, 2).await;
    }
    let mut names = Vec::new();
    let mut token = String::new();
    loop {
        let request = v1::ListStreamsRequest { limit: 2, next_token: token, ..v1::ListStreamsRequest::default() };
        let page = clients[0].list_streams(request).await.unwrap().into_inner();
        names.extend(page.streams.into_iter().map(|it| it.stream_name));
        token = page.next_token;
        if token.is_empty() {
            break;
        }
    }
    assert!(names.is_sorted() && names.len() <= 3, "{names:?}");

    let request = v1::ListShardsRequest { stream_name: "a".into(), max_results: 1, ..v1::ListShardsRequest::default() };
    let page = clients[1].list_shards(request).await.unwrap().into_inner();
    assert_eq!(page.shards.len(), 1);
    let request = v1::ListShardsRequest {
        stream_name: "a".into(),
        next_token: page.next_token,
        ..v1::ListShardsRequest::default()
    };
    let rest = clients[1].list_shards(request).await.unwrap().into_inner();
    assert_eq!((rest.shards.len(), rest.next_token.as_str()), (1, ""));
    assert!(!rest.shards[0].leader_address.is_empty());

    let status = clients[2].cluster_status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.nodes.len(), status.groups.len(), status.answered_by), (3, 4, 3));
    assert!(status.nodes.iter().all(|it| it.live), "{status:?}");
    assert_eq!((status.stream_count, status.shard_count), (3, 6));

    clients[2].delete_stream(v1::DeleteStreamRequest { stream_name: "a".into() }).await.unwrap();
    let start = Instant::now();
    loop {
        let described = clients[0].describe_stream(v1::DescribeStreamRequest { stream_name: "a".into() }).await;
        match described {
            Err(status) if status.code() == Code::NotFound => break,
            Err(status) => panic!("{status:?}"),
            Ok(_) => assert!(start.elapsed() < BOUND, "the deletion did not finish"),
        }
        braid_env::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_are_split_and_merged_while_they_are_written_and_nobody_sees_an_error() {
    let mut cluster = TestCluster::start().await;
    let mut admin = client(&cluster, 0).await;
    create(&mut admin, "busy", 2).await;

    // Two writers, each through its own node. Every record must be accepted.
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut writers = Vec::new();
    let mut counts = Vec::new();
    for (node, name) in [(1, "left"), (2, "right")] {
        let (mut client, stopped) = (client(&cluster, node).await, stopped.clone());
        let (written, seen) = tokio::sync::watch::channel(0u32);
        counts.push(seen);
        writers.push(tokio::spawn(async move {
            let mut count = 0u32;
            while !*stopped.borrow() {
                let records = (count..count + 4).map(|n| entry(&format!("{name}-{}", n % 4), &n.to_string())).collect();
                let request = v1::PutRecordsRequest {
                    stream_name: "busy".into(),
                    records,
                    keep_order: true,
                    ..Default::default()
                };
                let results = client.put_records(request).await.unwrap().into_inner().records;
                for result in &results {
                    assert_eq!(result.outcome(), Outcome::Appended, "{result:?}");
                }
                count += 4;
                written.send_replace(count);
                // Stay well below a shard's limit, whatever the keys are.
                braid_env::time::sleep(Duration::from_millis(20)).await;
            }
            (name, count)
        }));
    }
    let first = "shardId-000000000000".to_string();
    let split = v1::SplitShardRequest {
        stream_name: "busy".into(),
        shard_to_split: first.clone(),
        new_starting_hash_key: String::new(),
    };
    client(&cluster, 1).await.split_shard(split.clone()).await.unwrap();
    settle_as(&mut admin, "busy", |it| it.open_shard_count == 3).await;
    let again = detail(&admin.split_shard(split).await.unwrap_err());
    assert_eq!(again.reason(), ErrorReason::ShardClosed, "{again:?}");
    let merge = |shard: &str, adjacent: &str| v1::MergeShardsRequest {
        stream_name: "busy".into(),
        shard_to_merge: shard.into(),
        adjacent_shard_to_merge: adjacent.into(),
    };
    let far = detail(&admin.merge_shards(merge("shardId-000000000001", "shardId-000000000002")).await.unwrap_err());
    assert_eq!((far.reason(), far.field.as_str()), (ErrorReason::InvalidArgument, "adjacent_shard_to_merge"));
    client(&cluster, 2).await.merge_shards(merge("shardId-000000000003", "shardId-000000000001")).await.unwrap();
    settle_as(&mut admin, "busy", |it| it.open_shard_count == 2).await;
    // Write some more records, for the merged shard.
    for count in &mut counts {
        let enough = *count.borrow() + 20;
        let more = count.wait_for(|count| *count >= enough);
        tokio::time::timeout(BOUND, more).await.expect("the writers go on").unwrap();
    }
    stop.send(true).unwrap();
    let mut written = BTreeMap::new();
    for writer in writers {
        let (name, count) = writer.await.unwrap();
        written.insert(name, count);
    }

    // Read parents first. Each record is there once, and each key's records are in order.
    let mut seen: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    let mut ends = BTreeMap::new();
    for shard in shards(&mut admin, "busy").await {
        let (records, children) = whole(&mut admin, "busy", &shard.shard_id).await;
        for record in records {
            let n = String::from_utf8(record.data.to_vec()).unwrap().parse().unwrap();
            seen.entry(record.partition_key).or_default().push(n);
        }
        ends.insert(shard.shard_id, children);
    }
    let names = |indexes: &[u32]| Some(indexes.iter().map(|n| format!("shardId-{n:012}")).collect::<Vec<_>>());
    let expected = [names(&[2, 3]), names(&[4]), None, names(&[4]), None];
    assert_eq!(ends.into_values().collect::<Vec<_>>(), expected);
    for (name, count) in written {
        assert!(count > 0, "{name} wrote nothing");
        for key in 0..4 {
            let expected: Vec<u32> = (0..count).filter(|n| n % 4 == key).collect();
            assert_eq!(seen[&format!("{name}-{key}")], expected);
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_and_limits_change_while_a_stream_is_used() {
    let mut cluster = TestCluster::start().await;
    let mut client = client(&cluster, 1).await;
    create(&mut client, "kept", 3).await;
    let update = |retention_ms, limits| v1::UpdateStreamRequest {
        stream_name: "kept".into(),
        retention_ms,
        limits,
        ..Default::default()
    };
    let few = v1::StreamLimits { write_records_per_s: 3, ..Default::default() };
    client.update_stream(update(48 * 3_600_000, Some(few))).await.unwrap();
    let found = settle_as(&mut client, "kept", |it| it.retention_ms == 48 * 3_600_000).await;
    let limits = found.limits.unwrap();
    assert_eq!(limits.write_records_per_s, 3);
    assert_eq!(limits.write_bytes_per_s, 1 << 20, "what is not named is the default");
    let records = (0..8).map(|n| entry("one key", &n.to_string())).collect();
    let request =
        v1::PutRecordsRequest { stream_name: "kept".into(), records, keep_order: false, ..Default::default() };
    let results = client.put_records(request).await.unwrap().into_inner().records;
    assert!(results.iter().any(|it| it.error_code() == ErrorReason::Throttled), "{results:?}");

    let refused = |status: Status| (detail(&status).reason(), detail(&status).field);
    let nothing = client.update_stream(update(0, None)).await.unwrap_err();
    assert_eq!(refused(nothing), (ErrorReason::InvalidArgument, "retention_ms".into()));
    let short = client.update_stream(update(1_000, None)).await.unwrap_err();
    assert_eq!(refused(short), (ErrorReason::InvalidArgument, "retention_ms".into()));
    let huge = v1::StreamLimits { max_record_bytes: 1 << 30, ..Default::default() };
    let large = client.update_stream(update(0, Some(huge))).await.unwrap_err();
    assert_eq!(refused(large), (ErrorReason::InvalidArgument, "max_record_bytes".into()));
    client.update_stream(update(0, Some(v1::StreamLimits::default()))).await.unwrap();
    let usual = |it: &v1::StreamDescription| it.limits.unwrap().write_records_per_s == 1_000;
    assert_eq!(settle_as(&mut client, "kept", usual).await.retention_ms, 48 * 3_600_000);
    cluster.stop_all().await;
}

/// The catalog's leader changes a stream's attributes, whichever node gets the call. Every node shows the change at
/// once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_and_consumers_are_the_same_through_every_node() {
    use v1::change_attributes_request::Change;
    let mut cluster = TestCluster::start().await;
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(client(&cluster, node).await);
    }
    create(&mut clients[0], "s", 1).await;
    let change = |change| v1::ChangeAttributesRequest {
        stream_name: "s".into(),
        consumer_name: String::new(),
        change: Some(change),
    };
    let tag = |key: &str| v1::Tag { key: key.into(), value: "v".into() };
    let register = |name: &str| Change::Register(v1::RegisterConsumer { name: name.into(), tags: vec![tag("of it")] });
    for (node, key) in ["a", "b", "c"].into_iter().enumerate() {
        let set = Change::Tags(v1::TagsChange { set: vec![tag(key)], remove: vec![] });
        clients[node].change_attributes(change(set)).await.unwrap();
        let name = format!("consumer-{node}");
        let changed = clients[node].change_attributes(change(register(&name))).await.unwrap().into_inner();
        let (before, after) = (changed.before.unwrap(), changed.attributes.unwrap());
        assert_eq!((before.consumers.len(), after.consumers.len()), (node, node + 1));
        for client in &mut clients {
            let request = v1::DescribeAttributesRequest { stream_name: "s".into() };
            let found = client.describe_attributes(request).await.unwrap().into_inner().attributes.unwrap();
            assert_eq!((found.tags.len(), found.consumers.len()), (node + 1, node + 1));
            assert_eq!(
                (found.consumers[node].name.as_str(), &found.consumers[node].tags[..]),
                (&*name, &[tag("of it")][..])
            );
        }
    }
    let reason = |status: Status| (status.code(), detail(&status).reason(), detail(&status).outcome());
    let refused = Outcome::Refused;
    let again = clients[1].change_attributes(change(register("consumer-0"))).await.unwrap_err();
    assert_eq!(reason(again), (Code::AlreadyExists, ErrorReason::ConsumerExists, refused));
    let unknown = clients[2].change_attributes(change(Change::Deregister("nobody".into()))).await.unwrap_err();
    assert_eq!(reason(unknown), (Code::NotFound, ErrorReason::ConsumerNotFound, refused));
    let none =
        clients[2].change_attributes(change(Change::Policy(v1::PolicyChange { policy: None }))).await.unwrap_err();
    assert_eq!(reason(none), (Code::NotFound, ErrorReason::PolicyNotFound, refused));
    let empty = v1::ChangeAttributesRequest { stream_name: "s".into(), ..v1::ChangeAttributesRequest::default() };
    let nothing = clients[0].change_attributes(empty).await.unwrap_err();
    assert_eq!(detail(&nothing).field, "change");

    let subscribe = v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: "shardId-000000000000".into(),
        starting_position: Some(v1::StartingPosition { r#type: Kind::Latest as i32, ..Default::default() }),
        consumer: "consumer-0".into(),
        ..Default::default()
    };
    // A second subscription within five seconds is refused. Repeat both if this machine was too slow for that.
    let start = Instant::now();
    let (first, second) = loop {
        let first = clients[0].subscribe_to_shard(subscribe.clone()).await;
        match (first, clients[1].subscribe_to_shard(subscribe.clone()).await) {
            (Ok(first), Err(second)) => break (first.into_inner(), second),
            _ => assert!(start.elapsed() < BOUND, "no two subscriptions within five seconds of each other"),
        }
        braid_env::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(reason(second), (Code::FailedPrecondition, ErrorReason::Subscribed, refused));
    // Another registered consumer has its own subscription. Unregistered readers may have any number.
    for consumer in ["consumer-1", "", ""] {
        let other = v1::SubscribeToShardRequest { consumer: consumer.into(), ..subscribe.clone() };
        clients[2].subscribe_to_shard(other).await.unwrap();
    }
    drop(first);
    cluster.stop_all().await;
}
