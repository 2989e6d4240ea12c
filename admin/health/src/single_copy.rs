//! A cluster that began with one node keeps one copy of each record, however many nodes join, until it is replicated.

use std::collections::BTreeSet;

use braid_client::GroupId;
use braid_stream::Level;

use super::facts::Facts;
use super::words::{capital, groups_text};
use super::{Finding, Step, Urgency};

const COMMAND: &str = "braid cluster replicate";

const IMPACT: &str =
    "Reads and writes go on. They stop if the node with that copy does, and its disk takes the records with it.";

/// Whether the catalog gives each group one replica.
fn keeps_one_copy(facts: &Facts) -> bool {
    facts.nodes.values().filter(|node| node.groups.contains(&GroupId::CATALOG)).count() == 1
}

/// Finds nothing in a cluster of one node, whose operator knows.
pub fn diagnose(facts: &Facts) -> Option<Finding> {
    let staying: Vec<_> = facts.nodes.values().filter(|node| !node.draining).collect();
    if !keeps_one_copy(facts) {
        return unfinished(facts);
    }
    if staying.len() < 2 {
        return None;
    }
    let zones: BTreeSet<&str> = staying.iter().map(|node| node.zone.as_str()).collect();
    let is_upgraded = facts.level >= Some(Level::OPERATIONS.0);
    let mut steps = Vec::new();
    if zones.len() < 3 {
        steps.push(Step::run("Add nodes until three zones have one:", "braid cluster invite"));
    }
    if !is_upgraded {
        steps.push(Step::run("Upgrade all nodes. Then:", "braid cluster upgrade --finalize"));
    }
    steps.push(Step::run("Give every Raft group replicas in three zones:", COMMAND));
    Some(Finding {
        // A rolling upgrade waits for a healthy cluster, and the fix needs the upgrade.
        urgency: if is_upgraded { Urgency::Soon } else { Urgency::Note },
        summary: format!("The cluster has {} nodes, but keeps one copy of each record.", staying.len()),
        impact: IMPACT.into(),
        steps,
    })
}

/// A node that a rebalance would give replicas.
pub fn unused_node(facts: &Facts) -> Option<Finding> {
    // A rebalance would scatter the single copies.
    if keeps_one_copy(facts) {
        return None;
    }
    let (id, _) =
        facts.nodes.iter().find(|(_, node)| node.answers_peers && !node.draining && node.groups.is_empty())?;
    Some(Finding {
        urgency: Urgency::Note,
        summary: format!("Node {id} has no replicas."),
        impact: "It stores nothing, and only forwards requests.".into(),
        steps: vec![Step::run("Unless it is a spare, give it a share:", "braid cluster rebalance")],
    })
}

/// The groups whose new replicas don't vote yet.
fn unfinished(facts: &Facts) -> Option<Finding> {
    let single =
        facts.groups.iter().filter(|(_, group)| group.members.values().filter(|member| member.votes).count() == 1);
    let groups: Vec<GroupId> = single.map(|(id, _)| *id).collect();
    if groups.is_empty() {
        return None;
    }
    let has = if groups.len() == 1 { "has" } else { "have" };
    Some(Finding {
        urgency: Urgency::Soon,
        summary: format!("{} still {has} only one complete copy.", capital(&groups_text(&groups))),
        impact: IMPACT.into(),
        steps: vec![Step::run("The cluster is making the others. This shows how far it is:", COMMAND)],
    })
}
