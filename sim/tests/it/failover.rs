//! Early elections among slow followers. All times are simulated.

use std::time::Duration;

use braid_client::{ProducerOptions, PutRecord, StreamSettings};
use braid_env::disk::sim::{Latency, Survive};
use braid_env::time::{self, Instant};
use braid_sim::network::Link;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Crash, Topology};
use braid_stream::ids::GroupId;

use crate::on_deep_stack;

const MS: Duration = Duration::from_millis(1);
const ELECTION_MS: (u64, u64) = (10_000, 15_000);

/// How long a group has no leader, if that is killed while its followers write. `distance` is the delay between the followers.
fn failover(fsync: Duration, distance: Duration) -> Duration {
    on_deep_stack(move || {
        let scene = Scene::new(1, Topology { election_ms: ELECTION_MS, ..Topology::production() });
        let world = scene.world.clone();
        let outcome = scene.play(Duration::from_secs(300), async {}, async move {
            // The first elections may each take one of these long timeouts.
            time::sleep(Duration::from_millis(3 * ELECTION_MS.1)).await;
            let client = connect(&world).await;
            client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            let producer = client.producer("s", ProducerOptions::default()).await.unwrap();
            producer.put(PutRecord::new("key", "before")).await.unwrap();
            let leads = |node: &u64| world.node(*node).unwrap().groups().replica(GroupId(1)).unwrap().is_leader();
            let (leader, followers): (Vec<u64>, Vec<u64>) = (1..=3).partition(leads);
            let host = |node| world.machines()[&node].host;
            for (node, other) in [(followers[0], followers[1]), (followers[1], followers[0])] {
                let latency =
                    Latency { read: MS..=MS, write: MS..=MS, fsync: fsync..=fsync, slow_per_mille: 0, slow_factor: 1 };
                world.machines()[&node].disk.set_latency(Some(latency));
                world.network.set_link(host(node), host(other), Link::healthy(distance));
            }
            let _ = time::timeout(50 * MS, producer.put(PutRecord::new("key", "during"))).await;
            world.crash(leader[0], Crash::Killed, Survive::Nothing);
            let killed = Instant::now();
            while !followers.iter().any(leads) {
                time::sleep(10 * MS).await;
            }
            killed.elapsed()
        });
        outcome.unwrap()
    })
}

#[test]
fn neither_slow_disks_nor_distant_followers_need_an_election_timeout() {
    for (fsync, distance) in [(300 * MS, MS), (MS, 100 * MS)] {
        let took = failover(fsync, distance);
        assert!(took < Duration::from_millis(ELECTION_MS.0), "{took:?} with fsyncs of {fsync:?}, {distance:?} apart");
    }
}
