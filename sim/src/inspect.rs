//! Inspects the replicas at the end of a run: do log, index, checkpoints and state agree?

mod aftermath;
mod cleanup;
mod health;
mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_env::{task, time};
use braid_log::{CheckpointError, Entry, Log, LogId, LogIndex};
use braid_node::Node;
use braid_node::index::{GroupRows, RecordIndex};
use braid_node::replication::{CatalogHandle, GroupReplica, State, checkpoint_state};
use braid_stream::catalog::{Catalog, Stream, StreamShard};
use braid_stream::ids::{ClusterId, GroupId, NodeId};
use braid_stream::{BatchView, Group, GroupCommand, ShardState};

pub use self::aftermath::{drainable, drained, evicted, level, quiet, restarted, sealed_extents, trimmed, uploaded};
pub use self::cleanup::{cleanup, data_groups, removable};
pub use self::health::{is_complete, look};
pub use self::objects::{
    claimant, evictions, find_object, has_witnesses, is_tiered, kept_local, late_uploads, oversized, reverted, swept,
    tiered, untiered,
};
use crate::checkers::Violation;
use crate::checkers::agreement::{self, ReplicaFacts};
use crate::checkers::members::Members;
use crate::checkers::operations::{self, ClusterFacts};
use crate::checkers::replicas::{self, Observation};
use crate::checkers::{bucket, counters, hand_over, kept, resources, rest, settings};
use crate::payload::Payload;
use crate::world::World;

/// How many bytes of log are read at a time.
const PIECE: usize = 1 << 20;

/// How often a replica is read again if it changed during the inspection.
const ATTEMPTS: u32 = 3;

/// How long a replica that has just started may take to catch up.
const CAUGHT_UP: Duration = Duration::from_secs(30);

/// How long the cluster may take to carry out the catalog's decisions when there are no faults.
const CARRIED_OUT: Duration = Duration::from_secs(120);

/// How long a cluster must stay quiet to count as being at rest: a little more than two rounds of balancing.
const QUIET: Duration = Duration::from_secs(12);

/// How long a cluster may take to come to rest.
const AT_REST: Duration = Duration::from_secs(72);

/// For at most this many moments of a stream, a client asks which shards were open.
const MOMENTS_MAX: usize = 40;

/// Checks every replica of these nodes, once all replicas of a group have applied the same entry, or after half a
/// minute.
pub async fn logs(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let until = time::Instant::now() + CAUGHT_UP;
    let newest = loop {
        let (newest, even) = newest_applied(world, nodes);
        if even || time::Instant::now() >= until {
            break Arc::new(newest);
        }
        time::sleep(Duration::from_millis(500)).await;
    };
    let look = |number: u64, node: Arc<Node>| {
        let (index, newest) = (world.machines()[&number].index.clone(), newest.clone());
        async move { node_facts(number, &node, index.as_ref(), &newest).await }
    };
    let mut wrong = on_each(world, nodes, look).await;
    wrong.extend(replicas::check_checkpoints(on_each(world, nodes, checkpoints).await));
    wrong
}

/// Reads the full segments of every log, as nodes do every day, and has damaged ones repaired. Reports a segment that is
/// still damaged although its node says that all is well.
pub async fn repairs(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let look = |number: u64, node: Arc<Node>| async move {
        let mut wrong = Vec::new();
        for replica in node.groups().all() {
            for segment in replica.log().segments().into_iter().filter(|it| it.sealed) {
                let Err(damage) = replica.log().check(segment.seq).await else { continue };
                replica.found_damage(&damage.to_string(), Some(segment.seq)).await;
                replica.repair().await;
                let is_there = replica.log().segments().iter().any(|it| it.seq == segment.seq);
                if !is_there || replica.status().replica.damage.is_some() {
                    continue;
                }
                // A fault may still make one read fail.
                if let (Err(_), Err(why)) =
                    (replica.log().check(segment.seq).await, replica.log().check(segment.seq).await)
                {
                    wrong.push(kept::not_repaired(number, replica.id().0, &why.to_string()));
                }
            }
        }
        wrong
    };
    on_each(world, nodes, look).await
}

/// The values of all records that are in clear text in the logs of these nodes.
pub async fn in_clear(world: &World, nodes: &[u64]) -> BTreeSet<u64> {
    let look = |_, node: Arc<Node>| async move {
        let mut values = Vec::new();
        for replica in node.groups().all().into_iter().filter(|it| it.id() != GroupId::CATALOG) {
            for entry in read_log(replica.log()).await.unwrap_or_default() {
                values.extend(values_in(&entry));
            }
        }
        values
    };
    on_each(world, nodes, look).await.into_iter().collect()
}

/// The values of an entry's records, except for sealed ones.
fn values_in(entry: &Entry) -> Vec<u64> {
    let Ok(GroupCommand::Append(batch)) = GroupCommand::decode(entry.payload().clone()) else { return Vec::new() };
    let records = batch.slices().filter_map(|slice| BatchView::records_at(entry.payload(), slice.pos).ok()).flatten();
    let clear = records.filter_map(|record| record.ok()?.into_clear());
    clear.filter_map(|record| Some(Payload::decode(&record.data).ok()?.value)).collect()
}

/// All entries of a log. `None` if it can't be read.
async fn read_log(log: &Log) -> Option<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let next = entries.last().map_or(log.first_index(), |entry| entry.id().index.next());
        let piece = log.read(next..LogIndex::MAX, PIECE).await.ok()?;
        if piece.is_empty() {
            return Some(entries);
        }
        entries.extend(piece);
    }
}

/// Runs `look` for each of these nodes that is running.
pub async fn on_each<T: Send + 'static, Looking: Future<Output = Vec<T>> + Send + 'static>(
    world: &World,
    nodes: &[u64],
    look: impl Fn(u64, Arc<Node>) -> Looking,
) -> Vec<T> {
    let mut found = Vec::new();
    for &number in nodes {
        let Some(node) = world.node(number) else { continue };
        let seams = world.machines()[&number].process.as_ref().map(|process| process.seams.clone());
        let Some(seams) = seams else { continue };
        let looking = {
            // Use the node's own seams: the files are on its disk.
            let _there = seams.enter();
            task::spawn(look(number, node))
        };
        found.extend(looking.await.unwrap_or_default());
    }
    found
}

/// A digest of each checkpoint on a node. It covers the state, and what the replica believed of its group's members.
async fn checkpoints(number: u64, node: Arc<Node>) -> Vec<Observation> {
    let mut seen = Vec::new();
    for replica in node.groups().all() {
        for info in replica.log().checkpoints() {
            let Ok((last, bytes)) = replica.log().load_checkpoint(info.seq).await else { continue };
            let (group, index, digest) = (replica.id().0, last.index.0, replicas::digest(&bytes));
            seen.push(Observation { at_ns: 0, node: number, group, index, digest });
        }
    }
    seen
}

/// Reports groups whose voters still differ from the catalog's replicas after two minutes. Skips groups that have no
/// leader, or a replica on a node that is gone.
pub async fn members(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let differing = || {
        let members = members_now(world, nodes);
        members.iter().filter(|it| !it.agree()).map(Members::violation).collect()
    };
    carried_out(differing).await
}

/// Reports the operations that are still unfinished after two minutes. `heals`: whether the nodes have `replace_after`.
pub async fn operations(world: &World, nodes: &[u64], heals: bool) -> Vec<Violation> {
    let unfinished = || {
        let running = running(world, nodes);
        let Some(catalog) = newest_catalog(&running) else {
            return vec![Violation::new(operations::NAME, "no node has opened the catalog")];
        };
        let leaders = running.iter().flat_map(|(_, node)| node.groups().all()).filter(|replica| replica.is_leader());
        operations::unfinished(&ClusterFacts {
            catalog: catalog.state(Catalog::clone),
            alive: nodes.iter().copied().map(NodeId).collect(),
            voters: leaders.map(|leader| (leader.id(), leader.voters())).collect(),
            heals,
        })
    };
    carried_out(unfinished).await
}

/// Reports shards without their stream's settings, and groups without the current feature level, if this is still so
/// after two minutes.
pub async fn settings(world: &World, nodes: &[u64]) -> Vec<Violation> {
    carried_out(|| settings_now(world, nodes)).await
}

/// Reports what resources still lack or have left behind after two minutes, and migrations that are still not complete.
pub async fn resources(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let unreconciled = || {
        let running = running(world, nodes);
        let catalog = newest_catalog(&running)?.state(Catalog::clone);
        let homes = at_leaders(&running, catalog.keyed_groups())?;
        let mut wrong = resources::unreconciled(&catalog, &homes);
        let is_settled = |home: &Group| home.slots() == catalog.slots_in(home.id()) && !home.is_migrating();
        if !catalog.migrations().is_empty() || !homes.iter().all(is_settled) {
            let what =
                format!("the slots are not where the catalog has them, with {} migrations", catalog.migrations().len());
            wrong.push(Violation::new(hand_over::NAME, what));
        }
        Some(wrong)
    };
    carried_out(|| unreconciled().unwrap_or_default()).await
}

/// Reports how the object store differs from the groups' state, after the time for a sweep and two more minutes.
pub async fn bucket(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let differing = || {
        bucket_now(world, nodes)
            .unwrap_or_else(|| vec![Violation::new(bucket::NAME, "a group has no leader".to_owned())])
    };
    carried_out(differing).await;
    carried_out(differing).await
}

fn bucket_now(world: &World, nodes: &[u64]) -> Option<Vec<Violation>> {
    let running = running(world, nodes);
    let catalog = newest_catalog(&running)?;
    let groups = at_leaders(&running, catalog.state(|catalog| catalog.groups().clone()).into_keys())?;
    Some(bucket::check(ClusterId(catalog.links().directory().me().cluster), &groups, world.bucket.objects()))
}

fn at_leaders(running: &[(u64, Arc<Node>)], groups: impl IntoIterator<Item = GroupId>) -> Option<Vec<Group>> {
    let at_leader = |group| {
        let mut replicas = running.iter().filter_map(|(_, node)| node.groups().get(group));
        Some(replicas.find(|replica| replica.is_leader())?.state(Group::clone))
    };
    groups.into_iter().map(at_leader).collect()
}

/// Returns no violations as soon as there are none, or those that remain after two minutes.
async fn carried_out(wrong_now: impl Fn() -> Vec<Violation>) -> Vec<Violation> {
    poll(wrong_now, CARRIED_OUT, Duration::from_secs(1)).await
}

async fn poll(wrong_now: impl Fn() -> Vec<Violation>, bound: Duration, pause: Duration) -> Vec<Violation> {
    let until = time::Instant::now() + bound;
    loop {
        let wrong = wrong_now();
        if wrong.is_empty() || time::Instant::now() >= until {
            return wrong;
        }
        time::sleep(pause).await;
    }
}

/// Reports groups that still elect leaders although nothing happens any more.
pub async fn rest(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let until = time::Instant::now() + AT_REST;
    let mut before = terms_now(world, nodes);
    loop {
        time::sleep(QUIET).await;
        let now = terms_now(world, nodes);
        let restless = rest::restless(&before, &now);
        if restless.is_empty() || time::Instant::now() >= until {
            return restless;
        }
        before = now;
    }
}

fn terms_now(world: &World, nodes: &[u64]) -> rest::Terms {
    let mut terms = rest::Terms::new();
    for (_, node) in running(world, nodes) {
        for replica in node.groups().all() {
            let term = terms.entry(replica.id().0).or_default();
            *term = replica.status().replica.term.0.max(*term);
        }
    }
    terms
}

fn settings_now(world: &World, nodes: &[u64]) -> Vec<Violation> {
    let here = running(world, nodes);
    let Some(catalog) = newest_catalog(&here) else { return Vec::new() };
    let (streams, level) = catalog.state(|c| (c.streams().cloned().collect::<Vec<Stream>>(), c.level()));
    let mut wrong = Vec::new();
    for (number, node) in &here {
        let running = node.groups().all().into_iter().filter(|replica| replica.status().replica.running.is_ok());
        // A replica that left its group hears of no changes. It stays while another replica of the group moves (seed
        // 740002035).
        let belong = catalog.state(|catalog| catalog.groups_on(NodeId(*number)));
        let groups = running.map(|replica| replica.id()).filter(|group| belong.contains(group));
        for group in groups.filter_map(|group| node.groups().get(group)) {
            group.state(|group| {
                if group.level() != level {
                    wrong.push(settings::wrong_level(*number, group.id().0, group.level(), level));
                }
                for stream in &streams {
                    let said = (stream.retention_ms, stream.limits.resolve());
                    let other = group.shards_of(stream.id).find(|shard| (shard.retention_ms, shard.limits) != said);
                    wrong.extend(other.map(|shard| {
                        let has = format!("{:?}", (shard.retention_ms, shard.limits));
                        settings::violation(*number, &shard.id.to_string(), &has, &format!("{said:?}"))
                    }));
                }
            });
        }
    }
    wrong
}

/// Those of `nodes` that are running.
fn running(world: &World, nodes: &[u64]) -> Vec<(u64, Arc<Node>)> {
    nodes.iter().filter_map(|n| Some((*n, world.node(*n)?))).collect()
}

pub fn has_stream(world: &World, nodes: &[u64], name: &str) -> bool {
    let has = |catalog: &Catalog| catalog.streams().any(|stream| stream.name.as_str() == name);
    newest_catalog(&running(world, nodes)).is_some_and(|catalog| catalog.state(has))
}

/// For each stream, the most recent moments at which shards were closed, in milliseconds since the epoch.
pub fn closed(world: &World, nodes: &[u64]) -> Vec<(String, Vec<u64>)> {
    let Some(catalog) = newest_catalog(&running(world, nodes)) else { return Vec::new() };
    let closed_at = |shard: &StreamShard| match shard.state {
        ShardState::Closed { at_ms, .. } => Some(at_ms),
        ShardState::Open => None,
    };
    catalog.state(|catalog| {
        let of_stream = |stream: &Stream| {
            let moments: BTreeSet<u64> = stream.shards.values().filter_map(closed_at).collect();
            (stream.name.to_string(), moments.into_iter().rev().take(MOMENTS_MAX).collect())
        };
        catalog.streams().map(of_stream).collect()
    })
}

/// The catalog's replica that has applied the most entries.
fn newest_catalog(here: &[(u64, Arc<Node>)]) -> Option<CatalogHandle> {
    let catalogs = here.iter().filter_map(|(_, node)| node.groups().catalog());
    catalogs.max_by_key(|catalog| *catalog.applied().borrow())
}

fn members_now(world: &World, nodes: &[u64]) -> Vec<Members> {
    let here = running(world, nodes);
    let Some(catalog) = newest_catalog(&here) else { return Vec::new() };
    let groups = catalog.state(Catalog::placement);
    let mut found = Vec::new();
    for (id, replicas) in groups {
        let named: BTreeSet<u64> = replicas.iter().map(|node| node.0).collect();
        let leader = here.iter().find_map(|(number, node)| {
            let status = node.groups().replica(id)?.status().replica;
            (status.leader == Some(NodeId(*number))).then_some(status)
        });
        let Some(leader) = leader.filter(|_| named.iter().all(|node| nodes.contains(node))) else { continue };
        found.push(Members { group: id.0, named, voters: leader.voters.into_iter().map(|voter| voter.0).collect() });
    }
    found
}

/// For each group, the last entry that any running replica has applied, and whether all replicas have applied it.
fn newest_applied(world: &World, nodes: &[u64]) -> (BTreeMap<GroupId, LogIndex>, bool) {
    let mut newest: BTreeMap<GroupId, LogIndex> = BTreeMap::new();
    let mut even = true;
    for node in nodes.iter().filter_map(|number| world.node(*number)) {
        for replica in node.groups().all() {
            let status = replica.status().replica;
            let applied = status.applied.unwrap_or_default();
            let known = *newest.entry(replica.id()).or_insert(applied);
            even &= status.running.is_err() || known == applied;
            newest.insert(replica.id(), known.max(applied));
        }
    }
    (newest, even)
}

async fn node_facts(
    number: u64,
    node: &Node,
    index: &dyn RecordIndex,
    newest: &BTreeMap<GroupId, LogIndex>,
) -> Vec<Violation> {
    let mut wrong = Vec::new();
    for replica in node.groups().all() {
        for _ in 0..ATTEMPTS {
            // Reads a log again if it was trimmed or grew during the inspection.
            let newest = newest.get(&replica.id()).copied().unwrap_or_default();
            if let Some(found) = replica_facts(number, &replica, index, newest).await {
                wrong.extend(found);
                break;
            }
        }
    }
    wrong
}

/// `None` if the replica changed meanwhile, or can't be read.
async fn replica_facts(
    number: u64,
    replica: &GroupReplica,
    index: &dyn RecordIndex,
    newest: LogIndex,
) -> Option<Vec<Violation>> {
    let log = replica.log();
    let purged = log.purged();
    let mut checkpoints: Vec<(LogId, State)> = Vec::new();
    let mut damaged = false;
    for info in log.checkpoints() {
        match log.load_checkpoint(info.seq).await {
            Ok((last, bytes)) => checkpoints.push((last, checkpoint_state(last, &bytes).ok()?)),
            Err(CheckpointError::Damaged { .. }) => damaged = true,
            Err(_) => return None,
        }
    }
    if purged.is_some() && checkpoints.is_empty() && damaged {
        // The log is trimmed and every checkpoint was damaged, so a replay has no starting point.
        return Some(Vec::new());
    }
    let entries = read_log(log).await?;
    // Take state and log position at one moment. If the log has not changed, the entries read before match the state.
    let state = replica.with_state(State::clone);
    let applied = match &state {
        State::Data(group) => group.applied().map(LogIndex),
        // The first entry is a membership, which does not change the catalog.
        State::Catalog(_) => log.last_id().map(|_| *replica.applied().borrow()),
    };
    let end = entries.last().map(|entry| entry.id()).or(purged);
    if log.purged() != purged || log.last_id() != end || replica.status().replica.running.is_err() {
        return None;
    }
    // The log records a purge before it removes the checkpoints below it.
    let is_left = |last: &LogId| purged.is_none_or(|purged| last.index >= purged.index);
    checkpoints.retain(|(last, _)| is_left(last) && applied.is_some_and(|applied| last.index <= applied));
    let group = replica.id().0;
    Some(match &state {
        State::Data(data) => {
            let checkpoints = of_kind(&checkpoints, |state| match state {
                State::Data(group) => Some(Group::clone(group)),
                State::Catalog(_) => None,
            });
            let (entries, checkpoints) = (&entries[..], &checkpoints[..]);
            let facts = ReplicaFacts { node: number, group, entries, checkpoints, applied, state: &**data };
            let index = (applied.unwrap_or_default() >= newest).then_some(index);
            let rows = index.and_then(|index| {
                counters::check_rows(number, data, &GroupRows(index, data.id()), log.first_index().0)
            });
            agreement::check(&facts, index).into_iter().chain(rows).collect()
        }
        State::Catalog(catalog) => {
            let checkpoints = of_kind(&checkpoints, |state| match state {
                State::Catalog(catalog) => Some(catalog.as_ref().clone()),
                State::Data(_) => None,
            });
            let (entries, checkpoints) = (&entries[..], &checkpoints[..]);
            let facts = ReplicaFacts { node: number, group, entries, checkpoints, applied, state: catalog };
            agreement::check_catalog(&facts)
        }
    })
}

/// The checkpoints whose state is of the group's kind.
fn of_kind<S>(checkpoints: &[(LogId, State)], kind: impl Fn(&State) -> Option<S>) -> Vec<(LogId, S)> {
    checkpoints.iter().filter_map(|(last, state)| Some((*last, kind(state)?))).collect()
}
