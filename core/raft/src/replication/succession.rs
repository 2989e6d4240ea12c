//! Tells that a replica no longer leads, when its Raft can't.
//!
//! openraft does nothing else while it saves a vote. On a hung disk, a former leader therefore reports for ever that it leads, and
//! responds to no request. So the replica notes each new leader before Raft gets that leader's request.
//!
//! Invariant: this only refuses and redirects requests. Only Raft makes a replica the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use braid_env::watch;
use braid_log::Term;
use braid_stream::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use super::RaftHandle;
use super::group::ProposeError;
use super::raft::{Vote, to_log_vote};

/// What one replica knows of its successors.
pub struct Succession {
    /// The newest leader that has sent this replica a request.
    heard: watch::Sender<Option<(Term, NodeId)>>,
    /// The number of [`Leaving`] guards.
    leaving: Arc<AtomicU32>,
}

/// While this exists, the replica refuses new requests.
pub(super) struct Leaving(Arc<AtomicU32>);

impl Drop for Leaving {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Succession {
    pub(super) fn new() -> Succession {
        Succession { heard: watch::channel(None).0, leaving: Arc::default() }
    }

    /// Notes the vote in a leader's request. Returns whether that leader is new.
    pub(super) fn note_leader(&self, vote: &Vote) -> bool {
        let leader = Some((to_log_vote(vote).term, vote.leader_id.voted_for));
        self.heard.send_if_modified(|heard| {
            let is_new = vote.committed && leader > *heard;
            if is_new {
                *heard = leader;
            }
            is_new
        })
    }

    /// The group's leader, if `raft` has not saved its vote for it yet.
    pub(super) fn unsaved_leader(&self, raft: &RaftHandle) -> Option<NodeId> {
        let (term, leader) = (*self.heard.borrow())?;
        let saved = to_log_vote(&raft.server_metrics().borrow_watched().vote);
        let is_newer = term > saved.term || (term == saved.term && !saved.committed);
        is_newer.then_some(leader)
    }

    /// Waits for a request from a leader of a later term than `term`.
    pub(super) async fn leader_after(&self, term: Term) {
        let mut heard = self.heard.subscribe();
        let _ = heard.wait_for(|heard| heard.is_some_and(|(newest, _)| newest > term)).await;
    }

    pub(super) fn begin_leaving(&self) -> Leaving {
        self.leaving.fetch_add(1, Ordering::SeqCst);
        Leaving(self.leaving.clone())
    }

    /// Refuses a request that could get stuck in `raft` behind a vote.
    pub(super) fn admit(&self, raft: &RaftHandle) -> Result<(), ProposeError> {
        let leader = self.unsaved_leader(raft);
        if leader.is_some() || self.leaving.load(Ordering::SeqCst) > 0 {
            return Err(ProposeError::NotLeader { leader });
        }
        Ok(())
    }
}
