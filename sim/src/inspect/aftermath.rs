//! Waits for the effects of what an operator does at the end of a small world.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::limits::HOUR_MS;
use braid_stream::{Catalog, Group, GroupId, Level, NodeId, Shard, StreamId};

use super::{CARRIED_OUT, at_leaders, carried_out, is_tiered, newest_catalog, poll, running};
use crate::checkers::{Violation, cleanup, operations, rest};
use crate::executor;
use crate::marks::Heard;
use crate::world::{EPOCH_MS, World};

/// The pause between two looks, if the next step must follow before the nodes' jobs run again.
const PROMPTLY: Duration = Duration::from_millis(50);

/// Reports the nodes that have not opened all of their replicas after two minutes.
pub async fn restarted(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let is_whole = |number: u64| {
        let groups = world.node(number)?.groups().clone();
        let placed = groups.catalog()?.state(|catalog| catalog.groups_on(NodeId(number)));
        Some(placed.into_iter().all(|group| groups.replica(group).is_some()))
    };
    let violation = |number| Violation::new("start-up", format!("node {number} does not open its replicas"));
    carried_out(|| nodes.iter().filter(|number| is_whole(**number) != Some(true)).map(violation).collect()).await
}

/// The nodes with replicas whose zone has another live node. None if a replica waits for a dead node.
pub fn drainable(world: &World, nodes: &[u64]) -> Vec<u64> {
    let Some(catalog) = newest_catalog(&running(world, nodes)) else { return Vec::new() };
    catalog.state(|catalog| {
        if !catalog.placement().values().flatten().all(|node| nodes.contains(&node.0)) {
            return Vec::new();
        }
        let mut places = catalog.places();
        places.retain(|node, _| nodes.contains(&node.0));
        let has_spare = |node: &NodeId| places.iter().any(|(other, it)| other != node && it.zone == places[node].zone);
        let in_use = places.keys().filter(|node| !catalog.groups_on(**node).is_empty());
        in_use.filter(|node| has_spare(node)).map(|node| node.0).collect()
    })
}

/// Reports a drain that has not emptied its node after two minutes, by the catalogs of `nodes`.
pub async fn drained(world: &World, nodes: &[u64], node: NodeId) -> Vec<Violation> {
    let unfinished = || {
        let is_empty = newest_catalog(&running(world, nodes))
            .is_some_and(|catalog| catalog.state(|it| it.groups_on(node).is_empty() && it.moving().is_none()));
        let violation = || Violation::new(operations::NAME, format!("the drain of node {node} does not finish"));
        Vec::from_iter((!is_empty).then(violation))
    };
    poll(unfinished, CARRIED_OUT, PROMPTLY).await
}

/// Reports streams that still have more than `backlog_bytes` to upload after two minutes, although their records outlive the local retention.
pub async fn uploaded(world: &World, nodes: &[u64], backlog_bytes: u64) -> Vec<Violation> {
    let has_backlog = |group: &Group| {
        let mut backlogs = BTreeMap::<StreamId, u64>::new();
        // The size of a shard's records in one group is unknown after a move.
        let unmoved = group.shards().filter(|shard| group.sealed_extents(shard.id).is_empty());
        for shard in unmoved.filter(|shard| shard.retention_ms > HOUR_MS) {
            let first = group.tier().stream(shard.id.stream).uploaded.of(shard.id.index);
            *backlogs.entry(shard.id.stream).or_default() += shard.estimate_bytes(shard.next.0 - first.0);
        }
        backlogs.values().any(|bytes| *bytes > backlog_bytes)
    };
    let behind = || {
        let is_behind =
            is_tiered(world, nodes) && data_states(world, nodes).is_none_or(|groups| groups.iter().any(has_backlog));
        Vec::from_iter(is_behind.then(|| Violation::new(cleanup::NAME, "full segments are not uploaded")))
    };
    carried_out(behind).await
}

/// Reports uploaded records that are still in a log after two minutes.
pub async fn evicted(world: &World, nodes: &[u64]) -> Vec<Violation> {
    no_local_objects(world, nodes, "uploaded records stay on a disk that runs short").await
}

pub(super) async fn no_local_objects(world: &World, nodes: &[u64], otherwise: &str) -> Vec<Violation> {
    let keeps_objects = |group: &Group| group.tier().streams.values().any(|tier| !tier.local_objects().is_empty());
    let kept = || {
        let is_done = data_states(world, nodes).is_some_and(|groups| !groups.iter().any(keeps_objects));
        Vec::from_iter((!is_done).then(|| Violation::new(cleanup::NAME, otherwise)))
    };
    carried_out(kept).await
}

/// Reports records that are older than `retention` now, and still readable after `bound`, wherever they are.
///
/// A longer wait would hide a trim that is stuck until younger records expire too.
pub async fn trimmed(
    world: &World,
    nodes: &[u64],
    heard: &Heard,
    retention: Duration,
    bound: Duration,
) -> Vec<Violation> {
    let expired_ms = EPOCH_MS + executor::current().0 / 1_000_000 - retention.as_millis() as u64;
    let is_late = |shard: &&Shard| heard.arrival_ms(shard.id, shard.trimmed).is_some_and(|ms| ms < expired_ms);
    let late = || {
        let what = match data_states(world, nodes) {
            Some(groups) => {
                let shard = groups.iter().flat_map(Group::shards).find(is_late)?;
                format!("shard {} is not trimmed beyond offset {} in time", shard.id, shard.trimmed)
            }
            None => "a group has no leader".to_owned(),
        };
        Some(Violation::new(cleanup::NAME, what))
    };
    poll(|| Vec::from_iter(late()), bound, PROMPTLY).await
}

/// Waits up to two minutes for a `window` in which no log grows.
pub async fn quiet(world: &World, nodes: &[u64], window: Duration) -> Vec<Violation> {
    let until = Instant::now() + CARRIED_OUT;
    loop {
        let before = entries(world, nodes);
        time::sleep(window).await;
        let busy = match before.zip(entries(world, nodes)) {
            Some((before, now)) => rest::busy(&before, &now),
            None => vec![Violation::new(rest::NAME, "a group has no leader")],
        };
        if busy.is_empty() || Instant::now() >= until {
            return busy;
        }
    }
}

fn entries(world: &World, nodes: &[u64]) -> Option<rest::Entries> {
    let groups = data_states(world, nodes)?;
    let mut entries = rest::Entries::from_iter(groups.iter().map(|group| (group.id().0, group.applied().unwrap_or(0))));
    let catalog = newest_catalog(&running(world, nodes))?;
    let applied = catalog.applied().borrow().0;
    entries.insert(GroupId::CATALOG.0, applied - catalog.state(Catalog::claim).number);
    Some(entries)
}

/// The feature level in force.
pub fn level(world: &World, nodes: &[u64]) -> Level {
    newest_catalog(&running(world, nodes)).map_or(Level::FIRST, |catalog| catalog.state(Catalog::level))
}

/// The number of sealed extents of the stream's first open shard. `None` while it has no home with a leader.
pub fn sealed_extents(world: &World, nodes: &[u64], stream: &str) -> Option<usize> {
    let shard = newest_catalog(&running(world, nodes))?.state(|catalog| {
        let stream = catalog.streams().find(|listed| listed.name.as_str() == stream)?;
        let (index, _) = stream.shards.iter().find(|(_, shard)| shard.is_open())?;
        Some(stream.shard_id(*index))
    })?;
    let home = data_states(world, nodes)?.into_iter().find(|group| group.shard(shard).is_some())?;
    Some(home.sealed_extents(shard).len())
}

pub(super) fn data_states(world: &World, nodes: &[u64]) -> Option<Vec<Group>> {
    let running = running(world, nodes);
    let groups = newest_catalog(&running)?.state(|catalog| catalog.groups().clone());
    at_leaders(&running, groups.into_keys())
}
