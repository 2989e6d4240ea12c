//! Operations: draining and removing nodes, rebalancing replicas, and whether a node can be stopped safely.
//!
//! Invariant: the catalog decides and plans the moves; the groups' leaders carry them out.

use std::collections::BTreeSet;
use std::slice;

use braid_stream::Level;
use braid_stream::balance::{self, History, LoadReports};
use braid_stream::catalog::{Catalog, CatalogError, Standing, TopologyChange};
use braid_stream::catalog_command::{CatalogCommand, SetRebalancing, SetStanding};
use braid_stream::ids::{NodeId, Zone};
use braid_stream::moves::Move;
use braid_stream::outage::{GroupView, reasons_against};

use super::Admin;
use crate::call::{Call, Error, Reason};
use crate::service::status::irreplaceable;

/// Most planned moves in an answer: an operator wants to see how many there are, and which come next.
const PLANNED_MAX: usize = 1_000;

/// Moves of replicas: under way and planned.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The moves that are under way.
    pub moving: Vec<Move>,
    /// The new replicas of a cluster that is being replicated.
    pub copying: Vec<Move>,
    /// The moves that follow, as planned now; at most [`PLANNED_MAX`].
    pub planned: Vec<Move>,
    /// Whether the cluster rebalances: moves replicas from nodes with many to nodes with few.
    pub rebalancing: bool,
    /// Why a replica can't leave a node that it has to leave.
    pub stuck: Option<String>,
}

/// A node's standing in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStanding {
    /// It holds replicas, or may get some.
    Member,
    /// Its replicas are moving to other nodes.
    Draining,
    /// It left the cluster for good.
    Removed,
    /// It is gone for good, and another node has taken its place.
    Replaced,
}

/// What an operator asks for when draining a node or rebalancing the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moving {
    /// Start moving replicas.
    Begin,
    /// Stop moving them: replicas stay where they are.
    Cancel,
    /// Move nothing: only show what would move.
    Look,
}

pub(super) fn plan(catalog: &Catalog) -> Plan {
    let planned = catalog.planned_moves(false);
    Plan {
        moving: catalog.replica_moves().collect(),
        copying: catalog.replica_copies(),
        planned: first(planned.moves),
        rebalancing: catalog.is_rebalancing() || catalog.is_spreading(),
        stuck: planned.stuck.map(|stuck| stuck.to_string()),
    }
}

pub(super) fn standing(catalog: &Catalog, node: NodeId) -> NodeStanding {
    match catalog.standing(node) {
        _ if catalog.replaced().contains_key(&node) => NodeStanding::Replaced,
        Some(Standing::Draining) => NodeStanding::Draining,
        Some(Standing::Removed) => NodeStanding::Removed,
        None => NodeStanding::Member,
    }
}

fn first(mut moves: Vec<Move>) -> Vec<Move> {
    moves.truncate(PLANNED_MAX);
    moves
}

impl Admin {
    /// Moves a node's replicas to other nodes. Returns the planned moves.
    pub async fn drain_node(&self, call: &Call, node: NodeId, moving: Moving) -> Result<Vec<Move>, Error> {
        let mut standing = None;
        if moving != Moving::Cancel {
            let planned = self.cluster.current_catalog(call).await?.state(|c| c.check_drain(node));
            let planned = planned.map_err(CatalogError::from)?;
            if moving == Moving::Look {
                return Ok(first(planned));
            }
            standing = Some(Standing::Draining);
        }
        self.cluster.at_catalog(call, CatalogCommand::SetStanding(SetStanding { node, standing })).await?;
        Ok(first(self.cluster.current_catalog(call).await?.state(|c| c.planned_moves(false)).moves))
    }

    /// Removes a node that holds no replicas from the cluster.
    pub async fn remove_node(&self, call: &Call, node: NodeId) -> Result<(), Error> {
        let command = SetStanding { node, standing: Some(Standing::Removed) };
        self.cluster.at_catalog(call, CatalogCommand::SetStanding(command)).await
    }

    /// Adds the groups that the nodes need, and spreads shards and replicas. Returns the planned moves of replicas.
    pub async fn rebalance(&self, call: &Call, moving: Moving) -> Result<Vec<Move>, Error> {
        let on = moving != Moving::Cancel;
        let spreads = self.cluster.current_catalog(call).await?.state(|c| c.level() >= Level::EXTENTS);
        if moving != Moving::Look {
            if spreads {
                self.cluster.change_topology(call, TopologyChange::SetSpreading { on }).await?;
            }
            self.cluster.at_catalog(call, CatalogCommand::SetRebalancing(SetRebalancing { on })).await?;
        }
        let mut catalog = self.cluster.current_catalog(call).await?.state(Catalog::clone);
        if spreads && on {
            // Groups that are added or removed save copies. Only a load report tells whether a retired one is empty.
            let reports = if catalog.unused_groups().is_empty() {
                LoadReports::default()
            } else {
                self.loads.collect(&catalog).await
            };
            balance::preview(&mut catalog, reports, History::default(), true);
        }
        Ok(first(catalog.planned_moves(on).moves))
    }

    /// Why these nodes, together with all nodes of `zone`, can't be stopped at the same time; empty if they can. Also
    /// returns which nodes these are.
    pub async fn reasons_not_to_stop(
        &self,
        call: &Call,
        nodes: &[NodeId],
        zone: Option<&Zone>,
    ) -> Result<(Vec<String>, BTreeSet<NodeId>), Error> {
        // Use the current catalog: it says which replica is moving, and which nodes exist.
        let catalog = self.cluster.current_catalog(call).await?;
        let mine = self.status.report()?;
        let (known, asked) = catalog.state(|c| meant(c, nodes, zone).map(|asked| (c.nodes().clone(), asked)))?;
        let mut answers = self.status.ask_all(&mine, &known).await;
        // Nobody may rely on a node that is about to go, too.
        answers.retain(|node, report| !report.stopping || asked.contains(node));
        let views = catalog.state(|c| self.status.group_views(c, &answers));
        let reason = |view: &GroupView| {
            let quorum = reasons_against(slice::from_ref(view), &asked).first().map(ToString::to_string);
            quorum.or_else(|| irreplaceable(view, &answers, &asked))
        };
        Ok((views.iter().filter_map(reason).collect(), asked))
    }
}

/// The named nodes, and those of the zone.
fn meant(catalog: &Catalog, named: &[NodeId], zone: Option<&Zone>) -> Result<BTreeSet<NodeId>, Error> {
    let unknown = |why: String| Error::new(Reason::NodeNotFound, why);
    if let Some(node) = named.iter().find(|node| !catalog.nodes().contains_key(node)) {
        return Err(unknown(format!("node {node} is not registered in this cluster")));
    }
    let mut nodes: BTreeSet<NodeId> = named.iter().copied().collect();
    if let Some(zone) = zone {
        let of_zone = catalog.nodes().iter().filter(|(_, node)| node.zone == *zone);
        nodes.extend(of_zone.map(|(id, _)| *id));
        if nodes.is_empty() {
            return Err(unknown(format!("no node is in zone {}", zone.as_str())));
        }
    }
    if nodes.is_empty() { Err(Error::invalid("node_ids", "name a node or a zone")) } else { Ok(nodes) }
}
