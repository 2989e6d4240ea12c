//! Placement: shards on groups, replicas on nodes, and leaders on replicas.
//!
//! Invariant: every choice is a pure function of the arguments. Ties are broken by id. A group's replicas are in
//! distinct zones.
//!
//! Not here: moves. A placement stays until a command changes it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GroupId, NodeId, Zone};

/// Places `shards` new shards, each on the group that has the fewest. `load` is the number of shards in each group.
/// Returns one group per shard, in order. `None` if there are no groups.
pub fn place_shards(load: &BTreeMap<GroupId, u32>, shards: u32) -> Option<Vec<GroupId>> {
    let mut queue: BTreeSet<(u32, GroupId)> = load.iter().map(|(&id, &n)| (n, id)).collect();
    (0..shards)
        .map(|_| {
            let (count, group) = queue.pop_first()?;
            queue.insert((count + 1, group));
            Some(group)
        })
        .collect()
}

/// Places `shards` new shards of one stream on as few groups as hold all its shards at `capacity` each, or on all groups.
/// `own`: the groups that the stream uses, each with its number of the stream's other open shards. `load` is as for
/// [`place_shards`], and `leaders` as [`place_leaders`] returns it.
///
/// The stream's own groups come first. Further ones are those whose leaders lead least of the stream, so that a stream that is
/// too large for one node uses the others.
pub fn pack_shards(
    load: &BTreeMap<GroupId, u32>,
    leaders: &BTreeMap<GroupId, NodeId>,
    own: &BTreeMap<GroupId, u32>,
    capacity: u32,
    shards: u32,
) -> Option<Vec<GroupId>> {
    let needed = (own.values().sum::<u32>() + shards).div_ceil(capacity) as usize;
    let mut others: BTreeSet<GroupId> = load.keys().copied().collect();
    let (mut chosen, mut led) = (BTreeMap::new(), BTreeMap::<Option<&NodeId>, u32>::new());
    while chosen.len() < needed {
        let rank = |group: &&GroupId| (Reverse(own.get(group)), led.get(&leaders.get(group)).copied(), load[group]);
        let Some(&group) = others.iter().min_by_key(rank) else { break };
        others.remove(&group);
        chosen.insert(group, own.get(&group).copied().unwrap_or(0));
        *led.entry(leaders.get(&group)).or_default() += 1;
    }
    place_shards(&chosen, shards)
}

/// Chooses the replicas of `count` new groups. Each gets the least loaded node in each of the `replicas` least loaded
/// zones. `existing` are the replicas of all existing groups. `None` if there are fewer zones than replicas.
pub fn place_groups(
    nodes: &BTreeMap<NodeId, Zone>,
    existing: &BTreeMap<GroupId, Vec<NodeId>>,
    replicas: usize,
    count: usize,
) -> Option<Vec<Vec<NodeId>>> {
    let mut load: BTreeMap<NodeId, u32> = nodes.keys().map(|&node| (node, 0)).collect();
    for node in existing.values().flatten() {
        load.entry(*node).and_modify(|replicas| *replicas += 1);
    }
    let mut placed = Vec::with_capacity(count);
    for _ in 0..count {
        let chosen = place_group(nodes, &load, replicas)?;
        for node in &chosen {
            load.entry(*node).and_modify(|replicas| *replicas += 1);
        }
        placed.push(chosen);
    }
    Some(placed)
}

fn place_group(nodes: &BTreeMap<NodeId, Zone>, load: &BTreeMap<NodeId, u32>, replicas: usize) -> Option<Vec<NodeId>> {
    // A zone's load is that of its least loaded node, because that node would get the replica.
    let mut offers: BTreeMap<&Zone, (u32, NodeId)> = BTreeMap::new();
    for (&node, zone) in nodes {
        let offer = (load[&node], node);
        offers.entry(zone).and_modify(|best| *best = offer.min(*best)).or_insert(offer);
    }
    let mut offers: Vec<(u32, NodeId)> = offers.into_values().collect();
    offers.sort_unstable();
    let chosen = offers.get(..replicas)?;
    let mut chosen: Vec<NodeId> = chosen.iter().map(|&(_, node)| node).collect();
    chosen.sort_unstable();
    Some(chosen)
}

/// Chooses the replica that should lead each group, so that leaders are spread evenly over the nodes. Afterwards no
/// leadership could move to a node that leads at least two groups fewer.
pub fn place_leaders(groups: &BTreeMap<GroupId, Vec<NodeId>>) -> BTreeMap<GroupId, NodeId> {
    let mut load: BTreeMap<NodeId, u32> = groups.values().flatten().map(|&n| (n, 0)).collect();
    let mut leaders = BTreeMap::new();
    for (&group, replicas) in groups {
        let Some(&leader) = replicas.iter().min_by_key(|&&node| (load[&node], node)) else {
            continue;
        };
        load.entry(leader).and_modify(|groups| *groups += 1);
        leaders.insert(group, leader);
    }
    // The greedy pass favours early groups, so improve its result. Each move lowers the sum of squared loads, so the
    // loop ends.
    let mut moved = true;
    while moved {
        moved = false;
        for (&group, replicas) in groups {
            let Some(&from) = leaders.get(&group) else {
                continue;
            };
            let to = replicas.iter().min_by_key(|&&node| (load[&node], node));
            if let Some(&to) = to
                && load[&from] >= load[&to] + 2
            {
                load.entry(from).and_modify(|groups| *groups -= 1);
                load.entry(to).and_modify(|groups| *groups += 1);
                leaders.insert(group, to);
                moved = true;
            }
        }
    }
    leaders
}
