//! Moves leaderships away from a slow or hung disk.
//!
//! Invariant: a leader gives way only if the other voters form a quorum whose disks have just proven to be much faster. So a
//! slowness that all nodes share moves nothing. `balance.rs` gives the leadership back only when the disk has recovered.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Mark, sometimes};
use braid_stream::ids::{GroupId, NodeId};
use futures_util::future::join_all;

use super::balance::{MOVE, has_caught_up};
use super::relocate::AFTER_FAILURE;
use crate::peer::Health;
use crate::replication::{GroupReplica, Groups, Transfer};

/// The others must flush in this part of the leader's time. Among equal disks, a write can take twice as long as another,
/// because it waits for the fsync before its own.
const FASTER_BY: u32 = 4;

/// As a group's leader: hands the group over if its disk holds it up.
pub async fn give_way(groups: &Groups, health: &Health, group: GroupId) {
    let Some(replica) = groups.replica(group) else { return };
    let Some(flush_time) = replica.excessive_flush_time() else { return };
    let status = replica.status().replica;
    // Unless the followers commit without this disk, they are no better.
    if status.committed <= replica.log().durable_index() {
        return;
    }
    let followers = status.voters.iter().copied().filter(|voter| Some(*voter) != status.leader).collect();
    let faster = flushing_within(&replica, followers, flush_time / FASTER_BY).await;
    // If only this process was paused, its writes have ended meanwhile.
    if faster.len() <= status.voters.len() / 2 || replica.excessive_flush_time().is_none() {
        return;
    }
    // A node with worse links would hand the leadership back, unless this disk has stalled.
    let connectivity = health.connectivity(Instant::now());
    let would_keep = |node| connectivity.allows(node) || replica.disk_stalled_for().is_some();
    let fits = |node| faster.contains(&node) && would_keep(node) && has_caught_up(&status, node, status.committed);
    let became = replica.hand_over(fits, MOVE).await;
    sometimes!(became == Transfer::Done, Mark::SlowDiskGaveWay);
    if !matches!(became, Transfer::Refused { .. }) {
        replica.note_slow_disk();
        tracing::warn!(
            group = group.0,
            ?became,
            ?flush_time,
            "the leadership was offered to a node with a faster disk"
        );
    }
    if became == Transfer::NotTaken {
        time::sleep(AFTER_FAILURE).await;
    }
}

/// Has each of `nodes` flush its log, and returns those that take at most `limit`.
async fn flushing_within(replica: &GroupReplica, nodes: Vec<NodeId>, limit: Duration) -> Vec<NodeId> {
    let probes =
        nodes.into_iter().map(|node| async move { (replica.time_flush_of(node).await? <= limit).then_some(node) });
    join_all(probes).await.into_iter().flatten().collect()
}
