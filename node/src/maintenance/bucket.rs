//! Moves leaderships away from a node that can't use the object store.
//!
//! Invariant: only a replica that can use it takes over. So an outage that all nodes share moves nothing.

use braid_env::time::{self, Instant};
use braid_stream::ids::GroupId;

use super::balance::{MOVE, has_caught_up};
use super::relocate::AFTER_FAILURE;
use crate::peer::Health;
use crate::replication::{Groups, Transfer};

/// As a group's leader: offers the leadership to each other voter, until one accepts.
pub async fn give_way(groups: &Groups, health: &Health, group: GroupId) {
    let Some(replica) = groups.replica(group) else { return };
    let status = replica.status().replica;
    // A node with worse links would hand the leadership back.
    let connectivity = health.connectivity(Instant::now());
    let mut successors = replica.successors();
    successors.retain(|node| connectivity.allows(*node) && has_caught_up(&status, *node, status.committed));
    for successor in successors {
        let became = replica.rebalance_leader(successor, MOVE).await;
        if matches!(became, Transfer::Refused { .. }) {
            continue;
        }
        tracing::warn!(group = group.0, ?became, "the leadership was offered to a node that can use the object store");
        if became == Transfer::NotTaken {
            time::sleep(AFTER_FAILURE).await;
        }
        return;
    }
}
