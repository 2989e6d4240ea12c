//! One bad object harms one stream, and only until an operator has decided about it.

use std::time::UNIX_EPOCH;

use braid_backup::{Damage, withdraw_losses};
use braid_client::{ConsumerOptions, GroupId, Position, PutRecord, Record, Shard, StreamSettings};
use braid_env::time;
use braid_stream::tier::manifest::Listing;

use crate::stage::{RECORD_BYTES, SECOND, Stage, play, record};

/// Reads the stream's `count` records. Returns the numbers of those that it did not get, and how many it was told that it missed.
async fn gaps(stage: &Stage, count: u64, start: Position, subscribe: bool) -> (Vec<u64>, u64) {
    let mut options = ConsumerOptions::default().until_tip(true);
    (options.start, options.subscribe) = (start, subscribe);
    let mut consumer = stage.client.consumer("s", options).await.unwrap();
    let (mut found, mut missed) = (Vec::new(), 0);
    while let Some(batch) = consumer.next().await {
        let batch = batch.unwrap();
        missed += batch.missed;
        found.extend(batch.records.iter().map(|record| record.data.to_vec()));
    }
    let (present, absent): (Vec<u64>, Vec<u64>) = (0..count).partition(|number| found.contains(&record(*number)));
    assert!(found.into_iter().eq(present.into_iter().map(record)), "records are repeated, or out of order");
    (absent, missed)
}

async fn accept(stage: &Stage) -> usize {
    let damage = Damage::find(&stage.client, "s", true).await.unwrap();
    damage.accept().await.unwrap();
    damage.lost.len()
}

#[test]
fn readers_skip_an_accepted_loss_and_are_told_its_size() {
    lose_and_regain(|_| 1);
}

#[test]
fn the_loss_of_the_first_records_is_told_and_retention_removes_none_of_them_early() {
    lose_and_regain(|_| 0);
}

#[test]
fn the_loss_of_the_last_records_is_told() {
    lose_and_regain(|objects| objects - 1);
}

/// `choose` gets the number of objects, and returns the index of the one to lose.
fn lose_and_regain(choose: fn(usize) -> usize) {
    play(
        |_| {},
        async move |stage| {
            stage.put(0..40).await;
            stage.evicted().await;
            let (key, bytes) = stage.objects().remove(choose(stage.objects().len()));
            let has = |number: &u64| {
                let start = &record(*number)[..16];
                bytes.windows(16).any(|part| part == start)
            };
            let inside = Vec::from_iter((0..40).filter(has));
            let mut flipped = bytes.to_vec();
            flipped[bytes.len() / 2] ^= 1;
            for content in [None, Some(flipped.into())] {
                let is_corrupt = content.is_some();
                stage.world.bucket.set(&key, content);
                assert_eq!([accept(&stage).await, accept(&stage).await], [1, 0]);
                stage.restart().await;
                // Several trims.
                time::sleep(200 * SECOND).await;
                for start in [Position::TrimHorizon, Position::AtTimestamp(UNIX_EPOCH + SECOND)] {
                    for subscribe in [false, true] {
                        let (absent, missed) = gaps(&stage, 40, start, subscribe).await;
                        assert!(missed > 0 && missed == absent.len() as u64, "{missed}: {absent:?}");
                        // A flipped bit harms only its block.
                        assert!(
                            absent.iter().all(|number| inside.contains(number)) && (is_corrupt || absent == inside)
                        );
                    }
                }
                assert!(stage.client.storage().await.unwrap().group_errors.is_empty());

                stage.world.bucket.set(&key, Some(bytes.clone()));
                assert_eq!(withdraw_losses(&stage.client, "s").await.unwrap(), 1);
                stage.assert_reads(Position::TrimHorizon, 0..40).await;
            }
        },
    );
}

/// A group's objects have gaps where the shard was elsewhere, and the objects of another shard lie between them.
#[test]
fn an_accepted_loss_harms_no_other_extent_of_a_shard_that_has_moved() {
    play(
        |config| config.data_groups = 2,
        async |stage| {
            stage.client.update_shard_count("s", 2).await.unwrap();
            stage.client.wait_active("s").await.unwrap();
            let shards =
                Vec::from_iter(stage.client.list_shards("s").await.unwrap().into_iter().filter(Shard::is_open));
            let [moving, staying] = &shards[..] else { panic!("{shards:?}") };
            stage.client.move_shards("s", &[staying.id], GroupId(1)).await.unwrap();
            for (number, home) in (0..).zip([1, 2, 1, 2, 1]) {
                stage.client.move_shards("s", &[moving.id], GroupId(home)).await.unwrap();
                for shard in [moving, staying] {
                    let put = PutRecord::new("k", record(number)).explicit_hash_key(shard.keys.start());
                    stage.client.append("s", vec![put], None).await.unwrap();
                    stage.evicted().await;
                }
            }
            let (all, _) = read_shard(&stage, moving, Position::TrimHorizon).await;
            assert_eq!(all.len(), 5);

            for (key, bytes) in stage.objects() {
                stage.world.bucket.set(&key, None);
                assert_eq!(accept(&stage).await, 1);
                stage.restart().await;
                // Several trims.
                time::sleep(6 * SECOND).await;
                let (kept, missed) = read_shard(&stage, moving, Position::TrimHorizon).await;
                assert_eq!(kept.len() + missed, all.len(), "without {key}");
                for (nth, start) in all.iter().enumerate() {
                    let (found, missed) = read_shard(&stage, moving, Position::AtTimestamp(start.arrival)).await;
                    let expected = all[nth..].iter().filter(|record| kept.contains(record));
                    assert!(found.iter().eq(expected), "without {key}, from record {nth}");
                    assert_eq!(found.len() + missed, all.len() - nth, "without {key}, from record {nth}");
                }
                stage.world.bucket.set(&key, Some(bytes));
                assert_eq!(withdraw_losses(&stage.client, "s").await.unwrap(), 1);
                assert!(read_shard(&stage, moving, Position::TrimHorizon).await.0 == all, "{key} is back");
            }
        },
    );
}

/// Returns the records, and how many the reader was told that it missed.
async fn read_shard(stage: &Stage, shard: &Shard, start: Position) -> (Vec<Record>, usize) {
    let mut options = ConsumerOptions::default().until_tip(true).shards([shard.id]);
    options.start = start;
    let mut consumer = stage.client.consumer("s", options).await.unwrap();
    let mut records = Vec::new();
    let mut missed = 0;
    while let Some(batch) = consumer.next().await {
        let batch = batch.unwrap();
        missed += batch.missed as usize;
        records.extend(batch.records);
    }
    (records, missed)
}

#[test]
fn an_accepted_manifest_loses_only_what_it_lists_and_expires() {
    play(
        |config| config.segment_bytes = 2 * RECORD_BYTES,
        async |stage| {
            let manifests = || stage.objects().into_iter().filter(|(_, bytes)| Listing::decode(bytes).is_ok());
            stage.put(0..140).await;
            stage.evicted().await;
            stage.until(|_| manifests().count() >= 3).await;
            stage.world.bucket.set(&manifests().nth(1).unwrap().0, None);
            stage.restart().await;
            assert_eq!(accept(&stage).await, 1);
            let (absent, missed) = gaps(&stage, 140, Position::TrimHorizon, false).await;
            assert!(absent[0] > 0 && absent.iter().copied().eq(absent[0]..absent[0] + missed), "{missed}: {absent:?}");

            stage.client.update_stream("s", StreamSettings::of_retention(10 * SECOND)).await.unwrap();
            while !stage.objects().is_empty() {
                time::sleep(SECOND).await;
            }
        },
    );
}

#[test]
fn an_archived_object_is_named_and_delays_no_deletion() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..10).await;
            stage.evicted().await;
            let own = stage.objects();
            let key = &own[0].0;
            stage.world.bucket.archive(key);
            // There are more shards than Raft groups.
            stage.client.create_and_wait_active("other", 16, StreamSettings::default()).await.unwrap();
            for number in 0..50 {
                stage.client.append("other", vec![PutRecord::new(number.to_string(), "x")], None).await.unwrap();
            }
            let folder = key.rsplit_once('/').unwrap().0;
            let is_beside = |object: &(String, _)| object.0.starts_with(folder) && !own.contains(object);
            stage.until(|_| stage.objects().iter().any(is_beside)).await;
            stage.restart().await;
            let error = stage.read(Position::TrimHorizon, false).await.map(drop).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains("archived"), "{error}");

            stage.client.update_stream("s", StreamSettings::of_retention(10 * SECOND)).await.unwrap();
            stage.client.delete_stream("other").await.unwrap();
            while !stage.objects().is_empty() {
                time::sleep(SECOND).await;
            }
        },
    );
}
