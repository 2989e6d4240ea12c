//! The rule for faulty links between nodes that run. A node that does not run is `replicas.rs`' concern.

use std::collections::BTreeMap;

use braid_client::{LinkFault, NodeId};

use super::facts::Facts;
use super::rules::{host_and_port, probe};
use super::{Finding, Step, Urgency};

/// One finding per link, with the worse fault that its two ends report.
pub fn diagnose(facts: &Facts) -> Vec<Finding> {
    faulty(facts).into_values().map(|(fault, from, to)| finding(facts, fault, from, to)).collect()
}

/// Whether a finding names the link between these nodes.
pub fn is_reported(facts: &Facts, a: NodeId, b: NodeId) -> bool {
    faulty(facts).contains_key(&(a.min(b), a.max(b)))
}

/// By their ends in ascending order: the fault, the node that reports it, and its peer.
fn faulty(facts: &Facts) -> BTreeMap<(NodeId, NodeId), (LinkFault, NodeId, NodeId)> {
    let runs = |id: &NodeId| facts.nodes.get(id).is_some_and(|node| node.report.is_some() || node.answers_peers);
    let mut links = BTreeMap::new();
    for (&from, node) in &facts.nodes {
        let reported = node.report.iter().flat_map(|report| &report.faulty_links);
        for (&to, &fault) in reported.filter(|(to, _)| runs(to)) {
            let known = links.entry((from.min(to), from.max(to))).or_insert((fault, from, to));
            if fault > known.0 {
                *known = (fault, from, to);
            }
        }
    }
    links
}

fn finding(facts: &Facts, fault: LinkFault, from: NodeId, to: NodeId) -> Finding {
    let address = &facts.nodes[&to].peer_address;
    let (host, _) = host_and_port(address);
    let here = format!("On the machine of node {from}");
    let (symptom, step) = match fault {
        LinkFault::Lossy => (
            "loses or delays packets",
            Step::run(
                format!("{here}, measure the loss. If there is none, node {to} is short of CPU time:"),
                format!("ping -c 50 -i 0.2 {host}"),
            ),
        ),
        LinkFault::SmallOnly => (
            "drops large packets, and passes small ones",
            Step::run(
                format!("{here}, find the path's MTU, and set it on both machines:"),
                format!("tracepath {host}"),
            ),
        ),
        _ => (
            "is down, although both nodes run",
            Step::run(format!("{here}, look for what is in the way:"), probe(address)),
        ),
    };
    Finding {
        urgency: Urgency::Soon,
        summary: format!("The link between node {} and node {} {symptom}.", from.min(to), from.max(to)),
        impact: "Leaders move to the best-connected nodes, and return ten seconds after the repair. A node that can't reach \
                a leader serves none of its shards."
            .into(),
        steps: vec![step],
    }
}
