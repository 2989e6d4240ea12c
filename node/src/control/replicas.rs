//! Changes a group's Raft membership to what the catalog says: a new replica is a learner first, then a voter. The
//! group's leader also begins and ends the moves of its replicas.
//!
//! Invariant: only its own leader changes a group's membership, one step at a time, and a replica votes only once it
//! has the log up to the entry that named it. A new leader continues where the old one stopped: it compares the same
//! two lists, after it has checked that its catalog is up to date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::ids::{GroupId, NodeId};

use super::StepError;
use super::remote::propose_to_catalog;
use crate::peer::{Directory, Links};
use crate::replication::{CatalogHandle, GroupReplica};

/// How long one step may take before the next round tries again.
const STEP: Duration = Duration::from_secs(10);

/// How long another voter may take to take over from a leader that leaves the group.
const HAND_OVER: Duration = Duration::from_secs(2);

/// Takes a group that this node leads one step towards the catalog's list of replicas.
pub async fn carry_out(catalog: &CatalogHandle, replica: &Arc<GroupReplica>, links: &Links) {
    let group = replica.id();
    match time::timeout(STEP, step(catalog, replica, links)).await {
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

async fn step(catalog: &CatalogHandle, replica: &Arc<GroupReplica>, links: &Links) -> Result<Change, StepError> {
    let group = replica.id();
    let now: BTreeSet<NodeId> = replica.status().replica.voters.into_iter().collect();
    let mut shall = wanted(catalog, group, &now);
    if now.is_empty() {
        return Ok(Change::Nothing);
    }
    if now == shall {
        if forget_learners(replica, &shall).await? {
            return Ok(Change::Nothing);
        }
        return advance_move(catalog, replica, &shall, links).await.map(|()| Change::Nothing);
    }
    // The voters may already follow a newer catalog than the one on this node. By the old catalog, a replica that left
    // would become a voter again while it deletes its data. So ask the catalog's leader, after the voters were read.
    if !planted(Bug::ChangedOnBelief) && !catalog.is_current().await {
        return Ok(Change::Awaited);
    }
    shall = wanted(catalog, group, &now);
    if now == shall {
        return Ok(Change::Nothing);
    }
    match change(replica, &now, &shall, links.directory()).await? {
        true => Ok(Change::Made { from: now, to: shall }),
        false => Ok(Change::Awaited),
    }
}

/// The nodes that should vote in a group whose voters are `now`.
fn wanted(catalog: &CatalogHandle, group: GroupId, now: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    catalog.state(|c| match c.groups().get(&group) {
        Some(nodes) => nodes.iter().copied().collect(),
        // The group was removed.
        None if group != GroupId::CATALOG => now.clone(),
        None if planted(Bug::ReplacedOnce) => now.iter().map(|n| c.replaced().get(n).copied().unwrap_or(*n)).collect(),
        // The catalog's voters are not named yet: the founders vote, or the nodes that replaced them.
        None if c.voters().is_empty() => now.iter().map(|n| c.holder(*n)).collect(),
        None => c.voters().iter().copied().collect(),
    })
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
    if !wanted.contains(&directory.me().node) && !wanted.is_disjoint(now) {
        // A leader that leaves the group lets another one remove it, so that the group always has a leader.
        reachable!(Mark::LeaderLeaves);
        let became = replica.hand_over(|to| wanted.contains(&to), HAND_OVER).await;
        tracing::info!(group = replica.id().0, ?became, "this node leaves the Raft group: leadership handed over");
        return Ok(false);
    }
    replica.set_voters(wanted).await.map(|()| true).map_err(failed)
}

/// Removes learners that shall not vote, and returns whether there were any. An interrupted change can leave one behind.
/// When its node got a replica of the group again later, the leader believed that it still had the old one's log, and
/// sent it nothing (simulator, seed 920000155 of a0c7fad).
async fn forget_learners(replica: &GroupReplica, wanted: &BTreeSet<NodeId>) -> Result<bool, StepError> {
    let group = replica.id();
    let learners = replica.status().replica.learners.into_iter();
    let left: BTreeSet<NodeId> = learners.filter(|node| !wanted.contains(node)).collect();
    // Every node has a copy of the catalog.
    if left.is_empty() || group == GroupId::CATALOG {
        return Ok(false);
    }
    replica.remove_learners(left).await.map_err(|error| StepError::Propose { group, error })?;
    reachable!(Mark::LearnerForgotten);
    Ok(true)
}

/// Ends the move of one of this group's replicas, or begins the next move if it concerns this group.
///
/// The group's leader does this, not the catalog's: a group that has a leader can be changed, and that leader knows
/// first when the change is done.
async fn advance_move(
    catalog: &CatalogHandle,
    replica: &GroupReplica,
    wanted: &BTreeSet<NodeId>,
    links: &Links,
) -> Result<(), StepError> {
    let group = replica.id();
    if replica.settled_voters().as_ref() != Some(wanted) {
        return Ok(());
    }
    let (moving, next) = catalog.state(|c| (c.move_of(group), c.next_move()));
    let command = match (moving, next) {
        (_, Some(Ok(next))) if next.group == group => CatalogCommand::BeginMove(next),
        (Some(moving), _) => CatalogCommand::EndMove(moving),
        _ => return Ok(()),
    };
    // A former leader may still have the voters of an earlier move. After a move ends, a replica is deleted.
    replica.ensure_linearizable().await.map_err(|error| StepError::Propose { group, error })?;
    propose_to_catalog(catalog, links, command).await
}
