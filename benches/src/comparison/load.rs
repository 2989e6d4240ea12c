//! The load generator, the same for every system.
//!
//! At a fixed rate the loop is open: a record's latency counts from the moment when it was due, so a system that holds
//! the generator up hides nothing (coordinated omission).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;
use tokio::sync::{Semaphore, mpsc};

/// A system's own batching client, for one stream.
pub trait Publisher {
    /// Waits until the client takes record number `nth`. The result resolves to whether it was acknowledged.
    async fn publish(&self, nth: u64, data: Bytes) -> BoxFuture<'static, bool>;
}

#[derive(Clone, Copy)]
pub enum Pace {
    /// Records per second, whether or not earlier ones are acknowledged.
    Rate(u32),
    /// As fast as possible, with this many records unacknowledged.
    Window(usize),
}

pub struct Outcome {
    /// Of the acknowledged records.
    pub latencies: Latencies,
    pub failed: u64,
    /// Until the last outcome.
    pub took: Duration,
}

impl Outcome {
    pub fn per_second(&self) -> f64 {
        self.latencies.count() as f64 / self.took.as_secs_f64()
    }
}

pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Histogram::new(3).expect("three digits are allowed"))
    }
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        self.0.record(latency.as_micros() as u64).expect("the histogram grows");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

/// The data of records that are all alike. Nothing on the way compresses, so random bytes would make no difference.
pub fn constant(bytes: usize) -> impl Fn(Instant) -> Bytes {
    let data = Bytes::from(vec![b'x'; bytes]);
    move |_| data.clone()
}

/// Publishes for `duration`, then waits for all outcomes. `data` makes a record from the time at which it is due.
pub async fn drive(
    publisher: &impl Publisher,
    pace: Pace,
    duration: Duration,
    data: impl Fn(Instant) -> Bytes,
) -> Outcome {
    let began = Instant::now();
    let (sent, mut arrivals) = mpsc::unbounded_channel();
    let window = Arc::new(Semaphore::new(match pace {
        Pace::Rate(_) => Semaphore::MAX_PERMITS,
        Pace::Window(records) => records,
    }));
    let collector = tokio::spawn(async move {
        let (mut pending, mut latencies, mut failed) = (FuturesUnordered::new(), Latencies::default(), 0);
        loop {
            tokio::select! {
                biased;
                Some(outcome) = pending.next() => match outcome {
                    Some(latency) => latencies.record(latency),
                    None => failed += 1,
                },
                Some(outcome) = arrivals.recv() => pending.push(outcome),
                else => return Outcome { latencies, failed, took: began.elapsed() },
            }
        }
    });
    for nth in 0.. {
        let slot = window.clone().acquire_owned().await.expect("never closed");
        let now = Instant::now();
        let due = match pace {
            Pace::Rate(rate) => began + Duration::from_secs(nth) / rate,
            Pace::Window(_) => now,
        };
        if due >= began + duration {
            break;
        }
        if due > now {
            tokio::time::sleep_until(due.into()).await;
        }
        let acknowledged = publisher.publish(nth, data(due)).await;
        let outcome = async move {
            let _slot = slot;
            acknowledged.await.then(|| due.elapsed())
        };
        assert!(sent.send(outcome).is_ok(), "the collector ends last");
    }
    drop(sent);
    collector.await.expect("the collector does not panic")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Takes its first record only after a stall, and refuses every tenth.
    struct Stalling(Duration);

    impl Publisher for Stalling {
        async fn publish(&self, nth: u64, _: Bytes) -> BoxFuture<'static, bool> {
            if nth == 0 {
                tokio::time::sleep(self.0).await;
            }
            std::future::ready(nth % 10 != 9).boxed()
        }
    }

    #[tokio::test]
    async fn a_stall_counts_against_every_record_that_was_due_during_it() {
        let stall = Duration::from_millis(200);
        let outcome = drive(&Stalling(stall), Pace::Rate(1_000), stall / 2, constant(1)).await;
        assert_eq!((outcome.latencies.count(), outcome.failed), (90, 10));
        assert!(outcome.latencies.quantile_ms(0.0) >= 100.0, "{}", outcome.latencies.quantile_ms(0.0));
    }
}
