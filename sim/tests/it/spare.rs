//! What the spare follower saves, and what it costs when another node fails. All times are simulated.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Producer, ProducerOptions, PutRecord, StreamSettings};
use braid_env::disk::sim::Survive;
use braid_env::time::{self, Instant};
use braid_node::replication::GroupReplica;
use braid_sim::network::Link;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Crash, Topology, World};
use braid_stream::ids::GroupId;

use crate::on_deep_stack;

const MS: Duration = Duration::from_millis(1);
const DELAY_MS: u32 = 100;
const LEADER: u64 = 1;
/// The first to stand for election.
const FAR: u64 = 2;
const NEAR: u64 = 3;

struct Stage {
    world: World,
    producer: Producer,
}

fn play<T: Send + 'static, F: Future<Output = T> + Send>(
    delay_ms: u32,
    script: impl FnOnce(Stage) -> F + Send + 'static,
) -> T {
    on_deep_stack(move || {
        let topology = Topology { spare_delay_ms: delay_ms.into(), segment_bytes: 4 << 20, ..Topology::production() };
        let scene = Scene::new(1, topology);
        let world = scene.world.clone();
        let host = |node| world.machines()[&node].host;
        for (follower, delay) in [(NEAR, MS), (FAR, 10 * MS)] {
            world.network.set_link(host(LEADER), host(follower), Link::healthy(delay));
        }
        let outcome = scene.play(Duration::from_secs(60), async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 1, StreamSettings::default()).await.unwrap();
            let stage = Stage { world, producer: client.producer("s", ProducerOptions::default()).await.unwrap() };
            stage.put(10).await;
            assert!(stage.replica(LEADER).is_leader());
            script(stage).await
        });
        outcome.unwrap()
    })
}

impl Stage {
    fn replica(&self, node: u64) -> Arc<GroupReplica> {
        self.world.node(node).unwrap().groups().replica(GroupId(1)).unwrap()
    }

    /// Puts one record after the other, and returns their latencies.
    async fn put(&self, records: usize) -> Vec<Duration> {
        let mut latencies = Vec::new();
        for _ in 0..records {
            let began = Instant::now();
            self.producer.put(PutRecord::new("key", "data")).await.unwrap();
            latencies.push(began.elapsed());
        }
        latencies
    }
}

#[test]
fn the_spare_stores_all_entries_with_few_fsyncs() {
    let [at_once, delayed] = [0, DELAY_MS].map(|delay_ms| {
        play(delay_ms, async |stage| {
            let spare = stage.replica(FAR);
            let before = spare.log().stats().fsyncs;
            stage.put(200).await;
            let last = stage.replica(LEADER).log().last_id().map(|id| id.index);
            time::sleep((DELAY_MS + 30) * MS).await;
            assert!(spare.log().durable_index() >= last);
            spare.log().stats().fsyncs - before
        })
    });
    assert!(3 * delayed < at_once, "{delayed} fsyncs instead of {at_once}");
}

#[test]
fn a_silent_follower_delays_only_one_write() {
    let latencies = play(DELAY_MS, async |stage| {
        stage.world.crash(NEAR, Crash::PowerLost, Survive::Nothing);
        stage.put(20).await
    });
    let round = 30 * MS;
    assert!(latencies[0] < DELAY_MS * MS + round, "{latencies:?}");
    assert!(latencies[1..].iter().all(|latency| *latency < round), "{latencies:?}");
}

#[test]
fn a_spare_that_lacks_entries_does_not_delay_the_election() {
    let [at_once, delayed] = [0, 20].map(|delay_ms| {
        play(delay_ms, async move |stage| {
            // With a delay, some entries are not even on their way.
            let last = |node| stage.replica(node).log().last_id().unwrap().index;
            while delay_ms > 0 && last(NEAR).entries_since(last(FAR)) < 4 {
                stage.put(1).await;
            }
            let killed = Instant::now();
            stage.world.crash(LEADER, Crash::Killed, Survive::Nothing);
            loop {
                if let Some(leader) = [NEAR, FAR].into_iter().find(|node| stage.replica(*node).is_leader()) {
                    return (leader, killed.elapsed());
                }
                time::sleep(MS).await;
            }
        })
    });
    assert_eq!((at_once.0, delayed.0), (FAR, NEAR));
    assert!(delayed.1 < at_once.1 + 20 * MS, "{delayed:?} instead of {at_once:?}");
}
