//! The part of the effects checker for drains, removals, replacements, rebalances and the moves of replicas.
//!
//! A simulated cluster has three zones, so a replica can only move within its zone.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::{Standing, TopologyChange};
use braid_stream::catalog_command::{NameVoters, ReplaceNode, SetRebalancing, SetStanding};
use braid_stream::moves::{Move, Rooms};
use braid_stream::{Catalog, CatalogCommand, GroupId, NodeId, Zone};

use crate::checkers::transitions::CatalogStep;

pub fn check(step: &CatalogStep<'_>) -> Result<(), String> {
    if let CatalogCommand::ChangeTopology(TopologyChange::Evacuate(nodes)) = step.command {
        check_evacuation(step.before, nodes)?;
    }
    if have_same_replicas(step.before, step.after) {
        return Ok(());
    }
    let catalog = step.after;
    check_next_move(catalog)?;
    super::healing::check(catalog)?;
    let mut copy = catalog.clone();
    for command in commands(catalog)? {
        let is_accepted = copy.apply(&command).is_ok();
        if must_accept(catalog, &command) == Some(!is_accepted) {
            return Err(format!("{command:?} would be {}", if is_accepted { "accepted" } else { "refused" }));
        }
        if is_accepted {
            if let Some(broken) = copy.check().first() {
                return Err(format!("{command:?} would break an invariant: {broken}"));
            }
            if !has_effect(catalog, &command, &copy) {
                return Err(format!("{command:?} would not have its effect, or would have another one too"));
            }
            if has_endless_rebalance(&copy) {
                return Err(format!("after {command:?}, the nodes would be even, but the rebalance would not end"));
            }
            copy = catalog.clone();
        }
    }
    Ok(())
}

/// For each zone, the numbers of data groups on its nodes that are not drained.
pub fn loads_by_zone(catalog: &Catalog) -> BTreeMap<Zone, Vec<usize>> {
    let mut by_zone = BTreeMap::<_, Vec<usize>>::new();
    for node in catalog.nodes().keys().filter(|node| takes_replicas(catalog, **node)) {
        let load = catalog.groups().values().filter(|replicas| replicas.contains(node)).count();
        by_zone.entry(zone_of(catalog, *node).clone()).or_default().push(load);
    }
    by_zone
}

/// The greatest difference between the loads of two nodes in one zone.
pub fn imbalance(catalog: &Catalog) -> usize {
    let spread = |loads: Vec<usize>| Some(loads.iter().max()? - loads.iter().min()?);
    loads_by_zone(catalog).into_values().filter_map(spread).max().unwrap_or(0)
}

fn check_evacuation(catalog: &Catalog, nodes: &BTreeSet<NodeId>) -> Result<(), String> {
    let zones: BTreeSet<&Zone> = nodes.iter().map(|node| zone_of(catalog, *node)).collect();
    if zones.len() > 1 {
        return Err(format!("the nodes {nodes:?} of several zones are evacuated at once"));
    }
    Ok(())
}

fn check_next_move(catalog: &Catalog) -> Result<(), String> {
    let Some(Ok(next)) = catalog.next_move() else { return Ok(()) };
    let is_wanted = catalog.is_rebalancing() || catalog.standing(next.from) == Some(Standing::Draining);
    let is_possible =
        takes_replicas(catalog, next.to) && catalog.clone().apply(&CatalogCommand::BeginMove(next)).is_ok();
    if is_wanted && is_possible { Ok(()) } else { Err(format!("the next move, of {next}, is unwanted or impossible")) }
}

fn has_endless_rebalance(catalog: &Catalog) -> bool {
    let is_done = catalog.is_rebalancing() && catalog.moving().is_none() && imbalance(catalog) <= 1;
    let next_step = || catalog.move_step(GroupId::CATALOG, &catalog.voters().iter().copied().collect(), &Rooms::new());
    is_done && next_step() != Some(CatalogCommand::SetRebalancing(SetRebalancing { on: false }))
}

fn have_same_replicas(left: &Catalog, right: &Catalog) -> bool {
    left.placement() == right.placement()
        && left.places() == right.places()
        && left.replica_moves().eq(right.replica_moves())
        && left.is_rebalancing() == right.is_rebalancing()
}

/// All commands about nodes and replicas that could reach this catalog.
fn commands(catalog: &Catalog) -> Result<Vec<CatalogCommand>, String> {
    let mut commands = Vec::from([false, true].map(|on| CatalogCommand::SetRebalancing(SetRebalancing { on })));
    for moving in catalog.replica_moves() {
        commands.extend([moving, moving.reverse()].map(CatalogCommand::EndMove));
    }
    let placement = catalog.placement();
    if let [_, others @ ..] = catalog.voters() {
        commands.push(CatalogCommand::NameVoters(NameVoters { voters: others.to_vec() }));
    }
    for &from in catalog.nodes().keys() {
        // A node asks this before it proposes a drain.
        let has_place = catalog.nodes().keys().any(|&to| can_take_over(catalog, from, to));
        let can_drain = is_member(catalog, from) && (has_place || catalog.groups_on(from).is_empty());
        if catalog.check_drain(from).is_ok() != can_drain {
            return Err(format!("whether node {from} can be drained is misjudged"));
        }
        for standing in [None, Some(Standing::Draining), Some(Standing::Removed)] {
            commands.push(CatalogCommand::SetStanding(SetStanding { node: from, standing }));
        }
        for &to in catalog.nodes().keys() {
            commands.extend(placement.keys().map(|&group| CatalogCommand::BeginMove(Move { group, from, to })));
            // A node asks this before it proposes a replacement.
            let is_allowed = catalog.moves_to_replace(from, to).is_ok();
            if is_allowed != (is_member(catalog, from) && can_take_over(catalog, from, to)) {
                return Err(format!("whether node {to} may replace node {from} is misjudged"));
            }
            if is_allowed {
                commands.push(CatalogCommand::ReplaceNode(ReplaceNode { from, to }));
            }
        }
    }
    Ok(commands)
}

/// `None` if the manual allows both outcomes.
fn must_accept(catalog: &Catalog, command: &CatalogCommand) -> Option<bool> {
    match *command {
        CatalogCommand::SetStanding(SetStanding { node, standing }) => must_accept_standing(catalog, node, standing),
        CatalogCommand::BeginMove(next) => match catalog.move_of(next.group) {
            Some(moving) => Some(next == moving || next == moving.reverse() && is_member(catalog, next.to)),
            None if catalog.replica_moves().any(|moving| moving.to == next.to) => Some(false),
            None if !catalog.groups_on(next.from).contains(&next.group) || next.from == next.to => Some(false),
            None => None,
        },
        CatalogCommand::EndMove(ended) => Some(catalog.move_of(ended.group) == Some(ended)),
        _ => Some(true),
    }
}

fn must_accept_standing(catalog: &Catalog, node: NodeId, standing: Option<Standing>) -> Option<bool> {
    if !is_member(catalog, node) {
        return Some(standing == Some(Standing::Removed) && catalog.standing(node) == standing);
    }
    let is_empty = catalog.groups_on(node).is_empty();
    let mut others = catalog.nodes().keys().copied().filter(|other| *other != node);
    match standing {
        None => Some(true),
        Some(Standing::Removed) => {
            Some(is_empty && catalog.replica_moves().all(|moving| moving.from != node && moving.to != node))
        }
        Some(Standing::Draining) if is_empty || others.clone().any(|to| can_take_over(catalog, node, to)) => Some(true),
        // The plan of a drain names only the first replica that has no place.
        Some(Standing::Draining) if others.any(|other| catalog.standing(other) == Some(Standing::Draining)) => None,
        Some(Standing::Draining) => Some(false),
    }
}

fn has_effect(before: &Catalog, command: &CatalogCommand, after: &Catalog) -> bool {
    let keeps_other_moves = |group: GroupId| {
        let others = |catalog: &Catalog| BTreeSet::from_iter(catalog.replica_moves().filter(|it| it.group != group));
        others(before) == others(after)
    };
    match *command {
        CatalogCommand::SetStanding(SetStanding { node, standing }) => {
            after.standing(node) == standing && !after.evacuated().contains(&node)
        }
        CatalogCommand::SetRebalancing(SetRebalancing { on }) => {
            after.is_rebalancing() == (on && imbalance(before) > 1)
        }
        CatalogCommand::BeginMove(next) => {
            let moves = Vec::from_iter(after.replica_moves().filter(|moving| moving.group == next.group));
            moves == [next] && after.was_moved(next.group) && keeps_other_moves(next.group)
        }
        CatalogCommand::EndMove(ended) => after.move_of(ended.group).is_none() && keeps_other_moves(ended.group),
        CatalogCommand::ReplaceNode(ReplaceNode { from, to }) => has_replaced(before, from, to, after),
        // Only the first leader names them.
        CatalogCommand::NameVoters(_) => after.voters() == before.voters(),
        _ => true,
    }
}

fn has_replaced(before: &Catalog, from: NodeId, to: NodeId, after: &Catalog) -> bool {
    let redirect = |moving: Move| if moving.to == from { Move { to, ..moving } } else { moving };
    let moves: BTreeSet<Move> =
        before.replica_moves().map(redirect).filter(|moving| moving.from != moving.to).collect();
    let is_gone = !after.places().contains_key(&from) && after.groups_on(from).is_empty();
    let is_forgotten = after.standing(from).is_none() && !after.evacuated().contains(&from);
    is_gone
        && is_forgotten
        && after.groups_on(to) == &before.groups_on(from) | &before.groups_on(to)
        && moves == after.replica_moves().collect()
}

fn is_member(catalog: &Catalog, node: NodeId) -> bool {
    !catalog.replaced().contains_key(&node) && catalog.standing(node) != Some(Standing::Removed)
}

fn takes_replicas(catalog: &Catalog, node: NodeId) -> bool {
    is_member(catalog, node) && catalog.standing(node).is_none()
}

fn can_take_over(catalog: &Catalog, from: NodeId, to: NodeId) -> bool {
    from != to && zone_of(catalog, from) == zone_of(catalog, to) && takes_replicas(catalog, to)
}

fn zone_of(catalog: &Catalog, node: NodeId) -> &Zone {
    &catalog.nodes()[&node].zone
}
