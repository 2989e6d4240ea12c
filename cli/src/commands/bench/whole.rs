//! `braid bench --whole-batches`: one call and one outcome for many records.
//!
//! Such an outcome has no sequence numbers, so the check finds the records by their keys.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use braid_client::{Client, ConsumerOptions, Position, PutAllFailed, PutRecord};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use super::verify::{self, Checked};
use super::{Args, Found, Load};
use crate::exit::Failure;
use crate::units::time::duration_text;

/// How far this machine's clock may be ahead of the cluster's, for the check to find the first records.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(300);

/// For each producer, and each of its records: whether it was acknowledged and has not been read back yet.
pub type Unread = BTreeMap<u32, Vec<bool>>;

/// Refuses a rate at which a producer would put fewer than two batches in the measured time.
pub fn check_rate(args: &Args) -> Result<(), Failure> {
    let Some(rate) = args.records_per_second else { return Ok(()) };
    let fill = Duration::from_secs(u64::from(args.batch) * u64::from(args.producers)).div_f64(rate as f64);
    if 2 * fill <= args.duration {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "at {rate} records/s, each producer fills a batch of {} in {}, and --duration must be at least twice that: lower --batch, \
         or raise --duration",
        args.batch,
        duration_text(fill)
    )))
}

impl Load {
    /// Puts `batch` records per call. At a fixed rate, a batch is put when its first record is due, and its latency starts then.
    pub(super) async fn run_whole(self, batch: usize) -> Found {
        let (this, window) = (&self, &Semaphore::new((self.outstanding / batch).max(1)));
        let (under_way, mut incoming) = mpsc::unbounded_channel();
        let putting = async move {
            let started = Instant::now();
            for first in (0u64..).step_by(batch) {
                let slot = window.acquire().await.expect("never closed");
                let begun = this.wait_until_due(started, first).await;
                if begun >= this.until {
                    break;
                }
                let record = |nth| PutRecord::new(verify::key(this.run, this.index, nth), this.data.clone());
                let outcome = this.producer.enqueue_all((first..first + batch as u64).map(record)).await;
                let _ = under_way.send(async move { (begun, first as usize, outcome.await, slot) });
            }
        };
        let counting = async {
            let (mut found, mut waiting) = (Found::new(self.until - self.from, self.run), FuturesUnordered::new());
            loop {
                tokio::select! {
                    biased;
                    Some((begun, first, outcome, _slot)) = waiting.next() => self.count(&mut found, begun, first..first + batch, outcome),
                    Some(next) = incoming.recv() => waiting.push(next),
                    else => return found,
                }
            }
        };
        tokio::join!(putting, counting).1
    }

    fn count(
        &self,
        found: &mut Found,
        begun: Instant,
        records: std::ops::Range<usize>,
        outcome: Result<(), PutAllFailed>,
    ) {
        let (now, failures) = (Instant::now(), outcome.err().map(PutAllFailed::into_failures).unwrap_or_default());
        let acked = (records.len() - failures.len()) as u64;
        if (self.from..self.until).contains(&now) {
            found.acked += acked;
        }
        if begun >= self.from {
            let latency_us = ((now - begun).as_micros() as u64).min(found.latencies_us.high());
            found.latencies_us.record_n(latency_us, acked).expect("within the bounds");
        }
        self.bar.inc(acked * self.data.len() as u64);
        failures.iter().for_each(|(_, failed)| found.count_failure(failed));
        if self.keep {
            let unread = found.unread.entry(self.index).or_default();
            unread.resize(unread.len().max(records.end), false);
            unread[records.clone()].fill(true);
            failures.iter().for_each(|(nth, _)| unread[records.start + nth] = false);
        }
    }
}

/// Reads the records back that were put `since`. `data`: what each producer wrote.
pub async fn verify(
    client: &Client,
    stream: &str,
    (run, since): (u32, SystemTime),
    mut unread: Unread,
    data: &[Bytes],
) -> Result<Checked, Failure> {
    let started = Instant::now();
    let mut options = ConsumerOptions::default().start(Position::AtTimestamp(since - CLOCK_AHEAD_MAX));
    options.name = String::new();
    let mut consumer = client.consumer(stream, options).await?;
    let missing = unread.values().flatten().filter(|is_unread| **is_unread).count() as u64;
    let mut checked = Checked { missing, ..Checked::default() };
    while checked.missing > 0 {
        let Ok(Some(batch)) = tokio::time::timeout(client.options().call_timeout, consumer.next()).await else { break };
        for record in batch?.records {
            let Some((producer, nth)) = verify::parse_key(run, &record.partition_key) else { continue };
            if unread.get_mut(&producer).and_then(|unread| unread.get_mut(nth)).is_some_and(std::mem::take) {
                checked.missing -= 1;
                *if record.data == data[producer as usize] { &mut checked.good } else { &mut checked.wrong } += 1;
            }
        }
    }
    Ok(Checked { took: started.elapsed(), gave_up: checked.missing > 0, ..checked })
}
