//! Moves leaderships: spreads them evenly over the nodes, and hands them over before a node stops.
//!
//! Invariant: a leadership is only offered to a replica whose log is at most [`LAG_MAX`] entries behind. So the group
//! has no leader for one round trip, not for the time of a catch-up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::LogIndex;
use braid_probe::{Bug, Mark, planted, sometimes};
use braid_stream::balance::leaders;
use braid_stream::ids::{GroupId, NodeId};
use futures_util::future::join_all;

use crate::peer::Health;
use crate::replication::{CatalogHandle, GroupReplica, Groups, ReplicaStatus, Transfer};

/// How many entries a successor may be behind; it receives them while the leadership moves.
const LAG_MAX: u64 = 64;

/// How long a leadership transfer may take before it counts as failed.
pub(super) const MOVE: Duration = Duration::from_secs(2);

/// Hands over one group that another node should lead, if that node is ready and as well connected as this one.
pub async fn move_one(catalog: &CatalogHandle, groups: &Groups, health: &Health, me: NodeId) {
    let connectivity = health.connectivity(Instant::now());
    let wanted = catalog.state(leaders);
    // An offer to a node that is down takes a second, so make only one per round.
    let mut silent = BTreeSet::new();
    for replica in groups.all() {
        let Some(to) = wanted.get(&replica.id()).copied() else { continue };
        if to == me || silent.contains(&to) || !replica.is_leader() {
            continue;
        }
        let status = replica.status().replica;
        let is_connected = connectivity.allows(to) || planted(Bug::LeadershipFlaps);
        if is_connected && has_caught_up(&status, to, status.last_log) {
            let became = replica.rebalance_leader(to, MOVE).await;
            tracing::info!(group = replica.id().0, to = to.0, ?became, "leadership offered to where it belongs");
            match became {
                // This refusal cost no time, so offer the next group.
                Transfer::Refused { silent: false, .. } => {}
                Transfer::Refused { silent: true, .. } => {
                    silent.insert(to);
                }
                Transfer::Done | Transfer::NotTaken => return,
            }
        }
    }
}

/// Whether the leader knows that `node` has its log up to `index`, or nearly.
pub(super) fn has_caught_up(status: &ReplicaStatus, node: NodeId, index: Option<LogIndex>) -> bool {
    let lag = |matched: Option<LogIndex>| index.unwrap_or_default().entries_since(matched.unwrap_or_default());
    status.matched.iter().any(|(known, matched)| *known == node && lag(*matched) <= LAG_MAX)
}

/// For each Raft group, the number of rounds in a row in which a condition has held.
#[derive(Default)]
pub(super) struct Streaks(Mutex<BTreeMap<GroupId, u32>>);

impl Streaks {
    /// Notes whether the condition holds in this round, and returns the streak's length.
    pub(super) fn count(&self, group: GroupId, holds: bool) -> u32 {
        let mut streaks = self.0.lock().expect("no panic while locked");
        if !holds {
            streaks.remove(&group);
            return 0;
        }
        let rounds = streaks.entry(group).or_default();
        *rounds += 1;
        *rounds
    }
}

/// Hands over the leaderships that this node should not have: its disk is full, or has damaged the group's data.
#[derive(Default)]
pub struct GiveWay {
    /// How the last offer of each group ended. While all disks are full, every offer ends in the same way.
    last: Mutex<BTreeMap<GroupId, Transfer>>,
}

impl GiveWay {
    /// As a group's leader: offers the leadership to the others, if there is a reason to. Logs how that ended, unless it
    /// ended like the last offer.
    pub async fn run(&self, groups: &Groups, group: GroupId) {
        let Some(replica) = groups.replica(group) else { return };
        let Some(why) = replica.unfit() else { return self.forget(group) };
        let became = replica.hand_over(|_| true, MOVE).await;
        sometimes!(became == Transfer::Done, Mark::GaveWay);
        if self.is_news(group, &became) {
            tracing::warn!(group = group.0, ?became, "the leadership was offered to others: {why}");
        }
    }

    fn is_news(&self, group: GroupId, became: &Transfer) -> bool {
        let before = self.last.lock().expect("no panic while locked").insert(group, became.clone());
        before.as_ref() != Some(became) || !matches!(became, Transfer::Refused { .. })
    }

    fn forget(&self, group: GroupId) {
        self.last.lock().expect("no panic while locked").remove(&group);
    }
}

/// Hands over every leadership of this node, before the node stops. The balancers of the others would bring them back meanwhile.
pub async fn hand_over(groups: &Groups) {
    let all = groups.all();
    join_all(all.iter().map(|replica| replica.refuse_offers())).await;
    let led: Vec<Arc<GroupReplica>> = all.into_iter().filter(|g| g.is_leader()).collect();
    let moves = led.iter().map(|replica| async {
        let became = replica.hand_over(|_| true, MOVE).await;
        if became == Transfer::Done {
            settle_proposals(replica).await;
        }
        (replica.id(), became)
    });
    let kept: Vec<_> = join_all(moves).await.into_iter().filter(|(_, became)| *became != Transfer::Done).collect();
    if !kept.is_empty() {
        tracing::warn!("no other node took over {} Raft groups: {kept:?}", kept.len());
    }
}

/// Waits until a former leader has applied its log. Only the new leader can tell it that its last proposals are committed:
/// if the node closed its peer connections first, those puts would end with an unknown outcome.
async fn settle_proposals(replica: &GroupReplica) {
    let Some(last) = replica.log().last_id() else { return };
    let mut applied = replica.applied();
    let settled = async move { applied.wait_for(|applied| *applied >= last.index).await.is_ok() };
    if !time::timeout(MOVE, settled).await.unwrap_or(false) {
        tracing::info!(group = replica.id().0, "stopping before the last log entries are applied");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// While all disks were full, every leader wrote a warning every two seconds.
    #[test]
    fn an_offer_that_ends_like_the_last_one_is_no_news() {
        let refused = |why: &str| Transfer::Refused { why: why.into(), silent: false };
        let give_way = GiveWay::default();
        let group = GroupId(1);
        let is_news = |became: Transfer| give_way.is_news(group, &became);
        assert!(is_news(refused("node 2: its disk is full")));
        assert!(!is_news(refused("node 2: its disk is full")));
        assert!(is_news(refused("node 2: no answer")));
        assert!(is_news(Transfer::NotTaken) && is_news(Transfer::NotTaken), "an election followed each time");
        assert!(is_news(refused("node 2: no answer")));
        give_way.forget(group);
        assert!(is_news(refused("node 2: no answer")), "there was no reason for an offer in between");
        assert!(give_way.is_news(GroupId(2), &refused("node 2: no answer")), "another group");
    }
}
