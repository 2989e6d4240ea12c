//! Seven simulated days of one stream at production pace: heartbeats, trims and retention have their default settings.
//! A client puts a record every ten seconds, and the retention changes several times. Every six hours a node loses its
//! power; three hours later, another node's wall clock is wrong by a day for an hour.
//!
//! Every hour, the test checks the oldest readable record, which must not be past its retention by more than a trim
//! takes. It checks the record before that one, which must be past its retention. And it records how many bytes each
//! disk holds.
//!
//! With tiered storage, it also reads all records and checks the bucket, once a day.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use braid_client::{Client, ConsumerOptions, ProducerOptions, PutRecord, StreamSettings};
use braid_env::disk::sim::Survive;
use braid_env::{task, time};

use crate::director::bucket::trouble_bucket;
use crate::inspect;
use crate::rng::Rng;
use crate::scene::{Scene, connect};
use crate::world::{Crash, EPOCH_MS, Topology, World};

const HOUR_MS: u64 = 3_600_000;
const STREAM: &str = "week";

/// The stream's retentions: (from which hour, how many hours).
const RETENTIONS: [(u64, u64); 4] = [(0, 24), (60, 72), (120, 24), (150, 1)];

/// The length of the week, in hours.
const HOURS: u64 = 168;

/// The time between two records.
const EVERY: Duration = Duration::from_secs(10);

/// The size of a record's data. With it, a day's records fill some sixty segments.
const DATA: usize = 2_000;

/// How long after its retention the oldest record may still be readable. A trim runs every minute and takes a moment to
/// commit, and all of this may have to wait for a node without power.
const LATE_MS: u64 = 90_000;

/// The state at the end of an hour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hour {
    /// Hours since the beginning.
    pub hour: u64,
    /// The stream's retention, in hours.
    pub retention: u64,
    /// Records acknowledged so far.
    pub put: u64,
    /// The age of the oldest record that can be read, in ms.
    pub oldest_ms: u64,
    /// The age of the youngest record that is no longer readable, in ms; `None` before the first one is gone.
    pub gone_ms: Option<u64>,
    /// How many bytes each of the three nodes' disks holds.
    pub disks: Vec<u64>,
    /// How many bytes the object store holds.
    pub bucket: u64,
}

/// The result of a week.
#[derive(Debug, Default)]
pub struct Week {
    /// One entry for each hour.
    pub hours: Vec<Hour>,
    /// All violations.
    pub wrong: Vec<String>,
}

/// Simulates the week of `seed`.
pub fn run(seed: u64, tiered: bool) -> Week {
    let (scene, week) =
        (Scene::new(seed, Topology { tiered, ..Topology::production() }), Arc::new(Mutex::new(Week::default())));
    let (world, limit) = (scene.world.clone(), Duration::from_millis((HOURS + 2) * HOUR_MS));
    let outcome = scene.play(limit, trouble(world.clone(), seed), live(world, tiered, week.clone()));
    let mut week = std::mem::take(&mut *week.lock().unwrap_or_else(PoisonError::into_inner));
    week.wrong.extend(outcome.err());
    week
}

/// Every six hours, one node has no power for a minute. Three hours later, another node's clock is wrong by a day for
/// an hour.
async fn trouble(world: World, seed: u64) {
    let mut rng = Rng::of(seed, "trouble");
    loop {
        time::sleep(Duration::from_millis(3 * HOUR_MS)).await;
        let node = 1 + rng.below(3);
        world.crash(node, Crash::PowerLost, Survive::Nothing);
        time::sleep(Duration::from_secs(60)).await;
        world.start(node);
        time::sleep(Duration::from_millis(3 * HOUR_MS)).await;
        let (node, by_ms) = (1 + rng.below(3), 24 * HOUR_MS as i64 * if rng.chance(500) { 1 } else { -1 });
        let jump = |by_ms| world.machines()[&node].wall.jump(by_ms);
        jump(by_ms);
        time::sleep(Duration::from_millis(HOUR_MS)).await;
        jump(-by_ms);
    }
}

/// The time on the clients' clock, which is correct.
fn now_ms() -> u64 {
    time::wall_ms()
}

async fn live(world: World, tiered: bool, week: Arc<Mutex<Week>>) {
    let client = connect(&world).await;
    let kept = |hours: u64| hours * HOUR_MS;
    let mut settings = StreamSettings::of_retention(Duration::from_millis(kept(RETENTIONS[0].1)));
    settings.local_retention = tiered.then_some(Duration::from_millis(HOUR_MS));
    client.create_and_wait_active(STREAM, 1, settings).await.expect("a stream");
    // Each record's arrival time, by offset, from a consumer that was reading when the record came.
    let arrivals: Arc<Mutex<BTreeMap<u64, u64>>> = Arc::default();
    task::spawn(note_arrivals(client.clone(), arrivals.clone()));
    let put = Arc::new(Mutex::new(0));
    task::spawn(write(client.clone(), put.clone()));
    for hour in 1..=HOURS {
        let before = RETENTIONS.iter().rfind(|(from, _)| *from < hour).expect("the first is from 0");
        let until = EPOCH_MS + hour * HOUR_MS;
        time::sleep(Duration::from_millis(until.saturating_sub(now_ms()))).await;
        let oldest = oldest(&client).await;
        let now = now_ms();
        let (gone, first) = {
            let arrivals = arrivals.lock().unwrap_or_else(PoisonError::into_inner);
            let first = oldest.0;
            (first.checked_sub(1).and_then(|it| arrivals.get(&it).copied()), first)
        };
        let disks = world.machines().values().map(|it| held(&it.disk)).collect();
        let seen = Hour {
            hour,
            retention: before.1,
            put: *put.lock().unwrap_or_else(PoisonError::into_inner),
            oldest_ms: now - oldest.1,
            gone_ms: gone.map(|arrival| now - arrival),
            disks,
            bucket: world.bucket.objects().values().map(|bytes| bytes.len() as u64).sum(),
        };
        // Records trimmed under an earlier, shorter retention stay gone. So a young record that is gone is a violation
        // only if no earlier retention was shorter.
        let longer = RETENTIONS.iter().any(|(from, hours)| *from < hour && *hours < before.1);
        let mut wrong = Vec::new();
        if !longer && seen.gone_ms.is_some_and(|age| age < kept(before.1)) {
            wrong.push(format!("hour {hour}: record {} is gone too early: {seen:?}", first - 1));
        }
        if seen.oldest_ms > kept(before.1) + LATE_MS {
            wrong.push(format!("hour {hour}: record {first} can still be read: {seen:?}"));
        }
        if tiered {
            wrong.extend(exercise_tier(&world, &client, hour, seen.put).await);
        }
        {
            let mut week = week.lock().unwrap_or_else(PoisonError::into_inner);
            week.hours.push(seen);
            week.wrong.extend(wrong);
        }
        if let Some((_, next)) = RETENTIONS.iter().find(|(from, _)| *from == hour) {
            let settings = StreamSettings::of_retention(Duration::from_millis(kept(*next)));
            client.update_stream(STREAM, settings).await.expect("another retention");
            client.wait_active(STREAM).await.expect("the stream is there");
        }
    }
}

/// Every six hours, the object store loses its newest object and then has faults. Returns the violations of a day's end.
async fn exercise_tier(world: &World, client: &Client, hour: u64, put: u64) -> Vec<String> {
    // Nothing is uploaded under the last retention, so the newest object is then the only copy.
    if hour % 6 == 1 && hour < RETENTIONS[3].0 {
        if let Some(newest) = world.bucket.objects().keys().rfind(|key| crate::checkers::bucket::is_in_a_group(key)) {
            world.bucket.set(newest, None);
        }
        task::spawn(trouble_bucket(world.bucket.clone(), hour, Duration::from_millis(HOUR_MS * 3 / 4)));
    }
    if !hour.is_multiple_of(24) {
        return Vec::new();
    }
    let mut wrong = Vec::from_iter(
        inspect::bucket(world, &world.nodes()).await.iter().map(|wrong| format!("hour {hour}: {wrong}")),
    );
    let (mut consumer, mut next) =
        (client.consumer(STREAM, ConsumerOptions::default()).await.expect("a consumer"), None);
    while next < Some(put) {
        for record in consumer.next().await.expect("an open shard does not end").expect("a readable stream").records {
            let offset = record.sequence_number.offset.0;
            if next.replace(offset + 1).is_some_and(|next| next != offset) || record.data[..] != [7; DATA] {
                wrong.push(format!("hour {hour}: record {offset} is wrong, or follows a gap"));
            }
        }
    }
    wrong
}

/// Puts a record every ten seconds.
async fn write(client: Client, put: Arc<Mutex<u64>>) {
    let producer = client.producer(STREAM, ProducerOptions::default()).await.expect("a producer");
    loop {
        if producer.put(PutRecord::new("k", vec![7; DATA])).await.is_ok() {
            *put.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        }
        time::sleep(EVERY).await;
    }
}

async fn note_arrivals(client: Client, arrivals: Arc<Mutex<BTreeMap<u64, u64>>>) {
    let options = ConsumerOptions::default().retry_forever();
    let mut consumer = client.consumer(STREAM, options).await.expect("a consumer");
    while let Some(batch) = consumer.next().await {
        let batch = batch.expect("a readable stream");
        let noted = batch.records.iter().map(|it| (it.sequence_number.offset.0, time::unix_ms(it.arrival)));
        arrivals.lock().unwrap_or_else(PoisonError::into_inner).extend(noted);
    }
}

/// Offset and arrival time of the oldest readable record.
async fn oldest(client: &Client) -> (u64, u64) {
    let mut options = ConsumerOptions::default();
    (options.subscribe, options.max_poll_records) = (false, 1);
    let mut consumer = client.consumer(STREAM, options).await.expect("a consumer");
    let batch = consumer.next().await.expect("an open shard does not end").expect("a readable stream");
    let record = batch.records.first().expect("a batch of an open shard has records");
    (record.sequence_number.offset.0, time::unix_ms(record.arrival))
}

fn held(disk: &braid_env::disk::sim::SimDisk) -> u64 {
    disk.files().iter().map(|path| disk.read_raw(path).len() as u64).sum()
}
