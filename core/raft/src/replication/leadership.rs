//! Changes of leadership: handing it over, refusing it, and resigning.
//!
//! Invariant: a leader offers its leadership only to a voter that answers and may lead. If the offer is not taken in
//! time, there is an election: a leader that waits takes no writes and sends no heartbeats.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{task, time};
use braid_log::{LogId as BraidLogId, LogIndex, SegmentSeq, Term};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_proto::peer::Kind;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};

use super::RaftHandle;
use super::group::GroupReplica;
use super::raft::{TypeConfig, Vote, from_log_id, from_log_vote, to_log_id, to_log_vote};
use super::succession::Leaving;
use super::waiters::Waiters;
use braid_stream::ids::NodeId;

use crate::peer::{Lane, LinkError, Refusal};

/// A node id that no node has.
pub(super) const NOBODY: NodeId = NodeId(0);

/// For this long, the balancer gives no leadership back to a replica whose disk was too slow.
const SLOW_FOR: Duration = Duration::from_secs(300);

/// How long a peer may take to say whether it may lead.
const MAY_LEAD: Duration = Duration::from_secs(1);

/// How long a replica that has accepted an offer expects the leadership before it stops, and how often it looks.
const EXPECTED_FOR: Duration = Duration::from_secs(1);
const EXPECTED_STEP: Duration = Duration::from_millis(10);

/// How long another replica may take to take over from a damaged one.
const DAMAGED_MOVE: Duration = Duration::from_secs(2);

/// How long a leader with a slow disk waits for its proposals before it hands over, and how often it looks.
const DRAIN: Duration = Duration::from_millis(250);
const DRAIN_STEP: Duration = Duration::from_millis(2);

/// How a replica responds to offers of the leadership.
#[derive(Default)]
pub(super) struct Offers {
    accepted_at: Option<Instant>,
    is_stopping: bool,
}

/// What a leader asks another replica before it offers its leadership.
#[derive(Clone, Copy)]
enum Inquiry {
    /// Whether it wants a leadership that could as well stay where it is.
    Balance,
    /// Whether it can lead.
    TakeOver,
    /// The same, from a leader that can't use the object store. Its successor need not be able to either.
    TakeOverWithoutBucket,
    /// Only that it responds after an fsync, with the same body.
    Flush,
}

impl Inquiry {
    fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Inquiry::Balance => &[],
            Inquiry::TakeOver => &[1],
            Inquiry::Flush => &[2],
            Inquiry::TakeOverWithoutBucket => &[3],
        })
    }

    fn decode(body: &[u8]) -> Inquiry {
        match body {
            [1] => Inquiry::TakeOver,
            [2] => Inquiry::Flush,
            [3] => Inquiry::TakeOverWithoutBucket,
            _ => Inquiry::Balance,
        }
    }
}

/// The outcome of handing over a leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transfer {
    /// Another replica leads.
    Done,
    /// The leadership was not offered, and this replica still leads.
    Refused {
        /// The reason.
        why: String,
        /// Whether the other node did not answer at all. Then it will not take another group's leadership either.
        silent: bool,
    },
    /// The leadership was offered, but not taken in time. The other replica may still take it; an election follows.
    NotTaken,
}

/// Wakes the group's readers whenever this replica may have begun or ceased to lead, and for the last time when it has
/// ended.
pub(super) fn wake_readers(raft: &RaftHandle, readers: Waiters) {
    let (mut server, mut all) = (raft.server_metrics(), raft.metrics());
    task::spawn_vital(async move {
        let mut known = None;
        while server.changed().await.is_ok() {
            // On a follower, these metrics also change with each request.
            let role = {
                let metrics = server.borrow_watched();
                Some((metrics.vote, metrics.state, metrics.current_leader))
            };
            if std::mem::replace(&mut known, role) == role {
                continue;
            }
            // openraft publishes this change first, and then the metrics that `is_leader` reads. A reader that looked in
            // between would still believe that this replica leads.
            loop {
                let (told, state) = (all.borrow_and_update().state, server.borrow_watched().state);
                if told == state || all.changed().await.is_err() {
                    break;
                }
            }
            readers.wake_all();
        }
        readers.close();
    });
}

impl GroupReplica {
    /// Hands the leadership to `to`, if this replica leads.
    ///
    /// It is not offered to a replica that does not vote, does not answer, or may not lead: during a transfer, the
    /// leader takes no writes and sends no heartbeats. If no replica has taken over after `wait`, this one resigns.
    pub async fn transfer_leader(self: &Arc<Self>, to: NodeId, wait: Duration) -> Transfer {
        let inquiry = if self.lacks_bucket() { Inquiry::TakeOverWithoutBucket } else { Inquiry::TakeOver };
        self.offer(to, inquiry, wait).await
    }

    /// Like [`transfer_leader`](Self::transfer_leader), but a replica refuses that gave way because of its disk, until that has recovered.
    /// So does one that can't use the object store, even if this one can't either.
    pub async fn rebalance_leader(self: &Arc<Self>, to: NodeId, wait: Duration) -> Transfer {
        self.offer(to, Inquiry::Balance, wait).await
    }

    async fn offer(self: &Arc<Self>, to: NodeId, inquiry: Inquiry, wait: Duration) -> Transfer {
        if !self.is_leader() {
            return Transfer::Done;
        }
        // A new replica may have the whole log and still not vote, while other new replicas of the group catch up.
        if !self.status().replica.voters.contains(&to) && !planted(Bug::OffersToLearners) {
            reachable!(Mark::OfferWithheld);
            return Transfer::Refused { why: format!("node {to} does not vote in this Raft group"), silent: false };
        }
        if let Err(why) = self.inquire(to, inquiry).await
            && !planted(Bug::OffersToTheDead)
        {
            let silent = !matches!(why, LinkError::Refused(_));
            return Transfer::Refused { why: format!("node {to}: {why}"), silent };
        }
        let leaving = if self.excessive_flush_time().is_some() { Some(self.drain().await) } else { None };
        let term = to_log_vote(&self.current_vote()).term;
        if let Err(why) = self.raft().trigger().transfer_leader(to).await {
            return Transfer::Refused { why: why.to_string(), silent: false };
        }
        // In a task of its own, because the caller may stop waiting before the transfer ends.
        let replica = self.clone();
        let handing = task::spawn(async move { replica.await_successor(to, term, leaving, wait).await });
        handing.await.unwrap_or(Transfer::NotTaken)
    }

    /// Waits for the outcome of the offer that this replica has made as the leader of `term`.
    async fn await_successor(&self, to: NodeId, term: Term, leaving: Option<Leaving>, wait: Duration) -> Transfer {
        let mut metrics = self.raft().server_metrics();
        let me = *self.raft().node_id();
        let elected = async {
            loop {
                let (leader, vote) = {
                    let metrics = metrics.borrow_watched();
                    (metrics.current_leader, metrics.vote)
                };
                // After an election timeout without a successor, openraft lets this replica stand for election.
                if leader == Some(me) && to_log_vote(&vote).term > term {
                    return Transfer::NotTaken;
                }
                if leader.is_some_and(|leader| leader != me) || metrics.changed().await.is_err() {
                    return Transfer::Done;
                }
            }
        };
        let outcome = async {
            tokio::select! {
                biased;
                outcome = elected => outcome,
                () = self.succession().leader_after(term), if leaving.is_some() => Transfer::Done,
            }
        };
        let outcome = time::timeout(wait, outcome).await.unwrap_or(Transfer::NotTaken);
        sometimes!(outcome == Transfer::Done, Mark::LeadershipTransferred);
        sometimes!(outcome == Transfer::NotTaken, Mark::LeadershipKept);
        let still_waits = outcome == Transfer::NotTaken && to_log_vote(&self.current_vote()).term == term;
        if still_waits && !planted(Bug::TransferNotTakenBack) {
            self.resign(to).await;
        }
        outcome
    }

    /// Refuses new requests, and waits briefly for the proposals under way. After a transfer, this replica would learn their
    /// outcome only when its disk has saved the new vote.
    async fn drain(&self) -> Leaving {
        let leaving = self.succession().begin_leaving();
        let deadline = Instant::now() + DRAIN;
        loop {
            time::sleep(DRAIN_STEP).await;
            let applied = *self.applied().borrow();
            let is_drained = self.inflight_bytes() == 0 && applied.next() >= self.log().next_index();
            if is_drained || Instant::now() >= deadline {
                return leaving;
            }
        }
    }

    async fn inquire(&self, node: NodeId, inquiry: Inquiry) -> Result<Bytes, LinkError> {
        self.links().call(node, Lane::Control, self.id().0, Kind::MayLead, inquiry.encode(), MAY_LEAD).await
    }

    /// How long the replica on `node` takes to flush its log, the round trip included. `None`: it failed, or timed out.
    pub async fn time_flush_of(&self, node: NodeId) -> Option<Duration> {
        let began = Instant::now();
        let reply = self.inquire(node, Inquiry::Flush).await.ok()?;
        // An older version responds at once, with an empty body. Its unknown disk is only better than a stalled one.
        let counts = !reply.is_empty() || self.disk_stalled_for().is_some();
        counts.then(|| began.elapsed())
    }

    /// Responds to a leader that looks for a successor.
    pub(super) async fn answer_inquiry(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        match Inquiry::decode(body) {
            Inquiry::Flush => {
                self.log().flush().await?;
                Ok(Inquiry::Flush.encode())
            }
            Inquiry::Balance if self.is_disk_suspect() => Err("its disk was slower than the others' lately".into()),
            Inquiry::Balance | Inquiry::TakeOver if self.lacks_bucket() => Err("it can't use the object store".into()),
            Inquiry::Balance | Inquiry::TakeOver | Inquiry::TakeOverWithoutBucket => {
                self.may_lead()?;
                let mut offers = self.offers.lock().expect("no panic while locked");
                if offers.is_stopping {
                    return Err("it is stopping".into());
                }
                offers.accepted_at = Some(Instant::now());
                Ok(Bytes::new())
            }
        }
    }

    /// Refuses all further offers, and waits for a leadership that is on its way here.
    ///
    /// A leader whose successor stops takes no writes until it gives up on the transfer, and an election has followed.
    pub async fn refuse_offers(&self) {
        let accepted_at = {
            let mut offers = self.offers.lock().expect("no panic while locked");
            offers.is_stopping = true;
            offers.accepted_at
        };
        while !self.is_leader() && accepted_at.is_some_and(|at| at.elapsed() < EXPECTED_FOR) {
            time::sleep(EXPECTED_STEP).await;
        }
    }

    /// Acts on a leader's transfer. The successor first waits for the leader's last entries. If their link is faulty, these
    /// may never arrive, and it stands for election without them: they are not committed, or it gets no votes.
    pub(super) async fn accept_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Fatal<TypeConfig>> {
        let (vote, to) = (*request.from_leader(), *request.to_node_id());
        let response = self.raft().handle_transfer_leader(request).await?;
        let link = self.links().directory().health().connectivity(Instant::now()).link_to(vote.leader_id.voted_for);
        if link.is_faulty() && matches!(response, Err(TransferLeaderError::LogNotFlushed { .. })) {
            reachable!(Mark::TransferWithoutEntries);
            return self.raft().handle_transfer_leader(TransferLeaderRequest::new(vote, to, None)).await;
        }
        Ok(response)
    }

    /// Whether this replica may take over the group's leadership; the error says why not.
    pub fn may_lead(&self) -> Result<(), String> {
        match self.unfit() {
            Some(why) => Err(why),
            None if !self.clock.is_settled() => Err("its clock is not settled yet".into()),
            None if self.repairs.were_needed_lately() => {
                Err("its disk had corrupted some of its data a moment ago".into())
            }
            None => self.is_caught_up(),
        }
    }

    /// Why any other replica should lead rather than this one: it can't read all of its data, or can't take records.
    pub fn unfit(&self) -> Option<String> {
        let damaged = self.repairs.damage().map(|why| format!("its stored data is corrupt: {why}"));
        damaged.or_else(|| self.disk_full.load(Relaxed).then(|| "its disk is full".into()))
    }

    /// The catalog's leader needs the object store too: it renews the cluster's claim.
    fn lacks_bucket(&self) -> bool {
        self.lacks_bucket.load(Relaxed)
    }

    /// Notes that another replica leads now, because this one's disk was too slow.
    pub fn note_slow_disk(&self) {
        *self.gave_way.lock().expect("no panic while locked") = Some(Instant::now());
    }

    /// Whether this replica gave way because of its disk, and that was a short time ago or the disk is still slow.
    fn is_disk_suspect(&self) -> bool {
        let gave_way = *self.gave_way.lock().expect("no panic while locked");
        gave_way.is_some_and(|at| at.elapsed() < SLOW_FOR || self.excessive_flush_time().is_some())
    }

    /// Whether its log has caught up with the log that this node had before the group was moved away. If not, the
    /// replica must not lead.
    pub(crate) fn is_caught_up(&self) -> Result<(), String> {
        match self.catch_up_floor() {
            Some(floor) => {
                Err(format!("its log has not caught up yet with this node's earlier replica, which ended at {floor}"))
            }
            None => Ok(()),
        }
    }

    /// The log entry up to which it still has to catch up with this node's earlier replica, if any.
    fn catch_up_floor(&self) -> Option<BraidLogId> {
        self.floor.filter(|floor| self.log().last_id() < Some(*floor))
    }

    /// Whether it has applied all that this node's earlier replica can have applied.
    pub fn is_refilled(&self) -> bool {
        let applied = self.raft().metrics().borrow_watched().last_applied;
        applied.map(to_log_id) >= self.floor
    }

    /// Whether this node had a replica of the group before that was moved away.
    pub fn was_here(&self) -> bool {
        self.floor.is_some()
    }

    /// Refuses a candidate whose log is behind the log of this node's earlier replica. `None`: this replica's Raft
    /// decides.
    pub(crate) fn refuses(&self, candidate: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let floor = self.catch_up_floor()?;
        if candidate.last_log_id.map(to_log_id) >= Some(floor) {
            return None;
        }
        reachable!(Mark::VoteOwed);
        let vote = self.log().vote().map_or_else(|| Vote::new(0, NOBODY), from_log_vote);
        Some(VoteResponse::new(vote, Some(from_log_id(floor)), false))
    }

    /// Records that stored bytes could not be read, twice, and hands the leadership to a replica whose data is intact.
    /// `segment`: where they are, if they are in the log. Returns whether another replica leads now.
    ///
    /// The damaged replica continues to vote and to store entries: the group may need it, and its undamaged data is
    /// still good. It leads again once it is repaired.
    pub async fn found_damage(self: &Arc<Self>, why: &str, segment: Option<SegmentSeq>) -> bool {
        let is_new = self.repairs.note(why, segment);
        match self.hand_over(|_| true, DAMAGED_MOVE).await {
            Transfer::Done => true,
            Transfer::NotTaken => !self.is_leader(),
            Transfer::Refused { why, .. } => {
                if is_new {
                    tracing::warn!(group = self.id().0, "the leadership stays here for now: {why}");
                }
                false
            }
        }
    }

    /// Hands the leadership to another voter that `fits` and may lead. If it stays here, the refusal says why for each of
    /// them.
    pub async fn hand_over(self: &Arc<Self>, fits: impl Fn(NodeId) -> bool, wait: Duration) -> Transfer {
        let (mut reasons, mut all_silent) = (Vec::new(), true);
        for to in self.successors().into_iter().filter(|to| fits(*to)) {
            match self.transfer_leader(to, wait).await {
                Transfer::Refused { why, silent } => {
                    reasons.push(why);
                    all_silent &= silent;
                }
                became => return became,
            }
        }
        if reasons.is_empty() {
            return Transfer::Refused { why: "there is no other voter".into(), silent: false };
        }
        Transfer::Refused { why: reasons.join("; "), silent: all_silent }
    }

    /// Steps down, so that an election follows.
    ///
    /// A leader whose transfer is not taken takes no writes and sends no heartbeats, and if its log is the longest, no other
    /// replica can win. openraft lets it stand for election, but only if it still votes and wins a pre-vote.
    ///
    /// So it votes in the next term, for `NOBODY`. It must not vote for a real node: a node that hears of a vote for itself
    /// without having asked for it believes that it is a candidate, and then does nothing more.
    pub async fn resign(&self, chosen: NodeId) {
        let vote = self.raft().server_metrics().borrow_watched().vote;
        let whom = if planted(Bug::ResignsForAnother) { chosen } else { NOBODY };
        let mut request =
            VoteRequest::new(Vote::new(vote.leader_id.term + 1, whom), self.log().last_id().map(from_log_id));
        // openraft refuses any other request while a quorum's lease lasts. Only the leader may give that lease up.
        let leads = vote.committed && vote.leader_id.voted_for == *self.raft().node_id();
        request.leadership_transfer_from = leads.then_some(vote);
        let outcome = loop {
            match self.raft().vote(request.clone()).await {
                Ok(response) if response.vote_granted => break "an election is held".to_owned(),
                // Raft has entries that the log has not got yet.
                Ok(response) if response.vote == vote && response.last_log_id > request.last_log_id => {
                    request.last_log_id = response.last_log_id
                }
                Ok(response) => break format!("this replica did not resign, since its vote is {}", response.vote),
                Err(error) => break error.to_string(),
            }
        };
        tracing::warn!(group = self.id().0, chosen = chosen.0, "the leadership was not taken over: {outcome}");
    }

    /// As the leader: the other voters as possible successors, the best-connected ones first, and among these the ones
    /// with the longest logs.
    pub fn successors(&self) -> Vec<NodeId> {
        let status = self.status().replica;
        let me = *self.raft().node_id();
        let mut others: Vec<(NodeId, Option<LogIndex>)> = status.matched;
        others.retain(|(node, _)| *node != me && status.voters.contains(node));
        let connectivity = self.links().directory().health().connectivity(Instant::now());
        others.sort_by_key(|(node, matched)| (connectivity.penalty(*node), std::cmp::Reverse(*matched), *node));
        others.into_iter().map(|(node, _)| node).collect()
    }
}
