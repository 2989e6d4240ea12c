//! Backups of a cluster that deletes records meanwhile.

use std::pin::pin;

use braid_backup::{Contents, Store};
use braid_client::{Client, GroupId, StreamSettings};
use braid_env::bucket::sim::SimBucket;
use braid_env::{time, watch};
use braid_sim::inspect;
use braid_sim::world::World;
use futures_util::future::select;

use crate::stage::{SECOND, play};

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
