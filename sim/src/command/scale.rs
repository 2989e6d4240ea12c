//! Prints how throughput and idle traffic grow with the cluster.

use braid_sim::network::Traffic;
use braid_sim::scale::{self, Measured};

/// The least share of linear growth.
const EFFICIENCY_MIN: f64 = 0.85;

/// The most by which idle shards may raise a node's traffic.
const TRAFFIC_GROWTH_MAX: f64 = 1.1;

/// Fails if a cluster misses one of the two bounds.
pub fn run(sizes: &[u64], idle_shards: u32) -> Result<bool, String> {
    println!(
        "| nodes | rebalance, s | records/s | of linear | idle packets/s and kB/s: median node; busiest | with {idle_shards} more shards |"
    );
    println!("|---|---|---|---|---|---|");
    let (mut baseline, mut passed) = (None, true);
    for &nodes in sizes {
        let Measured { rebalance, records_per_s, idle: [few, many] } = scale::run(nodes, idle_shards)?;
        let per_node = records_per_s as f64 / nodes as f64;
        let efficiency = per_node / *baseline.get_or_insert(per_node);
        let is_flat = |few: Traffic, many: Traffic| many.bytes as f64 <= TRAFFIC_GROWTH_MAX * few.bytes as f64;
        passed &= efficiency >= EFFICIENCY_MIN
            && is_flat(few.median_node, many.median_node)
            && is_flat(few.busiest_node, many.busiest_node);
        let text = |traffic: Traffic| format!("{}, {}", traffic.packets, traffic.bytes / 1_000);
        let [few, many] = [few, many].map(|idle| format!("{}; {}", text(idle.median_node), text(idle.busiest_node)));
        println!(
            "| {nodes} | {:.1} | {records_per_s} | {:.0} % | {few} | {many} |",
            rebalance.as_secs_f64(),
            100.0 * efficiency
        );
    }
    if !passed {
        println!(
            "WRONG: throughput is below {EFFICIENCY_MIN} of linear, or idle shards raise the traffic by more than a tenth"
        );
    }
    Ok(passed)
}
