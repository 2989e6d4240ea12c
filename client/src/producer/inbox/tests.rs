//! Which puts join into runs, what their futures get, and when the producer's task wakes.

use std::pin::pin;
use std::time::Duration;

use braid_stream::{HashKey, SequenceNumber};
use futures_util::FutureExt;
use tokio::sync::Semaphore;

use super::*;
use crate::producer::gates::Gates;
use crate::producer::gates::tests::gates;
use crate::producer::queue::tests::rules;
use crate::producer::routes::Routes;
use crate::producer::routes::tests::even;
use crate::producer::verdict::Rules;
use crate::producer::{Ack, cost};

const LOW: u128 = 0;
const HIGH: u128 = u128::MAX;
const BUDGET: usize = 1 << 20;
const YEAR: Duration = Duration::from_secs(365 * 86_400);

struct Putter {
    sender: Sender,
    gates: Gates,
    budget: Arc<Semaphore>,
}

/// Two shards, and runs of up to four records.
fn inbox() -> (Putter, Receiver) {
    let rules = Rules { records_max: 16, bytes_max: 1 << 20, delivery_timeout: YEAR, encoded: true, ..rules() };
    let (sender, receiver) = channel(RunLimits::new(&rules));
    let gates = gates();
    gates.install(Routes::of(&even(2, 1)).unwrap());
    (Putter { sender, gates, budget: Arc::new(Semaphore::new(BUDGET)) }, receiver)
}

impl Putter {
    fn reserve(&self, record: PutRecord) -> impl FnOnce() -> PutFuture {
        let place = self.gates.enter(record.hash(), record.size()).now_or_never().unwrap();
        let share = self.budget.clone().try_acquire_many_owned(cost(&record) as u32).unwrap();
        || self.sender.put(record, share, place)
    }

    fn put(&self, hash: u128, key: &str) -> PutFuture {
        self.reserve(record(hash, key))()
    }
}

fn record(hash: u128, key: &str) -> PutRecord {
    PutRecord::new(key, "data").explicit_hash_key(HashKey(hash))
}

fn runs(receiver: &Receiver) -> impl Iterator<Item = Pending<Claim>> {
    receiver.take().0.into_iter().filter_map(|message| if let Message::Put(run) = message { Some(run) } else { None })
}

fn keys(receiver: &Receiver) -> Vec<String> {
    runs(receiver).map(|run| run.split().map(|single| single.record.key).collect()).collect()
}

#[test]
fn a_put_joins_the_last_run_of_its_shard_and_overtakes_no_large_record_or_flush() {
    let (putter, receiver) = inbox();
    drop([(LOW, "a"), (HIGH, "b"), (LOW, "c")].map(|(hash, key)| putter.put(hash, key)));
    drop(putter.reserve(PutRecord::new("L", vec![0; 256]).explicit_hash_key(HashKey(LOW)))());
    drop(["d", "e", "f", "g"].map(|key| putter.put(LOW, key)));
    putter.sender.flush(oneshot::channel().0);
    drop(putter.put(HIGH, "h"));
    assert_eq!(keys(&receiver), ["ac", "b", "Ldef", "g", "h"]);
}

#[test]
fn a_permit_from_before_a_merge_overtakes_no_put_from_after_it() {
    let (putter, receiver) = inbox();
    drop(putter.put(HIGH, "a"));
    let put_late = putter.reserve(record(HIGH, "c"));
    putter.gates.install(Routes::of(&even(1, 1)).unwrap());
    drop([putter.put(HIGH, "b"), put_late()]);
    assert_eq!(keys(&receiver), ["a", "b", "c"]);
}

#[test]
fn each_put_of_an_acknowledged_run_gets_its_own_offset() {
    let (putter, receiver) = inbox();
    let futures = ["a", "b", "c"].map(|key| putter.put(LOW, key));
    let first = Ack { shard: ShardId(0), sequence_number: SequenceNumber::beginning(1, 0) }.advance(7);
    runs(&receiver).next().unwrap().token.reply.send(Ok(first));
    assert_eq!(futures.map(|future| future.now_or_never().unwrap().unwrap().sequence_number.offset.0), [7, 8, 9]);
}

#[test]
fn each_put_of_a_split_run_gets_its_record_and_its_memory_back_alone() {
    let (putter, receiver) = inbox();
    let records = [record(LOW, "a"), PutRecord::new("a", ""), record(5, "ключ")];
    let futures = records.clone().map(|record| putter.reserve(record)());
    let singles = Vec::from_iter(runs(&receiver).next().unwrap().split());
    assert_eq!(singles.len(), 3);
    for ((single, mut future), record) in singles.into_iter().zip(futures).zip(records) {
        assert!((&mut future).now_or_never().is_none());
        assert_eq!(single.token.share.num_permits(), cost(&record));
        single.token.reply.send(Err(PutFailed::new(single.record, closed())));
        assert_eq!(future.now_or_never().unwrap().unwrap_err().into_record(), Some(record));
    }
    assert_eq!(putter.budget.available_permits(), BUDGET);
}

#[test]
fn the_end_of_the_task_leaves_earlier_puts_unknown_and_refuses_later_ones() {
    let (putter, receiver) = inbox();
    let [first, follower] = ["a", "b"].map(|key| putter.put(LOW, key));
    drop(receiver);
    let is_refused = |future: PutFuture| future.now_or_never().unwrap().unwrap_err().certainly_not_done();
    assert_eq!([first, follower, putter.put(LOW, "c")].map(is_refused), [false, false, true]);
    let (done, flushed) = oneshot::channel();
    putter.sender.flush(done);
    assert!(flushed.now_or_never().is_some());
}

#[test]
fn the_task_wakes_with_the_first_put_beyond_its_slack() {
    let slack = Slack { until: Instant::now() + YEAR, records: 3, bytes: 100 };
    let (few_bytes, past) = (Slack { bytes: 10, ..slack }, Slack { until: Instant::now(), ..slack });
    for (slack, puts) in [(None, 1), (Some(slack), 3), (Some(few_bytes), 2), (Some(past), 1)] {
        let (putter, receiver) = inbox();
        let mut wait = pin!(receiver.wait(slack));
        assert!(wait.as_mut().now_or_never().is_none());
        let wakes = |_: &i32| {
            drop(putter.put(LOW, "a"));
            receiver.0.lock().waiter.is_none()
        };
        assert_eq!((1..10).find(wakes), Some(puts), "{slack:?}");
        assert!(wait.now_or_never().is_some());
    }
}
