//! Braid out of its comfort: very many shards, a killed leader, and more load than it can take.

use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{NodeId, ProducerOptions, PutRecord};
use braid_jepsen::cluster::{BOUND, NODES};
use braid_jepsen::overload;

use super::braid::Braid;
use super::load::{drive, noise};
use super::results::Column;
use super::writes::{FULL_SPEED, RECORD_BYTES};

const TURNS: u32 = 4;

/// Long enough to fill the caches of all Raft groups, as in steady state.
const SHARDS_WARM_UP: Duration = Duration::from_secs(4);

const KILLS: usize = 5;

/// With hostile clients, after 20 s each of calm, of full load and of twice that.
const OVERLOAD: Duration = Duration::from_secs(10);

/// The streams take turns, because the machine's speed drifts within seconds.
pub async fn shards(braid: &Braid, duration: Duration, column: &mut Column<'_>) {
    let mut streams = Vec::new();
    for shards in [10, 10_000] {
        let producer = braid.producer(&format!("shards-{shards}"), shards, ProducerOptions::default()).await;
        drive(&producer, FULL_SPEED, SHARDS_WARM_UP, noise(RECORD_BYTES)).await;
        streams.push((producer, 0.0));
    }
    for _ in 0..TURNS {
        for (producer, mean_rate) in &mut streams {
            *mean_rate += drive(producer, FULL_SPEED, duration / TURNS, noise(RECORD_BYTES)).await.per_second()
                / f64::from(TURNS);
        }
    }
    column.add("ten shards: records/s", streams[0].1);
    column.add("10,000 shards: records/s", streams[1].1);
    column.add("10,000 shards: % of the rate of ten", 100.0 * streams[1].1 / streams[0].1);
}

/// Kills a shard's leader just after an acknowledgement, when its lease has the longest to run.
pub async fn failover(braid: &mut Braid, column: &mut Column<'_>) {
    let producer = braid.producer("failover", 1, ProducerOptions::default().retry_unknown(true)).await;
    let put = async || producer.put(PutRecord::new("key", "data")).await.expect("two nodes take a record");
    let group = braid.client.list_shards("failover").await.expect("a list")[0].group;
    for _ in 0..KILLS {
        for node in 1..=NODES {
            until_safe_to_stop(braid, NodeId(node as u64)).await;
        }
        let groups = braid.client.cluster_status().await.expect("a status").groups;
        let leader = groups.iter().find(|status| status.id == group).and_then(|status| status.leader);
        let node = leader.expect("a serving cluster has leaders").0 as usize - 1;
        put().await;
        let killed = Instant::now();
        braid.cluster.kill(node);
        put().await;
        column.add("leader killed, until the next acknowledgement: ms", killed.elapsed().as_secs_f64() * 1_000.0);
        braid.cluster.start_node(node);
        braid.cluster.serving(&[0, 1, 2]).await;
    }
}

/// Otherwise, the kill may cost the quorum, and the time would be that of the last victim's recovery.
async fn until_safe_to_stop(braid: &Braid, node: NodeId) {
    let began = Instant::now();
    while !braid.client.safe_to_stop(&[node], None).await.is_ok_and(|check| check.safe) {
        assert!(began.elapsed() < BOUND, "node {node} never became safe to stop");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The run of `braid-jepsen overload`, on a cluster of its own with `memory_bytes` of 1 GiB.
pub async fn overload(program: &Path, column: &mut Column<'_>) {
    let report = overload::run(program, OVERLOAD).await;
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    let [.., flood, hostile] = &report.parts[..] else { unreachable!("the overload has the last two parts") };
    for (name, part) in [("twice the capacity", flood), ("also hostile clients", hostile)] {
        assert!(part.waits.events() > 0, "{name}: no well-behaved writer's record was acknowledged");
        column.add(&format!("{name}: well-behaved writers' p99 ms"), part.waits.quantile(0.99).as_secs_f64() * 1_000.0);
    }
    column.add("twice the capacity: % of the capacity taken", 100.0 * report.taken / report.capacity);
    let resident = report.uses.iter().map(|usage| usage.resident).max().unwrap_or_default();
    column.add("twice the capacity: peak RSS MiB", (resident >> 20) as f64);
}
