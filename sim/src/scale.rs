//! A cluster larger than one machine can run: three nodes with default settings are grown, rebalanced and saturated.
//!
//! Only the nodes' [`BUDGET`] limits the throughput. So this shows how evenly work is spread, and what coordination costs. It shows
//! nothing of a real node's speed.

use std::ops::Range;
use std::time::Duration;

use braid_client::{Client, Error, Producer, ProducerOptions, PutRecord, StreamSettings};
use braid_env::{random, time};
use braid_stream::limits::SHARDS_PER_STREAM_MAX;
use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::network::{Budget, Traffic};
use crate::scene::Scene;
use crate::world::{Topology, World};

/// 8 MB/s or 50,000 packets/s.
pub const BUDGET: Budget = Budget { packet_ns: 20_000, byte_ns: 125 };

const STREAM: &str = "load";
const RECORD: Bytes = Bytes::from_static(&[7; 1_024]);
const SHARDS_PER_NODE: u64 = 4;
const IN_FLIGHT_PER_NODE: u64 = 128;
const PRODUCERS: u64 = 4;

const WARM_UP: Duration = Duration::from_secs(1);
const LOAD_SECONDS: u64 = 2;
/// Two rounds of the balancer.
const IDLE_SECONDS: u64 = 20;

/// What a cluster of one size did.
#[derive(Debug)]
pub struct Measured {
    /// From the call of the rebalance to its end.
    pub rebalance: Duration,
    pub records_per_s: u64,
    /// Without clients: with the load's stream alone, and with the idle shards too.
    pub idle: [Idle; 2],
}

/// Traffic per second.
#[derive(Debug)]
pub struct Idle {
    pub median_node: Traffic,
    pub busiest_node: Traffic,
}

/// # Errors
/// A call has failed, a node has panicked, or the cluster has not settled.
pub fn run(nodes: u64, idle_shards: u32) -> Result<Measured, String> {
    let topology = Topology { groups: 6, shards_per_group: 128, segment_bytes: 16 << 20, ..Topology::production() };
    let scene = Scene::new(1, topology);
    (4..=nodes).for_each(|node| scene.world.add_successor(node - 3, node));
    let measuring = measure(scene.world.clone(), idle_shards);
    scene.play(Duration::from_secs(900), async {}, measuring)?.map_err(|error| error.to_string())
}

async fn measure(world: World, idle_shards: u32) -> Result<Measured, Error> {
    let (client, nodes) = (crate::scene::connect(&world).await, world.nodes().len() as u64);
    while !client
        .cluster_status()
        .await
        .is_ok_and(|status| status.nodes.iter().filter(|node| node.live).count() as u64 == nodes)
    {
        time::sleep(Duration::from_secs(1)).await;
    }
    client.create_and_wait_active(STREAM, (nodes * SHARDS_PER_NODE) as u32, StreamSettings::default()).await?;
    let began = time::Instant::now();
    client.rebalance().await?;
    while client.cluster_status().await?.rebalancing {
        time::sleep(Duration::from_millis(500)).await;
    }
    let (rebalance, few) = (began.elapsed(), idle_traffic(&world).await);
    let set_budget =
        |budget| world.machines().values().for_each(|machine| world.network.set_budget(machine.host, budget));
    set_budget(BUDGET);
    let records_per_s = saturate(&client, nodes).await?;
    set_budget(Budget::default());
    for first in (0..idle_shards).step_by(SHARDS_PER_STREAM_MAX as usize) {
        let shards = SHARDS_PER_STREAM_MAX.min(idle_shards - first);
        client.create_and_wait_active(&format!("idle-{first}"), shards, StreamSettings::default()).await?;
    }
    Ok(Measured { rebalance, records_per_s, idle: [few, idle_traffic(&world).await] })
}

/// Keys are random, so the busiest node holds all writers back.
async fn saturate(client: &Client, nodes: u64) -> Result<u64, Error> {
    let producers = try_join_all((0..PRODUCERS).map(|_| client.producer(STREAM, ProducerOptions::default()))).await?;
    let from = time::Instant::now() + WARM_UP;
    let counted = from..from + Duration::from_secs(LOAD_SECONDS);
    let writers = (0..nodes * IN_FLIGHT_PER_NODE).map(|nth| write(&producers[(nth % PRODUCERS) as usize], &counted));
    Ok(try_join_all(writers).await?.into_iter().sum::<u64>() / LOAD_SECONDS)
}

/// Returns how many records were acknowledged in the counted time.
async fn write(producer: &Producer, counted: &Range<time::Instant>) -> Result<u64, Error> {
    let mut acknowledged = 0;
    while time::Instant::now() < counted.end {
        producer.put(PutRecord::new(random::below(1 << 32).to_string(), RECORD)).await?;
        acknowledged += u64::from(counted.contains(&time::Instant::now()));
    }
    Ok(acknowledged)
}

async fn idle_traffic(world: &World) -> Idle {
    let take = || Vec::from_iter(world.machines().values().map(|machine| world.network.take_traffic(machine.host)));
    time::sleep(Duration::from_secs(5)).await;
    take();
    time::sleep(Duration::from_secs(IDLE_SECONDS)).await;
    let mut traffic = take();
    traffic.sort_by_key(|node| node.bytes);
    let rate =
        |nth: usize| Traffic { packets: traffic[nth].packets / IDLE_SECONDS, bytes: traffic[nth].bytes / IDLE_SECONDS };
    Idle { median_node: rate(traffic.len() / 2), busiest_node: rate(traffic.len() - 1) }
}
