//! What every destination must do, whatever step a worker dies or freezes at.

use std::ops::Range;
use std::sync::Arc;

use super::{Prepared, Recovered, Sink};
use crate::batch::{Attempt, Batch, Rejection};
use crate::testing;

/// A real destination that is empty at first, and takes records of the form `{"id":7}`.
pub trait Fixture {
    /// A record that the destination, or the conversion for it, rejects.
    const REJECTED: &'static str = "not JSON";

    /// The sink of another worker, for the same resource.
    fn sink(&self) -> Arc<dyn Sink>;

    /// The ids that a reader sees, in any order. An HTTP endpoint counts each request id once.
    async fn ids(&self) -> Vec<u64>;

    async fn set_reachable(&mut self, reachable: bool);
}

pub async fn run<F: Fixture>(fixture: &mut F) {
    fixture.sink().check().await.unwrap();
    publish(fixture.sink().prepare(&batch(0..10, 1)).await.unwrap()).await;
    expect(fixture, 10, "no fault").await;

    drop(fixture.sink().prepare(&batch(10..20, 1)).await.unwrap());
    take_over(fixture, &batch(10..20, 2), None).await;
    expect(fixture, 20, "a crash before the decision").await;

    let stored = receipt(&fixture.sink().prepare(&batch(20..30, 3)).await.unwrap());
    take_over(fixture, &batch(20..30, 4), stored).await;
    expect(fixture, 30, "a crash after the decision").await;

    let prepared = fixture.sink().prepare(&batch(30..40, 5)).await.unwrap();
    let stored = receipt(&prepared);
    publish(prepared).await;
    take_over(fixture, &batch(30..40, 6), stored.clone()).await;
    take_over(fixture, &batch(30..40, 7), stored).await;
    expect(fixture, 40, "two crashes after publishing").await;

    let frozen = fixture.sink();
    let prepared = frozen.prepare(&batch(40..50, 8)).await.unwrap();
    take_over(fixture, &batch(40..50, 9), receipt(&prepared)).await;
    let next = fixture.sink().prepare(&batch(50..60, 10)).await.unwrap();
    // The frozen worker's calls may fail or succeed, but must change nothing.
    let late = async {
        let old = batch(40..50, 8);
        if let Some(transaction) = prepared.transaction {
            let _ = transaction.publish.await;
        }
        let _ = frozen.recover(old.id, old.attempt, None).await;
        let _ = frozen.prepare(&old).await;
    };
    tokio::join!(late, publish(next));
    expect(fixture, 60, "a worker that was frozen past its lease").await;

    fixture.set_reachable(false).await;
    assert!(frozen.prepare(&batch(60..70, 11)).await.is_err(), "an outage rejects no record");
    fixture.set_reachable(true).await;
    take_over(fixture, &batch(60..70, 12), None).await;
    expect(fixture, 70, "an outage").await;

    let mut mixed = batch(70..80, 13);
    mixed.rows.insert(5, mixed.rows[4].clone());
    (mixed.rows[5].id.sub_sequence, mixed.rows[5].data) = (1, F::REJECTED.into());
    let prepared = fixture.sink().prepare(&mixed).await.unwrap();
    assert_eq!(prepared.rejected.iter().map(|rejection| rejection.row.id).collect::<Vec<_>>(), [mixed.rows[5].id]);
    publish(prepared).await;
    expect(fixture, 80, "a bad record among good ones").await;
}

pub fn batch(ids: Range<u64>, epoch: u64) -> Batch {
    let batch = testing::batch(ids.start, ids.map(|id| format!(r#"{{"id":{id}}}"#)));
    Batch { attempt: Attempt { epoch, number: 1 }, ..batch }
}

pub fn receipt(prepared: &Prepared) -> Option<Vec<u8>> {
    prepared.transaction.as_ref().map(|transaction| transaction.receipt.clone())
}

pub async fn publish(prepared: Prepared) {
    if let Some(transaction) = prepared.transaction {
        transaction.publish.await.unwrap();
    }
}

async fn take_over(fixture: &impl Fixture, batch: &Batch, receipt: Option<Vec<u8>>) {
    let sink = fixture.sink();
    if sink.recover(batch.id, batch.attempt, receipt.as_deref()).await.unwrap() == Recovered::Lost {
        publish(sink.prepare(batch).await.unwrap()).await;
    }
}

async fn expect(fixture: &impl Fixture, count: u64, after: &str) {
    let mut ids = fixture.ids().await;
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(0..count), "after {after}");
}

/// Prepares and publishes a batch. Returns its rejections.
pub async fn deliver(sink: &dyn Sink, batch: &Batch) -> Vec<Rejection> {
    let mut prepared = sink.prepare(batch).await.unwrap();
    let rejected = std::mem::take(&mut prepared.rejected);
    publish(prepared).await;
    rejected
}

/// Asserts that a good batch has to wait for this `reason`, and returns the whole message.
pub async fn expect_stall(sink: &dyn Sink, reason: &str) -> String {
    let Err(stall) = sink.prepare(&batch(0..3, 1)).await else { panic!("no stall for: {reason}") };
    assert!(stall.0.contains(reason), "{stall:?} lacks {reason:?}");
    stall.0
}
