//! A cluster grows from one node to three replicas, under load and faults that the seed chooses. All times are simulated.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use braid_client::{Client, ConsumerOptions, Position, ProducerOptions, PutRecord, StreamSettings};
use braid_env::disk::sim::Survive;
use braid_env::{task, time};
use braid_sim::inspect;
use braid_sim::rng::Rng;
use braid_sim::scene::{Scene, connect};
use braid_sim::world::{Crash, Topology, World};
use braid_stream::ids::NodeId;

const RECORD_BYTES: usize = 16 << 10;

/// Records before the cluster grows. Their copy takes some seconds, since each group needs several requests: the limit on
/// copies delays only the requests after the first.
const HISTORY: u64 = 300;

/// The records that were acknowledged, and the number of those that were sent.
struct Written {
    acknowledged: BTreeSet<u64>,
    sent: u64,
}

/// Runs `faults` once the replication has begun. It returns the nodes that remain. The scene's limit bounds all waits.
fn play<F: Future<Output = Vec<u64>> + Send>(seed: u64, faults: impl FnOnce(World, Client) -> F + Send + 'static) {
    let run = move || {
        let scene = Scene::new(seed, Topology { zones: [1, 0, 0], groups: 2, ..Topology::production() });
        let world = scene.world.clone();
        for (node, zone) in [(2, 1), (3, 2)] {
            world.add_joiner(node, zone);
        }
        world.configure(|config| config.copy_bytes_per_s = 1 << 20);
        scene.play(Duration::from_secs(600), async {}, async move {
            let client = connect(&world).await;
            client.create_and_wait_active("s", 2, StreamSettings::default()).await.unwrap();
            client.set_compression("s", false).await.unwrap();
            let history = write(client.clone(), 0..HISTORY, Arc::default()).await;
            let stop = Arc::new(AtomicBool::new(false));
            let load = task::spawn(write(client.clone(), HISTORY..u64::MAX, stop.clone()));
            while client.replicate().await.is_err() {
                pause(200).await;
            }
            let nodes = faults(world.clone(), client.clone()).await;
            let began = time::Instant::now();
            while !is_replicated(&world, &nodes) {
                assert!(began.elapsed() < Duration::from_secs(120), "{:#?}", client.cluster_status().await);
                pause(20).await;
            }
            // From the moment in which the cluster says so, it can do without its first node.
            world.crash(1, Crash::PowerLost, Survive::Nothing);
            stop.store(true, Ordering::Relaxed);
            let mut written = load.await.unwrap();
            written.acknowledged.extend(history.acknowledged);
            check_records(&world, &written).await;

            nodes[1..].iter().for_each(|node| world.crash(*node, Crash::PowerLost, Survive::Nothing));
            pause(1_000).await;
            nodes.iter().for_each(|node| _ = world.start(*node));
            check_records(&world, &written).await;
            let mut wrong = inspect::members(&world, &nodes).await;
            wrong.extend(inspect::logs(&world, &nodes).await);
            assert!(wrong.is_empty(), "{wrong:?}");
        })
    };
    crate::on_deep_stack(run).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
}

async fn pause(ms: u64) {
    time::sleep(Duration::from_millis(ms)).await;
}

async fn write(client: Client, numbers: Range<u64>, stop: Arc<AtomicBool>) -> Written {
    let producer = client.producer("s", ProducerOptions::default()).await.unwrap();
    let mut written = Written { acknowledged: BTreeSet::new(), sent: 0 };
    for number in numbers.take_while(|_| !stop.load(Ordering::Relaxed)) {
        let data = number.to_le_bytes().repeat(if number < HISTORY { RECORD_BYTES / 8 } else { 1 });
        written.sent = number + 1;
        if producer.put(PutRecord::new(number.to_string(), data)).await.is_ok() {
            written.acknowledged.insert(number);
        }
        pause(50).await;
    }
    written
}

/// Whether some node's catalog says that the replication has ended.
fn is_replicated(world: &World, nodes: &[u64]) -> bool {
    let mut catalogs = nodes.iter().filter_map(|node| world.node(*node)?.groups().catalog());
    catalogs.any(|catalog| catalog.state(|c| c.is_replicated() && c.replica_copies().is_empty()))
}

/// The stream has every acknowledged record, and none that was never sent.
async fn check_records(world: &World, written: &Written) {
    let began = time::Instant::now();
    let found = loop {
        match read(&connect(world).await).await {
            Ok(found) => break found,
            Err(error) if began.elapsed() > Duration::from_secs(120) => panic!("{error}"),
            Err(_) => pause(500).await,
        }
    };
    let lost = &written.acknowledged - &found;
    assert!(lost.is_empty(), "acknowledged, and lost: {lost:?}");
    assert!(found.iter().all(|number| *number < written.sent));
    assert!(written.acknowledged.len() as u64 > HISTORY, "nothing was written during the replication");
}

async fn read(client: &Client) -> Result<BTreeSet<u64>, braid_client::Error> {
    let mut options = ConsumerOptions::default().until_tip(true);
    options.start = Position::TrimHorizon;
    let mut consumer = client.consumer("s", options).await?;
    let mut found = BTreeSet::new();
    while let Some(batch) = consumer.next().await {
        found.extend(batch?.records.iter().map(|record| u64::from_le_bytes(record.data[..8].try_into().unwrap())));
    }
    Ok(found)
}

#[test]
fn nodes_lose_power_at_any_moment_of_the_replication() {
    for seed in 1..=6 {
        play(seed, async move |world, _| {
            let mut rng = Rng::of(seed, "power losses");
            for _ in 0..3 {
                pause(rng.below(3_000)).await;
                let node = 1 + rng.below(3);
                world.crash(node, Crash::PowerLost, Survive::Nothing);
                pause(rng.below(2_000)).await;
                world.start(node);
            }
            vec![1, 2, 3]
        });
    }
}

#[test]
fn a_new_node_that_is_lost_during_its_copy_is_drained_or_replaced() {
    for is_drained in [false, true] {
        play(1, async move |world, client| {
            pause(300).await;
            world.crash(2, Crash::PowerLost, Survive::Nothing);
            world.add_successor(2, 4);
            world.start(4);
            pause(5_000).await;
            assert!(!is_replicated(&world, &[1, 3]), "the copy was complete already");
            assert!(!client.safe_to_stop(&[NodeId(1)], None).await.unwrap().safe);
            if is_drained {
                client.drain_node(NodeId(2)).await.unwrap();
            } else {
                client.replace_node(NodeId(2), NodeId(4), false).await.unwrap();
            }
            vec![1, 3, 4]
        });
    }
}
