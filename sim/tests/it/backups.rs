//! Backups of a cluster that deletes records meanwhile.

use std::pin::pin;

use braid_backup::{Contents, Store};
use braid_client::{Client, GroupId, StreamSettings};
use braid_env::bucket::sim::SimBucket;
use braid_env::{time, watch};
use braid_sim::inspect;
use braid_sim::world::World;
use futures_util::future::select;

use crate::stage::{SECOND, Stage, play};

/// A backup copies it after group 1.
const HOME: GroupId = GroupId(2);

#[test]
fn a_backup_that_a_purge_overtakes_expects_no_records_that_it_lacks() {
    play(
        |config| {
            config.data_groups = 2;
            config.default_local_retention_hours = 48;
        },
        async |stage| {
            let shard = stage.client.list_shards("s").await.unwrap()[0].id;
            stage.client.move_shards("s", &[shard], HOME).await.unwrap();
            stage.put(0..20).await;
            time::sleep(60 * SECOND).await;
            stage.put(20..22).await;
            let back_up = |_, _| back_up_across_a_purge(stage.world.clone(), stage.client.clone());
            let [contents] = &inspect::on_each(&stage.world, &[1], back_up).await[..] else { panic!("no backup") };
            assert!(contents.erased.is_empty(), "{contents:?}");
            assert_eq!(contents.records(), 2);
        },
    );
}

#[test]
fn a_backup_continues_an_earlier_one_after_a_restart_and_after_a_purge() {
    play(
        |_| {},
        async |stage| {
            let bucket = SimBucket::default();
            stage.put(0..20).await;
            stage.evicted().await;
            assert_eq!(records_in_new_backup(&stage, &bucket).await, [20]);
            stage.restart().await;
            assert_eq!(records_in_new_backup(&stage, &bucket).await, [20]);

            let copied = stage.client.read_log_end(GroupId(1)).await.unwrap().committed.index;
            stage.put(20..40).await;
            let is_purged = |node| {
                let purged = stage.world.node(node).unwrap().groups().replica(GroupId(1)).unwrap().log().purged();
                purged.is_some_and(|last| last.index.0 >= copied)
            };
            while !stage.world.nodes().into_iter().all(is_purged) {
                time::sleep(SECOND / 10).await;
            }
            assert_eq!(records_in_new_backup(&stage, &bucket).await, [40]);
        },
    );
}

/// Makes a backup on node 1's host, and verifies it. Empty if either fails.
async fn records_in_new_backup(stage: &Stage, bucket: &SimBucket) -> Vec<u64> {
    let back_up = |_, _| {
        let client = stage.client.clone();
        let bucket = bucket.clone();
        async move {
            let open = || Store::in_bucket(bucket.clone(), "s3://backups");
            let created = braid_backup::create(&client, open(), Some(1), |_, _, _| ()).await.unwrap();
            vec![braid_backup::verify(&open(), &created.backup).await.unwrap().records()]
        }
    };
    inspect::on_each(&stage.world, &[1], back_up).await
}

/// Holds the backup up after its cut, until the older records have left the logs.
async fn back_up_across_a_purge(world: World, client: Client) -> Vec<Contents> {
    let bucket = SimBucket::default();
    let open = || Store::in_bucket(bucket.clone(), "s3://backups");
    let (cut_taken, mut is_cut) = watch::channel(false);
    let mut create = pin!(braid_backup::create(&client, open(), None, |_, _, _| _ = cut_taken.send_replace(true)));
    select(&mut create, pin!(is_cut.wait_for(|is_cut| *is_cut))).await;

    client.update_stream("s", StreamSettings::of_retention(50 * SECOND)).await.unwrap();
    let is_purged = |node| world.node(node).unwrap().groups().replica(HOME).unwrap().log().purged().is_some();
    while !world.nodes().into_iter().all(is_purged) {
        time::sleep(SECOND / 10).await;
    }
    let created = create.await.unwrap();
    vec![braid_backup::verify(&open(), &created.backup).await.unwrap()]
}
