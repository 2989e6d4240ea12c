//! Many records with one outcome. The fake cluster knows no AppendSlices, so this also tests the fallback.

use braid_client::{Error, ErrorKind, Producer, ProducerOptions, PutRecord};
use futures_util::FutureExt;

use crate::fake::{Cluster, Fault, STREAM};
use crate::{client, soon};

async fn producer(cluster: &Cluster, options: ProducerOptions) -> Producer {
    client(cluster).await.producer(STREAM, options).await.unwrap()
}

fn record(n: usize) -> PutRecord {
    PutRecord::new(format!("key-{}", n % 7), n.to_string())
}

#[tokio::test]
async fn more_than_the_buffer_holds_keeps_its_order_through_refusals_and_single_puts() {
    let cluster = Cluster::start(2, 4, 2).await;
    cluster.state().faults.extend((0..6).map(|n| Fault::Throttle(format!("key-{n}"))));
    let producer = producer(&cluster, ProducerOptions::default().max_buffered_bytes(200_000)).await;
    let first = soon(producer.enqueue_all((0..3_000).map(record))).await;
    let single = producer.reserve(&record(3_000)).await.unwrap().put(record(3_000));
    let last = soon(producer.enqueue_all((3_001..5_000).map(record))).await;
    soon(producer.flush()).await;
    assert_eq!(producer.buffered_bytes(), 0);
    first.now_or_never().expect("flushed").unwrap();
    single.now_or_never().expect("flushed").unwrap();
    last.now_or_never().expect("flushed").unwrap();
    let stored = cluster.by_key();
    for key in 0..7 {
        assert_eq!(stored[&format!("key-{key}")], Vec::from_iter((key..5_000).step_by(7).map(|n| n.to_string())));
    }
    assert_eq!(producer.close().await.acked, 5_000);
}

#[tokio::test]
async fn the_outcome_names_each_record_that_was_refused_or_is_unknown() {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().faults.push_back(Fault::DropAfterCommit);
    let producer = producer(&cluster, ProducerOptions::default().max_batch_records(2)).await;
    let records = [record(0), record(1), PutRecord::new("", "no key"), record(3)];
    let failed = soon(producer.put_all(records.clone())).await.unwrap_err();
    assert!(failed.to_string().starts_with("of 4 records, 1 were refused and 2 are unknown; record 0: "), "{failed}");
    assert_eq!(failed.acked(), 1);
    assert!(!Error::from(failed.clone()).certainly_not_done());
    let named = failed.into_failures().into_iter().map(|(nth, why)| (nth, why.certainly_not_done(), why.into_record()));
    assert!(named.eq([(0, false), (1, false), (2, true)].map(|(nth, refused)| (
        nth,
        refused,
        Some(records[nth].clone())
    ))));
}

#[tokio::test]
async fn no_records_succeed_and_a_closed_producer_refuses_all() {
    let cluster = Cluster::start(1, 1, 1).await;
    let producer = producer(&cluster, ProducerOptions::default()).await;
    soon(producer.put_all([])).await.unwrap();
    producer.close().await;
    let failed = soon(producer.put_all((0..3).map(record))).await.unwrap_err();
    assert_eq!(failed.failures().len(), 3);
    let error = Error::from(failed);
    assert!(error.kind() == ErrorKind::Closed && error.certainly_not_done(), "{error}");
}

#[tokio::test]
async fn records_that_shared_runs_come_back_with_their_own_indexes() {
    let cluster = Cluster::start(1, 3, 1).await;
    cluster.shared.gate.send_replace(false);
    let producer = producer(&cluster, ProducerOptions::default()).await;
    let outcome = soon(producer.enqueue_all((0..500).map(record))).await;
    let summary = soon(producer.close_within(std::time::Duration::ZERO)).await;
    assert_eq!((summary.refused + summary.unknown, producer.buffered_bytes()), (500, 0));
    let failures = soon(outcome).await.unwrap_err().into_failures();
    assert!(failures.into_iter().map(|(nth, why)| (nth, why.into_record())).eq((0..500).map(|n| (n, Some(record(n))))));
}
