//! Early elections: when a leader's connection closes, its followers don't sit out the election timeout.
//!
//! A closed connection is only a hint. The leader may be alive behind a proxy, and answer reads by its lease. So:
//!
//! 1. a follower promises a read lease that is much shorter than the time for which openraft refuses other candidates;
//! 2. after the hint, it waits until the last lease that it promised is over, and gives up if the leader keeps renewing it;
//! 3. it promises no further lease in this term, and only then tells openraft to stop refusing candidates;
//! 4. it starts a pre-vote, which fails without harm while a majority still hears the leader.
//!
//! Invariant: a follower helps to elect nobody during a lease that it has promised.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{random, task};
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

/// How often a follower waits for its newest lease to end. A dead leader's last requests renew it when their fsyncs end.
const LEASE_WAITS: usize = 3;

/// Attempts of each follower. The pause doubles after every second one, because slow disks need longer for a vote.
const ATTEMPTS: u32 = 10;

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

    /// Like `revoke`, as soon as no lease lasts.
    async fn revoke_when_over(&self, term: Term) -> bool {
        for _ in 0..LEASE_WAITS {
            if let Some(expiry) = self.expiry().filter(|_| !planted(Bug::LeaseCutShort)) {
                time::sleep_until(expiry).await;
            }
            if self.revoke(term, Instant::now()) {
                return true;
            }
        }
        false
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
        if !vote.committed
            || vote.leader_id.voted_for != leader
            || !grants.revoke_when_over(to_log_vote(&vote).term).await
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
        self.campaign(vote, turn * others.len() as u32).await;
    }

    /// Starts pre-votes until another leader than that of `suspected` is known. In a `round`, each follower has one turn.
    async fn campaign(&self, suspected: Vote, round: Duration) {
        let mut seen = suspected;
        for attempt in 0..ATTEMPTS {
            let vote = self.current_vote();
            if vote.committed && vote != suspected || self.may_lead().is_err() {
                return;
            }
            let is_heard = self.lease_grants.expiry().is_some_and(|expiry| expiry > Instant::now());
            // An election gets a whole pause. If it has no winner by then, the vote was probably split.
            let is_new_election = std::mem::replace(&mut seen, vote) != vote;
            let is_saving_vote = self.raft().metrics().borrow_watched().current_term > vote.leader_id.term;
            if !is_new_election && !is_saving_vote && (!is_heard || planted(Bug::LeaseCutShort)) {
                reachable!(Mark::EarlyElection);
                if self.raft().trigger().elect(true).await.is_err() {
                    return;
                }
            }
            let pause = round * (1 << (attempt / 2));
            let jitter = Duration::from_micros(random::below((pause - round).as_micros() as u64 / 2 + 1));
            time::sleep(pause - jitter).await;
        }
    }

    /// Ends this follower's wait for its turn if the candidate lacks some of its entries, as a spare follower usually does.
    pub(super) fn note_candidate(&self, candidate: &VoteRequest<TypeConfig>) {
        if candidate.last_log_id.map(to_log_id) < self.log().last_id() {
            self.lease_grants.stale_candidate.notify_waiters();
        }
    }

    pub(super) fn current_vote(&self) -> Vote {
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

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_only_delays_the_revocation_but_a_living_leader_prevents_it() {
        for (answers, revokes) in [(2, true), (20, false)] {
            let (grants, began) = (LeaseGrants::new(HEARTBEAT), Instant::now());
            let answer = async {
                for _ in 0..answers {
                    assert_eq!(grants.grant(Term(3), Instant::now()), LEASE);
                    time::sleep(HEARTBEAT).await;
                }
            };
            let ((), revoked) = futures_util::future::join(answer, grants.revoke_when_over(Term(3))).await;
            assert_eq!(revoked, revokes);
            assert!(began.elapsed() >= HEARTBEAT + LEASE);
        }
    }

    #[test]
    fn a_leader_that_comes_back_gets_no_lease_but_its_successor_does() {
        let (grants, now) = (LeaseGrants::new(HEARTBEAT), Instant::now());
        assert!(grants.revoke(Term(3), now));
        assert_eq!([2, 3, 4].map(|term| grants.grant(Term(term), now)), [Duration::ZERO, Duration::ZERO, LEASE]);
    }
}
