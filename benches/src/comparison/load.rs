//! The load generator, the same for every system.
//!
//! At a fixed rate the loop is open: a record's latency counts from the moment when it was due, so a system that holds
//! the generator up hides nothing (coordinated omission).

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hdrhistogram::Histogram;
use tokio::sync::mpsc;

/// A system's own batching client, for one stream.
pub trait Publisher {
    /// Waits until the client takes record number `nth`. The result resolves to whether it was acknowledged.
    async fn publish(&self, nth: u64, data: Bytes) -> BoxFuture<'static, bool>;
}

#[derive(Clone, Copy)]
pub enum Pace {
    /// Records per second, whether or not earlier ones are acknowledged.
    Rate(u32),
    /// As fast as possible, with this many records from the oldest unacknowledged one on. Only that one's latency is exact.
    Window(usize),
}

#[derive(Default)]
pub struct Outcome {
    /// Of the acknowledged records.
    pub latencies: Latencies,
    pub failed: u64,
    /// Until the last outcome.
    pub took: Duration,
}

impl Outcome {
    fn report_failures(self) -> Outcome {
        if self.failed > 0 {
            eprintln!("  {} records failed, and count in no figure", self.failed);
        }
        self
    }

    fn count(&mut self, latency: Option<Duration>) {
        match latency {
            Some(latency) => self.latencies.record(latency),
            None => self.failed += 1,
        }
    }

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

/// Data that does not compress: consecutive pieces of some megabytes of random bytes.
pub struct Noise {
    bytes: usize,
    at: Cell<usize>,
}

impl Noise {
    /// Pieces of `bytes`, at most a mebibyte.
    pub fn new(bytes: usize) -> Noise {
        Noise { bytes, at: Cell::new(0) }
    }

    pub fn next(&self) -> Bytes {
        static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let mut pool = vec![0; 4 << 20];
            braid_env::random::fill(&mut pool);
            pool
        });
        let at = if self.at.get() + self.bytes > POOL.len() { 0 } else { self.at.get() };
        self.at.set(at + self.bytes);
        Bytes::from_static(&POOL[at..at + self.bytes])
    }
}

/// [`Noise`] for [`drive`].
pub fn noise(bytes: usize) -> impl Fn(Instant) -> Bytes {
    let noise = Noise::new(bytes);
    move |_| noise.next()
}

/// Publishes for `duration`, then waits for all outcomes. `data` makes a record from the time at which it is due.
pub async fn drive(
    publisher: &impl Publisher,
    pace: Pace,
    duration: Duration,
    data: impl Fn(Instant) -> Bytes,
) -> Outcome {
    match pace {
        Pace::Rate(rate) => drive_until(publisher, rate, |elapsed| elapsed >= duration, data).await,
        Pace::Window(records) => fill_window(publisher, records, duration, data).await.report_failures(),
    }
}

/// Publishes `rate` records per second, until it `is_over` for the record that is due after this time.
pub async fn drive_until(
    publisher: &impl Publisher,
    rate: u32,
    is_over: impl Fn(Duration) -> bool,
    data: impl Fn(Instant) -> Bytes,
) -> Outcome {
    let began = Instant::now();
    let (sent, mut arrivals) = mpsc::unbounded_channel();
    let collector = tokio::spawn(async move {
        let (mut pending, mut outcome) = (FuturesUnordered::new(), Outcome::default());
        loop {
            tokio::select! {
                biased;
                Some(latency) = pending.next() => outcome.count(latency),
                Some(next) = arrivals.recv() => pending.push(next),
                else => return Outcome { took: began.elapsed(), ..outcome },
            }
        }
    });
    for nth in (0..).take_while(|nth| !is_over(Duration::from_secs(*nth) / rate)) {
        let due = began + Duration::from_secs(nth) / rate;
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let acknowledged = publisher.publish(nth, data(due)).await;
        let latency = async move { acknowledged.await.then(|| due.elapsed()) };
        assert!(sent.send(latency).is_ok(), "the collector ends last");
    }
    drop(sent);
    collector.await.expect("the collector does not panic").report_failures()
}

/// Awaits the outcomes in order, so that the generator needs no task and no channel of its own.
async fn fill_window(
    publisher: &impl Publisher,
    window: usize,
    duration: Duration,
    data: impl Fn(Instant) -> Bytes,
) -> Outcome {
    let (began, mut outcome) = (Instant::now(), Outcome::default());
    let (mut pending, mut now) = (VecDeque::with_capacity(window), began);
    for nth in 0.. {
        let is_over = now >= began + duration;
        if !is_over {
            pending.push_back((now, publisher.publish(nth, data(now)).await));
        }
        if is_over || pending.len() == window {
            let Some((due, acknowledged)) = pending.pop_front() else { break };
            let is_acknowledged = acknowledged.await;
            now = Instant::now();
            outcome.count(is_acknowledged.then(|| now - due));
        }
    }
    Outcome { took: began.elapsed(), ..outcome }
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
        let outcome = drive(&Stalling(stall), Pace::Rate(1_000), stall / 2, noise(1)).await;
        assert_eq!((outcome.latencies.count(), outcome.failed), (90, 10));
        assert!(outcome.latencies.quantile_ms(0.0) >= 100.0, "{}", outcome.latencies.quantile_ms(0.0));
    }
}
