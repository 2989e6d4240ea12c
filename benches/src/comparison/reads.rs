//! Consumers: one at the tip of all shards, one that catches up during writes, and one that polls.

use std::time::{Duration, Instant};

use braid_client::{ConsumerOptions, Position, ProducerOptions, PutRecord};
use bytes::{Buf, Bytes};
use serde_json::{Value, json};
use tokio::task::{JoinHandle, spawn_blocking};

use super::bare::{Bare, backlog};
use super::braid::Braid;
use super::load::{Latencies, Noise, Pace, Publisher, drive, drive_until, noise};
use super::results::Column;
use super::writes::{FULL_SPEED, ORDINARY_RATE, RECORD_BYTES, System, WARM_UP};
use crate::kinesis::{Connection, JSON};

const SUBSCRIBED_RATE: u32 = 10_000;
const PAGE_RECORDS: usize = 500;

/// From the moment when a record is due until the application has it.
pub async fn subscriber(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    let producer = braid.publisher("subscribed").await;
    let options = ConsumerOptions::default().start(Position::TrimHorizon);
    let mut consumer = braid.client.consumer("subscribed", options).await.expect("a consumer");
    let began = Instant::now();
    let noise = Noise::new(RECORD_BYTES);
    let stamped = move |due: Instant| {
        let mut data = noise.next().to_vec();
        data[..8].copy_from_slice(&((due - began).as_micros() as u64).to_be_bytes());
        Bytes::from(data)
    };
    let total = ((WARM_UP + duration).as_secs_f64() * f64::from(SUBSCRIBED_RATE)).round() as usize;
    let reader = tokio::spawn(async move {
        let (mut latencies, mut read) = (Latencies::default(), 0);
        while read < total {
            let records = consumer.next().await.expect("an open shard").expect("a cluster at rest").records;
            read += records.len();
            let due = records.into_iter().map(|mut record| Duration::from_micros(record.data.get_u64()));
            due.filter(|due| *due >= WARM_UP).for_each(|due| latencies.record(began.elapsed() - due));
        }
        latencies
    });
    let written = drive(&producer, Pace::Rate(SUBSCRIBED_RATE), WARM_UP + duration, stamped).await;
    assert_eq!(written.latencies.count(), total as u64, "the consumer waits for every record");
    let latencies = reader.await.expect("the consumer does not panic");
    column.add("put to subscriber at 10,000/s: p50 ms", latencies.quantile_ms(0.5));
    column.add("put to subscriber at 10,000/s: p99 ms", latencies.quantile_ms(0.99));
}

/// Reads a backlog from its oldest record, for `duration` or to its end, while another stream takes an ordinary load. The writes
/// count only for as long as the reading lasts.
pub async fn catch_up(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    drive(&braid.publisher("backlog").await, FULL_SPEED, duration, noise(RECORD_BYTES)).await;
    let producer = braid.publisher("beside-backlog").await;
    let options = ConsumerOptions::default().start(Position::TrimHorizon).until_tip(true);
    let reader = braid.cluster.spawn_client(braid.client.options().clone(), async move |client| {
        let mut consumer = client.consumer("backlog", options).await.expect("a consumer");
        let (began, mut read) = (Instant::now(), 0);
        while began.elapsed() < duration
            && let Some(next) = consumer.next().await
        {
            read += next.expect("a cluster at rest").records.len();
        }
        read as f64 / began.elapsed().as_secs_f64()
    });
    write_beside(reader, &producer, column).await;
}

pub async fn catch_up_bare(bare: &Bare, duration: Duration, column: &mut Column<'_>) {
    let (publisher, older) = (bare.publisher("backlog").await, bare.files().len());
    drive(&publisher, FULL_SPEED, duration, noise(RECORD_BYTES)).await;
    let (files, began) = (bare.files().split_off(older), Instant::now());
    assert!(!files.is_empty(), "the backlog has no file of its own: raise --seconds");
    let reader = spawn_blocking(move || {
        let bytes = backlog::transfer(&files, began + duration).expect("a working disk");
        (bytes / RECORD_BYTES) as f64 / began.elapsed().as_secs_f64()
    });
    write_beside(reader, &publisher, column).await;
}

/// `reader` ends with its records per second.
async fn write_beside(reader: JoinHandle<f64>, publisher: &impl Publisher, column: &mut Column<'_>) {
    let written = drive_until(publisher, ORDINARY_RATE, |_| reader.is_finished(), noise(RECORD_BYTES)).await;
    column.add("catch-up beside 15,000/s: records/s read", reader.await.expect("the consumer does not panic"));
    column.add("catch-up beside 15,000/s: writes' p99 ms", written.latencies.quantile_ms(0.99));
}

/// Gets the same page of recent records from each node in turn, one call at a time.
pub async fn polling(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    let (producer, noise) = (braid.producer("polled", 1, ProducerOptions::default()).await, Noise::new(RECORD_BYTES));
    let records = (0..PAGE_RECORDS).map(|nth| PutRecord::new(nth.to_string(), noise.next()));
    producer.put_all(records).await.expect("a cluster at rest");
    let start = json!({"StreamName": "polled", "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"});
    let parse = |body: Bytes| serde_json::from_slice::<Value>(&body).expect("JSON");
    let mut nodes = Vec::new();
    for address in braid.cluster.endpoints() {
        let mut node = Connection::open(&address, None).await;
        let iterator = node.call(node.sign("Kinesis_20131202.GetShardIterator", JSON, start.to_string().into())).await;
        let request = node.sign("Kinesis_20131202.GetRecords", JSON, iterator);
        assert_eq!(parse(node.call(request.clone()).await)["Records"].as_array().map(Vec::len), Some(PAGE_RECORDS));
        nodes.push((node, request));
    }
    let (began, mut read) = (Instant::now(), 0);
    while began.elapsed() < duration {
        for (node, request) in &mut nodes {
            node.call(request.clone()).await;
            read += PAGE_RECORDS;
        }
    }
    column.add("GetRecords, Kinesis, one caller: records/s", read as f64 / began.elapsed().as_secs_f64());
}
