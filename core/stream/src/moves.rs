//! Chooses the next replica to move: away from a node that is being drained, or from a full node to an emptier one.
//!
//! Invariant: after a move, a group's replicas are still in distinct zones. Every plan ends: draining removes a replica
//! from its node for good, and balancing lowers the sum of the squared loads.
//!
//! Not here: carrying out a move, which takes a while. See `catalog/moving.rs`.

use std::collections::BTreeMap;
use std::fmt;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId, Zone};

/// A move of a replica from one node to another.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Move {
    pub group: GroupId,
    pub from: NodeId,
    pub to: NodeId,
}

impl Move {
    /// The move back.
    pub fn reverse(self) -> Move {
        Move { from: self.to, to: self.from, ..self }
    }

    /// The group's replicas after the move. Unchanged if `from` is not among them.
    pub fn carry_out(self, replicas: &[NodeId]) -> Vec<NodeId> {
        let mut after: Vec<NodeId> =
            replicas.iter().map(|&node| if node == self.from { self.to } else { node }).collect();
        after.sort_unstable();
        after
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Raft group {}: node {} to node {}", self.group, self.from, self.to)
    }
}

/// A node's properties that matter for placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub zone: Zone,
    /// Whether the node is being drained: its replicas move away, and it gets no new ones.
    pub emptied: bool,
}

/// How well a replica fits on a node's disk, from best to worst. The steps are coarse, so that among nodes with enough
/// space the number of replicas decides.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Room {
    /// A tenth of the disk stays free. With less, the balancer would move shards off the node.
    Ample,
    /// The replica fits, but leaves less than that.
    Tight,
    /// The replica is larger than the free space.
    Lacking,
    /// The node has not responded.
    #[default]
    Unknown,
}

impl Room {
    /// Rates a disk for a replica of `replica_bytes`.
    pub fn new(replica_bytes: u64, free_bytes: u64, total_bytes: u64) -> Room {
        match free_bytes.checked_sub(replica_bytes) {
            Some(left) if left >= total_bytes / 10 => Room::Ample,
            Some(_) => Room::Tight,
            None => Room::Lacking,
        }
    }
}

/// The room that nodes have for one group's replica.
pub type Rooms = BTreeMap<NodeId, Room>;

/// A replica that must leave its node, although no other node can take it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoPlace {
    pub group: GroupId,
    pub from: NodeId,
    /// The zones of the group's other replicas.
    pub taken: Vec<Zone>,
}

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let taken: Vec<&str> = self.taken.iter().map(Zone::as_str).collect();
        write!(
            f,
            "no node can take Raft group {}'s replica of node {}: it must be in another zone than {}, be without a replica of \
             the Raft group, and not be drained itself",
            self.group,
            self.from,
            taken.join(" and ")
        )
    }
}

impl std::error::Error for NoPlace {}

/// The replicas of each group, including the catalog as group 0.
pub type Placement = BTreeMap<GroupId, Vec<NodeId>>;

/// The next replica to move off a draining node: the node with the lowest id, and its lowest group that another node
/// can take. An error if there are replicas to move, but no node can take any of them.
pub fn next_to_empty(nodes: &BTreeMap<NodeId, Place>, placement: &Placement) -> Option<Result<Move, NoPlace>> {
    next_free_to_empty(nodes, placement, |_| true)
}

/// The same, among the moves that can begin now.
pub(crate) fn next_free_to_empty(
    nodes: &BTreeMap<NodeId, Place>,
    placement: &Placement,
    is_free: impl Fn(Move) -> bool,
) -> Option<Result<Move, NoPlace>> {
    let load = loads(nodes, placement);
    let mut stuck = None;
    for (&from, _) in nodes.iter().filter(|(_, place)| place.emptied) {
        for (&group, replicas) in placement.iter().filter(|(_, replicas)| replicas.contains(&from)) {
            let to = takers(nodes, replicas, from).min_by_key(|to| (load[to], *to));
            match to {
                Some(to) if !is_free(Move { group, from, to }) => {}
                Some(to) => return Some(Ok(Move { group, from, to })),
                None => stuck = stuck.or_else(|| Some(no_place(nodes, group, replicas, from))),
            }
        }
    }
    stuck.map(Err)
}

/// The next move that balances the nodes: from a node to one with at least two replicas fewer, where the difference is
/// greatest. Moves only replicas of data groups, and ignores draining nodes. `None` if nothing can be improved.
pub fn next_to_even(nodes: &BTreeMap<NodeId, Place>, placement: &Placement) -> Option<Move> {
    next_free_to_even(nodes, placement, |_| true)
}

/// The same, among the moves that can begin now.
pub(crate) fn next_free_to_even(
    nodes: &BTreeMap<NodeId, Place>,
    placement: &Placement,
    is_free: impl Fn(Move) -> bool,
) -> Option<Move> {
    let load = loads(nodes, placement);
    let mut best: Option<(u32, Move)> = None;
    for (&group, replicas) in placement.iter().filter(|(group, _)| **group != GroupId::CATALOG) {
        let givers = replicas.iter().copied().filter(|node| nodes.get(node).is_some_and(|place| !place.emptied));
        for from in givers {
            for to in takers(nodes, replicas, from) {
                let gain = load[&from].saturating_sub(load[&to]);
                if gain >= 2 && best.is_none_or(|(most, _)| gain > most) && is_free(Move { group, from, to }) {
                    best = Some((gain, Move { group, from, to }));
                }
            }
        }
    }
    best.map(|(_, it)| it)
}

/// All planned moves, in order, and a replica that no node can take.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    pub moves: Vec<Move>,
    pub stuck: Option<NoPlace>,
}

/// All moves for draining and, if `even`, for balancing, if nothing else changes.
pub fn plan(nodes: &BTreeMap<NodeId, Place>, placement: &Placement, even: bool) -> Moves {
    let mut placement = placement.clone();
    let mut planned = Moves::default();
    loop {
        let next = match next_to_empty(nodes, &placement) {
            Some(Ok(next)) => next,
            stuck => {
                planned.stuck = stuck.and_then(Result::err);
                match next_to_even(nodes, &placement).filter(|_| even) {
                    Some(next) => next,
                    None => return planned,
                }
            }
        };
        let replicas = placement.get_mut(&next.group).expect("a move is of a group that is placed");
        *replicas = next.carry_out(replicas);
        planned.moves.push(next);
    }
}

/// The number of replicas on each node.
pub(crate) fn loads(nodes: &BTreeMap<NodeId, Place>, placement: &Placement) -> BTreeMap<NodeId, u32> {
    let mut load: BTreeMap<NodeId, u32> = nodes.keys().map(|&node| (node, 0)).collect();
    let data = placement.iter().filter(|(group, _)| **group != GroupId::CATALOG);
    for node in data.flat_map(|(_, replicas)| replicas) {
        load.entry(*node).and_modify(|replicas| *replicas += 1);
    }
    load
}

/// The nodes that can take the replica from `from`.
pub(crate) fn takers<'a>(
    nodes: &'a BTreeMap<NodeId, Place>,
    replicas: &'a [NodeId],
    from: NodeId,
) -> impl Iterator<Item = NodeId> + 'a {
    let stay = move || replicas.iter().filter(move |node| **node != from);
    let free = move |place: &Place| {
        planted(Bug::TwoInAZone) || stay().all(|node| nodes.get(node).is_none_or(|it| it.zone != place.zone))
    };
    nodes
        .iter()
        .filter(move |(node, place)| !place.emptied && !replicas.contains(node) && free(place))
        .map(|(&node, _)| node)
}

pub(crate) fn no_place(nodes: &BTreeMap<NodeId, Place>, group: GroupId, replicas: &[NodeId], from: NodeId) -> NoPlace {
    let stay = replicas.iter().filter(|node| **node != from);
    NoPlace { group, from, taken: stay.filter_map(|node| nodes.get(node)).map(|it| it.zone.clone()).collect() }
}
