//! Puts records with the ids 0, 1, 2 and so on at a steady rate, each exactly once.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use braid_client::{ProducerOptions, PutRecord, StreamHandle};
use futures_util::future::try_join_all;
use tokio::task::JoinHandle;

use super::BOUND;

/// A record's partition key is its id modulo this.
pub const KEYS: u64 = 100;

const BATCHES_PER_S: u32 = 5;

pub struct Load {
    acknowledged: Arc<AtomicU64>,
    stopped: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Load {
    pub async fn start(
        stream: &StreamHandle,
        records_per_s: u64,
        record: impl Fn(u64) -> PutRecord + Send + Sync + 'static,
    ) -> Load {
        let producer =
            stream.producer(ProducerOptions::default().exactly_once("load").delivery_timeout(BOUND)).await.unwrap();
        let (acknowledged, stopped) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (count, stop) = (acknowledged.clone(), stopped.clone());
        let task = tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / BATCHES_PER_S);
            while !stop.load(Relaxed) {
                ticks.tick().await;
                let mut puts = Vec::new();
                for record in (count.load(Relaxed)..).take(records_per_s as usize / BATCHES_PER_S as usize).map(&record)
                {
                    puts.push(producer.reserve(&record).await.unwrap().put(record));
                }
                count.fetch_add(try_join_all(puts).await.unwrap().len() as u64, Relaxed);
            }
        });
        Load { acknowledged, stopped, task }
    }

    pub fn acknowledged(&self) -> u64 {
        assert!(!self.task.is_finished(), "the producer has failed");
        self.acknowledged.load(Relaxed)
    }

    /// Returns the number of records.
    pub async fn stop(&mut self) -> u64 {
        self.stopped.store(true, Relaxed);
        (&mut self.task).await.unwrap();
        self.acknowledged.load(Relaxed)
    }
}

pub fn is_valid(id: u64) -> bool {
    !id.is_multiple_of(47)
}

/// Half of the invalid records are not JSON. The others don't fit the destinations' schemas.
pub fn record(id: u64) -> PutRecord {
    let amount = if is_valid(id) { "7" } else { ["?", "\"many\""][id as usize % 2] };
    PutRecord::new((id % KEYS).to_string(), format!(r#"{{"id":{id},"amount":{amount}}}"#))
}

/// The id in a record's data, valid or not.
pub fn id(data: &[u8]) -> u64 {
    str::from_utf8(data).unwrap().split([':', ',']).nth(1).unwrap().parse().unwrap()
}
