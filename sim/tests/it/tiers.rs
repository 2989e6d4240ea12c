//! Tiered storage in scripted scenes. Comments name the reports of the same faults in other systems.

use std::collections::BTreeSet;
use std::time::Duration;

use braid_client::{Position, StreamSettings};
use braid_env::bucket::sim::Faults;
use braid_env::time;
use braid_node::config::{IndexKind, NodeConfig};
use braid_stream::tier::manifest::Listing;

use crate::stage::{RECORD_BYTES, SECOND, Stage, play, record};

#[test]
fn disks_take_ten_times_their_size() {
    const DISK_BYTES: u64 = 512 << 10;
    play(
        |config| {
            (config.default_local_retention_hours, config.disk_reserve_bytes) = (4, DISK_BYTES / 4);
            config.segment_bytes = 2 * RECORD_BYTES;
            // RocksDB's ballast file alone would fill these disks.
            config.index = IndexKind::Memory;
        },
        async |stage| {
            stage.world.machines().values().for_each(|machine| machine.disk.set_capacity(Some(DISK_BYTES)));
            for number in 0..10 * DISK_BYTES / RECORD_BYTES {
                stage.put(number..number + 1).await;
                time::sleep(SECOND / 2).await;
            }
            stage.assert_reads(Position::TrimHorizon, 0..10 * DISK_BYTES / RECORD_BYTES).await;
        },
    );
}

#[test]
fn a_cluster_with_records_gets_an_object_store_and_a_higher_ceiling() {
    play(
        |config| config.object_store = None,
        async |stage| {
            stage.put(0..20).await;
            let middle = time::from_unix_ms(time::wall_ms() - 50);
            stage.put(20..40).await;
            let year = || stage.client.update_stream("s", StreamSettings::of_retention(8_760 * 3_600 * SECOND));
            year().await.unwrap_err();
            let local = stage.client.update_stream("s", StreamSettings::default().local_retention(SECOND)).await;
            assert!(local.unwrap_err().to_string().contains("object_store") && stage.world.bucket.objects().is_empty());
            stage.world.configure(|config| {
                (config.object_store, config.retention_ceiling_hours) = (Some("file:///b".into()), 8_760)
            });
            stage.restart().await;
            stage.evicted().await;
            stage.assert_reads(Position::TrimHorizon, 0..40).await;
            stage.assert_reads(Position::AtTimestamp(middle), 20..40).await;
            while year().await.is_err() {
                time::sleep(SECOND).await;
            }
        },
    );
}

/// KAFKA-20732, KAFKA-17062, KAFKA-15352, redpanda#10099.
#[test]
fn failed_uploads_and_new_leaders_expire_nothing_early() {
    play(
        |_| {},
        async |stage| {
            stage.client.update_stream("s", StreamSettings::of_retention(60 * SECOND)).await.unwrap();
            stage.put(0..20).await;
            stage.evicted().await;
            time::sleep(30 * SECOND).await;
            stage.world.bucket.set_faults(Faults { is_full: true, ..Faults::default() });
            stage.put(20..40).await;
            stage.restart().await;
            stage.assert_reads(Position::TrimHorizon, 0..40).await;
            let old = stage.objects();
            stage.world.bucket.set_faults(Faults::default());
            while stage.objects().iter().any(|object| old.contains(object)) {
                assert!(braid_backup::check_bucket(&stage.client, false).await.unwrap().lost.is_empty());
                time::sleep(SECOND / 2).await;
            }
            stage.assert_reads(Position::TrimHorizon, 20..40).await;
        },
    );
}

/// redpanda#8959, #9597, #9600, KAFKA-16890, KAFKA-16511.
#[test]
fn uploads_that_outlive_their_leader_are_repeated_and_swept_on_an_idle_stream() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..1).await;
            stage.evicted().await;
            stage.world.bucket.set_faults(Faults { delayed: 1_000, ..Faults::default() });
            stage.put(1..30).await;
            stage.restart().await;
            stage.world.bucket.set_faults(Faults::default());
            stage.evicted().await;
            stage.world.bucket.complete_delayed();
            let (key, bytes) = stage.objects().remove(0);
            stage.world.bucket.set(&format!("{}000000000001", &key[..key.len() - 12]), Some(bytes));
            assert!(!braid_backup::check_bucket(&stage.client, true).await.unwrap().orphans.is_empty());
            stage.assert_reads(Position::TrimHorizon, 0..30).await;
        },
    );
}

/// pulsar#13219, #17516.
#[test]
fn a_lost_object_is_uploaded_again_before_its_eviction_and_is_a_named_error_after_it() {
    play(
        |config| config.default_local_retention_hours = 4,
        async |stage| {
            stage.put(0..40).await;
            stage.until(|storage| storage.objects >= 3).await;
            stage.world.bucket.set(&stage.objects()[1].0, None);
            stage.client.update_stream("s", StreamSettings::default().local_retention(Duration::ZERO)).await.unwrap();
            stage.evicted().await;
            let [(key, bytes), (_, other), ..] = &stage.objects()[..] else { panic!("too few objects") };
            for (content, cause) in
                [(None, "missing"), (Some(other.clone()), "corrupt"), (Some(bytes.slice(..9)), "truncated")]
            {
                stage.world.bucket.set(key, content);
                stage.restart().await;
                for subscribe in [false, true] {
                    let error = stage.read(Position::TrimHorizon, subscribe).await.map(drop).unwrap_err().to_string();
                    assert!(error.contains(key) && error.contains(cause), "{error}");
                }
            }
            stage.world.bucket.set(key, Some(bytes.clone()));
            time::sleep(5 * SECOND).await;
            stage.assert_reads(Position::TrimHorizon, 0..40).await;
        },
    );
}

/// pulsar#9962, #16687, automq#1518, #3392.
#[test]
fn a_deleted_stream_leaves_nothing_although_some_deletions_fail() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..200).await;
            stage.evicted().await;
            stage.world.bucket.set_faults(Faults { refused: 400, ..Faults::default() });
            stage.client.delete_stream("s").await.unwrap();
            stage.client.wait_deleted("s").await.unwrap();
            stage.client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            stage.restart().await;
            stage.until(|_| stage.objects().is_empty()).await;
            stage.assert_reads(Position::TrimHorizon, 0..0).await;
        },
    );
}

/// No shard that is left has been trimmed, and by the new retention no object is old.
#[test]
fn the_objects_of_a_forgotten_shard_go_although_the_retention_has_grown_since() {
    play(
        |config| config.forget_grace_ms = 0,
        async |stage| {
            stage.put(0..4).await;
            stage.evicted().await;
            let parents = stage.objects();
            stage.client.update_shard_count("s", 2).await.unwrap();
            time::sleep(30 * SECOND).await;
            stage.put(4..8).await;
            stage.evicted().await;

            stage.world.bucket.set_faults(Faults { refused: 1_000, ..Faults::default() });
            stage.client.update_stream("s", StreamSettings::of_retention(30 * SECOND)).await.unwrap();
            time::sleep(10 * SECOND).await;
            stage.client.update_stream("s", StreamSettings::of_retention(3_600 * SECOND)).await.unwrap();
            stage.world.bucket.set_faults(Faults::default());
            stage.until(|_| !stage.objects().iter().any(|object| parents.contains(object))).await;
            stage.assert_reads(Position::TrimHorizon, 4..8).await;
        },
    );
}

/// Each object then has two records.
fn tiny_objects(config: &mut NodeConfig) {
    config.segment_bytes = 2 * RECORD_BYTES;
}

/// The keys of the manifests in the bucket, oldest first.
fn manifests(stage: &Stage) -> Vec<String> {
    stage.objects().into_iter().filter(|(_, bytes)| Listing::decode(bytes).is_ok()).map(|(key, _)| key).collect()
}

#[test]
fn objects_in_manifests_are_found_counted_swept_around_and_expire_one_by_one() {
    play(tiny_objects, async |stage| {
        stage.put(0..50).await;
        let middle = time::from_unix_ms(time::wall_ms() - 50);
        stage.put(50..160).await;
        stage.evicted().await;
        stage.until(|_| manifests(&stage).len() >= 3).await;
        let (first, bytes) = stage.objects().remove(0);
        let orphan = format!("{}000000000001", &first[..first.len() - 12]);
        stage.world.bucket.set(&orphan, Some(bytes));
        stage.restart().await;
        stage.until(|_| stage.objects()[0].0 != orphan).await;

        stage.assert_reads(Position::TrimHorizon, 0..160).await;
        stage.assert_reads(Position::AtTimestamp(middle), 50..160).await;
        let check = braid_backup::check_bucket(&stage.client, true).await.unwrap();
        let storage = stage.client.stream_storage("s").await.unwrap();
        assert!(check.lost.is_empty() && check.orphans.is_empty());
        assert_eq!(check.objects as usize, stage.objects().len() - manifests(&stage).len());
        assert_eq!((storage.objects, storage.stored_bytes), (check.objects, check.bytes));

        stage.client.update_stream("s", StreamSettings::of_retention(300 * SECOND)).await.unwrap();
        let mut counts = BTreeSet::new();
        while !stage.objects().is_empty() {
            counts.insert(stage.client.stream_storage("s").await.unwrap().objects);
            time::sleep(SECOND).await;
        }
        assert!(counts.len() >= 6, "{counts:?}");
    });
}

#[test]
fn a_lost_manifest_is_a_named_error_and_its_objects_stay_until_their_stream_is_deleted() {
    play(tiny_objects, async |stage| {
        stage.put(0..100).await;
        let late = time::from_unix_ms(time::wall_ms() - 50);
        stage.put(100..140).await;
        stage.evicted().await;
        stage.until(|_| manifests(&stage).len() >= 3).await;
        let key = &manifests(&stage)[0];
        let before = stage.objects();
        stage.world.bucket.set(key, None);
        stage.restart().await;
        let error = stage.read(Position::TrimHorizon, false).await.map(drop).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains("missing"), "{error}");
        stage.assert_reads(Position::AtTimestamp(late), 100..140).await;
        let check = braid_backup::check_bucket(&stage.client, false).await.unwrap();
        assert!(matches!(&check.lost[..], [lost] if lost.key == *key && !lost.is_local) && check.orphans.is_empty());

        // Long enough for two sweeps.
        time::sleep(150 * SECOND).await;
        assert_eq!(stage.objects().len(), before.len() - 1);
        stage.client.delete_stream("s").await.unwrap();
        while !stage.objects().is_empty() {
            time::sleep(SECOND).await;
        }
    });
}

/// Aiven tiered-storage#404.
#[test]
fn a_download_may_take_longer_than_a_read() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..10).await;
            stage.evicted().await;
            stage.world.bucket.set_faults(Faults { latency_ms_max: 12_000, ..Faults::default() });
            stage.assert_reads(Position::TrimHorizon, 0..10).await;
        },
    );
}

#[test]
fn an_encrypted_stream_stays_encrypted() {
    play(
        |_| {},
        async |stage| {
            stage.put(0..1).await;
            stage.client.encrypt_stream("s", true).await.unwrap();
            stage.client.wait_active("s").await.unwrap();
            stage.put(1..2).await;
            stage.evicted().await;
            let is_in_clear = |data: Vec<u8>| {
                stage.objects().iter().any(|(_, bytes)| bytes.windows(16).any(|part| *part == data[..16]))
            };
            assert_eq!([0, 1].map(record).map(is_in_clear), [true, false]);
            stage.assert_reads(Position::TrimHorizon, 0..2).await;
        },
    );
}
