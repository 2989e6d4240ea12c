//! Consumers during writes: one at the tip of all shards, and one that catches up.

use std::time::{Duration, Instant};

use braid_client::{Client, ConsumerOptions, Position};
use bytes::{Buf, Bytes};

use super::braid::Braid;
use super::load::{Latencies, Noise, Pace, drive, drive_until, noise};
use super::results::Column;
use super::writes::{FULL_SPEED, ORDINARY_RATE, RECORD_BYTES, System, WARM_UP};

const SUBSCRIBED_RATE: u32 = 10_000;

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
    let (endpoints, client_options) = (braid.cluster.endpoints(), braid.client.options().clone());
    let read = async move {
        let client = Client::connect(endpoints, client_options).await.expect("a client");
        let mut consumer = client.consumer("backlog", options).await.expect("a consumer");
        let (began, mut read) = (Instant::now(), 0);
        while began.elapsed() < duration
            && let Some(next) = consumer.next().await
        {
            read += next.expect("a cluster at rest").records.len();
        }
        read as f64 / began.elapsed().as_secs_f64()
    };
    // The reader is another program: on the writer's thread and connections, it would delay the writes there.
    let reader = tokio::task::spawn_blocking(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(read)
    });
    let written = drive_until(&producer, ORDINARY_RATE, |_| reader.is_finished(), noise(RECORD_BYTES)).await;
    column.add("catch-up beside 15,000/s: records/s read", reader.await.expect("the consumer does not panic"));
    column.add("catch-up beside 15,000/s: writes' p99 ms", written.latencies.quantile_ms(0.99));
}
