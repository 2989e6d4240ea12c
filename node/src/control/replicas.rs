//! Changes a group's Raft membership to what the catalog says: a new replica is a learner first, then a voter. The
//! group's leader also begins and ends the moves of its replicas.
//!
//! Invariant: only its own leader changes a group's membership, one step at a time, and a replica votes only once it
//! has the log up to the entry that named it. A new leader continues where the old one stopped: it compares the same
//! two lists, after it has checked that its catalog is up to date. Each step follows from one snapshot of the
//! catalog.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Catalog;
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::ids::{GroupId, NodeId};
use braid_stream::moves::Rooms;
use braid_stream::outage::LAG_MAX;

use super::StepError;
use super::remote::propose_to_catalog;
use crate::peer::{Directory, Links};
use crate::replication::{CatalogHandle, GroupReplica};

/// How long one step may take before the next round tries again.
const STEP: Duration = Duration::from_secs(10);

/// How long another voter may take to take over from a leader that leaves the group.
const HAND_OVER: Duration = Duration::from_secs(2);

/// Takes a group that this node leads one step towards the catalog's list of replicas. `measure` asks nodes how much
/// room they have for the group's replica.
pub async fn carry_out<F: Future<Output = Rooms>>(
    catalog: &CatalogHandle,
    replica: &Arc<GroupReplica>,
    links: &Links,
    measure: impl FnOnce(BTreeSet<NodeId>) -> F,
) {
    let group = replica.id();
    match time::timeout(STEP, step(catalog, replica, links, measure)).await {
        Ok(Ok(Change::Nothing)) => {}
        Ok(Ok(Change::Made { from, to })) => {
            tracing::info!(group = group.0, "replicas are now {to:?}, were {from:?}");
        }
        Ok(Ok(Change::Awaited)) => reachable!(Mark::VoterAwaited),
        Ok(Err(e)) => tracing::info!(group = group.0, "replicas not changed yet: {e}"),
        Err(_) => tracing::info!(group = group.0, "replicas not changed within {} s", STEP.as_secs()),
    }
}

/// What one step did for a group.
enum Change {
    Nothing,
    /// New voters have to catch up first, or another replica has to take over the leadership.
    Awaited,
    Made {
        from: BTreeSet<NodeId>,
        to: BTreeSet<NodeId>,
    },
}

/// A group's Raft membership, as its leader knows it.
#[derive(PartialEq, Eq)]
struct Members {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    /// Whether the voters are committed, and no change is in progress.
    is_settled: bool,
}

impl Members {
    fn read(replica: &GroupReplica) -> Members {
        let status = replica.status().replica;
        let voters = BTreeSet::from_iter(status.voters);
        let is_settled = replica.settled_voters().as_ref() == Some(&voters);
        Members { voters, learners: BTreeSet::from_iter(status.learners), is_settled }
    }
}

enum Action {
    /// An interrupted change can leave a learner behind. When its node got a replica of the group again later, the leader
    /// believed that it still had the old one's log, and sent it nothing (simulator, seed 920000155 of a0c7fad).
    RemoveLearners(BTreeSet<NodeId>),
    /// Begins or ends a move. The group's leader does this, not the catalog's: a group that has a leader can be changed,
    /// and that leader knows first when the change is done.
    Propose(CatalogCommand),
    ChangeVoters(BTreeSet<NodeId>),
}

async fn step<F: Future<Output = Rooms>>(
    catalog: &CatalogHandle,
    replica: &Arc<GroupReplica>,
    links: &Links,
    measure: impl FnOnce(BTreeSet<NodeId>) -> F,
) -> Result<Change, StepError> {
    let group = replica.id();
    let failed = |error| StepError::Propose { group, error };
    let members = Members::read(replica);
    // This first look only tells whether the calls below are needed.
    let targets = match catalog.state(|c| decide(c, group, &members, &Rooms::new())) {
        None => return Ok(Change::Nothing),
        Some(Action::Propose(CatalogCommand::BeginMove(next))) => catalog.state(|c| c.drain_targets(group, next.from)),
        Some(_) => BTreeSet::new(),
    };
    let rooms = if targets.len() > 1 { measure(targets).await } else { Rooms::new() };
    // The voters may already follow a newer catalog than the one on this node. By the old catalog, a replica that left
    // would become a voter again while it deletes its data. So ask the catalog's leader, after the voters were read.
    if !planted(Bug::ChangedOnBelief) && !catalog.is_current().await {
        return Ok(Change::Awaited);
    }
    match catalog.state(|c| decide(c, group, &members, &rooms)) {
        None => {}
        Some(Action::RemoveLearners(learners)) => {
            replica.remove_learners(learners).await.map_err(failed)?;
            reachable!(Mark::LearnerForgotten);
        }
        Some(Action::Propose(command)) => {
            // A former leader may still have the voters of an earlier move. After a move ends, a replica is deleted.
            replica.ensure_linearizable().await.map_err(failed)?;
            if Members::read(replica) == members {
                propose_to_catalog(catalog, links, command).await?;
            }
        }
        Some(Action::ChangeVoters(wanted)) => {
            let is_made = change(replica, &members.voters, &wanted, links.directory()).await?;
            return Ok(if is_made { Change::Made { from: members.voters, to: wanted } } else { Change::Awaited });
        }
    }
    Ok(Change::Nothing)
}

fn decide(catalog: &Catalog, group: GroupId, members: &Members, rooms: &Rooms) -> Option<Action> {
    if members.voters.is_empty() {
        return None;
    }
    let wanted = wanted(catalog, group, &members.voters);
    if members.is_settled {
        let unwanted = &members.learners - &wanted;
        // Every node has a copy of the catalog.
        if !unwanted.is_empty() && group != GroupId::CATALOG {
            return Some(Action::RemoveLearners(unwanted));
        }
        if let Some(command) = catalog.move_step(group, &members.voters, rooms) {
            return Some(Action::Propose(command));
        }
    }
    // An interrupted change from one voter to three leaves a joint membership, which has all three and still needs the first.
    let may_be_joint = !members.is_settled && catalog.replication_source(group).is_some();
    (wanted != members.voters || may_be_joint).then_some(Action::ChangeVoters(wanted))
}

/// The nodes that should vote in a group whose voters are `now`.
fn wanted(catalog: &Catalog, group: GroupId, now: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    match catalog.groups().get(&group) {
        Some(nodes) => nodes.iter().copied().collect(),
        // The group was removed.
        None if group != GroupId::CATALOG => now.clone(),
        None if planted(Bug::ReplacedOnce) => {
            now.iter().map(|n| catalog.replaced().get(n).copied().unwrap_or(*n)).collect()
        }
        // The catalog's voters are not named yet: the founders vote, or the nodes that replaced them.
        None if catalog.voters().is_empty() => now.iter().map(|n| catalog.holder(*n)).collect(),
        None => catalog.voters().iter().copied().collect(),
    }
}

/// Changes the group's voters to `wanted`. Returns false while new voters still have to catch up.
async fn change(
    replica: &Arc<GroupReplica>,
    now: &BTreeSet<NodeId>,
    wanted: &BTreeSet<NodeId>,
    directory: &Directory,
) -> Result<bool, StepError> {
    let failed = |error| StepError::Propose { group: replica.id(), error };
    let learners: BTreeSet<NodeId> = replica.status().replica.learners.into_iter().collect();
    for node in wanted.difference(now).filter(|node| !learners.contains(node)) {
        let address = directory.get(*node).ok_or(StepError::UnknownNode(*node))?.peer_address;
        replica.add_learner(*node, &address).await.map_err(failed)?;
    }
    if planted(Bug::VoterDropped) {
        return replica.set_voters(&wanted.intersection(now).copied().collect()).await.map(|()| true).map_err(failed);
    }
    if !replica.have_caught_up(wanted) && !planted(Bug::VoterWithoutLog) {
        return Ok(false);
    }
    // If the old voters are no majority of the new ones, every write waits for a new one. A long copy leaves it far behind.
    let needs_new_voter = 2 * wanted.intersection(now).count() <= wanted.len();
    if needs_new_voter && !wanted.difference(now).all(|node| is_near(replica, *node)) {
        return Ok(false);
    }
    if !wanted.contains(&directory.me().node) && !wanted.is_disjoint(now) {
        // A leader that leaves the group lets another one remove it, so that the group always has a leader.
        reachable!(Mark::LeaderLeaves);
        let became = replica.hand_over(|to| wanted.contains(&to), HAND_OVER).await;
        tracing::info!(group = replica.id().0, ?became, "this node leaves the Raft group: leadership handed over");
        return Ok(false);
    }
    replica.set_voters(wanted).await.map(|()| true).map_err(failed)
}

/// Whether the leader knows that the node lacks only a few entries of its log.
fn is_near(replica: &GroupReplica, node: NodeId) -> bool {
    let status = replica.status().replica;
    let matched = status.matched.iter().find(|(other, _)| *other == node).and_then(|(_, index)| *index);
    matched.is_some_and(|index| status.last_log.unwrap_or_default().entries_since(index) <= LAG_MAX)
}
