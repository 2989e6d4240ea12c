//! The producer: outcomes, order per key, back-pressure, failover.

use std::time::Duration;

use braid_client::{
    Ack, ConsumerOptions, ErrorKind, Producer, ProducerOptions, PutFailed, PutFuture, PutRecord, Reason,
};
use braid_proto::v1::ErrorReason;
use futures_util::FutureExt;
use tonic::Code;

use crate::fake::{Cluster, Fault, STREAM};
use crate::{client, soon};

type Outcome = Result<Ack, PutFailed>;

fn is_refused(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(PutFailed::certainly_not_done)
}

fn is_unknown(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(|failed| !failed.certainly_not_done())
}

/// Puts a record as soon as there is room for it, and does not wait for its outcome.
async fn send(producer: &Producer, key: impl Into<String>, data: impl Into<bytes::Bytes>) -> PutFuture {
    let record = PutRecord::new(key, data);
    producer.reserve(&record).await.unwrap().put(record)
}

async fn producer(cluster: &Cluster, options: ProducerOptions) -> Producer {
    let client = client(cluster).await;
    client.producer(STREAM, options).await.unwrap()
}

/// Puts `count` records: record n has data `n` and the key `key-(n mod keys)`.
async fn put_all(producer: &Producer, count: usize, keys: usize) -> Vec<PutFuture> {
    let mut futures = Vec::new();
    for n in 0..count {
        let key = format!("key-{}", n % keys);
        futures.push(send(producer, key, n.to_string()).await);
    }
    futures
}

async fn outcomes(futures: Vec<PutFuture>) -> Vec<Outcome> {
    soon(futures_util::future::join_all(futures)).await
}

fn all_acked(outcomes: &[Outcome]) {
    for (n, outcome) in outcomes.iter().enumerate() {
        assert!(outcome.is_ok(), "{n}: {outcome:?}");
    }
}

/// Checks that each record is in the stream once, and each key's records are in the order of their puts.
fn in_order_once(cluster: &Cluster, count: usize, keys: usize) {
    let by_key = cluster.by_key();
    for key in 0..keys {
        let expected: Vec<String> = (key..count).step_by(keys).map(|n| n.to_string()).collect();
        assert_eq!(by_key[&format!("key-{key}")], expected, "key-{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_shards_groups_and_nodes() {
    let cluster = Cluster::start(3, 16, 5).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let futures = put_all(&producer, 20_000, 100).await;
    soon(producer.flush()).await;
    assert!(futures.len() == 20_000 && producer.buffered_bytes() == 0);
    all_acked(&outcomes(futures).await);
    in_order_once(&cluster, 20_000, 100);
}

/// The stream stores fewer records than were put. The consumer still returns each of them once, in its key's order;
/// even the record whose own data looks like an aggregate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aggregated_records_are_taken_apart_again() {
    let cluster = Cluster::start(2, 4, 2).await;
    let mut options = ProducerOptions::default();
    options.aggregate_bytes = Some(2_000);
    let producer = producer(&cluster, options).await;
    let mut futures = put_all(&producer, 5_000, 50).await;
    // An aggregate of one record, built by hand: the protobuf of key "k" and data "a", and its MD5.
    let looks_so = {
        let message = b"\x0a\x01k\x1a\x05\x08\x00\x1a\x01a";
        let digest: [u8; 16] = md5::Digest::finalize(<md5::Md5 as md5::Digest>::new_with_prefix(message)).into();
        [&[0xf3, 0x89, 0x9a, 0xc2][..], message, &digest].concat()
    };
    futures.push(send(&producer, "key-alone", looks_so.clone()).await);
    soon(producer.flush()).await;
    all_acked(&outcomes(futures).await);
    let stored: usize = cluster.shards().iter().map(|shard| shard.records.len()).sum();
    assert!(stored < 1_000, "{stored} records were stored for 5,001");

    let mut options = ConsumerOptions::default();
    options.deaggregate = true;
    let mut consumer = client(&cluster).await.consumer(STREAM, options).await.unwrap();
    let mut read: std::collections::BTreeMap<String, Vec<Vec<u8>>> = Default::default();
    while read.values().map(Vec::len).sum::<usize>() < 5_001 {
        for record in soon(consumer.next()).await.unwrap().unwrap().records {
            read.entry(record.partition_key).or_default().push(record.data.to_vec());
        }
    }
    assert_eq!(read.remove("key-alone"), Some(vec![looks_so]));
    for key in 0..50 {
        let expected: Vec<Vec<u8>> = (key..5_000).step_by(50).map(|n| n.to_string().into_bytes()).collect();
        assert_eq!(read[&format!("key-{key}")], expected, "key-{key}");
    }
}

#[tokio::test]
async fn refusals_are_retried_in_order() {
    let cluster = Cluster::start(2, 4, 2).await;
    {
        let faults = &mut cluster.state().faults;
        for n in 0..20 {
            faults.push_back(match n % 4 {
                0 => Fault::Throttle("key-0".to_owned()),
                1 => Fault::RefuseAll(Code::Unavailable, ErrorReason::Overloaded),
                2 => Fault::Throttle("key-1".to_owned()),
                _ => Fault::RefuseAll(Code::Unavailable, ErrorReason::NoLeader),
            });
        }
    }
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let futures = put_all(&producer, 3_000, 7).await;
    all_acked(&outcomes(futures).await);
    in_order_once(&cluster, 3_000, 7);
}

#[tokio::test]
async fn what_may_have_been_appended_is_unknown_and_not_sent_again() {
    for (fault, appended) in
        [(Fault::DropAfterCommit, true), (Fault::HangAfterCommit, true), (Fault::DropBeforeCommit, false)]
    {
        let cluster = Cluster::start(1, 1, 1).await;
        cluster.state().faults.push_back(fault.clone());
        let producer = producer(&cluster, ProducerOptions::default()).await;
        let lost = send(&producer, "k", "lost").await;
        let outcome = soon(lost).await;
        assert!(is_unknown(&outcome), "{fault:?}: {outcome:?}");
        let error = outcome.unwrap_err().to_string();
        assert_eq!(error.matches(&cluster.addresses()[0]).count(), 1, "it names the node once: {error}");
        let next = send(&producer, "k", "next").await;
        let outcome = soon(next).await;
        assert!(outcome.is_ok(), "{fault:?}: {outcome:?}");
        let expected: &[&str] = match appended {
            true => &["lost", "next"],
            false => &["next"],
        };
        assert_eq!(cluster.by_key()["k"], expected, "{fault:?}");
        assert_eq!(cluster.state().put_calls.iter().sum::<usize>(), 2, "{fault:?}");
    }
}

#[tokio::test]
async fn at_least_once_sends_again_and_may_duplicate() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().faults.push_back(Fault::DropAfterCommit);
    let mut options = ProducerOptions::default();
    options.retry_unknown = true;
    let producer = producer(&cluster, options).await;
    let put = send(&producer, "k", "twice").await;
    soon(put).await.unwrap();
    assert_eq!(cluster.by_key()["k"], ["twice", "twice"]);
}

#[tokio::test]
async fn a_full_buffer_makes_put_wait() {
    let cluster = Cluster::start(1, 2, 1).await;
    cluster.shared.gate.send_replace(false);
    let mut options = ProducerOptions::default();
    options.max_buffered_bytes = 20_000;
    let producer = producer(&cluster, options).await;
    let mut taken = Vec::new();
    while let Some(future) = send(&producer, format!("key-{}", taken.len()), vec![0u8; 1_000]).now_or_never() {
        taken.push(future);
    }
    assert!((10..20).contains(&taken.len()), "{} were taken", taken.len());
    assert!(producer.buffered_bytes() <= 20_000);
    // The gate holds every batch back. Even so, no shard may have two in flight.
    cluster.until("a batch arrives", |s| !s.busy.is_empty()).await;
    let busy = cluster.state().busy.clone();
    assert!(busy.len() <= 2, "{busy:?}");

    let waiting = tokio::spawn({
        let producer = producer.clone();
        async move { producer.put(PutRecord::new("late", vec![0u8; 30_000])).await }
    });
    cluster.shared.gate.send_replace(true);
    all_acked(&outcomes(taken).await);
    // This record is larger than the whole buffer limit, so it is accepted once the buffer is empty.
    soon(waiting).await.unwrap().unwrap();
}

/// The writer is far faster than the shard, and the load takes longer than the delivery timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_is_faster_than_a_shard_is_slowed_down_and_not_refused() {
    let cluster = Cluster::start(1, 1, 1).await;
    let mut options = ProducerOptions::default();
    options.delivery_timeout = Duration::from_secs(3);
    let producer = producer(&cluster, options).await;
    cluster.state().rate = Some((braid_env::time::Instant::now(), 2_000.0));
    let futures = put_all(&producer, 14_000, 10).await;
    all_acked(&outcomes(futures).await);
    in_order_once(&cluster, 14_000, 10);
}

#[tokio::test]
async fn leadership_moves_and_nodes_die() {
    let mut cluster = Cluster::start(3, 6, 3).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let mut futures = put_all(&producer, 500, 9).await;
    soon(producer.flush()).await;

    // The leadership moves, and the old leaders name the new one.
    cluster.state().leaders = (1..=3).map(|g| (g, 0)).collect();
    futures.extend(put_more(&producer, 500..1_000, 9).await);
    soon(producer.flush()).await;

    // For a while there is no leader. Then another node leads, and the first node is gone for good.
    cluster.state().leaders.clear();
    futures.extend(put_more(&producer, 1_000..1_500, 9).await);
    cluster.until("a put met no leader", |s| s.put_calls.len() > 20).await;
    cluster.stop(0).await;
    cluster.state().leaders = (1..=3).map(|g| (g, 1)).collect();
    futures.extend(put_more(&producer, 1_500..2_000, 9).await);
    let outcomes = outcomes(futures).await;

    // Records that were on the connection to node 0 when it broke may be unknown, whether they were put
    // before or after the stop. No record is in the stream twice, no acknowledged one is missing, and
    // each key's order holds.
    let by_key = cluster.by_key();
    for key in 0..9 {
        let log: Vec<usize> = by_key[&format!("key-{key}")].iter().map(|n| n.parse().unwrap()).collect();
        assert!(log.is_sorted_by(|a, b| a < b), "key-{key}: {log:?}");
        for n in (key..2_000).step_by(9) {
            match &outcomes[n] {
                Ok(_) => assert!(log.contains(&n), "{n} is missing"),
                Err(failed) => assert!(!failed.certainly_not_done(), "{n}: {failed:?}"),
            }
        }
    }
    all_acked(&outcomes[..1_000]);
    let settled = put_more(&producer, 2_000..2_100, 9).await;
    all_acked(&soon(futures_util::future::join_all(settled)).await);
}

async fn put_more(producer: &Producer, range: std::ops::Range<usize>, keys: usize) -> Vec<PutFuture> {
    let mut futures = Vec::new();
    for n in range {
        let key = format!("key-{}", n % keys);
        futures.push(send(producer, key, n.to_string()).await);
    }
    futures
}

#[tokio::test]
async fn a_leader_that_cannot_be_connected_to_loses_nothing() {
    let mut cluster = Cluster::start(2, 2, 1).await;
    let client = client(&cluster).await;
    let producer = client.producer(STREAM, ProducerOptions::default()).await.unwrap();
    // If the client has no connection to this leader yet, whatever it sends there certainly isn't done.
    let leader = cluster.state().leaders[&1];
    cluster.stop(leader).await;
    let futures = put_all(&producer, 200, 5).await;
    cluster.state().leaders.insert(1, 1 - leader);
    let outcomes = outcomes(futures).await;
    // But the client may have been connected to that very node (it has two to choose from). Then the
    // first batch can be unknown. No record is refused, and no record is stored twice.
    let by_key = cluster.by_key();
    for (n, outcome) in outcomes.iter().enumerate() {
        assert!(!is_refused(outcome), "{n}: {outcome:?}");
    }
    for (key, log) in &by_key {
        let log: Vec<usize> = log.iter().map(|n| n.parse().unwrap()).collect();
        assert!(log.is_sorted_by(|a, b| a < b), "{key}: {log:?}");
    }
}

#[tokio::test]
async fn shards_split_while_records_flow() {
    let cluster = Cluster::start(2, 2, 2).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let mut futures = Vec::new();
    for round in 0..6 {
        futures.extend(put_more(&producer, round * 500..(round + 1) * 500, 11).await);
        if round < 5 {
            cluster.split(round);
        }
    }
    all_acked(&outcomes(futures).await);
    in_order_once(&cluster, 3_000, 11);
    assert_eq!(cluster.shards().len(), 12);
}

#[tokio::test]
async fn one_malformed_record_spoils_only_itself() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().malformed_key = Some("malformed".into());
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let mut futures = put_more(&producer, 0..20, 3).await;
    let bad = send(&producer, "malformed", "x").await;
    futures.extend(put_more(&producer, 20..40, 3).await);
    let bad = soon(bad).await.unwrap_err();
    assert_eq!((bad.error().reason(), bad.certainly_not_done()), (Some(Reason::InvalidArgument), true));
    assert_eq!(bad.into_record(), Some(PutRecord::new("malformed", "x")), "a failure gives the record back");
    all_acked(&outcomes(futures).await);
    in_order_once(&cluster, 40, 3);
}

#[tokio::test]
async fn a_refusal_that_lasts_ends_with_the_delivery_timeout() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().leaders.clear();
    let mut options = ProducerOptions::default();
    options.delivery_timeout = Duration::from_millis(300);
    let producer = producer(&cluster, options).await;
    let put = send(&producer, "k", "x").await;
    let failed = soon(put).await.unwrap_err();
    assert!(failed.certainly_not_done() && failed.error().kind() == ErrorKind::Unavailable, "{failed:?}");
    assert!(cluster.by_key().is_empty());
}

#[tokio::test]
async fn limits_are_checked_and_close_is_final() {
    let cluster = Cluster::start(1, 1, 1).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    for bad in [PutRecord::new("", "x"), PutRecord::new("k", vec![0; 1 << 20])] {
        let failed = producer.put(bad.clone()).await.unwrap_err();
        assert_eq!((failed.error().kind(), failed.into_record()), (ErrorKind::InvalidArgument, Some(bad)));
    }
    let small = producer.reserve(&PutRecord::new("k", "small")).await.unwrap();
    let other = small.put(PutRecord::new("k", "much larger")).await.unwrap_err();
    assert_eq!(other.error().kind(), ErrorKind::InvalidArgument);
    let last = send(&producer, "k", "last").await;
    let late = PutRecord::new("k", "late");
    let permit = producer.reserve(&late).await.unwrap();
    soon(producer.close()).await;
    assert!(last.now_or_never().unwrap().is_ok());
    let failed = permit.put(late.clone()).await.unwrap_err();
    assert_eq!((failed.error().kind(), failed.into_record()), (ErrorKind::Closed, Some(late.clone())));
    assert_eq!(producer.put(late).await.unwrap_err().error().kind(), ErrorKind::Closed);

    let other = client(&cluster).await.producer(STREAM, ProducerOptions::default()).await.unwrap();
    let dropped = send(&other, "k", "dropped").await;
    drop(other);
    soon(dropped).await.unwrap();
}

/// The nodes take one batch and never answer it. Closing gives up after the limit, and says what became of each record.
#[tokio::test]
async fn closing_within_a_limit_tells_what_was_delivered() {
    let cluster = Cluster::start(1, 1, 1).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let delivered = put_all(&producer, 10, 3).await;
    soon(producer.flush()).await;
    cluster.shared.gate.send_replace(false);
    let sent = put_all(&producer, 10, 3).await;
    cluster.until("a batch arrives", |s| !s.busy.is_empty()).await;
    let waiting = put_all(&producer, 500, 3).await;

    let other = tokio::spawn({
        let producer = producer.clone();
        async move { producer.close().await }
    });
    let begun = std::time::Instant::now();
    let summary = soon(producer.close_within(Duration::from_millis(200))).await;
    assert!(begun.elapsed() < Duration::from_secs(1), "it took {:?}", begun.elapsed());
    assert_eq!(summary.acked, 10);
    assert!(summary.unknown >= 1 && summary.refused >= 500, "{summary:?}");
    assert_eq!(summary.acked + summary.unknown + summary.refused, 520);
    assert_eq!(soon(other).await.unwrap(), summary);
    assert_eq!(producer.close().await, summary);

    all_acked(&outcomes(delivered).await);
    let rest = outcomes(sent.into_iter().chain(waiting).collect()).await;
    let unknown = rest.iter().filter(|it| is_unknown(it)).count();
    let refused =
        |it: &&Outcome| is_refused(it) && it.as_ref().is_err_and(|failed| failed.error().kind() == ErrorKind::Closed);
    assert_eq!((unknown as u64, rest.iter().filter(refused).count() as u64), (summary.unknown, summary.refused));
}

/// Dropping a `reserve` that waits must not use up room.
#[tokio::test]
async fn room_that_nobody_waits_for_any_more_is_free() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.shared.gate.send_replace(false);
    let options = ProducerOptions::default().max_buffered_bytes(1_500);
    let producer = producer(&cluster, options).await;
    let record = PutRecord::new("k", vec![0; 1_000]);
    let first = producer.reserve(&record).await.unwrap().put(record.clone());
    for _ in 0..100 {
        assert!(producer.reserve(&record).now_or_never().is_none());
    }
    cluster.shared.gate.send_replace(true);
    soon(first).await.unwrap();
    for _ in 0..100 {
        drop(soon(producer.reserve(&record)).await.unwrap());
    }
    soon(producer.put(record)).await.unwrap();
    assert_eq!(cluster.by_key()["k"].len(), 2);
}

#[tokio::test]
async fn an_option_out_of_bounds_is_named() {
    let cluster = Cluster::start(1, 1, 1).await;
    let client = client(&cluster).await;
    let options = ProducerOptions::default;
    for (bad, message) in [
        (options().max_batch_records(0), "max_batch_records: 0 is not allowed: 1 to 10000"),
        (options().max_batch_records(10_001), "max_batch_records: 10001 is not allowed: 1 to 10000"),
        (options().delivery_timeout(Duration::ZERO), "delivery_timeout: 0ns is not allowed: more than zero"),
        (options().linger(Duration::from_secs(60)), "linger: 60s is not allowed: less than delivery_timeout, 60s"),
        (options().aggregate_bytes(Some(2 << 20)), "aggregate_bytes: 2097152 is not allowed: 0 to 1047552"),
    ] {
        let error = client.stream(STREAM).producer(bad).await.unwrap_err();
        assert_eq!((error.kind(), error.to_string()), (ErrorKind::InvalidArgument, message.to_owned()));
    }
    for (bad, field) in [
        (ConsumerOptions::default().max_poll_records(10_001), "max_poll_records"),
        (ConsumerOptions::default().max_buffered(0), "max_buffered"),
        (ConsumerOptions::default().fan_out_consumer("reports").subscribe(false), "fan_out_consumer"),
    ] {
        let error = client.stream(STREAM).consumer(bad).await.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidArgument && error.to_string().starts_with(field), "{error}");
    }
}

#[tokio::test]
async fn a_permit_takes_no_invalid_key_behind_an_explicit_hash_key() {
    let cluster = Cluster::start(1, 1, 1).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let record = |key| PutRecord::new(key, "data").explicit_hash_key(braid_stream::HashKey(1));
    let valid = send(&producer, "k", "data").await;
    let invalid = producer.reserve(&record("k")).await.unwrap().put(record(""));
    assert_eq!(soon(invalid).await.unwrap_err().error().kind(), ErrorKind::InvalidArgument);
    soon(valid).await.unwrap();
}
