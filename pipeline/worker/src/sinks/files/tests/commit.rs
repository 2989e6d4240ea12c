//! Faults that only batches of several files have. Both stores run these scenarios.

use futures_util::poll;

use super::*;
use crate::sinks::conformance::Fixture;

pub const PREFIX: &str = "part=!{field:part}/";

/// Empty at first, and partitioned by [`PREFIX`].
pub trait Inspect: Fixture {
    async fn staged(&self) -> usize;

    /// As a loader does that has imported them.
    async fn remove_published(&self);
}

pub async fn run(files: &impl Inspect) {
    // With the keys in the receipt, and in a manifest.
    only_the_chosen_attempt_appears(files, 0..3, 10).await;
    only_the_chosen_attempt_appears(files, 3..23, 20).await;
    a_frozen_worker_races_its_successor(files, 30..50, 30).await;
    a_crash_while_publishing_is_finished(files, 60..120, 40).await;
}

async fn only_the_chosen_attempt_appears(files: &impl Inspect, ids: Range<u64>, epoch: u64) {
    drop(stage(&*files.sink(), ids.clone(), epoch).await);
    let chosen = stage(&*files.sink(), ids.clone(), epoch + 1).await;
    assert!(files.ids().await.is_empty());
    assert_eq!(recover(&*files.sink(), ids.clone(), epoch + 2, &chosen.receipt).await, Ok(Recovered::Published));
    consume(files, ids.clone()).await;

    assert_eq!(recover(&*files.sink(), ids, epoch + 3, &chosen.receipt).await, Ok(Recovered::Published));
    assert_stalls(chosen.publish.await, "staged files were removed");
    consume(files, 0..0).await;
}

async fn a_crash_while_publishing_is_finished(files: &impl Inspect, ids: Range<u64>, epoch: u64) {
    let Transaction { receipt, mut publish } = stage(&*files.sink(), ids.clone(), epoch).await;
    assert!(receipt.len() < 400, "{} bytes", receipt.len());
    while files.ids().await.is_empty() && poll!(&mut publish).is_pending() {
        tokio::task::yield_now().await;
    }
    drop(publish);
    assert_eq!(recover(&*files.sink(), ids.clone(), epoch + 1, &receipt).await, Ok(Recovered::Published));
    consume(files, ids).await;
}

async fn a_frozen_worker_races_its_successor(files: &impl Inspect, ids: Range<u64>, epoch: u64) {
    let Transaction { receipt, publish } = stage(&*files.sink(), ids.clone(), epoch).await;
    let successor = files.sink();
    // Either may fail in the race. The runner would then recover again.
    let _ = tokio::join!(publish, recover(&*successor, ids.clone(), epoch + 1, &receipt));
    assert_eq!(recover(&*successor, ids.clone(), epoch + 1, &receipt).await, Ok(Recovered::Published));

    let next = stage(&*successor, ids.end..ids.end + 2, epoch + 1).await;
    assert_eq!(recover(&*files.sink(), ids.clone(), epoch, &receipt).await, Ok(Recovered::Published));
    next.publish.await.unwrap();
    consume(files, ids.start..ids.end + 2).await;
}

async fn consume(files: &impl Inspect, ids: Range<u64>) {
    assert_eq!((files.ids().await, files.staged().await), (ids.collect(), 0));
    files.remove_published().await;
}
