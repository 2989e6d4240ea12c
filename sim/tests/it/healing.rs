//! Where healing rebuilds a dead node's replica. All times are simulated.

use std::time::Duration;

use braid_client::{ProducerOptions, PutRecord, StreamSettings};
use braid_env::disk::sim::Survive;
use braid_env::time;
use braid_node::config::IndexKind;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Crash, Topology, World};
use braid_stream::ids::{GroupId, NodeId};

const GROUP: GroupId = GroupId(1);
const RECORDS: u64 = 12;
const RECORD_BYTES: u64 = 512 << 10;

/// Runs the script once the group has its records on nodes 1 to 3. Nodes 4 and 5 are in node 3's zone.
/// The scene's limit bounds all waits.
fn play<F: Future<Output = ()> + Send>(script: impl FnOnce(World) -> F + Send + 'static) {
    let run = move || {
        let topology = Topology {
            zones: [1, 1, 3],
            replace_after_ms: Some(5_000),
            balance_every_ms: Some(1_000),
            ..Topology::production()
        };
        let scene = Scene::new(1, topology);
        let world = scene.world.clone();
        world.configure(|config| {
            config.copy_bytes_per_s = RECORD_BYTES;
            config.disk_reserve_bytes = 0;
            // RocksDB's ballast file alone would fill a small disk.
            config.index = IndexKind::Memory;
        });
        scene.play(Duration::from_secs(60), async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            client.set_compression("s", false).await.unwrap();
            let producer = client.producer("s", ProducerOptions::default()).await.unwrap();
            for _ in 0..RECORDS {
                producer.put(PutRecord::new("key", vec![1u8; RECORD_BYTES as usize])).await.unwrap();
            }
            script(world).await;
        })
    };
    crate::on_deep_stack(run).unwrap();
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        time::sleep(Duration::from_millis(50)).await;
    }
}

fn has_replica(world: &World, node: u64) -> bool {
    world.node(node).unwrap().groups().replica(GROUP).is_some()
}

fn has_voters(world: &World, nodes: [u64; 3]) -> bool {
    world.node(1).unwrap().groups().replica(GROUP).unwrap().settled_voters() == Some(nodes.map(NodeId).into())
}

#[test]
fn another_node_gets_the_replica_if_the_target_dies_during_a_limited_copy() {
    play(async |world| {
        world.crash(3, Crash::Killed, Survive::Everything);
        until(|| has_replica(&world, 4)).await;
        time::sleep(Duration::from_secs(2)).await;
        assert!(has_voters(&world, [1, 2, 3]), "the copy is complete already");
        world.crash(4, Crash::Killed, Survive::Everything);
        until(|| has_voters(&world, [1, 2, 5])).await;
    });
}

#[test]
fn a_node_without_room_for_the_replica_is_passed_over() {
    play(async |world| {
        world.machines()[&4].disk.set_capacity(Some(RECORDS * RECORD_BYTES / 2));
        world.crash(3, Crash::Killed, Survive::Everything);
        until(|| has_replica(&world, 4) || has_voters(&world, [1, 2, 5])).await;
        assert!(!has_replica(&world, 4));
    });
}
