//! The consumer: order, completeness, resuming, children after parents, back-pressure.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{
    Checkpoint, Consumer, ConsumerOptions, ErrorKind, Event, GroupOptions, HashKey, Position, PutRecord, Record,
    ShardId, ShardRecords,
};
use braid_proto::v1::ErrorReason;
use futures_util::TryStreamExt;
use tonic::Code;

use crate::fake::{Cluster, STREAM};
use crate::{client, soon};

fn options(subscribe: bool) -> ConsumerOptions {
    let mut options = ConsumerOptions::default();
    options.subscribe = subscribe;
    options.poll_interval = Duration::from_millis(5);
    options
}

async fn consumer(cluster: &Cluster, options: ConsumerOptions) -> Consumer {
    client(cluster).await.consumer(STREAM, options).await.unwrap()
}

fn fill(cluster: &Cluster, range: std::ops::Range<usize>) {
    for n in range {
        cluster.append(&format!("key-{}", n % 13), &n.to_string());
    }
}

/// Reads until at least `count` records have arrived, and checks each shard's offsets.
async fn read(consumer: &mut Consumer, count: usize) -> BTreeMap<String, Vec<String>> {
    let mut by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut next: BTreeMap<String, u64> = BTreeMap::new();
    let mut seen = 0;
    while seen < count {
        let batch = soon(consumer.next()).await.expect("more to come").unwrap();
        assert_eq!(batch.missed, 0);
        for record in &batch.records {
            let offset = record.sequence_number.offset.0;
            let expected = next.entry(batch.shard.to_string()).or_insert(offset);
            assert_eq!(offset, *expected, "{}", batch.shard);
            *expected += 1;
            let data = String::from_utf8(record.data.to_vec()).unwrap();
            by_key.entry(record.partition_key.clone()).or_default().push(data);
            seen += 1;
        }
    }
    by_key
}

fn count(by_key: &BTreeMap<String, Vec<String>>) -> usize {
    by_key.values().map(Vec::len).sum()
}

#[tokio::test]
async fn everything_comes_in_order_pushed_or_polled() {
    for (subscribe, supported) in [(true, true), (true, false), (false, true)] {
        let cluster = Cluster::start(3, 5, 3).await;
        cluster.state().subscribes = supported;
        fill(&cluster, 0..1_000);
        let mut consumer = consumer(&cluster, options(subscribe)).await;
        let first = read(&mut consumer, 1_000).await;
        assert_eq!(first, cluster.by_key());
        fill(&cluster, 1_000..1_300);
        let second = read(&mut consumer, 300).await;
        assert_eq!(count(&second), 300);
        assert_eq!(cluster.state().get_calls > 0, !(subscribe && supported));
    }
}

#[tokio::test]
async fn broken_subscriptions_and_moved_leaders_lose_and_repeat_nothing() {
    for subscribe in [true, false] {
        let mut cluster = Cluster::start(3, 3, 3).await;
        {
            let mut state = cluster.state();
            state.subscription_events = Some(2);
            state.page = 10;
            state.expire_iterators = 5;
        }
        fill(&cluster, 0..600);
        let mut consumer = consumer(&cluster, options(subscribe)).await;
        let mut by_key = read(&mut consumer, 200).await;
        cluster.state().leaders = (1..=3).map(|g| (g, 2)).collect();
        cluster.shared.changed();
        cluster.stop(0).await;
        cluster.state().expire_iterators = 3;
        cluster.shared.break_connections(2);
        let rest = 600 - count(&by_key);
        for (key, data) in read(&mut consumer, rest).await {
            by_key.entry(key).or_default().extend(data);
        }
        assert_eq!(by_key, cluster.by_key(), "subscribe: {subscribe}");
    }
}

#[tokio::test]
async fn children_come_after_their_parents() {
    for subscribe in [true, false] {
        let cluster = Cluster::start(2, 1, 2).await;
        fill(&cluster, 0..100);
        let mut consumer = consumer(&cluster, options(subscribe)).await;
        let mut by_key = read(&mut consumer, 100).await;
        for round in 0..4 {
            cluster.split(round);
            let from = 100 + round * 100;
            fill(&cluster, from..from + 100);
        }
        for (key, data) in read(&mut consumer, 400).await {
            by_key.entry(key).or_default().extend(data);
        }
        let numbers = |data: &Vec<String>| data.iter().map(|n| n.parse().unwrap()).collect();
        for (key, data) in &by_key {
            let numbers: Vec<usize> = numbers(data);
            assert!(numbers.is_sorted_by(|a, b| a < b), "{key}: {numbers:?}");
        }
        assert_eq!(count(&by_key), 500);
    }
}

#[tokio::test]
async fn latest_means_everything_put_once_it_is_open() {
    for subscribe in [true, false] {
        let cluster = Cluster::start(2, 4, 2).await;
        fill(&cluster, 0..100);
        let mut latest = options(subscribe);
        latest.start = Position::Latest;
        let mut consumer = consumer(&cluster, latest).await;
        fill(&cluster, 100..200);
        let read = read(&mut consumer, 100).await;
        let mut numbers: Vec<usize> = read.values().flatten().map(|n| n.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (100..200).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn an_application_resumes_behind_what_it_has_seen() {
    let cluster = Cluster::start(2, 3, 2).await;
    fill(&cluster, 0..300);
    cluster.state().page = 7;
    let mut seen: Vec<ShardRecords> = Vec::new();
    let mut first = consumer(&cluster, options(true)).await;
    while seen.len() < 9 {
        seen.push(soon(first.next()).await.unwrap().unwrap());
    }
    drop(first);
    let seen_count: usize = seen.iter().map(|b| b.records.len()).sum();
    let mut resumed = options(true);
    for batch in &seen {
        let last = batch.records.last().unwrap().sequence_number;
        let after = Position::AfterSequence(last);
        resumed.positions.insert(batch.shard, after);
    }
    let mut second = consumer(&cluster, resumed).await;
    let mut by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for record in seen.into_iter().flat_map(|b| b.records) {
        let data = String::from_utf8(record.data.to_vec()).unwrap();
        by_key.entry(record.partition_key).or_default().push(data);
    }
    for (key, data) in read(&mut second, 300 - seen_count).await {
        by_key.entry(key).or_default().extend(data);
    }
    assert_eq!(by_key, cluster.by_key());
}

/// A consumer of two shards stops when it has read a record of one of them. What arrives in the other one meanwhile
/// must not be lost, although the consumer never received a sequence number from there.
#[tokio::test]
async fn a_resumed_consumer_continues_in_shards_that_had_no_records() {
    for (subscribe, start) in [
        (true, Position::Latest),
        (false, Position::Latest),
        (true, Position::TrimHorizon),
        (false, Position::TrimHorizon),
    ] {
        let cluster = Cluster::start(2, 2, 2).await;
        let ranges: Vec<_> = cluster.shards().iter().map(|shard| shard.range).collect();
        let key_in = |shard: usize| {
            let mut keys = (0..).map(|n| format!("key-{n}"));
            keys.find(|key| ranges[shard].contains(HashKey::of_partition_key(key))).unwrap()
        };
        let mut first = options(subscribe);
        first.start = start;
        let mut consumer = consumer(&cluster, first.clone()).await;
        cluster.append(&key_in(0), "a");
        assert_eq!(count(&read(&mut consumer, 1).await), 1);
        let stored = consumer.checkpoint().to_string();
        drop(consumer);

        cluster.append(&key_in(0), "b");
        cluster.append(&key_in(1), "c");
        first.resume = Some(stored.parse().unwrap());
        let mut resumed = self::consumer(&cluster, first).await;
        let expected = BTreeMap::from([(key_in(0), vec!["b".to_owned()]), (key_in(1), vec!["c".to_owned()])]);
        assert_eq!(read(&mut resumed, 2).await, expected, "subscribe: {subscribe}, {start:?}");
    }
}

#[tokio::test]
async fn a_chain_of_checkpoints_skips_and_repeats_nothing_while_shards_split() {
    for subscribe in [true, false] {
        let cluster = Cluster::start(2, 2, 2).await;
        cluster.state().page = 7;
        let mut options = options(subscribe);
        options.start = Position::Latest;
        fill(&cluster, 0..50);
        let mut by_key: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        let mut seen = 0;
        options.resume = Some(consumer(&cluster, options.clone()).await.checkpoint());
        for round in 0..12 {
            fill(&cluster, 50 + round * 50..100 + round * 50);
            if round % 3 == 1 {
                cluster.split(round / 3);
            }
            let mut consumer = consumer(&cluster, options.clone()).await;
            // Leave some for the next consumer, except in the last round.
            let left = if round == 11 { 0 } else { 20 };
            while seen + left < (round + 1) * 50 {
                for record in soon(consumer.next()).await.unwrap().unwrap().records {
                    let number = String::from_utf8(record.data.to_vec()).unwrap().parse().unwrap();
                    by_key.entry(record.partition_key).or_default().push(number);
                    seen += 1;
                }
            }
            let stored = consumer.checkpoint().to_string();
            options.resume = Some(stored.parse::<Checkpoint>().unwrap());
        }
        for (key, numbers) in &by_key {
            assert!(numbers.is_sorted_by(|a, b| a < b), "{key}: {numbers:?}");
        }
        let mut all: Vec<usize> = by_key.into_values().flatten().collect();
        all.sort_unstable();
        assert_eq!(all, (50..650).collect::<Vec<_>>(), "subscribe: {subscribe}");
    }
}

#[tokio::test]
async fn an_application_resumes_in_a_shard_that_the_node_it_meets_first_has_not_heard_of() {
    let cluster = Cluster::start(2, 1, 2).await;
    fill(&cluster, 0..100);
    cluster.split(0);
    fill(&cluster, 100..200);
    let mut resumed = options(false);
    for child in cluster.shards().iter().skip(1) {
        resumed.positions.insert(ShardId(child.index), Position::TrimHorizon);
    }
    cluster.state().listed = [1, 1].into();
    let mut consumer = consumer(&cluster, resumed).await;
    let by_key = read(&mut consumer, 100).await;
    let mut numbers: Vec<usize> = by_key.values().flatten().map(|n| n.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (100..200).collect::<Vec<_>>());
    assert!(cluster.state().listed.is_empty());
}

#[tokio::test]
async fn a_consumer_that_is_not_asked_stops_fetching() {
    let cluster = Cluster::start(1, 4, 1).await;
    cluster.state().page = 1;
    fill(&cluster, 0..1_000);
    let mut bounded = options(false);
    bounded.max_buffered = 2;
    bounded.max_concurrent_fetches = 3;
    let mut consumer = consumer(&cluster, bounded).await;
    // Two batches are in the buffer, and three fetches hold one each. So there is no sixth call.
    cluster.until("the buffer is full", |s| s.get_calls >= 5).await;
    for taken in 1..=50 {
        soon(consumer.next()).await.unwrap().unwrap();
        let calls = cluster.state().get_calls;
        assert!(calls <= taken + 5, "{calls} calls for {taken} batches taken");
    }
    read(&mut consumer, 950).await;
}

/// Everything until the end of the next interruption, with the number of records for a batch.
async fn events(consumer: &mut Consumer) -> Vec<String> {
    let mut seen = Vec::new();
    loop {
        seen.push(match soon(consumer.next_event()).await.unwrap().unwrap() {
            Event::Records(batch) => batch.records.len().to_string(),
            Event::Interrupted(why) => format!("interrupted: {}", why.is_retryable()),
            Event::CaughtUp => "caught up".to_owned(),
            Event::Resumed => return seen,
            other => panic!("{other:?}"),
        });
    }
}

#[tokio::test]
async fn an_interruption_is_told_and_reading_goes_on_afterwards() {
    let interrupted = |subscribe| async move {
        let mut cluster = Cluster::start(2, 3, 2).await;
        let mut consumer = consumer(&cluster, options(subscribe)).await;
        assert!(matches!(soon(consumer.next_event()).await, Some(Ok(Event::CaughtUp))));
        cluster.stop(0).await;
        cluster.stop(1).await;
        let restart = async {
            tokio::time::sleep(Duration::from_secs(6)).await;
            cluster.restart(0).await;
            cluster.restart(1).await;
        };
        let (seen, ()) = tokio::join!(events(&mut consumer), restart);
        assert_eq!(seen, ["interrupted: true"], "subscribe: {subscribe}");
        fill(&cluster, 0..10);
        assert_eq!(count(&read(&mut consumer, 10).await), 10);
    };
    tokio::join!(interrupted(true), interrupted(false));
}

/// With a budget for retries, the end of it is an error, and a new consumer can continue.
#[tokio::test]
async fn a_consumer_gives_up_when_its_time_for_retries_is_over() {
    for subscribe in [true, false] {
        let mut cluster = Cluster::start(1, 2, 1).await;
        fill(&cluster, 0..10);
        let options = options(subscribe).give_up_after(Duration::from_millis(300));
        let mut consumer = consumer(&cluster, options.clone()).await;
        read(&mut consumer, 10).await;
        cluster.stop(0).await;
        let error = soon(consumer.next()).await.unwrap().unwrap_err();
        assert!(error.is_retryable() && error.kind() == ErrorKind::Unreachable, "{error:?}");
        assert!(soon(consumer.next()).await.is_none());
        cluster.restart(0).await;
        fill(&cluster, 10..20);
        let mut resumed = self::consumer(&cluster, options.resume(consumer.checkpoint())).await;
        let mut numbers: Vec<usize> =
            read(&mut resumed, 10).await.into_values().flatten().map(|n| n.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (10..20).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_consumer_until_the_tip_reads_what_was_there_and_ends() {
    for subscribe in [true, false] {
        let cluster = Cluster::start(2, 3, 2).await;
        cluster.state().page = 7;
        fill(&cluster, 0..200);
        cluster.split(1); // its records are in a closed shard, and its children have some more
        fill(&cluster, 200..300);
        let consumer = consumer(&cluster, options(subscribe).until_tip(true)).await;
        // A consumer is a `Stream`.
        let batches: Vec<ShardRecords> = soon(consumer.try_collect()).await.unwrap();
        assert_eq!(batches.iter().map(|batch| batch.records.len()).sum::<usize>(), 300, "subscribe: {subscribe}");

        let mut empty = self::consumer(&cluster, options(subscribe).until_tip(true).start(Position::Latest)).await;
        assert!(soon(empty.next()).await.is_none());
    }
}

/// Two consumers share a stream: each reads its own shards, and hears which shards follow them.
#[tokio::test]
async fn a_consumer_of_some_shards_leaves_the_others_and_their_children() {
    for subscribe in [true, false] {
        let cluster = Cluster::start(2, 2, 2).await;
        fill(&cluster, 0..100);
        let of_shard = |shard| options(subscribe).shards([ShardId(shard)]);
        let (mut first, second) = (consumer(&cluster, of_shard(0)).await, consumer(&cluster, of_shard(1)).await);
        cluster.split(0);
        fill(&cluster, 100..200);
        let mut children = Vec::new();
        while let Some(batch) = soon(first.next()).await {
            let batch = batch.unwrap();
            assert_eq!(batch.shard, ShardId(0));
            children = batch.children;
        }
        assert_eq!(children, [ShardId(2), ShardId(3)]);
        assert_eq!(second.checkpoint().positions().keys().collect::<Vec<_>>(), [&ShardId(1)]);

        let resumed = options(subscribe).shards(children).resume(first.checkpoint()).until_tip(true);
        let rest: Vec<ShardRecords> = soon(consumer(&cluster, resumed).await.try_collect()).await.unwrap();
        let read: usize = rest.iter().map(|batch| batch.records.len()).sum();
        let stored: usize = cluster.shards()[2..].iter().map(|shard| shard.records.len()).sum();
        assert!(stored > 0 && read == stored, "{read} of {stored}");
        let foreign = options(subscribe).shards([ShardId(1)]).resume(first.checkpoint());
        let refused = client(&cluster).await.consumer(STREAM, foreign).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::InvalidArgument, "it would skip records");
    }
}

#[tokio::test]
async fn a_poll_returns_more_than_the_default_of_get_records() {
    let cluster = Cluster::start(1, 1, 1).await;
    for _ in 0..8 {
        cluster.append("key", &"x".repeat(1_000_000));
    }
    let mut consumer = consumer(&cluster, options(false)).await;
    assert_eq!(soon(consumer.next()).await.unwrap().unwrap().records.len(), 8);
}

#[tokio::test]
async fn a_named_consumer_subscribes_under_its_name() {
    let cluster = Cluster::start(1, 2, 1).await;
    fill(&cluster, 0..10);
    let mut consumer = consumer(&cluster, options(true).fan_out_consumer("reports")).await;
    read(&mut consumer, 10).await;
    assert_eq!(cluster.state().subscribers, ["reports", "reports"]);
}

#[tokio::test]
async fn what_cannot_be_mended_is_told() {
    let cluster = Cluster::start(1, 1, 1).await;
    let mut lost = options(false);
    let nowhere = ShardId(9);
    lost.positions.insert(nowhere, Position::TrimHorizon);
    let refused = client(&cluster).await.consumer(STREAM, lost).await.unwrap_err();
    assert_eq!((refused.kind(), refused.shard()), (ErrorKind::NotFound, Some(nowhere)));

    fill(&cluster, 0..10);
    let mut consumer = consumer(&cluster, options(false)).await;
    read(&mut consumer, 10).await;
    cluster.state().streams.get_mut(STREAM).unwrap().clear(); // the stream is deleted
    let end = soon(consumer.next()).await.unwrap().unwrap_err();
    assert_eq!((end.kind(), end.shard(), end.is_retryable()), (ErrorKind::NotFound, Some(ShardId(0)), false));
    assert!(soon(consumer.next()).await.is_none());
}

/// A member once stayed with a frozen node until its session was over, and others had its shards.
#[tokio::test]
async fn a_member_asks_another_node_if_one_is_silent() {
    let cluster = Cluster::start(2, 1, 1).await;
    let stream = client(&cluster).await.stream(STREAM);
    // The client begins with one of them, and stays with the one that answered.
    for node in 0..2 {
        cluster.state().frozen = Some(node);
        soon(stream.group("billing", GroupOptions::default())).await.expect("the other node answers");
    }
}

#[tokio::test]
async fn a_member_that_was_refused_reads_nothing_more() {
    let cluster = Cluster::start(1, 1, 1).await;
    let stream = client(&cluster).await.stream(STREAM);
    let mut member = soon(stream.group("billing", GroupOptions::default())).await.unwrap();
    fill(&cluster, 0..1);
    assert_eq!(soon(member.next()).await.unwrap().records.len(), 1);
    cluster.state().revoked = true;
    let refused = soon(member.next()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Refused);
    assert_eq!(soon(member.next()).await.unwrap_err().kind(), ErrorKind::Closed);
}

/// Its application was busy when it lost the shard, and still was when it got the shard back.
#[tokio::test]
async fn a_member_returns_nothing_that_it_read_before_it_lost_the_shard() {
    let cluster = Cluster::start(1, 1, 1).await;
    (cluster.state().subscribes, cluster.state().page) = (false, 1);
    fill(&cluster, 0..20);
    let stream = client(&cluster).await.stream(STREAM);
    let mut member = soon(stream.group("billing", GroupOptions::default())).await.unwrap();
    let offset = |batch: ShardRecords| batch.records[0].sequence_number.offset.0;
    assert_eq!(offset(soon(member.next()).await.unwrap()), 0);
    cluster.until("more is read than the application takes", |it| it.get_calls > 4).await;
    let heard = {
        let mut state = cluster.state();
        state.group.process_elsewhere(9);
        state.heartbeats
    };
    cluster.until("the member knows that", |it| it.heartbeats > heard + 1).await;
    assert_eq!(offset(soon(member.next()).await.unwrap()), 10);
}

/// It once processed again what it could not report, although nobody else had had the shard.
#[tokio::test]
async fn a_member_that_was_cut_off_goes_on_where_it_was() {
    let cluster = Cluster::start(1, 1, 1).await;
    (cluster.state().subscribes, cluster.state().page) = (false, 1);
    fill(&cluster, 0..20);
    let options = GroupOptions::default().session(Duration::from_secs(2));
    let mut member = soon(client(&cluster).await.stream(STREAM).group("billing", options)).await.unwrap();
    let offset = |batch: ShardRecords| batch.records[0].sequence_number.offset.0;
    assert_eq!(offset(soon(member.next()).await.unwrap()), 0);
    cluster.state().frozen = Some(0);
    for expected in 1..4 {
        assert_eq!(offset(soon(member.next()).await.unwrap()), expected);
    }
    while !member.shards().is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await; // until its session is over
    }
    cluster.state().group.misses_progress = true;
    cluster.state().frozen = None;
    assert_eq!(offset(soon(member.next()).await.unwrap()), 3, "the last one was not processed yet");
}

#[tokio::test]
async fn records_whose_results_were_not_stored_come_again() {
    let cluster = Cluster::start(1, 1, 1).await;
    (cluster.state().subscribes, cluster.state().page) = (false, 1);
    fill(&cluster, 0..3);
    let client = client(&cluster).await;
    let mut member = soon(client.stream(STREAM).group("billing", GroupOptions::default())).await.unwrap();
    let result = |_: &Record| Some(PutRecord::new("key", "invoice"));
    cluster.state().refuses_producers = true;
    let Err(error) = soon(member.transform(&client.stream(STREAM), result)).await;
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    assert_eq!(soon(member.next()).await.unwrap().records[0].sequence_number.offset.0, 0);
}

#[tokio::test]
async fn a_consumer_that_loses_its_access_ends_with_the_reason() {
    for refusal in
        [(Code::Unauthenticated, ErrorReason::Unauthenticated), (Code::PermissionDenied, ErrorReason::PermissionDenied)]
    {
        let cluster = Cluster::start(1, 1, 1).await;
        fill(&cluster, 0..1);
        let mut consumer = consumer(&cluster, options(true).retry_forever()).await;
        read(&mut consumer, 1).await;
        cluster.state().locked_out = Some(refusal);
        cluster.shared.changed();
        let error = soon(consumer.next()).await.unwrap().unwrap_err();
        assert_eq!((error.reason().unwrap().name(), error.is_retryable()), (refusal.1.as_str_name(), false));
    }
}
