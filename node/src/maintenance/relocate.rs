//! Moves leaderships away from a node with a faulty link, to a replica that is better connected.
//!
//! Raft keeps a leader for as long as its heartbeats reach a majority. But a client may call any node, which must reach the
//! leader, and the leader's entries must get through as well as its heartbeats.
//!
//! Invariant: `balance.rs` gives no leadership back before its node is as well connected as the one that has it.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_probe::{Bug, Mark, planted, sometimes};
use braid_stream::ids::{GroupId, NodeId};

use super::balance::{MOVE, Streaks, has_caught_up};
use crate::peer::Health;
use crate::replication::{Groups, Transfer};

/// The time between two rounds.
pub const EVERY: Duration = Duration::from_millis(250);

/// Another replica must be better connected for this many rounds in a row. When a node dies, each peer believes that it is the
/// worst connected, until it hears that the others have noticed too.
const ROUNDS: u32 = 4;

/// The pause after an offer that was not taken: each one stops the Raft group's writes for a while.
pub(super) const AFTER_FAILURE: Duration = Duration::from_secs(5);

/// For each Raft group, in how many rounds in a row another replica was better connected.
#[derive(Default)]
pub struct Relocate(Streaks);

impl Relocate {
    /// Hands the group over, if this node leads it and should not.
    pub async fn run(&self, groups: &Groups, health: &Health, group: GroupId) {
        let Some(replica) = groups.replica(group).filter(|replica| replica.is_leader()) else {
            self.0.count(group, false);
            return;
        };
        let connectivity = health.connectivity(Instant::now());
        let is_better = |node: NodeId| connectivity.prefers(node) && !health.is_down(node);
        let should_move = replica.voters().into_iter().any(is_better) && !planted(Bug::LeadsOverBrokenLink);
        if self.0.count(group, should_move) < ROUNDS {
            return;
        }
        // Not the last entry: that may be what the link does not carry.
        let status = replica.status().replica;
        let fits = |node| is_better(node) && has_caught_up(&status, node, status.committed);
        let became = replica.hand_over(fits, MOVE).await;
        sometimes!(became == Transfer::Done, Mark::LeaderRelocated);
        if !matches!(became, Transfer::Refused { .. }) {
            tracing::warn!(group = group.0, ?became, "the leadership was offered to a node with better links");
        }
        if became == Transfer::NotTaken {
            time::sleep(AFTER_FAILURE).await;
        }
    }
}
