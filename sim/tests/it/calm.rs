//! A healthy cluster raises no alarm, although its shards, replicas, leaders and keyed state keep moving.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use braid_client::{
    Client, GroupId, GroupOptions, NodeId, Position, ProducerOptions, PutRecord, Shard, StreamSettings,
};
use braid_env::task;
use braid_env::time::{self, Instant};
use braid_sim::inspect;
use braid_sim::rng::Rng;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Topology, World};

use crate::on_deep_stack;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The kinds of moves that an operator makes in turn.
const KINDS: u64 = 5;

/// These two share a zone.
const TWINS: [NodeId; 2] = [NodeId(1), NodeId(4)];

#[test]
fn half_an_hour_of_load_and_moves_raises_no_alarm() {
    assert_calm(30 * MINUTE, 5 * SECOND);
}

#[test]
fn no_kind_of_move_raises_an_alarm() {
    assert_calm(MINUTE, SECOND);
}

/// The operator waits for `pause` between two moves.
fn assert_calm(duration: Duration, pause: Duration) {
    let run = move || {
        let topology = Topology { zones: [2, 1, 1], groups: 2, tiered: true, ..Topology::production() };
        let scene = Scene::new(1, topology);
        let world = scene.world.clone();
        scene.play(duration + 10 * MINUTE, async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 2, StreamSettings::default()).await.unwrap();
            while !inspect::look(&world, &client).await.problems.is_empty() {
                time::sleep(SECOND).await;
            }
            let (written, read) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
            task::spawn(write(connect(&world).await, written.clone()));
            task::spawn(consume(connect(&world).await, read.clone()));
            task::spawn(watch(world.clone()));

            let began = Instant::now();
            let mut rng = Rng::of(1, "moves");
            let mut moves = 0;
            while began.elapsed() < duration || moves < 2 * KINDS {
                make_move(&client, moves, &mut rng).await;
                moves += 1;
                time::sleep(pause).await;
            }
            let written = written.load(Ordering::Relaxed);
            assert!(written >= duration.as_secs(), "only {written} records");
            while read.load(Ordering::Relaxed) < written {
                time::sleep(SECOND).await;
            }
        })
    };
    on_deep_stack(run).unwrap();
}

/// Asks so often that it meets every step of a move.
async fn watch(world: World) {
    let client = connect(&world).await;
    loop {
        let look = inspect::look(&world, &client).await;
        assert!(look.problems.is_empty(), "{look:#?}");
        time::sleep(SECOND / 4).await;
    }
}

async fn write(client: Client, written: Arc<AtomicU64>) {
    let producer = client.producer("s", ProducerOptions::default()).await.unwrap();
    for number in 0..=u64::MAX {
        producer.put(PutRecord::new(number.to_string(), vec![0; 1_000])).await.unwrap();
        written.fetch_add(1, Ordering::Relaxed);
        time::sleep(SECOND / 5).await;
    }
}

async fn consume(client: Client, read: Arc<AtomicU64>) {
    let options = GroupOptions::default().start(Position::TrimHorizon);
    let mut member = client.stream("s").group("readers", options).await.unwrap();
    loop {
        read.fetch_add(member.next().await.unwrap().records.len() as u64, Ordering::Relaxed);
    }
}

/// Returns when the move is complete.
async fn make_move(client: &Client, nth: u64, rng: &mut Rng) {
    let groups = client.cluster_status().await.unwrap().groups;
    let other_group = |own: GroupId| groups.iter().rev().map(|group| group.id).find(|id| *id != own).unwrap();
    let round = nth / KINDS;
    match nth % KINDS {
        0 => {
            let shards = Vec::from_iter(client.list_shards("s").await.unwrap().into_iter().filter(Shard::is_open));
            let shard = rng.pick(&shards).unwrap();
            client.move_shards("s", &[shard.id], other_group(shard.group)).await.unwrap();
        }
        1 => {
            let group = rng.pick(&groups).unwrap();
            let follower = group.replicas.iter().find(|replica| replica.voter && Some(replica.node) != group.leader);
            client.transfer_leader(group.id, follower.unwrap().node).await.unwrap();
        }
        2 => {
            client.update_shard_count("s", if round.is_multiple_of(2) { 4 } else { 2 }).await.unwrap();
            client.wait_active("s").await.unwrap();
        }
        3 => {
            let homes = client.keyed_state().await.unwrap();
            let from = homes.iter().find(|home| home.usage.is_some_and(|usage| usage != Default::default()));
            let from = from.unwrap().group;
            client.move_keyed_state(from, other_group(from), 100).await.unwrap();
        }
        _ => {
            let node = TWINS[round as usize % 2];
            client.drain_node(node).await.unwrap();
            await_replicas(client).await;
            client.cancel_drain(node).await.unwrap();
            client.rebalance().await.unwrap();
            await_replicas(client).await;
        }
    }
}

async fn await_replicas(client: &Client) {
    loop {
        time::sleep(SECOND).await;
        let status = client.cluster_status().await.unwrap();
        if !status.rebalancing && status.moves_in_progress.is_empty() && status.planned_moves.is_empty() {
            return;
        }
    }
}
