//! Metrics of the node's memory: for each part, the bytes held and their limit.

use std::sync::Arc;

use super::{NodeMetrics, names};
use crate::config::{NodeConfig, SHARES, Share};
use crate::memory::Memory;
use crate::replication::{GroupReplica, Groups};

/// Updates the series of all parts before each scrape.
pub fn follow(metrics: &Arc<NodeMetrics>, config: &NodeConfig, memory: Memory, groups: Arc<Groups>) {
    for part in SHARES {
        let labels = [("part", part.name)];
        metrics.registry.gauge(names::MEMORY_LIMIT, &labels).set(part.total(config) as f64);
        let series = metrics.registry.gauge(names::MEMORY_HELD, &labels);
        let (memory, groups) = (memory.clone(), groups.clone());
        metrics.before_reading(move || series.set(held(part, &memory, &groups) as f64));
    }
    let series = metrics.registry.gauge(names::READ_AHEAD, &[]);
    metrics.before_reading(move || series.set(memory.read_ahead.held() as f64));
}

/// The bytes that a part holds now.
fn held(part: &Share, memory: &Memory, groups: &Groups) -> u64 {
    let of_groups = |bytes: fn(&GroupReplica) -> usize| groups.all().iter().map(|it| bytes(it) as u64).sum::<u64>();
    match part.name {
        "requests" => memory.requests.held(),
        "answers" => memory.answers.held(),
        "snapshots" => memory.snapshots.held(),
        "operators" => memory.operators.held(),
        "proposals" => of_groups(GroupReplica::inflight_bytes),
        "queues" => of_groups(|it| it.log().queued_bytes()),
        // Entries that wait for the disk are in the same place, and count as queued.
        "cache" => of_groups(|it| it.log().cached_bytes().saturating_sub(it.log().queued_bytes())),
        name => unreachable!("nobody counts the part {name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_counted() {
        let settings: [(&str, &dyn ToString); 6] = [
            ("node_id", &1),
            ("zone", &"a"),
            ("data_dir", &"/d"),
            ("cluster", &"id=1,zone=a,peer=h:1,client=h:2"),
            ("memory_bytes", &"1GiB"),
            ("insecure", &"on"),
        ];
        let config = NodeConfig::of(&settings).unwrap();
        let (metrics, memory) = (NodeMetrics::new(config.node_id), Memory::new(&config));
        follow(&metrics, &config, memory.clone(), Arc::default());
        let _held = memory.answers.hold(77).unwrap();
        let page = metrics.render();
        for part in SHARES {
            let of = |name| format!("{name}{{node=\"1\",part=\"{}\"}}", part.name);
            let held = if part.name == "answers" { 77 } else { 0 };
            assert!(page.contains(&format!("{} {held}\n", of(names::MEMORY_HELD))), "{page}");
            assert!(page.contains(&format!("{} {}\n", of(names::MEMORY_LIMIT), part.total(&config))), "{page}");
        }
    }
}
