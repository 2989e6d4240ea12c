//! Decides when the cluster gives up on silent nodes, and rebuilds their replicas on others.
//!
//! Invariant: it acts only on a fault that is confined to some nodes of one zone. Anything larger is more likely a network or power
//! failure that passes, and copies would load the replicas that are left.
//!
//! Not here: the copies. An evacuation is a drain (`catalog/moving.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::Catalog;
use crate::ids::{GroupId, NodeId, Zone};
use crate::outage::GroupView;

/// Why silent nodes are not evacuated.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Restraint {
    #[error("maintenance is announced")]
    Maintenance,
    #[error("nodes of several zones are silent")]
    SeveralZones,
    #[error("zone {0} has no other node that could take the replicas")]
    WholeZone(Zone),
    #[error("Raft group {0} lacks a leader or another replica, so its quorum is at risk")]
    QuorumAtRisk(GroupId),
    #[error("node {0} still responds to other nodes")]
    Heard(NodeId),
    #[error("node {node} has {} s left to return", left.as_secs())]
    Early { node: NodeId, left: Duration },
}

/// The nodes to evacuate now. `silent`: for how long each has not responded to the catalog's leader. `groups`: as their leaders
/// have just reported them.
///
/// All silent nodes go together, or none: otherwise one of them could be chosen to take another's replicas.
pub fn dead_nodes(
    catalog: &Catalog,
    silent: &BTreeMap<NodeId, Duration>,
    groups: &[GroupView],
    replace_after: Duration,
    now_ms: u64,
) -> Result<BTreeSet<NodeId>, Restraint> {
    let members = catalog.places().into_iter().filter(|(_, place)| !place.emptied);
    let (dead, live): (BTreeMap<_, _>, BTreeMap<_, _>) = members.partition(|(node, _)| silent.contains_key(node));
    let Some(zone) = dead.values().next().map(|place| &place.zone) else { return Ok(BTreeSet::new()) };
    if now_ms < catalog.maintenance_until_ms() {
        return Err(Restraint::Maintenance);
    }
    if dead.values().any(|place| place.zone != *zone) {
        return Err(Restraint::SeveralZones);
    }
    if live.values().all(|place| place.zone != *zone) {
        return Err(Restraint::WholeZone(zone.clone()));
    }
    if let Some(&node) = dead.keys().find(|node| silent[node] < replace_after) {
        return Err(Restraint::Early { node, left: replace_after - silent[&node] });
    }
    for group in groups {
        let Some(lost) = group.voters.iter().find(|voter| dead.contains_key(&voter.node)) else { continue };
        // A leader knows the lag of a replica only while it hears from it.
        if lost.live || lost.lag.is_some() {
            return Err(Restraint::Heard(lost.node));
        }
        let others = group.voters.iter().filter(|voter| voter.live && voter.may_lead).count();
        if group.leader.is_none() || others < 2 {
            return Err(Restraint::QuorumAtRisk(group.group));
        }
    }
    Ok(dead.into_keys().collect())
}
