//! The balancer's working copy of where shards are, and its rules for moving them.
//!
//! Invariant: a shard moves at most once in a plan, and only to a group that reports, is not retired and has disk space.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Cause, LoadReports, Step, capacity, final_leaders};
use crate::catalog::Hop;
use crate::extent::{HAND_OVER_EXTENTS_MAX, LONG_CHAIN_EXTENTS_MAX};
use crate::ids::{GroupId, NodeId, ShardId};
use crate::{Catalog, Stream, StreamStatus};

/// Shards that one plan moves. This bounds the size of a hand-over, and so the pause of its writers.
const MOVES_MAX: usize = 2_000;

/// Packing only saves CPU time. It leaves a shard's last extents for the moves that relieve a hot or full node.
const PACKED_EXTENTS_MAX: usize = LONG_CHAIN_EXTENTS_MAX - 128;

pub(super) struct ShardPlacement {
    groups: BTreeMap<GroupId, GroupShards>,
    /// The load that a group is meant for.
    capacity: u64,
    /// Whether the cluster packs shards into few groups.
    packs: bool,
    moves: BTreeMap<(Hop, Cause), Vec<ShardId>>,
    moved: usize,
    /// The number of sealed extents of the shards that have many, and their sum over the moved shards.
    long_chains: BTreeMap<ShardId, usize>,
    moved_extents: usize,
}

/// The shards of a group that reports.
struct GroupShards {
    leader: NodeId,
    takes_shards: bool,
    /// The size of all its open shards.
    size: Size,
    movable: Vec<(ShardId, Size)>,
}

#[derive(Copy, Clone, Default)]
struct Size {
    shards: u64,
    load: u64,
    /// The load that the shards' limits allow.
    limit: u64,
}

impl Size {
    fn combine(&mut self, other: Size, operation: fn(u64, u64) -> u64) {
        self.shards = operation(self.shards, other.shards);
        self.load = operation(self.load, other.load);
        self.limit = operation(self.limit, other.limit);
    }
}

/// Whether the catalog would begin a move of the stream's shards.
pub(super) fn can_move(catalog: &Catalog, stream: &Stream) -> bool {
    stream.status == StreamStatus::Active && !catalog.shard_moves().contains_key(&stream.id)
}

impl ShardPlacement {
    pub fn new(catalog: &Catalog, reports: &LoadReports) -> ShardPlacement {
        let mut groups = BTreeMap::new();
        for (group, leader) in final_leaders(catalog) {
            let Some(load) = reports.groups.get(&group) else { continue };
            let takes_shards = !catalog.is_retired(group) && reports.short_replica(catalog, group).is_none();
            let size = Size { load: load.total, ..Size::default() };
            groups.insert(group, GroupShards { leader, takes_shards, size, movable: Vec::new() });
        }
        for stream in catalog.streams() {
            let size = Size { shards: 1, load: 0, limit: 1_000 * u64::from(catalog.shard_weight(stream.limits)) };
            for (&index, shard) in stream.shards.iter().filter(|(_, shard)| shard.is_open()) {
                let Some(held) = groups.get_mut(&shard.group) else { continue };
                let id = stream.shard_id(index);
                let report = &reports.groups[&shard.group];
                held.size.combine(size, u64::saturating_add);
                if can_move(catalog, stream) && !report.pinned.contains(&id) {
                    held.movable.push((id, Size { load: report.busiest.get(&id).copied().unwrap_or(0), ..size }));
                }
            }
        }
        // The last ones move first. Fibonacci hashing mixes the streams, so that each gives its share.
        let scatter = |id: &ShardId| id.index.wrapping_add(id.stream.0.wrapping_mul(10_007)).wrapping_mul(0x9e37_79b9);
        groups.values_mut().for_each(|held| held.movable.sort_by_key(|(id, _)| scatter(id)));
        let packs = catalog.shards_per_group() > 0;
        let long_chains = reports.groups.values().flat_map(|load| load.long_chains.clone()).collect();
        ShardPlacement {
            groups,
            capacity: capacity(catalog),
            packs,
            moves: BTreeMap::new(),
            moved: 0,
            long_chains,
            moved_extents: 0,
        }
    }

    pub fn is_unchanged(&self) -> bool {
        self.moved == 0
    }

    pub fn into_steps(self) -> impl Iterator<Item = Step> {
        self.moves.into_iter().map(|((hop, why), shards)| Step::MoveShards { hop, shards, why })
    }

    /// Moves all shards out of the groups that have a cause, to the nodes with the fewest.
    pub fn vacate(&mut self, cause: impl Fn(GroupId) -> Option<Cause>) {
        let mut sources = Vec::new();
        for (&from, held) in &mut self.groups {
            if let Some(why) = cause(from) {
                held.size.shards -= held.movable.len() as u64; // they no longer count against their node
                sources.push((from, why));
            }
        }
        for (from, why) in sources {
            while let Some(last) = self.groups[&from].movable.len().checked_sub(1)
                && let Some((to, _)) = self.target(&self.by_node(|size| size.shards))
            {
                self.move_shard(Hop { from, to }, last, why);
            }
        }
    }

    /// Moves shards until no node leads two more than another.
    pub fn rebalance(&mut self) {
        loop {
            let shards = self.by_node(|size| size.shards);
            let sources = self.groups.iter().filter(|(_, held)| !held.movable.is_empty());
            let source = sources.max_by_key(|(_, held)| (shards[&held.leader], held.size.shards));
            match source.zip(self.target(&shards)) {
                Some(((&from, held), (to, fewest))) if shards[&held.leader] >= fewest + 2 => {
                    self.move_shard(Hop { from, to }, held.movable.len() - 1, Cause::Uneven(held.leader));
                }
                _ => return,
            }
        }
    }

    /// Moves busy shards from each hot node to the least loaded ones, until it is well below the threshold or no move is worth it.
    pub fn shed_load(&mut self) {
        let mut hot = Vec::from_iter(self.by_node(|size| size.load));
        hot.retain(|(_, load)| *load > self.capacity / 2);
        hot.sort_by_key(|(_, load)| Reverse(*load));
        for (node, load) in hot {
            while let Some((hop, nth)) = self.best_move_from(node) {
                self.move_shard(hop, nth, Cause::Hot { node, load });
            }
        }
    }

    /// The busiest shard of `node` that leaves its target no busier than `node`.
    fn best_move_from(&self, node: NodeId) -> Option<(Hop, usize)> {
        let loads = self.by_node(|size| size.load);
        let (load, (to, least)) = (loads[&node], self.target(&loads)?);
        // Loads that differ by less than a fifth count as equal, so that noise moves nothing.
        if load <= self.capacity * 3 / 8 || least * 5 >= load * 4 {
            return None;
        }
        let led = self.groups.iter().filter(|(_, held)| held.leader == node);
        let shards = led.flat_map(|(&from, held)| {
            held.movable.iter().enumerate().map(move |(nth, (_, size))| (size.load, from, nth))
        });
        let (_, from, nth) = shards.filter(|(shard, ..)| (1..=(load - least) / 2).contains(shard)).max()?;
        Some((Hop { from, to }, nth))
    }

    /// Moves all shards of one idle group to a busier one that has room for their limits. A group without any load costs
    /// nothing, and stays.
    pub fn pack(&mut self, is_idle: impl Fn(GroupId) -> bool) {
        if !self.packs {
            return;
        }
        let loads = self.by_node(|size| size.load);
        let fits = |source: &GroupShards, target: &GroupShards| {
            target.takes_shards
                && target.size.load >= source.size.load
                && target.size.limit + source.size.limit <= self.capacity
                && loads[&target.leader] + source.size.load <= self.capacity / 4
        };
        let mut sources = self
            .groups
            .iter()
            .rev()
            .filter(|(group, held)| is_idle(**group) && held.size.load > 0 && self.can_move_whole(held));
        let hop = sources.find_map(|(&from, source)| {
            let targets = self.groups.iter().filter(|(to, target)| **to != from && fits(source, target));
            targets.min_by_key(|(_, target)| Reverse(target.size.load)).map(|(&to, _)| Hop { from, to })
        });
        if let Some(hop) = hop {
            (0..self.groups[&hop.from].movable.len()).rev().for_each(|nth| self.move_shard(hop, nth, Cause::Idle));
        }
    }

    /// Whether packing may move all of the group's shards at once.
    fn can_move_whole(&self, held: &GroupShards) -> bool {
        let chains = || held.movable.iter().filter_map(|(shard, _)| self.long_chains.get(shard).copied());
        let are_all_movable = held.movable.len() as u64 == held.size.shards;
        let fit_one_plan =
            (1..=MOVES_MAX).contains(&held.movable.len()) && chains().sum::<usize>() <= HAND_OVER_EXTENTS_MAX;
        are_all_movable && fit_one_plan && chains().all(|extents| extents < PACKED_EXTENTS_MAX)
    }

    /// Whether the plan can take any further shard.
    fn has_room(&self) -> bool {
        self.moved < MOVES_MAX && self.moved_extents + LONG_CHAIN_EXTENTS_MAX <= HAND_OVER_EXTENTS_MAX
    }

    fn by_node(&self, measure: fn(&Size) -> u64) -> BTreeMap<NodeId, u64> {
        let mut sums = BTreeMap::new();
        self.groups.values().for_each(|held| *sums.entry(held.leader).or_default() += measure(&held.size));
        sums
    }

    /// A group of the node with the least sum, and that sum. A node fills one group before it uses another.
    fn target(&self, sums: &BTreeMap<NodeId, u64>) -> Option<(GroupId, u64)> {
        let takers = self.groups.iter().filter(|(_, held)| held.takes_shards && self.has_room());
        let fill = |limit: u64| (limit >= self.capacity, limit.abs_diff(self.capacity));
        let (&group, held) = takers.min_by_key(|(_, held)| (sums[&held.leader], held.leader, fill(held.size.limit)))?;
        Some((group, sums[&held.leader]))
    }

    fn move_shard(&mut self, hop: Hop, nth: usize, why: Cause) {
        let source = self.groups.get_mut(&hop.from).expect("a group that reports");
        let (shard, size) = source.movable.swap_remove(nth);
        source.size.combine(size, u64::saturating_sub);
        self.groups.get_mut(&hop.to).expect("a group that reports").size.combine(size, u64::saturating_add);
        self.moves.entry((hop, why)).or_default().push(shard);
        self.moved += 1;
        self.moved_extents += self.long_chains.get(&shard).copied().unwrap_or(0);
    }
}
