//! The client's leases, commits and pull reads, against real nodes.

use std::time::{Duration, SystemTime};

use braid_client::{
    Client, ClientOptions, ErrorKind, GroupOptions, Leases, Position, ProducerOptions, PutRecord, Reason,
    SequenceNumber, ShardId, ShardLease, ShardReader, ShardRecords, StreamHandle, StreamSettings,
};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};

use crate::support::{BOUND, TestCluster, eventually};

pub async fn bounded<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(BOUND, future).await.expect("the wait ends")
}

pub async fn create(cluster: &TestCluster, shards: u32) -> (Client, StreamHandle) {
    let endpoints = cluster.configs.iter().map(|config| config.client_advertise.clone()).collect();
    let client = Client::connect(endpoints, ClientOptions::default()).await.unwrap();
    let stream = client.stream("s");
    stream.create(shards, StreamSettings::default()).await.unwrap();
    (client, stream)
}

pub async fn join(stream: &StreamHandle, member: &str) -> Leases {
    stream.leases("g", GroupOptions::default().member(member).session(Duration::from_secs(600))).await.unwrap()
}

pub async fn next(leases: &mut Leases) -> ShardLease {
    bounded(leases.next()).await.unwrap()
}

/// Returns the last record's sequence number.
pub async fn put(stream: &StreamHandle, count: usize, bytes: usize) -> SequenceNumber {
    let producer = stream.producer(ProducerOptions::default().exactly_once("p")).await.unwrap();
    let acks = join_all((0..count).map(|_| producer.put(PutRecord::new("k", vec![7; bytes])))).await;
    acks.into_iter().map(|ack| ack.unwrap().sequence_number).max().unwrap()
}

pub async fn read(reader: &mut ShardReader, max_bytes: u64) -> ShardRecords {
    bounded(reader.ready()).await.unwrap();
    reader.read(max_bytes).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_comes_back_with_a_higher_epoch_and_the_last_commit() {
    let cluster = TestCluster::start_nodes(1, |_| {}).await;
    let (client, stream) = create(&cluster, 1).await;
    let (last, mut leases) = (put(&stream, 2, 1).await, join(&stream, "a").await);
    let first = next(&mut leases).await;
    assert_eq!((first.position(), first.metadata()), (Position::TrimHorizon, Bytes::new()));
    first.commit(Some(last), false, "one".into()).await.unwrap();
    first.commit(None, false, "two".into()).await.unwrap();
    let committed = (Position::AfterSequence(last), Bytes::from("two"));
    assert_eq!((first.position(), first.metadata()), committed);
    assert_eq!(client.consumer_groups("s", Some("g")).await.unwrap()[0].shards[0].metadata, "two");

    let mut epoch = first.epoch();
    let mut inherits = |lease: ShardLease| {
        assert!(std::mem::replace(&mut epoch, lease.epoch()) < lease.epoch());
        assert_eq!((lease.position(), lease.metadata()), committed);
        lease
    };
    drop(first);
    let foreign = SequenceNumber { shard_index: 9, ..last };
    for (after, bytes, field) in [(None, 8_193, "metadata"), (Some(foreign), 0, "sequence_number")] {
        let lease = inherits(next(&mut leases).await);
        let error = lease.commit(after, false, vec![0; bytes].into()).await.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidArgument && error.to_string().contains(field), "{error}");
        bounded(lease.lost()).await;
    }

    let older = inherits(next(&mut leases).await);
    let mut twin = join(&stream, "a").await;
    assert_eq!(older.commit(None, false, "late".into()).await.unwrap_err().reason(), Some(Reason::LeaseLost));
    assert_eq!(bounded(leases.next()).await.unwrap_err().reason(), Some(Reason::MemberFenced));
    let newer = inherits(next(&mut twin).await);
    client.reset_consumer_group("s", "g", Position::TrimHorizon, true).await.unwrap();
    bounded(newer.lost()).await;
    assert_eq!(next(&mut twin).await.metadata(), "");
}

// On one thread, so that the cancelled commit can't complete in its only poll.
#[tokio::test]
async fn a_cancelled_commit_or_an_expired_session_ends_the_lease() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let (_, stream) = create(&cluster, 1).await;
    let mut leases = stream.leases("g", GroupOptions::default().session(Duration::from_secs(6))).await.unwrap();
    let cancelled = next(&mut leases).await;
    assert!(cancelled.commit(None, false, Bytes::new()).now_or_never().is_none());
    bounded(cancelled.lost()).await;
    let expired = next(&mut leases).await;
    cluster.stop(0).await;
    bounded(expired.lost()).await;
    cluster.restart(0).await;
    assert!(next(&mut leases).await.epoch() > expired.epoch());
}

#[tokio::test(flavor = "multi_thread")]
async fn children_follow_a_finished_shard_and_are_shared_with_a_new_member() {
    let cluster = TestCluster::start_nodes(1, |_| {}).await;
    let (_, stream) = create(&cluster, 1).await;
    let mut first = join(&stream, "a").await;
    let parent = next(&mut first).await;
    let mut reader = parent.reader(parent.position());
    assert!(!reader.read(1).await.unwrap().end_of_shard);
    stream.split(parent.shard(), None).await.unwrap();
    let end = read(&mut reader, 1).await;
    assert_eq!((end.end_of_shard, end.children), (true, vec![ShardId(1), ShardId(2)]));
    parent.commit(None, true, "totals".into()).await.unwrap();

    let mut children = vec![next(&mut first).await, next(&mut first).await];
    let mut second = join(&stream, "b").await;
    let recalled = bounded(select_all(children.iter().map(|child| child.recalled().boxed()))).await.1;
    children.remove(recalled).commit(None, false, "handed over".into()).await.unwrap();
    let moved = next(&mut second).await;
    assert_eq!(moved.metadata(), "handed over");
    first.leave().await;
    bounded(children[0].lost()).await;
    assert_eq!(next(&mut second).await.shard(), children[0].shard());
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_keep_their_limit_and_survive_the_loss_of_any_node() {
    let mut cluster = TestCluster::start().await;
    let (_, stream) = create(&cluster, 1).await;
    let mut leases = join(&stream, "a").await;
    let lease = next(&mut leases).await;
    put(&stream, 10, 10_000).await;
    let mut reader = lease.reader(lease.position());
    eventually("readiness, although each wait is cancelled", || reader.ready().now_or_never()).await.unwrap();
    for (max_bytes, count, at_tip) in [(1, 1, false), (35_000, 3, false), (u64::MAX, 6, true), (1, 0, true)] {
        let batch = reader.read(max_bytes).await.unwrap();
        assert_eq!((batch.records.len(), batch.behind_latest.is_zero()), (count, at_tip));
    }
    for node in 0..3 {
        cluster.stop(node).await;
        let (batch, number) = tokio::join!(read(&mut reader, 1 << 20), put(&stream, 1, 1));
        assert_eq!(Vec::from_iter(batch.records.iter().map(|record| record.sequence_number)), [number]);
        lease.commit(Some(number), false, Bytes::new()).await.unwrap();
        cluster.restart(node).await;
        cluster.ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_start_at_the_tip_or_in_the_future_even_without_a_watch() {
    let cluster = TestCluster::start_nodes(1, |config| config.max_subscriptions = 0).await;
    let (_, stream) = create(&cluster, 1).await;
    let lease = next(&mut join(&stream, "a").await).await;
    put(&stream, 1, 1).await;
    let mut future = lease.reader(Position::AtTimestamp(SystemTime::now() + Duration::from_secs(3_600)));
    let mut latest = lease.reader(Position::Latest);
    assert_eq!(future.read(1).await.unwrap().records, []);
    assert_eq!(latest.read(1).await.unwrap().records, []);
    let number = put(&stream, 1, 1).await;
    assert_eq!(read(&mut latest, 1).await.records[0].sequence_number, number);
    stream.split(lease.shard(), None).await.unwrap();
    let end = read(&mut future, 1).await;
    assert_eq!((end.records.len(), end.missed, end.end_of_shard), (0, 0, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_records_are_counted_once_and_a_forgotten_shard_ends() {
    let cluster = TestCluster::start_nodes(1, |config| {
        (config.retention_floor_ms, config.trim_every_ms, config.forget_grace_ms) = (1, 100, 0);
    })
    .await;
    let (_, stream) = create(&cluster, 1).await;
    let retain = async |ms| {
        stream.update(StreamSettings::of_retention(Duration::from_millis(ms))).await.unwrap();
        stream.wait_active().await.unwrap();
    };
    let lease = next(&mut join(&stream, "a").await).await;
    let mut reader = lease.reader(Position::AfterSequence(put(&stream, 1, 1).await));
    put(&stream, 5, 1).await;
    retain(100).await;
    bounded(async {
        while !lease.reader(Position::TrimHorizon).read(1).await.unwrap().records.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    retain(3_600_000).await;
    assert_eq!(reader.read(1).await.unwrap().missed, 0, "there is no position yet to commit the count with");
    put(&stream, 2, 1).await;
    assert_eq!((read(&mut reader, 1).await.missed, read(&mut reader, 1).await.missed), (5, 0));

    retain(100).await;
    stream.split(lease.shard(), None).await.unwrap();
    bounded(async {
        while stream.shards().await.unwrap()[0].id == lease.shard() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert!(read(&mut reader, 1).await.end_of_shard);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_shards_wait_and_commit_within_few_permits() {
    let cluster =
        TestCluster::start_nodes(1, |config| (config.max_subscriptions, config.max_concurrent_requests) = (8, 128))
            .await;
    let (client, stream) = create(&cluster, 1_000).await;
    let (mut leases, mut held) = (join(&stream, "a").await, Vec::new());
    while held.len() < 1_000 {
        held.push(next(&mut leases).await);
    }
    let mut readers: Vec<_> = held.iter().map(|lease| lease.reader(lease.position())).collect();
    assert!(join_all(readers.iter_mut().map(|reader| reader.read(1))).await.iter().all(Result::is_ok));
    let number = put(&stream, 1, 1).await;
    let woken = bounded(select_all(readers.iter_mut().map(|reader| reader.ready().boxed()))).await.1;
    assert_eq!(held[woken].shard(), ShardId(number.shard_index));

    let metadata = Bytes::from(vec![1; 8 << 10]);
    let commits = join_all(held.iter().map(|lease| lease.commit(None, false, metadata.clone()))).await;
    commits.into_iter().for_each(Result::unwrap);
    let described = client.consumer_groups("s", Some("g")).await.unwrap().remove(0).shards;
    assert_eq!(described.iter().filter(|shard| shard.metadata == metadata).count(), 1_000);
    assert_eq!(next(&mut join(&stream, "a").await).await.metadata(), metadata);
}
