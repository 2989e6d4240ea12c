//! Thrifty replication: decides when a data group's leader sends entries to its spare follower.
//!
//! Of three voters, a quorum needs only the leader and the faster follower. The other one is the *spare*. It gets many small entries
//! in one request, and writes them with one fsync. If the faster follower stalls, the spare answers first, and they change roles.
//!
//! Invariant: the follower that acknowledged the newest entry first never waits, and neither does one that has a backlog, or
//! a waiting reader (`awaited.rs`).

use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::RaftHandle;
use super::raft::{LogId, Membership};

/// A larger request would save little more, and its entries would have left the CPU's cache.
const BATCH_BYTES: u64 = 512 << 10;

/// Well below the lag at which a follower is offered no leadership (`maintenance/balance.rs`).
const BATCH_ENTRIES: usize = 16;

/// A request to a follower, with at least one entry.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub last: LogId,
    pub entries: usize,
    pub bytes: u64,
    /// The time since the previous request with entries.
    pub collected_for: Duration,
}

type IsEligible = Box<dyn Fn(NodeId) -> bool + Send + Sync>;

/// The roles of one group's followers. It is made before the group's Raft, and delays nothing until it [watches](Spare::watch) that.
pub struct Spare {
    delay: Duration,
    is_eligible: OnceLock<IsEligible>,
    /// The newest entry that a follower has acknowledged, and the follower that was first.
    fastest: Mutex<Option<(LogId, NodeId)>>,
}

impl Spare {
    /// With a `delay` of zero, both followers get each entry at once.
    pub fn new(delay: Duration) -> Spare {
        Spare { delay, is_eligible: OnceLock::new(), fastest: Mutex::default() }
    }

    pub fn watch(&self, raft: &RaftHandle) {
        let (metrics, me) = (raft.server_metrics(), *raft.node_id());
        self.is_eligible.get_or_init(|| {
            Box::new(move |node| are_two_of_three(metrics.borrow_watched().membership_config.membership(), me, node))
        });
    }

    /// Notes that `follower` has stored the entries up to `last`. Returns true if it was first, and so must not wait any longer.
    pub(super) fn acknowledged(&self, follower: NodeId, last: LogId) -> bool {
        if !self.applies_to(follower) {
            return false;
        }
        let mut fastest = self.lock();
        let is_first = fastest.is_none_or(|(newest, _)| newest < last);
        if is_first {
            *fastest = Some((last, follower));
        }
        is_first
    }

    /// When `follower` may get more entries after a `request` that leaves `now`, if it has to wait.
    pub(super) fn pause_until(&self, follower: NodeId, request: Request, now: Instant) -> Option<Instant> {
        let (newest, fastest) = (*self.lock())?;
        let is_spare = follower != fastest && request.last >= newest && self.applies_to(follower);
        (is_spare && request.bytes < BATCH_BYTES).then(|| now + request.time_to_fill().min(self.delay))
    }

    fn applies_to(&self, follower: NodeId) -> bool {
        !self.delay.is_zero() && self.is_eligible.get().is_some_and(|is_eligible| is_eligible(follower))
    }

    fn lock(&self) -> MutexGuard<'_, Option<(LogId, NodeId)>> {
        self.fastest.lock().expect("no panic while locked")
    }
}

impl Request {
    /// How long a whole batch takes to collect at this request's rate.
    fn time_to_fill(&self) -> Duration {
        let filled = f64::max(self.bytes as f64 / BATCH_BYTES as f64, self.entries as f64 / BATCH_ENTRIES as f64);
        self.collected_for.div_f64(filled)
    }
}

/// In any other membership, such as a joint one, the quorum may need more followers than the fastest.
fn are_two_of_three(membership: &Membership, leader: NodeId, follower: NodeId) -> bool {
    let [voters] = &membership.get_joint_config()[..] else { return false };
    voters.len() == 3 && voters.contains(&leader) && voters.contains(&follower)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::raft::CommittedLeaderId;

    const FAST: NodeId = NodeId(2);
    const SLOW: NodeId = NodeId(3);
    const LEARNER: NodeId = NodeId(4);

    fn id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1), index)
    }

    /// Both followers have acknowledged entry 10.
    fn spare(delay_ms: u64) -> Spare {
        let spare = Spare::new(Duration::from_millis(delay_ms));
        spare.is_eligible.get_or_init(|| Box::new(|node| node != LEARNER));
        spare.acknowledged(FAST, id(10));
        assert!(!spare.acknowledged(SLOW, id(10)));
        spare
    }

    fn small(last: u64) -> Request {
        Request { last: id(last), entries: 1, bytes: 100, collected_for: Duration::from_millis(4) }
    }

    fn pause_ms(spare: &Spare, follower: NodeId, request: Request) -> Option<u128> {
        let now = Instant::now();
        spare.pause_until(follower, request, now).map(|until| (until - now).as_millis())
    }

    #[test]
    fn only_the_slower_voter_waits() {
        let spare = spare(20);
        assert!(!spare.acknowledged(LEARNER, id(11)));
        assert_eq!([FAST, SLOW, LEARNER].map(|node| pause_ms(&spare, node, small(11))), [None, Some(20), None]);
        assert!(spare.acknowledged(SLOW, id(11)));
        assert_eq!([FAST, SLOW].map(|node| pause_ms(&spare, node, small(12))), [Some(20), None]);
    }

    #[test]
    fn nothing_waits_with_a_backlog_or_without_a_delay() {
        assert_eq!(pause_ms(&spare(20), SLOW, small(9)), None);
        assert_eq!(pause_ms(&spare(0), SLOW, small(11)), None);
    }

    #[test]
    fn the_pause_ends_when_a_batch_should_be_full() {
        let pause = |entries, bytes| pause_ms(&spare(20), SLOW, Request { entries, bytes, ..small(11) });
        assert_eq!(pause(1, BATCH_BYTES / 2), Some(8));
        assert_eq!(pause(2 * BATCH_ENTRIES, 1_000), Some(2));
        assert_eq!(pause(1, BATCH_BYTES), None);
    }

    #[test]
    fn only_one_set_of_three_voters_has_a_spare() {
        let applies = |sets: &[&[u64]]| {
            let sets = sets.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect();
            are_two_of_three(&Membership::new_with_defaults(sets, []), NodeId(1), FAST)
        };
        assert!(applies(&[&[1, 2, 3]]));
        assert!(!applies(&[&[1, 2, 3], &[1, 2, 4]]));
        for voters in [&[1, 2][..], &[1, 2, 3, 4], &[2, 3, 4], &[1, 3, 4]] {
            assert!(!applies(&[voters]), "{voters:?}");
        }
    }
}
