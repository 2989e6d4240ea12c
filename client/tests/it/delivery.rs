//! How a producer reports outcomes: callbacks, timeouts, and the node's word on retries.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{ErrorKind, Producer, ProducerOptions, PutRecord, Reason};
use braid_proto::v1::ErrorReason;

use crate::fake::{Cluster, Fault, STREAM};
use crate::{client, soon};

const BRIEFLY: Duration = Duration::from_millis(50);

async fn start(options: ProducerOptions) -> (Cluster, Producer) {
    let cluster = Cluster::start(1, 1, 1).await;
    let producer = client(&cluster).await.producer(STREAM, options).await.unwrap();
    (cluster, producer)
}

fn record(data: impl ToString) -> PutRecord {
    PutRecord::new("key", data.to_string())
}

#[tokio::test]
async fn callbacks_have_run_when_flush_returns_and_keep_the_order_of_other_puts() {
    let (cluster, producer) = start(ProducerOptions::default()).await;
    let offsets = Arc::new(Mutex::new(Vec::new()));
    for n in 0..300 {
        let permit = producer.reserve(&record(n)).await.unwrap();
        if n % 3 == 1 {
            let offsets = offsets.clone();
            permit.put_with_callback(record(n), move |outcome| {
                offsets.lock().unwrap().push(outcome.unwrap().sequence_number.offset.0);
            });
        } else {
            drop(permit.put(record(n)));
        }
    }
    soon(producer.flush()).await;
    assert_eq!(*offsets.lock().unwrap(), Vec::from_iter((1..300).step_by(3)));
    assert_eq!(cluster.by_key()["key"], Vec::from_iter((0..300).map(|n| n.to_string())));
}

#[tokio::test]
async fn a_callback_gets_the_failed_record() {
    let (cluster, producer) = start(ProducerOptions::default()).await;
    let failures = Arc::new(Mutex::new(Vec::new()));
    let reserve = async |data| producer.reserve(&record(data)).await.unwrap();
    let puts = [(reserve("lost").await, "lost"), (reserve("").await, "too long")];
    let late = reserve("late").await;
    let put = |permit: braid_client::Permit<'_>, data| {
        let failures = failures.clone();
        permit.put_with_callback(record(data), move |outcome| {
            let failed = outcome.unwrap_err();
            failures.lock().unwrap().push((failed.certainly_not_done(), failed.into_record().unwrap()));
        });
    };
    cluster.state().faults.push_back(Fault::LoseAnswer);
    for (permit, data) in puts {
        put(permit, data);
    }
    soon(producer.close()).await;
    put(late, "late");
    let expected = [(true, record("too long")), (false, record("lost")), (true, record("late"))];
    assert_eq!(*failures.lock().unwrap(), expected);
}

#[tokio::test]
async fn a_producer_survives_a_panic_in_a_callback() {
    let (_cluster, producer) = start(ProducerOptions::default()).await;
    producer.reserve(&record(0)).await.unwrap().put_with_callback(record(0), |_| panic!("on purpose"));
    soon(producer.flush()).await;
    assert_eq!(soon(producer.put(record(1))).await.unwrap().sequence_number.offset.0, 1);
}

#[tokio::test]
async fn a_put_that_times_out_is_refused_only_if_the_producer_never_took_it() {
    let (cluster, producer) = start(ProducerOptions::default().max_buffered_bytes(1)).await;
    cluster.shared.gate.send_replace(false);
    for (data, is_refused) in [("taken", false), ("no room", true)] {
        let failed = soon(producer.put_within(record(data), BRIEFLY)).await.unwrap_err();
        assert_eq!((failed.error().kind(), failed.certainly_not_done()), (ErrorKind::TimedOut, is_refused));
        assert_eq!(failed.into_record(), Some(record(data)));
    }
    let error = soon(producer.flush_within(BRIEFLY)).await.unwrap_err();
    assert_eq!((error.kind(), error.certainly_not_done()), (ErrorKind::TimedOut, false));

    cluster.shared.gate.send_replace(true);
    producer.flush_within(Duration::from_secs(60)).await.unwrap();
    producer.put_within(record("in time"), Duration::from_secs(60)).await.unwrap();
    assert_eq!(cluster.by_key()["key"], ["taken", "in time"]);
}

#[tokio::test]
async fn the_node_decides_whether_to_retry_and_the_reason_does_if_it_is_too_old() {
    let (cluster, producer) = start(ProducerOptions::default()).await;
    for (reason, retryable, refusal) in [
        (ErrorReason::StreamNotActive, Some(true), None),
        (ErrorReason::StreamNotActive, None, Some(Reason::StreamNotActive)),
        (ErrorReason::Internal, Some(false), Some(Reason::Internal)),
        (ErrorReason::Internal, None, None),
    ] {
        cluster.state().faults.push_back(Fault::RefuseEach(reason, retryable));
        let outcome = soon(producer.put(record(0))).await;
        assert_eq!(outcome.err().map(|failed| failed.error().reason().unwrap()), refusal, "{reason:?} {retryable:?}");
    }
}
