//! Decides whether a leader may answer a read from its applied state.
//!
//! A leader may have lost its leadership without knowing it. It is certain that it still leads in two cases. Either a
//! majority answered it so recently that none of them can have voted for another leader yet. Or a majority has answered
//! a request that was sent after the read began.
//!
//! openraft tracks this, but only with this node's lease and the monotonic clock. A follower promises a shorter lease
//! (`failover.rs`), and a suspended machine's monotonic clock stands still. So this node also tracks the answers where it sends
//! the requests, and a read needs both checks to pass.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::{LogIndex, Term};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};

use super::group::{GroupReplica, ProposeError};
use super::raft::{StoredMembership, to_log_vote};

/// Heartbeat rounds to try before a read is refused.
const ROUNDS: usize = 3;

/// A point in time by both clocks. A machine that is suspended stops its monotonic clock; its wall clock shows how long
/// it was away.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    at: Instant,
    wall_ms: u64,
}

impl Moment {
    /// This one.
    pub fn now() -> Moment {
        Moment { at: Instant::now(), wall_ms: time::wall_ms() }
    }

    /// The time since then, by the clock that shows more.
    fn elapsed(&self) -> Duration {
        self.at.elapsed().max(Duration::from_millis(time::wall_ms().saturating_sub(self.wall_ms)))
    }
}

/// What a follower granted with its answer to an append.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// The leader's term.
    pub term: Term,
    /// A time before the request was sent.
    pub sent: Moment,
    /// How long the follower votes for nobody else; `None`: it did not say.
    pub lease: Option<Duration>,
}

/// For each follower, its answer to the newest request in the newest term.
#[derive(Default)]
pub struct Answered(Mutex<BTreeMap<NodeId, Grant>>);

impl Answered {
    /// Records an answer.
    pub fn note(&self, follower: NodeId, answer: Grant) {
        let mut newest = self.0.lock().expect("no panic while locked");
        let newest = newest.entry(follower).or_insert(answer);
        if (answer.term, answer.sent.at) > (newest.term, newest.sent.at) {
            *newest = answer;
        }
    }

    /// Whether a majority of the voters have given an answer in `term` that `proves` that this node led. `me` counts as
    /// one. During a membership change, both sets of voters need a majority.
    pub fn by_majority(
        &self,
        membership: &StoredMembership,
        me: NodeId,
        term: Term,
        proves: impl Fn(&Grant) -> bool,
    ) -> bool {
        let newest = self.0.lock().expect("no panic while locked");
        let counts = |node: &NodeId| *node == me || newest.get(node).is_some_and(|it| it.term == term && proves(it));
        let mut sets = membership.membership().get_joint_config().iter();
        sets.all(|voters| voters.iter().filter(|node| counts(node)).count() > voters.len() / 2)
    }
}

/// The part of a lease that a leader uses. A follower helps to elect another leader once the lease is over by its own
/// clock, and that clock may run faster than the leader's.
fn used(lease: Duration) -> Duration {
    lease * 9 / 10
}

impl GroupReplica {
    /// Waits until this replica has applied everything that was acknowledged before the call, and is certain that it leads its
    /// group. Fails if it does not lead. Returns the applied log index.
    pub async fn ensure_linearizable(&self) -> Result<LogIndex, ProposeError> {
        // Followers may have other settings than this node, so each one says how long its lease is.
        let own = Duration::from_millis(self.raft().config().election_timeout_max);
        let holds = |it: &Grant| {
            let lease = if planted(Bug::LeaseByOwnSetting) { own } else { it.lease.unwrap_or(own).min(own) };
            it.sent.elapsed() < used(lease)
        };
        let by_lease = LinearizerOption::new(Some(used(own)), false).with_wait_timeout(Duration::ZERO);
        let rounds = std::iter::repeat_n((false, LinearizerOption::from(ReadPolicy::ReadIndex)), ROUNDS);
        let asked = Instant::now();
        for (is_lease, how) in self.read_lease.then_some((true, by_lease)).into_iter().chain(rounds) {
            self.succession().admit(self.raft())?;
            let sure = match planted(Bug::ReadBeforeCatchUp) {
                true => self.raft().get_read_linearizer(how).await.map(drop),
                false => self.raft().ensure_linearizable(how).await.map(drop),
            };
            let proves = |it: &Grant| if is_lease { holds(it) } else { it.sent.at >= asked };
            match sure {
                Ok(()) if self.was_answered(proves) => return Ok(*self.applied().borrow()),
                Ok(()) => reachable!(Mark::LeaseMistaken),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(f))) => {
                    return Err(ProposeError::elsewhere(&f));
                }
                Err(RaftError::APIError(_)) => reachable!(Mark::LeaseNotEnough),
                Err(RaftError::Fatal(e)) => return Err(ProposeError::stopped(&e)),
            }
        }
        Err(ProposeError::NotLeader { leader: None })
    }

    /// As the leader: whether a majority has given an answer that `proves` it.
    fn was_answered(&self, proves: impl Fn(&Grant) -> bool) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let (me, term) = (*self.raft().node_id(), to_log_vote(&metrics.vote).term);
        self.answered.by_majority(&metrics.membership_config, me, term, proves) || planted(Bug::GrantsIgnored)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::Membership;

    use super::*;
    use crate::replication::raft::Member;

    fn voters(sets: &[&[u64]]) -> StoredMembership {
        let sets: Vec<BTreeSet<NodeId>> = sets.iter().map(|it| it.iter().copied().map(NodeId).collect()).collect();
        let ids: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
        let nodes: BTreeMap<NodeId, Member> = ids.into_iter().map(|id| (id, Member::new("-"))).collect();
        StoredMembership::new(None, Membership::new(sets, nodes).unwrap())
    }

    fn grant(term: Term, at: Instant) -> Grant {
        Grant { term, sent: Moment { at, wall_ms: time::wall_ms() }, lease: None }
    }

    fn since(since: Instant) -> impl Fn(&Grant) -> bool {
        move |it| it.sent.at >= since
    }

    /// A leader on a suspended machine once read by its lease when it woke.
    #[test]
    fn a_moment_is_long_ago_if_either_clock_says_so() {
        let now = Moment::now();
        assert!(now.elapsed() < Duration::from_secs(5));
        let suspended = Moment { wall_ms: now.wall_ms - 9_000, ..now };
        assert!(suspended.elapsed() >= Duration::from_secs(9));
        let set_back = Moment { at: now.at - Duration::from_secs(9), wall_ms: now.wall_ms + 60_000 };
        assert!(set_back.elapsed() >= Duration::from_secs(9));
    }

    const TERM: Term = Term(7);
    const OLDER: Term = Term(6);
    const ME: NodeId = NodeId(1);

    #[test]
    fn a_majority_has_to_have_answered_since() {
        let three = voters(&[&[1, 2, 3]]);
        let t0 = Instant::now();
        let later = |s| t0 + Duration::from_secs(s);
        let answered = Answered::default();
        let sure = |since| answered.by_majority(&three, ME, TERM, |it| it.sent.at >= since);
        assert!(!sure(t0), "the leader alone is no majority");
        answered.note(NodeId(2), grant(TERM, later(5)));
        assert!(sure(later(5)), "sent just then");
        assert!(!sure(later(6)));
        answered.note(NodeId(2), grant(TERM, later(4)));
        assert!(sure(later(5)), "an older one's answer takes nothing back");
        answered.note(NodeId(9), grant(TERM, later(9)));
        assert!(!sure(later(6)), "not a voter");
        answered.note(NodeId(3), grant(TERM, later(6)));
        assert!(sure(later(6)));
    }

    #[test]
    fn only_what_was_answered_in_this_term_counts() {
        let three = voters(&[&[1, 2, 3]]);
        let now = Instant::now();
        let answered = Answered::default();
        answered.note(NodeId(2), grant(OLDER, now));
        assert!(!answered.by_majority(&three, ME, TERM, since(now)));
        answered.note(NodeId(2), grant(TERM, now - Duration::from_secs(1)));
        assert!(!answered.by_majority(&three, ME, TERM, since(now)), "sent before");
        assert!(answered.by_majority(&three, ME, TERM, since(now - Duration::from_secs(1))));
        answered.note(NodeId(2), grant(OLDER, now));
        assert!(answered.by_majority(&three, ME, TERM, since(now - Duration::from_secs(1))), "late, of an older term");
    }

    #[test]
    fn both_sets_have_to_answer_while_voters_change() {
        let joint = voters(&[&[1, 2, 3], &[1, 4, 5]]);
        let now = Instant::now();
        let answered = Answered::default();
        answered.note(NodeId(2), grant(TERM, now));
        answered.note(NodeId(3), grant(TERM, now));
        assert!(!answered.by_majority(&joint, ME, TERM, since(now)));
        answered.note(NodeId(5), grant(TERM, now));
        assert!(answered.by_majority(&joint, ME, TERM, since(now)));
        assert!(answered.by_majority(&voters(&[&[1]]), ME, TERM, since(now)), "a group of one");
        assert!(
            !answered.by_majority(&voters(&[&[1, 2]]), ME, TERM, since(now + Duration::from_secs(1))),
            "half is no majority"
        );
    }
}
