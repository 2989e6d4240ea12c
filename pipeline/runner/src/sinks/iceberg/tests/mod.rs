//! The commit protocol under a fault at every step. Real stores and readers are in `python/tests/tables`.

mod world;

use std::pin::pin;
use std::sync::atomic::Ordering;

use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::RowAccessor;
use prost::Message;

use self::world::{Fault, SHARDS, Worker, context};
use super::publish::Receipt;
use super::storage::{FileName, Purpose};
use crate::stall::Stall;

/// With three records, this creates the table, adds a column, merges files, expires snapshots and deletes their files.
async fn work(worker: &Worker, records: u64) -> Result<(), Stall> {
    worker.deliver(0..SHARDS, records).await?;
    worker.sink.maintenance().run().await
}

/// Checks that the table has each shard's first `records` once. Returns the number of its files.
async fn expect(Worker { sink, .. }: &Worker, records: u64, fault: Fault) -> usize {
    let (table, mut ids, mut files) = (sink.load().await.unwrap().unwrap(), Vec::new(), 0);
    for manifest in sink.storage.manifests(table.metadata.current_snapshot()).await.unwrap() {
        for entry in sink.storage.entries(&manifest).await.unwrap().entries {
            let rows = SerializedFileReader::new(sink.storage.read(entry.file_path()).await.unwrap()).unwrap();
            ids.extend(rows.get_row_iter(None).unwrap().map(|row| row.unwrap().get_long(0).unwrap() as u64));
            files += 1;
        }
    }
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(0..SHARDS * records), "{fault:?}");
    files
}

#[tokio::test]
async fn faults_at_some_steps_change_no_row() {
    freeze(11).await;
    lose_responses(11).await;
    race(3).await;
}

#[tokio::test]
#[ignore = "scripts/test-extended pipeline"]
async fn faults_at_every_step_change_no_row() {
    freeze(1).await;
    lose_responses(1).await;
    race(30).await;
}

/// Until it wakes up, a frozen worker is one that has crashed.
async fn freeze(stride: usize) {
    let [first, second] = [0, 1].map(|_| context());
    for step in (0..).step_by(stride) {
        let (world, fault) = (Default::default(), Fault::Freeze(step));
        let (stale, successor) = (Worker::new(&first, &world, fault), Worker::new(&second, &world, Fault::None));
        let (mut running, mut is_frozen) = (pin!(work(&stale, 3)), stale.link.is_frozen.subscribe());
        tokio::select! {
            _ = is_frozen.changed() => {}
            result = &mut running => {
                assert!(result.is_ok() && expect(&successor, 3, fault).await < 12, "no file was merged: {result:?}");
                return;
            }
        }
        work(&successor, 4).await.unwrap();
        expect(&successor, 4, fault).await;
        stale.link.is_frozen.send_replace(false);
        let _ = running.await; // it may fail, but must change no row
        successor.sink.maintenance().run().await.unwrap();
        let stored = successor.sink.storage.store.list("data", "").await.unwrap();
        assert_eq!(expect(&successor, 4, fault).await, stored.len(), "{fault:?} has left garbage: {stored:#?}");
    }
}

async fn lose_responses(stride: usize) {
    let context = context();
    for step in (0..).step_by(stride) {
        let worker = Worker::new(&context, &Default::default(), Fault::LoseResponse(step));
        if work(&worker, 3).await.is_ok() {
            return assert!(worker.link.calls.load(Ordering::Relaxed) <= step, "the error of step {step} was ignored");
        }
        work(&worker, 3).await.unwrap();
        expect(&worker, 3, Fault::LoseResponse(step)).await;
    }
}

/// Two workers commit and maintain the table at once.
async fn race(seeds: u64) {
    let contexts = [0, 1].map(|_| context());
    for seed in 0..seeds {
        let world = Default::default();
        let run = async |nth: u64| {
            let worker = Worker::new(&contexts[nth as usize], &world, Fault::Delays(2 * seed + nth));
            let mut maintenance = worker.sink.maintenance();
            for records in 1..=8 {
                // Either may find that the other has just deleted a snapshot's files. The next round recovers.
                let _ = tokio::join!(worker.deliver([nth, nth + 2], records), maintenance.run());
            }
        };
        tokio::join!(run(0), run(1));
        let last = Worker::new(&contexts[0], &world, Fault::None);
        work(&last, 8).await.unwrap();
        expect(&last, 8, Fault::Delays(seed)).await;
    }
}

#[tokio::test]
async fn positions_receipts_and_file_names_keep_their_bytes() {
    let worker = Worker::new(&context(), &Default::default(), Fault::None);
    worker.deliver([1], 2).await.unwrap();
    let table = worker.sink.load().await.unwrap().unwrap();
    let golden = concat!(
        r#"{"stream":"arn:aws:kinesis:us-east-1:000000000000:stream/clicks","#,
        r#""pass":0,"sequence_number":2,"compactions":0,"shards":{"s1-1772000000":1}}"#
    );
    assert_eq!(table.metadata.properties()["braid.positions.0123456789abcdef"], golden);
    assert_eq!(
        Receipt { manifest: "m".into(), position: Some(0), oldest_arrival_ms: 3 }.encode_to_vec(),
        b"\n\x01m\x10\0\x18\x03"
    );
    for (purpose, golden) in [
        (Purpose::Batch { pass: 1, id: "p1s0-2-3-4".into() }, "1-p1s0-2-3-4"),
        (Purpose::Snapshot(5), "snapshot-5"),
        (Purpose::Compaction(6), "compaction-6"),
    ] {
        let path = FileName::new(&table, purpose.clone()).path(&table, "data");
        assert!(path.starts_with(&format!("s3://lake/data/braid_{:016x}_{golden}_1_", table.writer_id)), "{path}");
        assert_eq!(FileName::parse(&table, &path).unwrap().purpose, purpose);
    }
}
