//! Partitions, packet loss and delay.

use std::time::Duration;

use anyhow::Result;
use braid_stream::NodeId;

use super::{Fault, Turn, list};
use crate::harness::history::Effect;
use crate::harness::testbed::network::{Packets, Rule};

pub(super) async fn drop_packets(fault: Fault, turn: &mut Turn<'_>) -> Result<Effect> {
    let nodes = turn.shuffled();
    let (rules, target) = rules(fault, &nodes);
    turn.target = target;
    match fault {
        Fault::Isolate | Fault::Deaf | Fault::Mute => turn.promise(3, Some(nodes[0]), true),
        Fault::Mtu | Fault::Loss => turn.promise(5, Some(nodes[0]), false),
        Fault::Link => turn.promise(5, None, false),
        _ => {}
    }
    let testbed = turn.testbed;
    testbed.network.drop_packets(&rules, turn.hold()).await
}

pub(super) async fn delay(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victim) = (turn.testbed, turn.victim());
    let delay = (Duration::from_millis(250), Duration::from_millis(150));
    testbed.network.delay(victim, delay, &testbed.scratch, turn.hold()).await
}

/// The rules of a fault whose victims are the first of `nodes`, and their description.
fn rules(fault: Fault, nodes: &[NodeId]) -> (Vec<Rule>, String) {
    let (victim, others) = nodes.split_at(1);
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let one = format!("node {}", nodes[0]);
    match fault {
        Fault::Isolate => (both_ways(victim, others, Packets::All), one),
        Fault::Deaf => (one_way(others, victim, Packets::All), one),
        Fault::Mute => (one_way(victim, others, Packets::All), one),
        Fault::Mtu => (both_ways(victim, others, Packets::LongerThan { bytes: 1_200 }), one),
        Fault::Loss => (both_ways(victim, others, Packets::Random { percent: 20 }), one),
        Fault::Link => (both_ways(victim, &others[..1], Packets::All), format!("nodes {} from {}", nodes[0], nodes[1])),
        Fault::Halves => {
            (both_ways(minority, majority, Packets::All), format!("nodes {} from {}", list(minority), list(majority)))
        }
        Fault::Bridge => {
            let target = format!("nodes {} from {}, bridged by {}", list(minority), list(&majority[1..]), majority[0]);
            (both_ways(minority, &majority[1..], Packets::All), target)
        }
        Fault::Ring => {
            let opposite = |nth: usize| [nodes[(nth + 2) % nodes.len()]];
            let rules = (0..nodes.len()).flat_map(|nth| both_ways(&nodes[nth..=nth], &opposite(nth), Packets::All));
            (rules.collect(), format!("nodes {} in a ring", list(nodes)))
        }
        _ => unreachable!("{fault} drops no packets"),
    }
}

fn one_way(from: &[NodeId], to: &[NodeId], packets: Packets) -> Vec<Rule> {
    from.iter().flat_map(|&from| to.iter().map(move |&to| Rule { from, to, packets })).collect()
}

fn both_ways(left: &[NodeId], right: &[NodeId], packets: Packets) -> Vec<Rule> {
    [one_way(left, right, packets), one_way(right, left, packets)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each of five nodes, the nodes that it hears.
    fn hears(fault: Fault) -> Vec<String> {
        let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
        let (rules, _) = rules(fault, &nodes);
        let open = |from: NodeId, to| from != to && !rules.iter().any(|rule| (rule.from, rule.to) == (from, to));
        nodes
            .iter()
            .map(|&to| list(&nodes.iter().copied().filter(|&from| open(from, to)).collect::<Vec<_>>()))
            .collect()
    }

    #[test]
    fn each_partition_has_its_shape() {
        assert_eq!(hears(Fault::Isolate), ["", "3 4 5", "2 4 5", "2 3 5", "2 3 4"]);
        assert_eq!(hears(Fault::Deaf), ["", "1 3 4 5", "1 2 4 5", "1 2 3 5", "1 2 3 4"]);
        assert_eq!(hears(Fault::Mute), ["2 3 4 5", "3 4 5", "2 4 5", "2 3 5", "2 3 4"]);
        assert_eq!(hears(Fault::Link), ["3 4 5", "3 4 5", "1 2 4 5", "1 2 3 5", "1 2 3 4"]);
        assert_eq!(hears(Fault::Halves), ["2", "1", "4 5", "3 5", "3 4"]);
        assert_eq!(hears(Fault::Bridge), ["2 3", "1 3", "1 2 4 5", "3 5", "3 4"]);
        assert_eq!(hears(Fault::Ring), ["2 5", "1 3", "2 4", "3 5", "1 4"]);
    }
}
