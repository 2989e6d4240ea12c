//! Puts the records of the delivery's stream. An idempotent producer retries until each is acknowledged, so none is in doubt.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, Producer, ProducerOptions, PutRecord};
use braid_env::time::{self, Instant};
use futures_util::future::join_all;
use md5::{Digest, Md5};
use prost::encoding;

use super::outcome::Put;
use super::{NAME, Site, locked, sleep_within};
use crate::rng::Rng;

const KEYS: u64 = 12;

pub(super) struct Records {
    site: Arc<Site>,
    producer: Producer,
    rng: Rng,
    next_id: u64,
}

impl Records {
    pub async fn open(site: &Arc<Site>, client: &Client) -> Records {
        let options = ProducerOptions::default().exactly_once("clicker").delivery_timeout(Duration::from_secs(300));
        loop {
            if let Ok(producer) = client.stream(NAME).producer(options.clone()).await {
                return Records { site: site.clone(), producer, rng: site.rng("records"), next_id: 1 };
            }
            time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub async fn put_until(&mut self, until: Instant) {
        while sleep_within(self.rng.within(100..=900), until).await {
            let count = self.rng.skewed(1..=12);
            self.put(count).await;
        }
    }

    /// Puts a record for each key, so that most shards get one.
    pub async fn put_to_all_keys(&mut self) {
        self.put(KEYS).await;
    }

    async fn put(&mut self, count: u64) {
        let ids = Vec::from_iter(self.next_id..self.next_id + count);
        self.next_id += count;
        let mut puts = Vec::new();
        for ids in ids.chunks(if self.site.plan.aggregates { 3 } else { 1 }) {
            let key = ids[0] % KEYS;
            let data = if let [id] = ids { json(*id) } else { aggregate(key, ids) };
            let record = PutRecord::new(key.to_string(), data);
            let put = self.producer.reserve(&record).await.expect("nothing closes the producer").put(record);
            puts.push(async move { (ids, key, put.await) });
        }
        for (ids, key, ack) in join_all(puts).await {
            let number = ack.expect("the cluster heals before the producer gives up").sequence_number;
            let put = Put { key, shard: number.shard_index, offset: number.offset.0 };
            locked(&self.site.puts).extend(ids.iter().map(|id| (*id, put)));
        }
    }
}

/// The padding lets a few records fill the smallest batch.
fn json(id: u64) -> Vec<u8> {
    format!(r#"{{"id":{id},"padding":"{:200}"}}"#, "").into()
}

/// In the KPL's format. An idempotent producer can't aggregate by itself.
fn aggregate(key: u64, ids: &[u64]) -> Vec<u8> {
    const MAGIC: [u8; 4] = [0xf3, 0x89, 0x9a, 0xc2];
    let mut message = Vec::new();
    encoding::string::encode(1, &key.to_string(), &mut message);
    for id in ids {
        let mut record = Vec::new();
        encoding::uint64::encode(1, &0, &mut record);
        encoding::bytes::encode(3, &json(*id), &mut record);
        encoding::bytes::encode(3, &record, &mut message);
    }
    [&MAGIC[..], &message, &Md5::digest(&message)].concat()
}
