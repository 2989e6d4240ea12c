//! A cluster's hold on its objects: a copy of it changes none, and an operator can give them up.

use std::collections::BTreeMap;

use braid_client::{Position, StreamSettings};
use braid_env::disk::sim::{DiskCopy, Survive};
use braid_env::time;
use braid_node::config::IndexKind;
use braid_sim::world::Crash;

use crate::stage::{SECOND, Stage, play};

/// Stops all nodes, and returns copies of their disks. They start again from `next`, or from the same disks.
async fn swap_disks(stage: &Stage, next: Option<BTreeMap<u64, DiskCopy>>) -> BTreeMap<u64, DiskCopy> {
    let world = &stage.world;
    world.nodes().into_iter().for_each(|node| world.crash(node, Crash::PowerLost, Survive::Nothing));
    time::sleep(SECOND).await;
    let copies = world.machines().iter().map(|(node, machine)| (*node, machine.disk.copy())).collect();
    for (node, disk) in next.into_iter().flatten() {
        world.machines()[&node].disk.replace_by(disk);
    }
    world.nodes().into_iter().for_each(|node| _ = world.start(node));
    stage.until(|_| true).await;
    copies
}

#[test]
fn a_clone_neither_overwrites_nor_deletes_objects() {
    play(
        // RocksDB's index would not be a part of the copies.
        |config| config.index = IndexKind::Memory,
        async |stage| {
            stage.put(0..10).await;
            stage.evicted().await;
            let clone = swap_disks(&stage, None).await;
            stage.put(10..40).await;
            stage.evicted().await;

            let original = swap_disks(&stage, Some(clone)).await;
            let bucket = stage.world.bucket.objects();
            stage.put(100..130).await;
            time::sleep(20 * SECOND).await;
            let errors = stage.client.storage().await.unwrap().group_errors;
            assert!(errors.values().any(|error| error.contains("another cluster with the id")), "{errors:?}");
            stage.client.delete_stream("s").await.unwrap();
            // Long enough for two sweeps.
            time::sleep(150 * SECOND).await;
            assert!(stage.world.bucket.objects() == bucket, "the clone has changed the bucket");

            swap_disks(&stage, Some(original)).await;
            stage.put(40..50).await;
            stage.evicted().await;
            stage.assert_reads(Position::TrimHorizon, 0..50).await;
        },
    );
}

#[test]
fn tiering_ends_with_its_last_object_and_can_begin_again() {
    play(
        |_| {},
        async |stage| {
            stage.client.update_stream("s", StreamSettings::of_retention(120 * SECOND)).await.unwrap();
            stage.put(0..20).await;
            stage.evicted().await;
            stage.client.set_tiering(false).await.unwrap();
            let objects = stage.objects();
            time::sleep(60 * SECOND).await;
            stage.put(20..40).await;
            stage.restart().await;
            time::sleep(10 * SECOND).await;
            assert!(stage.objects() == objects && stage.client.storage().await.unwrap().is_tiered);
            stage.assert_reads(Position::TrimHorizon, 0..40).await;

            while stage.client.storage().await.unwrap().is_tiered {
                time::sleep(SECOND).await;
            }
            assert!(stage.objects().is_empty());
            stage.client.update_stream("s", StreamSettings::of_retention(3_600 * SECOND)).await.unwrap();
            stage.world.configure(|config| config.object_store = None);
            stage.restart().await;
            stage.assert_reads(Position::TrimHorizon, 20..40).await;

            stage.world.configure(|config| config.object_store = Some("file:///bucket".into()));
            stage.restart().await;
            stage.client.set_tiering(true).await.unwrap();
            stage.evicted().await;
            stage.assert_reads(Position::TrimHorizon, 20..40).await;
        },
    );
}
