//! Operations: draining and removing nodes, rebalancing replicas, and whether a node can be stopped safely.
//!
//! Invariant: the catalog decides and plans the moves; the groups' leaders carry them out.

use std::collections::BTreeSet;

use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::balance::{self, History, Survey};
use braid_stream::catalog::{Catalog, CatalogError, Standing, TopologyChange};
use braid_stream::catalog_command::{CatalogCommand, SetRebalancing, SetStanding};
use braid_stream::ids::{GroupId, NodeId, Zone};
use braid_stream::moves::Move;
use braid_stream::outage::{GroupView, Unsafe, Voter, reasons_against};

use super::Service;
use super::cluster::{Answers, merge};
use crate::call::{Call, Error, GroupReport, Reason};

/// Most planned moves in an answer: an operator wants to see how many there are, and which come next.
const PLANNED_MAX: usize = 1_000;

/// A voter does not count as live if its leader has not heard from it for this many election timeouts.
pub(super) const SILENT_TIMEOUTS: u64 = 2;

/// Moves of replicas: under way and planned.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The moves that are under way.
    pub moving: Vec<Move>,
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

impl Service {
    /// Moves a node's replicas to other nodes. Returns the planned moves.
    pub async fn drain_node(&self, call: &Call, node: NodeId, moving: Moving) -> Result<Vec<Move>, Error> {
        let standing = match moving {
            Moving::Look => {
                let planned = self.current_catalog(call).await?.state(|c| c.moves_to_drain(node));
                return planned.map(first).map_err(|e| CatalogError::from(e).into());
            }
            Moving::Begin => Some(Standing::Draining),
            Moving::Cancel => None,
        };
        self.at_catalog(call, CatalogCommand::SetStanding(SetStanding { node, standing })).await?;
        Ok(first(self.current_catalog(call).await?.state(|c| c.planned_moves(false)).moves))
    }

    /// Removes a node that holds no replicas from the cluster.
    pub async fn remove_node(&self, call: &Call, node: NodeId) -> Result<(), Error> {
        let command = SetStanding { node, standing: Some(Standing::Removed) };
        self.at_catalog(call, CatalogCommand::SetStanding(command)).await
    }

    /// Adds the groups that the nodes need, and spreads shards and replicas. Returns the planned moves of replicas.
    pub async fn rebalance(&self, call: &Call, moving: Moving) -> Result<Vec<Move>, Error> {
        let on = moving != Moving::Cancel;
        let spreads = self.current_catalog(call).await?.state(|c| c.level() >= Level::EXTENTS);
        if moving != Moving::Look {
            if spreads {
                self.change_topology(call, TopologyChange::SetSpreading { on }).await?;
            }
            self.at_catalog(call, CatalogCommand::SetRebalancing(SetRebalancing { on })).await?;
        }
        let mut catalog = self.current_catalog(call).await?.state(Catalog::clone);
        if spreads && on {
            // Groups that are added or removed save copies. Only a survey tells whether a retired one is empty.
            let survey =
                if catalog.unused_groups().is_empty() { Survey::default() } else { self.survey(&catalog).await };
            balance::preview(&mut catalog, survey, History::default(), true);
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
    ) -> Result<(Vec<Unsafe>, BTreeSet<NodeId>), Error> {
        // Use the current catalog: it says which replica is moving, and which nodes exist.
        let (catalog, mine) = (self.current_catalog(call).await?, self.report()?);
        let (known, asked) = catalog.state(|c| meant(c, nodes, zone).map(|asked| (c.nodes().clone(), asked)))?;
        let mut answers = self.ask_all(&mine, &known).await;
        // Nobody may rely on a node that is about to go, too.
        answers.retain(|node, report| !report.stopping || asked.contains(node));
        let views = catalog.state(|c| views(c, &answers, SILENT_TIMEOUTS * self.election_timeout_ms));
        Ok((reasons_against(&views, &asked), asked))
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

/// Every group, as the nodes have just reported it.
pub(super) fn views(catalog: &Catalog, answers: &Answers, silent_ms: u64) -> Vec<GroupView> {
    let merged = merge(answers);
    let groups = catalog.groups().keys().copied().chain([GroupId::CATALOG]);
    groups
        .map(|group| match merged.get(&group) {
            Some(report) => view(catalog, report, answers, silent_ms),
            None => unled(catalog, group, answers),
        })
        .collect()
}

fn view(catalog: &Catalog, report: &GroupReport, answers: &Answers, silent_ms: u64) -> GroupView {
    let group = report.group;
    let of = |node: NodeId| answers.get(&node)?.groups.iter().find(|it| it.group == group);
    let leader = report.leader.filter(|leader| {
        let own = of(*leader);
        own.is_some_and(|own| own.leader == Some(*leader) && own.stopped.is_none())
    });
    if leader.is_none() && !planted(Bug::UnledByOneReplica) {
        return unled(catalog, group, answers);
    }
    let mut voters: Vec<Voter> = report
        .replicas
        .iter()
        .filter(|replica| replica.voter)
        .map(|replica| {
            let own = of(replica.node).filter(|own| own.stopped.is_none());
            let is_leader = Some(replica.node) == report.leader;
            let heard = is_leader || replica.heard_ms_ago.is_some_and(|ms| ms <= silent_ms);
            Voter {
                node: replica.node,
                live: own.is_some() && heard,
                closed: own.is_none() && answers.contains_key(&replica.node),
                stalled: answers.get(&replica.node).is_some_and(|node| node.disk_stalled_for.is_some()),
                may_lead: own.is_some_and(|own| own.damaged.is_none()),
                // A leader of an older version says that it lacks nothing, whatever is on its disk.
                lag: if is_leader { Some(report.last_log.entries_since(report.durable)) } else { replica.lag },
            }
        })
        .collect();
    let wanted: BTreeSet<NodeId> = catalog.placement().remove(&group).unwrap_or_default().into_iter().collect();
    let changing = !wanted.is_empty() && wanted != voters.iter().map(|it| it.node).collect();
    let under_way = catalog.move_of(group);
    let moving = changing || under_way.is_some();
    if moving && !planted(Bug::JoiningNotCounted) {
        // The leader's report may be from before they got a vote: a node that does not answer keeps the question waiting.
        let joining: BTreeSet<NodeId> = wanted.into_iter().chain(under_way.map(|it| it.to)).collect();
        let known: BTreeSet<NodeId> = voters.iter().map(|it| it.node).collect();
        voters.extend(joining.difference(&known).map(|node| unheard(*node)));
    }
    GroupView { group, leader, moving, voters }
}

/// A group whose leader does not answer. Nobody else knows its voters, so every node that may vote counts as a voter,
/// and none of them as live. One replica's own report is not enough: a new replica is empty, and knows no voters until
/// a leader has sent it something.
fn unled(catalog: &Catalog, group: GroupId, answers: &Answers) -> GroupView {
    let placed = catalog.placement().remove(&group).unwrap_or_default().into_iter();
    let replicas =
        answers.values().flat_map(|it| &it.groups).filter(|it| it.group == group).flat_map(|it| &it.replicas);
    let said = replicas.filter(|it| it.voter).map(|it| it.node);
    let voters: BTreeSet<NodeId> = placed.chain(said).collect();
    GroupView { group, leader: None, moving: false, voters: voters.into_iter().map(unheard).collect() }
}

fn unheard(node: NodeId) -> Voter {
    Voter { node, live: false, closed: false, stalled: false, may_lead: false, lag: None }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use braid_log::LogIndex;

    use super::super::cluster::tests::{group, node};
    use super::*;
    use crate::call::ReplicaReport;

    fn replica(id: u64, heard_ms_ago: Option<u64>) -> ReplicaReport {
        ReplicaReport {
            node: NodeId(id),
            zone: String::new(),
            matched: Some(LogIndex(9)),
            lag: Some(0),
            voter: true,
            heard_ms_ago,
        }
    }

    #[test]
    fn a_voter_counts_if_it_answers_and_its_leader_hears_it() {
        let led = group(0, Some(1), vec![replica(1, None), replica(2, Some(40)), replica(3, Some(9_000))]);
        let follows = group(0, Some(1), Vec::new());
        let mut answers =
            BTreeMap::from([node(1, vec![led.clone()]), node(2, vec![follows.clone()]), node(3, vec![follows])]);
        let catalog = Catalog::new();
        let live = |answers: &Answers| {
            let seen = view(&catalog, &led, answers, 2_000);
            (seen.leader.is_some(), seen.voters.iter().map(|it| it.live).collect::<Vec<_>>())
        };
        assert_eq!(live(&answers), (true, vec![true, true, false]), "node 3 is not heard by its leader");
        answers.remove(&NodeId(2));
        assert_eq!(live(&answers), (true, vec![true, false, false]), "node 2 does not answer");
        answers.get_mut(&NodeId(1)).unwrap().groups[0].stopped = Some("fsync".into());
        assert_eq!(live(&answers), (false, vec![false, false, false]), "its leader has stopped");
    }

    /// Simulator, seed 110002278: of a group's replicas, only a new one answered. It knew no voters yet, so it counted
    /// as safe to stop one of the two others.
    #[test]
    fn of_a_group_that_is_not_led_whoever_may_vote_counts() {
        let empty = group(0, None, Vec::new());
        let told = group(0, None, vec![replica(4, None), replica(5, None)]);
        let answers = BTreeMap::from([node(4, vec![told]), node(6, vec![empty.clone()])]);
        let seen = view(&Catalog::new(), &empty, &answers, 2_000);
        assert_eq!((seen.leader, seen.voters.len()), (None, 2));
        let stop = |node| reasons_against(std::slice::from_ref(&seen), &BTreeSet::from([NodeId(node)])).len();
        assert_eq!((stop(4), stop(5), stop(7)), (1, 1, 0));
    }
}
