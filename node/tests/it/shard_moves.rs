//! Shards move between Raft groups, and their clients don't notice.

use std::time::Duration;

use braid_client::{GroupId, Position, Reason, ShardId, StreamSettings};
use braid_proto::v1::{self, ShardIteratorType as Kind};
use braid_stream::extent::SEALED_EXTENTS_MAX;

use crate::encryption::is_stored;
use crate::leases::{bounded, create, join, next, put, read};
use crate::support::calls::{self, get, iterator, texts, whole};
use crate::support::{TestCluster, eventually};

const SHARD: &str = "shardId-000000000000";
const SHARDS: &[ShardId] = &[ShardId(0)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn iterators_subscriptions_and_lags_cross_every_border_of_an_encrypted_shard() {
    let mut cluster = TestCluster::start_with(|config| config.throttle = false).await;
    let ((admin, _), mut node) = (create(&cluster, 1).await, calls::client(&cluster, 1).await);
    admin.encrypt_stream("s", true).await.unwrap();
    admin.wait_active("s").await.unwrap();
    let mut early = iterator(&mut node, "s", SHARD, Kind::Latest, "", 0).await;
    let subscribe = v1::SubscribeToShardRequest {
        stream_name: "s".into(),
        shard_id: SHARD.into(),
        starting_position: Some(v1::StartingPosition { r#type: Kind::Latest.into(), ..Default::default() }),
        consumer: "billing:1769860800000".into(),
        ..Default::default()
    };
    let mut events = node.subscribe_to_shard(subscribe).await.unwrap().into_inner();
    let (mut numbers, mut pushed) = (Vec::new(), Vec::new());
    for group in [2, 3, 1, 2] {
        for _ in 0..2 {
            let request = calls::put("s", "k", &format!("a secret, number {}", numbers.len()));
            numbers.push(node.put_record(request).await.unwrap().into_inner().sequence_number);
        }
        while pushed.len() < numbers.len() {
            pushed.extend(bounded(events.message()).await.unwrap().unwrap().records);
        }
        if numbers.len() == 2 {
            node.get_records(v1::GetRecordsRequest {
                shard_iterator: early.clone(),
                limit: 1,
                reader: "slow".into(),
                max_bytes: 0,
            })
            .await
            .unwrap();
        }
        admin.move_shards("s", SHARDS, GroupId(group)).await.unwrap();
    }
    drop(events);
    assert_eq!(Vec::from_iter(pushed.iter().map(|record| record.sequence_number.clone())), numbers);
    assert_eq!(texts(&pushed)[7], "a secret, number 7");
    assert!(!is_stored(cluster.dir.path(), "a secret"));

    for (nth, record) in pushed.iter().enumerate() {
        let page = get(&mut node, &early, 1).await.unwrap();
        assert_eq!((&page.records[0], page.millis_behind_latest == 0), (record, nth == 7));
        early = page.next_shard_iterator;
        let time_ms = record.approximate_arrival_timestamp_ms;
        let first_then = pushed.iter().find(|other| other.approximate_arrival_timestamp_ms == time_ms);
        for (kind, number, ms, expected) in [
            (Kind::AtSequenceNumber, numbers[nth].as_str(), 0, Some(record)),
            (Kind::AfterSequenceNumber, &numbers[nth], 0, pushed.get(nth + 1)),
            (Kind::AtTimestamp, "", time_ms, first_then),
        ] {
            let from = iterator(&mut node, "s", SHARD, kind, number, ms).await;
            assert_eq!(get(&mut node, &from, 0).await.unwrap().records.first(), expected, "{kind:?} of record {nth}");
        }
    }
    let oldest_ms = Some(pushed[0].approximate_arrival_timestamp_ms);
    crate::readers::until(&mut node, |shard| {
        let slow = shard.readers.iter().find(|reader| reader.name == "slow");
        (shard.records, shard.oldest_ms, slow.map(|slow| slow.unread_records)) == (8, oldest_ms, Some(7))
    })
    .await;

    cluster.stop_all().await;
    for nth in 0..3 {
        eventually("the index to be removed", || std::fs::remove_dir_all(cluster.data_dir(nth).join("index")).ok())
            .await;
        cluster.restart(nth).await;
    }
    cluster.ready().await;
    assert_eq!(whole(&mut calls::client(&cluster, 0).await, "s", SHARD).await.0, pushed);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_moves_more_often_than_older_levels_allow_and_each_extent_is_read() {
    let cluster = TestCluster::start_nodes(3, |_| {}).await;
    let (admin, stream) = create(&cluster, 1).await;
    let mut written = Vec::new();
    for nth in 0..2 * SEALED_EXTENTS_MAX as u32 {
        written.push(put(&stream, 1, 1).await);
        admin.move_shards("s", SHARDS, GroupId(2 + nth % 2)).await.unwrap();
    }
    let mut leases = join(&stream, "a").await;
    let mut reader = next(&mut leases).await.reader(Position::TrimHorizon);
    let mut found = Vec::new();
    while found.len() < written.len() {
        found.extend(read(&mut reader, 1 << 20).await.records.iter().map(|record| record.sequence_number));
    }
    assert_eq!(found, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_read_across_moves_until_the_shard_has_too_many_extents() {
    let cluster = TestCluster::start_nodes(1, |config| config.level = braid_stream::Level::PROOFS).await;
    let (admin, stream) = create(&cluster, 1).await;
    let mut leases = join(&stream, "a").await;
    let lease = next(&mut leases).await;
    let mut reader = lease.reader(Position::TrimHorizon);
    for nth in 0..SEALED_EXTENTS_MAX as u32 {
        let (number, page) = tokio::join!(put(&stream, 1, 1), async {
            loop {
                let page = read(&mut reader, 1 << 20).await;
                if !page.records.is_empty() {
                    return page;
                }
            }
        });
        assert_eq!((page.records[0].sequence_number, page.missed, number.offset.0), (number, 0, nth.into()));
        admin.move_shards("s", SHARDS, GroupId(2 + nth % 2)).await.unwrap();
        lease.commit(Some(number), false, Default::default()).await.unwrap();
    }
    admin.move_shards("s", SHARDS, GroupId(3)).await.expect("it is there already");
    for (name, shards, group, reason) in [
        ("s", SHARDS, 1, Reason::LimitExceeded),
        ("s", SHARDS, 0, Reason::GroupNotFound),
        ("s", &[ShardId(1)], 1, Reason::ShardNotFound),
        ("s", &[], 1, Reason::InvalidArgument),
        ("other", SHARDS, 1, Reason::StreamNotFound),
    ] {
        assert_eq!(admin.move_shards(name, shards, GroupId(group)).await.unwrap_err().reason(), Some(reason));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_and_deletion_free_a_former_homes_log() {
    let cluster = TestCluster::start_nodes(1, |config| {
        (config.retention_floor_ms, config.trim_every_ms, config.segment_bytes) = (1, 100, 64 << 10);
    })
    .await;
    let former = cluster.node(0).groups().get(GroupId(1)).unwrap();
    for deletes in [true, false] {
        let (admin, stream) = create(&cluster, 1).await;
        admin.set_compression("s", false).await.unwrap();
        admin.move_shards("s", SHARDS, former.id()).await.unwrap();
        for _ in 0..8 {
            put(&stream, 1, 60 << 10).await;
        }
        admin.move_shards("s", SHARDS, GroupId(2)).await.unwrap();
        let segments = || former.replica().log().segments().len();
        assert!(segments() > 3);
        if deletes {
            crate::support::sentinel::delete(&mut calls::client(&cluster, 0).await, "s").await;
        } else {
            stream.update(StreamSettings::of_retention(Duration::from_millis(100))).await.unwrap();
        }
        let is_empty = || former.state(|group| group.stored_shards().next().is_none());
        eventually("the former home to be empty", || (is_empty() && segments() <= 2).then_some(())).await;
    }
}
