//! The part of the effects checker for healing: a dead node is evacuated unless a reason of `docs/operate/scaling.md` holds.
//!
//! A run has at most one dead zone, and announces no maintenance. So this imagines each node's death, alone and with each such reason.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_stream::catalog::{Standing, TopologyChange};
use braid_stream::catalog_command::SetStanding;
use braid_stream::healing::dead_nodes;
use braid_stream::moves::{Room, Rooms};
use braid_stream::outage::{GroupView, Voter};
use braid_stream::{Catalog, CatalogCommand, NodeId};

const REPLACE_AFTER: Duration = Duration::from_secs(60);
const NOW_MS: u64 = 1;

/// What the catalog's leader has seen.
#[derive(Clone)]
struct Outage {
    silent: BTreeMap<NodeId, Duration>,
    groups: Vec<GroupView>,
}

pub fn check(catalog: &Catalog) -> Result<(), String> {
    if catalog.placement().values().any(|replicas| replicas.len() != 3) {
        return Ok(());
    }
    let mut places = catalog.places();
    places.retain(|_, place| !place.emptied);
    for (&node, place) in &places {
        let (spares, strangers): (Vec<NodeId>, Vec<NodeId>) =
            places.keys().filter(|other| **other != node).partition(|other| places[*other].zone == place.zone);
        let outage = Outage::new(catalog, node);
        if outage.evacuates(catalog) != BTreeSet::from_iter((!spares.is_empty()).then_some(node)) {
            return Err(format!("the death of node {node} beside the spares {spares:?} would be misjudged"));
        }
        if spares.is_empty() {
            continue;
        }
        for (reason, restrained) in outage.with_each_restraint(node, &spares, &strangers) {
            if !restrained.evacuates(catalog).is_empty() {
                return Err(format!("node {node} would be evacuated although {reason}"));
            }
        }
        check_maintenance(catalog, &outage)?;
        check_target(catalog, node)?;
    }
    Ok(())
}

impl Outage {
    /// Only `dead` is silent, and has been so for long enough.
    fn new(catalog: &Catalog, dead: NodeId) -> Outage {
        let voter = |node: NodeId| {
            let live = node != dead;
            Voter { node, live, closed: false, stalled: false, may_lead: live, lag: live.then_some(0) }
        };
        let groups = catalog.placement().into_iter().map(|(group, replicas)| GroupView {
            group,
            leader: replicas.iter().copied().find(|node| *node != dead),
            moving: false,
            voters: replicas.into_iter().map(voter).collect(),
        });
        Outage { silent: BTreeMap::from([(dead, REPLACE_AFTER)]), groups: groups.collect() }
    }

    fn evacuates(&self, catalog: &Catalog) -> BTreeSet<NodeId> {
        dead_nodes(catalog, &self.silent, &self.groups, REPLACE_AFTER, NOW_MS).unwrap_or_default()
    }

    fn with_each_restraint(
        &self,
        dead: NodeId,
        spares: &[NodeId],
        strangers: &[NodeId],
    ) -> Vec<(&'static str, Outage)> {
        let mut outages = Vec::new();
        let mut add = |reason, change: &dyn Fn(&mut Outage)| {
            let mut outage = self.clone();
            change(&mut outage);
            outages.push((reason, outage));
        };
        let silence = |nodes: &[NodeId]| Vec::from_iter(nodes.iter().map(|node| (*node, REPLACE_AFTER)));
        add("it may still return", &|outage| outage.silent.extend([(dead, REPLACE_AFTER / 2)]));
        add("its whole zone is silent", &|outage| outage.silent.extend(silence(spares)));
        if let Some(&stranger) = strangers.last() {
            // Otherwise its groups' quorums would be the reason.
            add("another zone has a silent node too", &|outage| {
                outage.silent.extend(silence(&[stranger]));
                outage.groups.clear();
            });
        }

        let position = |view: &GroupView| view.voters.iter().position(|voter| voter.node == dead);
        let mut groups = self.groups.iter().enumerate();
        if let Some((group, own)) = groups.find_map(|(nth, view)| Some((nth, position(view)?))) {
            let other = (own + 1) % 3;
            add("it answers", &|outage| outage.groups[group].voters[own].live = true);
            add("a leader hears it", &|outage| outage.groups[group].voters[own].lag = Some(0));
            add("its group has no leader", &|outage| outage.groups[group].leader = None);
            add("another replica is down", &|outage| outage.groups[group].voters[other].live = false);
            add("another replica is damaged", &|outage| outage.groups[group].voters[other].may_lead = false);
        }
        outages
    }
}

fn check_maintenance(catalog: &Catalog, outage: &Outage) -> Result<(), String> {
    let mut announced = catalog.clone();
    let announce = TopologyChange::SetMaintenance { until_ms: NOW_MS + 1 };
    announced.apply(&CatalogCommand::ChangeTopology(announce)).map_err(|why| why.to_string())?;
    if outage.evacuates(&announced).is_empty() { Ok(()) } else { Err("healing would ignore maintenance".into()) }
}

/// A replica goes to the node with the most room on its disk, however many replicas that node has.
fn check_target(catalog: &Catalog, node: NodeId) -> Result<(), String> {
    let mut draining = catalog.clone();
    let drain = SetStanding { node, standing: Some(Standing::Draining) };
    let is_busy = catalog.moving().is_some() || catalog.is_rebalancing();
    if is_busy || draining.apply(&CatalogCommand::SetStanding(drain)).is_err() {
        return Ok(());
    }
    let Some(Ok(next)) = draining.next_move() else { return Ok(()) };
    let voters = BTreeSet::from_iter(draining.placement().remove(&next.group).unwrap_or_default());
    let targets = draining.drain_targets(next.group, next.from);
    // A replica of 100 bytes, on disks of 1,000.
    let room = |free_bytes| Room::new(100, free_bytes, 1_000);
    for &roomy in &targets {
        let rooms: Rooms =
            targets.iter().map(|&target| (target, room(if target == roomy { 900 } else { 150 }))).collect();
        let step = draining.move_step(next.group, &voters, &rooms);
        if !matches!(step, Some(CatalogCommand::BeginMove(chosen)) if chosen.to == roomy) {
            return Err(format!("with the rooms {rooms:?}, the next step would be {step:?}"));
        }
    }
    Ok(())
}
