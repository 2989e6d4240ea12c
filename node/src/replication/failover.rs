//! Early elections: when a leader's connection closes, its followers don't sit out the election timeout.
//!
//! A closed connection is only a hint. The leader may be alive behind a proxy, and answer reads by its lease. So:
//!
//! 1. a follower promises a read lease that is much shorter than the time for which openraft refuses other candidates;
//! 2. after the hint, it waits until the last lease that it promised is over, and gives up if the leader is heard again;
//! 3. it promises no further lease in this term, and only then tells openraft to stop refusing candidates;
//! 4. it starts a pre-vote, which fails without harm while a majority still hears the leader.
//!
//! Invariant: a follower helps to elect nobody during a lease that it has promised.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use tokio::sync::Notify;

use super::group::GroupReplica;
use super::groups::Groups;
use super::leadership::NOBODY;
use super::raft::{TypeConfig, Vote, to_log_id, to_log_vote};
use super::replica::State;

/// A lease lasts this many heartbeat intervals, so that an idle leader renews it in time.
const LEASE_HEARTBEATS: u32 = 2;

/// Followers take turns of this part of a lease to stand for election: at the same moment, they would split the vote.
const TURNS_PER_LEASE: u32 = 8;

/// Attempts of each follower. After them, the election timeout is about to take over.
const ATTEMPTS: usize = 4;

/// The read leases that a follower promises to its leaders.
pub(super) struct LeaseGrants {
    lease: Duration,
    granted: Mutex<Granted>,
    /// Another follower has used its turn, but its log is too short to win.
    stale_candidate: Notify,
}

#[derive(Default)]
struct Granted {
    /// When a leader's request was last answered.
    last: Option<Instant>,
    /// The leaders of this term and of earlier ones get no lease any more.
    revoked: Option<Term>,
}

impl LeaseGrants {
    pub fn new(heartbeat: Duration) -> LeaseGrants {
        LeaseGrants { lease: heartbeat * LEASE_HEARTBEATS, granted: Mutex::default(), stale_candidate: Notify::new() }
    }

    /// The lease to promise to the leader of `term`, in an answer that is sent now.
    pub fn grant(&self, term: Term, now: Instant) -> Duration {
        let mut granted = self.lock();
        granted.last = Some(now);
        if granted.revoked >= Some(term) { Duration::ZERO } else { self.lease }
    }

    /// When the newest lease is over.
    fn expiry(&self) -> Option<Instant> {
        self.lock().last.map(|last| last + self.lease)
    }

    /// Promises no more leases in `term`, unless one still lasts. Returns true once per term at most.
    fn revoke(&self, term: Term, now: Instant) -> bool {
        let mut granted = self.lock();
        let is_over = granted.last.is_none_or(|last| last + self.lease <= now) || planted(Bug::LeaseCutShort);
        let revokes = is_over && granted.revoked < Some(term);
        if revokes {
            granted.revoked = Some(term);
        }
        revokes
    }

    fn lock(&self) -> MutexGuard<'_, Granted> {
        self.granted.lock().expect("no panic while locked")
    }
}

/// A stream from `node` has ended: prepares an election in each group that it leads.
pub fn suspect_leader(groups: &Groups, node: NodeId) {
    for replica in groups.all().into_iter().filter(|replica| replica.leader() == Some(node)) {
        // A leader of the first release does not read how long a lease is.
        if replica.with_state(State::level) >= Level::SECTIONS {
            task::spawn(replica.replace_leader(node));
        }
    }
}

impl GroupReplica {
    async fn replace_leader(self: Arc<Self>, leader: NodeId) {
        let (vote, grants) = (self.current_vote(), &self.lease_grants);
        let turn = grants.lease / TURNS_PER_LEASE;
        // Requests that arrived before the stream ended may still be waiting for their fsync.
        time::sleep(turn).await;
        if let Some(expiry) = grants.expiry().filter(|_| !planted(Bug::LeaseCutShort)) {
            time::sleep_until(expiry).await;
        }
        if !vote.committed
            || vote.leader_id.voted_for != leader
            || !grants.revoke(to_log_vote(&vote).term, Instant::now())
        {
            return;
        }
        reachable!(Mark::LeaseRevoked);
        // A transfer to nobody ends openraft's own lease, if the vote is still the same, and does nothing else.
        if self.raft().handle_transfer_leader(TransferLeaderRequest::new(vote, NOBODY, None)).await.is_err() {
            return;
        }
        let mut others = self.status().replica.voters;
        others.retain(|voter| *voter != leader);
        let Some(rank) = others.iter().position(|voter| voter == self.raft().node_id()) else { return };
        // The half turn lets the other followers' leases end, too.
        let _ = time::timeout(turn / 2 + turn * rank as u32, grants.stale_candidate.notified()).await;
        for _ in 0..ATTEMPTS {
            let is_heard = grants.expiry().is_some_and(|expiry| expiry > Instant::now());
            if is_heard && !planted(Bug::LeaseCutShort) || self.current_vote() != vote || self.may_lead().is_err() {
                return;
            }
            reachable!(Mark::EarlyElection);
            if self.raft().trigger().elect(true).await.is_err() {
                return;
            }
            time::sleep(turn * others.len() as u32).await;
        }
    }

    /// Ends this follower's wait for its turn if the candidate lacks some of its entries, as a spare follower usually does.
    pub(super) fn note_candidate(&self, candidate: &VoteRequest<TypeConfig>) {
        if candidate.last_log_id.map(to_log_id) < self.log().last_id() {
            self.lease_grants.stale_candidate.notify_waiters();
        }
    }

    fn current_vote(&self) -> Vote {
        self.raft().server_metrics().borrow_watched().vote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(250);
    const LEASE: Duration = Duration::from_millis(500);

    #[test]
    fn a_lease_is_not_revoked_while_it_lasts() {
        let (grants, now) = (LeaseGrants::new(HEARTBEAT), Instant::now());
        assert_eq!(grants.grant(Term(3), now), LEASE);
        assert!(!grants.revoke(Term(3), now + LEASE - Duration::from_millis(1)));
        assert_eq!(grants.grant(Term(3), now + HEARTBEAT), LEASE);
        assert!(!grants.revoke(Term(3), now + LEASE));
        assert!(grants.revoke(Term(3), now + HEARTBEAT + LEASE));
    }

    #[test]
    fn a_leader_that_comes_back_gets_no_lease_but_its_successor_does() {
        let (grants, now) = (LeaseGrants::new(HEARTBEAT), Instant::now());
        assert!(grants.revoke(Term(3), now));
        assert_eq!([2, 3, 4].map(|term| grants.grant(Term(term), now)), [Duration::ZERO, Duration::ZERO, LEASE]);
    }
}
