//! The balancer: decides which groups the cluster has, and which shards and slots move between them.
//!
//! Invariant: a plan is a pure function of the catalog, the groups' reports and the [`History`]. A group that does not report is
//! left alone. Load counts for the node that should lead its group, so a failover moves nothing.
//!
//! It does not flap: it spreads a node above half of a group's capacity, and packs only up to a quarter.
//!
//! Not here: moves of replicas (`moves.rs`), and carrying a plan out.

pub mod keyed;
mod placement;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::catalog::{HomeChange, Hop, Hops, TopologyChange};
use crate::catalog_command::CreateGroup;
use crate::extent::sealed_extents_max;
use crate::ids::{GroupId, NodeId, ShardId, StreamId};
use crate::limits::{GROUPS_MAX, Limits};
use crate::load::Rates;
use crate::moves::Placement;
use crate::placement::{place_groups, place_leaders};
use crate::slot::{SlotSet, SlotUsage, StateKind};
use crate::{Catalog, CatalogCommand};
use placement::ShardPlacement;

/// As many as a node of a new cluster leads. So new nodes get their share of replicas from new groups alone, without a copy.
const GROUPS_PER_NODE: usize = 2;

/// Rounds without a move for load after any change. A shard's load is the mean of a minute, and starts anew when it moves.
pub const COOLDOWN_ROUNDS: u32 = 12;

/// Rounds for which a group must be nearly idle before its shards are packed.
pub const IDLE_ROUNDS: u32 = 360;

/// Rounds that a [`preview`] looks ahead.
const PREVIEW_ROUNDS: usize = 32;

/// What a group's leader reports. Loads are those of [`load_of`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupLoad {
    /// The load of all its shards.
    pub total: u64,
    /// The load of its busiest shards.
    pub busiest: BTreeMap<ShardId, u64>,
    /// The shards that have too many extents to move.
    pub pinned: BTreeSet<ShardId>,
    /// Whether it has no shard and no sealed extent.
    pub is_empty: bool,
    pub keyed: SlotUsage,
    /// The number of sealed extents of each shard that has more than 16. Sent beside the report, because older nodes don't know it.
    #[serde(skip)]
    pub long_chains: BTreeMap<ShardId, usize>,
}

/// What the balancer knows beside the catalog. The catalog must have been read before the reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LoadReports {
    /// The groups whose leaders have reported.
    pub groups: BTreeMap<GroupId, GroupLoad>,
    /// The nodes whose disks are nearly full.
    pub short_of_space: BTreeSet<NodeId>,
}

/// A shard's load, in thousandths of what a shard with the default limits can take.
pub fn load_of(rates: &Rates) -> u64 {
    let Limits { write_bytes_per_s, write_records_per_s, read_bytes_per_s, .. } = Limits::DEFAULT;
    let used = [
        (rates.bytes_in, write_bytes_per_s),
        (rates.records_in, write_records_per_s),
        (rates.bytes_out, read_bytes_per_s),
    ];
    used.into_iter().map(|(rate, limit)| (1_000.0 * rate / limit as f64).ceil() as u64).max().unwrap_or(0)
}

/// What the balancer remembers between rounds. A new leader of the catalog starts with none, so it waits before it acts on load.
#[derive(Clone, Debug, Default)]
pub struct History {
    rounds_since_change: u32,
    /// Rounds in a row in which each group was nearly idle.
    idle: BTreeMap<GroupId, u32>,
}

impl History {
    /// Counts a round.
    pub fn observe(&mut self, catalog: &Catalog, reports: &LoadReports) {
        self.rounds_since_change = self.rounds_since_change.saturating_add(1);
        let idle = reports.groups.iter().filter(|(_, load)| load.total < capacity(catalog) / 16);
        self.idle = idle
            .map(|(group, _)| (*group, self.idle.get(group).map_or(1, |rounds| rounds.saturating_add(1))))
            .collect();
    }

    fn is_cooldown_over(&self) -> bool {
        self.rounds_since_change >= COOLDOWN_ROUNDS
    }

    /// Starts the shards' cooldown. After any change but packing, groups have to be idle anew.
    pub fn note(&mut self, step: &Step) {
        if matches!(step, Step::MoveSlots { .. }) {
            return;
        }
        self.rounds_since_change = 0;
        if !matches!(step, Step::MoveShards { why: Cause::Idle, .. }) {
            self.idle.clear();
        }
    }
}

/// The load that a group is meant for.
fn capacity(catalog: &Catalog) -> u64 {
    1_000 * u64::from(if catalog.shards_per_group() == 0 { 128 } else { catalog.shards_per_group() })
}

/// One decision of the balancer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    AddGroup(CreateGroup),
    RetireGroup(GroupId),
    RemoveGroup(GroupId),
    MoveShards {
        hop: Hop,
        shards: Vec<ShardId>,
        why: Cause,
    },
    /// Each batch is one migration.
    MoveSlots {
        hop: Hop,
        batches: Vec<SlotSet>,
        why: Cause,
    },
}

/// Why shards or slots move.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Cause {
    Retired,
    ShortOfSpace(NodeId),
    Uneven(NodeId),
    Hot { node: NodeId, load: u64 },
    Idle,
    Crowded(StateKind),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Retired => f.write_str("the source is retired"),
            Cause::ShortOfSpace(node) => write!(f, "the disk of node {node} is nearly full"),
            Cause::Uneven(node) => write!(f, "node {node} leads more shards than others"),
            Cause::Hot { node, load } => {
                write!(f, "node {node} leads the load of {} full shards", load.div_ceil(1_000))
            }
            Cause::Crowded(kind) => write!(f, "the source has more of the {kind} than others"),
            Cause::Idle => f.write_str("the source is nearly idle, and one group costs less CPU time than two"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddGroup(CreateGroup { group, replicas }) => {
                let nodes: Vec<String> = replicas.iter().map(ToString::to_string).collect();
                write!(f, "add Raft group {group} on nodes {}", nodes.join(", "))
            }
            Step::RetireGroup(group) => write!(f, "retire Raft group {group}"),
            Step::RemoveGroup(group) => write!(f, "remove Raft group {group}"),
            Step::MoveSlots { hop: Hop { from, to }, batches, .. } => {
                let count: usize = batches.iter().map(SlotSet::len).sum();
                write!(
                    f,
                    "move {count} {} of keyed state from Raft group {from} to {to}",
                    if count == 1 { "slot" } else { "slots" }
                )
            }
            Step::MoveShards { hop: Hop { from, to }, shards, .. } => {
                let noun = if shards.len() == 1 { "shard" } else { "shards" };
                write!(f, "move {} {noun} from Raft group {from} to {to}", shards.len())
            }
        }
    }
}

impl Step {
    /// Why it is taken, for operators.
    pub fn reason(&self) -> String {
        match self {
            Step::AddGroup(_) => "the cluster has more nodes than its groups can use".into(),
            Step::RetireGroup(_) => "the cluster has more groups than its nodes need".into(),
            Step::RemoveGroup(_) => "it is retired, and has no records".into(),
            Step::MoveShards { why, .. } | Step::MoveSlots { why, .. } => why.to_string(),
        }
    }
}

/// The steps to take now. They don't depend on each other's completion.
pub fn plan(catalog: &Catalog, reports: &LoadReports, history: &History) -> Vec<Step> {
    let steps = resize(catalog, reports);
    if !steps.is_empty() {
        return steps;
    }
    let mut placement = ShardPlacement::new(catalog, reports);
    placement.vacate(|group| catalog.is_retired(group).then_some(Cause::Retired));
    if catalog.is_spreading() {
        // Otherwise the new groups that report first would get all, and pass it on a moment later.
        if placement.is_unchanged() && obstacle(catalog, reports).is_none() {
            placement.rebalance();
        }
    } else if catalog.balances_automatically() && history.is_cooldown_over() && placement.is_unchanged() {
        placement.vacate(|group| reports.short_replica(catalog, group).map(Cause::ShortOfSpace));
        if placement.is_unchanged() {
            placement.shed_load();
        }
        if placement.is_unchanged() {
            placement.pack(|group| history.idle.get(&group).is_some_and(|rounds| *rounds >= IDLE_ROUNDS));
        }
    }
    placement.into_steps().chain(keyed::plan(catalog, reports)).collect()
}

/// What a rebalance has to wait for, in words.
pub fn obstacle(catalog: &Catalog, reports: &LoadReports) -> Option<String> {
    if let Some(group) = catalog.groups().keys().find(|group| !reports.groups.contains_key(group)) {
        return Some(format!("Raft group {group} has no leader that responds"));
    }
    let busy = catalog.streams().find(|stream| !placement::can_move(catalog, stream))?;
    Some(format!("stream {} is being changed, or its shards are moving", busy.name))
}

/// Why retired groups keep what should leave them. `catalog`: as a [`preview`] has left it.
pub fn stranded(catalog: &Catalog, reports: &LoadReports) -> Vec<String> {
    let mut reasons = Vec::new();
    let is_settled = catalog.migrations().is_empty() && obstacle(catalog, reports).is_none();
    for (&group, load) in reports.groups.iter().filter(|(group, _)| catalog.is_retired(**group)) {
        let mut named =
            load.pinned.iter().filter_map(|shard| Some((shard.name(), &catalog.stream_by_id(shard.stream)?.name)));
        if let Some((shard, stream)) = named.next() {
            reasons.push(format!(
                "Raft group {group} keeps shards with {} sealed extents until retention removes one, \
                 such as {shard} of stream {stream}",
                sealed_extents_max(catalog.level())
            ));
        }
        if is_settled && !catalog.slots_in(group).is_empty() {
            reasons.push(format!("Raft group {group} keeps keyed state for which no other group has room"));
        }
    }
    reasons
}

/// The catalog's commands for the steps of one plan.
pub fn changes(steps: &[Step]) -> Vec<TopologyChange> {
    let mut changes = Vec::new();
    let mut moves = BTreeMap::<StreamId, Hops>::new();
    for step in steps {
        match step {
            Step::AddGroup(create) => changes.push(TopologyChange::AddGroup(create.clone())),
            Step::RetireGroup(group) => changes.push(TopologyChange::RetireGroup(*group)),
            Step::RemoveGroup(group) => changes.push(TopologyChange::RemoveGroup(*group)),
            Step::MoveSlots { hop, batches, .. } => changes.extend(batches.iter().map(|slots| {
                TopologyChange::Homes(HomeChange::Begin { hop: *hop, slots: slots.clone(), pin: SlotSet::default() })
            })),
            Step::MoveShards { hop, shards, .. } => {
                for shard in shards {
                    moves.entry(shard.stream).or_default().entry(*hop).or_default().insert(shard.index);
                }
            }
        }
    }
    changes.extend(moves.into_iter().map(|(stream, hops)| TopologyChange::BeginShardMoves { stream, hops }));
    changes
}

/// The steps of the next rounds if nothing else changes. Applies them to `catalog`. `rebalance`: an operator asks for one first.
pub fn preview(catalog: &mut Catalog, mut reports: LoadReports, mut history: History, rebalance: bool) -> Vec<Step> {
    if rebalance {
        assume(catalog, TopologyChange::SetSpreading { on: true });
    }
    let mut all = Vec::new();
    for _ in 0..PREVIEW_ROUNDS {
        for (stream, moves) in catalog.shard_moves().clone() {
            for hop in moves.hops.into_keys() {
                assume(catalog, TopologyChange::EndShardMoves { stream, revision: moves.revision, hop });
            }
        }
        let steps = plan(catalog, &reports, &history);
        if steps.is_empty() {
            break;
        }
        changes(&steps).into_iter().for_each(|change| assume(catalog, change));
        for step in &steps {
            history.note(step);
            if let Step::AddGroup(create) = step {
                reports.groups.insert(create.group, GroupLoad::default());
            }
        }
        all.extend(steps);
    }
    all
}

fn assume(catalog: &mut Catalog, change: TopologyChange) {
    catalog.apply(&CatalogCommand::ChangeTopology(change)).expect("a plan fits the catalog that it was made for");
}

impl LoadReports {
    fn short_replica(&self, catalog: &Catalog, group: GroupId) -> Option<NodeId> {
        catalog.groups()[&group].iter().copied().find(|node| self.short_of_space.contains(node))
    }
}

/// The node that should lead each group. Retired groups take no writes, so they don't displace the others.
pub fn leaders(catalog: &Catalog) -> BTreeMap<GroupId, NodeId> {
    leaders_in(catalog, catalog.groups().clone())
}

/// The same once all planned moves of replicas are done. Shards that followed each of these would move again and again.
fn final_leaders(catalog: &Catalog) -> BTreeMap<GroupId, NodeId> {
    let mut placement = catalog.groups().clone();
    for planned in catalog.planned_moves(catalog.is_spreading()).moves {
        placement.entry(planned.group).and_modify(|replicas| *replicas = planned.carry_out(replicas));
    }
    leaders_in(catalog, placement)
}

fn leaders_in(catalog: &Catalog, placement: Placement) -> BTreeMap<GroupId, NodeId> {
    let (retired, active) = placement.into_iter().partition(|(group, _)| catalog.is_retired(*group));
    [retired, active].iter().flat_map(place_leaders).collect()
}

/// Whether a rebalance has yet to add groups.
pub(crate) fn lacks_groups(catalog: &Catalog) -> bool {
    resize(catalog, &LoadReports::default()).iter().any(|step| matches!(step, Step::AddGroup(_)))
}

/// Adds, retires and removes groups.
fn resize(catalog: &Catalog, reports: &LoadReports) -> Vec<Step> {
    let is_empty = |group: &GroupId| reports.groups.get(group).is_some_and(|load| load.is_empty);
    let mut steps: Vec<Step> = catalog.unused_groups().into_iter().filter(is_empty).map(Step::RemoveGroup).collect();
    let Some(replicas) = catalog.groups().values().next().map(Vec::len) else { return steps };
    let staying = catalog.places().into_iter().filter(|(_, place)| !place.emptied);
    let staying: BTreeMap<_, _> = staying.map(|(node, place)| (node, place.zone)).collect();
    let mut active = catalog.groups().clone();
    active.retain(|group, _| !catalog.is_retired(*group));
    let mut added: Vec<GroupId> =
        active.keys().copied().filter(|group| catalog.first_replicas(*group).is_some()).collect();
    // A dead node is expected back, or to be replaced.
    let nodes = staying.len() + catalog.evacuated().len();
    let first = active.len() - added.len();
    let wanted =
        if nodes > replicas { first.max(nodes * GROUPS_PER_NODE.min(first.div_ceil(replicas))) } else { first };
    if catalog.is_spreading() {
        let missing = wanted.saturating_sub(active.len()).min(GROUPS_MAX - catalog.groups().len());
        let placed = place_groups(&staying, &active, replicas, missing).into_iter().flatten();
        let ids = (catalog.next_group().0..).map(GroupId);
        steps.extend(ids.zip(placed).map(|(group, replicas)| Step::AddGroup(CreateGroup { group, replicas })));
    }
    if catalog.is_spreading() || catalog.balances_automatically() {
        added.sort_by_key(|group| {
            (active[group].iter().filter(|node| staying.contains_key(node)).count(), Reverse(*group))
        });
        steps.extend(added.into_iter().take(active.len().saturating_sub(wanted)).map(Step::RetireGroup));
    }
    steps
}
