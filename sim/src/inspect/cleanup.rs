//! Waits for the background jobs, and gathers the facts for the [cleanup checker](crate::checkers::cleanup).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_node::Node;
use braid_node::index::ordered::OrderedIndex;
use braid_stream::{Catalog, Group, GroupId, NodeId};

use super::{CARRIED_OUT, at_leaders, newest_catalog, on_each, read_log, running};
use crate::checkers::Violation;
use crate::checkers::cleanup::space::LogFacts;
use crate::checkers::cleanup::{self, Chores, ClusterFacts};
use crate::director::Director;
use crate::executor;
use crate::world::{EPOCH_MS, Topology, World};

const LOOK_AGAIN: Duration = Duration::from_millis(300);

/// Reports the work that is due now, and is still undone after two minutes.
pub async fn cleanup(world: &World, director: &Director, topology: &Topology, chores: &Chores) -> Vec<Violation> {
    let nodes = &director.alive();
    // This task has no simulated wall clock.
    let due_ms = EPOCH_MS + executor::current().0 / 1_000_000;
    let until = Instant::now() + CARRIED_OUT;
    loop {
        let undone = match cluster_facts(world, nodes, topology, chores, due_ms) {
            Some(facts) => undone(world, nodes, Arc::new(facts)).await,
            None => vec![Violation::new(cleanup::NAME, "a group has no leader")],
        };
        if undone.is_empty() || Instant::now() >= until {
            return undone;
        }
        time::sleep(LOOK_AGAIN).await;
    }
}

/// The dead nodes that are drained, and take part in no move. Nothing gives them a replica again.
pub fn removable(world: &World, nodes: &[u64]) -> Vec<NodeId> {
    let Some(catalog) = newest_catalog(&running(world, nodes)) else { return Vec::new() };
    catalog.state(|catalog| {
        let mut drained = catalog.places();
        drained.retain(|node, place| place.emptied && !nodes.contains(&node.0) && catalog.groups_on(*node).is_empty());
        drained.into_keys().filter(|node| catalog.replica_moves().all(|moving| moving.from != *node)).collect()
    })
}

/// The data groups that the catalog has now.
pub fn data_groups(world: &World, nodes: &[u64]) -> Vec<GroupId> {
    let Some(catalog) = newest_catalog(&running(world, nodes)) else { return Vec::new() };
    catalog.state(|catalog| catalog.groups().keys().copied().collect())
}

fn cluster_facts(
    world: &World,
    nodes: &[u64],
    topology: &Topology,
    chores: &Chores,
    due_ms: u64,
) -> Option<ClusterFacts> {
    let running = running(world, nodes);
    let catalog = newest_catalog(&running)?.state(Catalog::clone);
    let groups = at_leaders(&running, catalog.groups().keys().copied())?;
    Some(ClusterFacts {
        has_object_store: topology.tiered,
        is_upgraded: topology.upgraded,
        alive: nodes.iter().copied().map(NodeId).collect(),
        groups: groups.into_iter().map(|group| (group.id(), group)).collect(),
        catalog,
        chores: chores.clone(),
        due_ms,
        forget_grace_ms: topology.forget_grace_ms,
    })
}

async fn undone(world: &World, nodes: &[u64], facts: Arc<ClusterFacts>) -> Vec<Violation> {
    let undone = facts.undone();
    if !undone.is_empty() {
        return undone;
    }
    let look = |number: u64, node: Arc<Node>| {
        let machine = &world.machines()[&number];
        undone_on(NodeId(number), node, facts.clone(), machine.disk.files(), machine.index.clone())
    };
    on_each(world, nodes, look).await
}

async fn undone_on(
    id: NodeId,
    node: Arc<Node>,
    facts: Arc<ClusterFacts>,
    files: Vec<PathBuf>,
    index: Arc<OrderedIndex>,
) -> Vec<Violation> {
    let index = index.as_ref();
    let mut undone = Vec::from_iter(facts.check_moved_away(id, &files, index));
    for group in facts.catalog.groups_on(id).into_iter().filter_map(|group| node.groups().get(group)) {
        let log = group.replica().log();
        let state = group.state(Group::clone);
        let segments = log.segments();
        undone.extend(facts.check_oldest(&state, index));
        undone.extend(cleanup::check_ageing(&state, &facts.catalog));
        undone.extend(cleanup::check_files(id, group.id(), log, &files));
        if !undone.is_empty() {
            break;
        }
        let checked = match read_log(log).await {
            Some(entries) => LogFacts { state: &state, segments: &segments, entries: &entries, index }.check(),
            None => Err("its log can't be read".to_owned()),
        };
        undone.extend(
            checked.err().map(|what| Violation::new(cleanup::NAME, format!("node {id}, group {}: {what}", group.id()))),
        );
    }
    undone
}
