//! openraft's network, over the links between nodes.
//!
//! Invariant: appends to one follower are pipelined and answered in order; every wait has a hard deadline; pre-votes
//! are really sent (a network that omits them would grant each one).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::watch;
use braid_log::{LogIndex, Term};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_proto::peer::peer_client::PeerClient;
use braid_proto::peer::{Kind, SnapshotChunk};
use bytes::Bytes;
use futures_util::future::{Either, OptionFuture, select};
use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::entry::RaftEntry;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, RPCTypes};

use super::awaited::Awaited;
use super::commit_lag::{COMMIT_DELAY, CommitLag};
use super::copy_limit::Copies;
use super::lease::{Answered, Grant, Moment};
use super::raft::{LogId, Member, RaftSnapshot, TypeConfig, Vote, to_log_vote};
use super::spare::{self, Spare};
use super::wire::{self, Span};
use braid_stream::ids::{GroupId, NodeId};

use crate::peer::{Lane, LinkError, Links};

/// Unanswered appends to one follower. With at most 2 MiB each, this limits how much of this node's memory a slow
/// follower can occupy.
const APPENDS_IN_FLIGHT: usize = 16;

/// A follower answers an append after its fsync; one that takes longer than this counts as unreachable.
pub(super) const APPEND_DEADLINE: Duration = Duration::from_secs(5);

/// How long sending a new replica its whole state may take; after that, the attempt starts again.
pub(super) const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(120);

/// Bytes of state per message of a snapshot.
const SNAPSHOT_CHUNK: usize = 1 << 20;

/// How long a replica with a faulty link lets better-connected ones go first in an election. Not for ever: it may be the only
/// one whose log can win.
const DEFER: Duration = Duration::from_secs(4);

/// The term in which a replica last let others go first, and since when.
type Deferring = Arc<Mutex<Option<(Term, Instant)>>>;

/// Creates the clients of one group.
#[derive(Clone)]
pub struct Network {
    links: Arc<Links>,
    group: u32,
    answered: Arc<Answered>,
    deferring: Deferring,
    copies: Arc<Copies>,
    spare: Arc<Spare>,
    awaited: Arc<Awaited>,
}

impl Network {
    /// The network of `group`'s replica on this node. It records the followers' answers in `answered`.
    pub fn new(
        links: Arc<Links>,
        group: u32,
        answered: Arc<Answered>,
        copies: Arc<Copies>,
        spare: Arc<Spare>,
        awaited: Arc<Awaited>,
    ) -> Network {
        Network { links, group, answered, deferring: Deferring::default(), copies, spare, awaited }
    }

    fn client(&self, target: NodeId, lane: Lane) -> Client {
        let Network { links, group, answered, deferring, copies, spare, awaited } = self.clone();
        Client { links, group, answered, deferring, copies, spare, awaited, target, lane, sends_heartbeats: false }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _member: &Member) -> Client {
        self.client(target, Lane::for_entries(self.group))
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _member: &Member) -> Client {
        Client { sends_heartbeats: true, ..self.client(target, Lane::Control) }
    }
}

/// Sends one group's requests to one peer.
pub struct Client {
    links: Arc<Links>,
    group: u32,
    answered: Arc<Answered>,
    deferring: Deferring,
    copies: Arc<Copies>,
    spare: Arc<Spare>,
    awaited: Arc<Awaited>,
    target: NodeId,
    lane: Lane,
    sends_heartbeats: bool,
}

impl Client {
    fn error(&self, action: RPCTypes, e: LinkError) -> RPCError<TypeConfig> {
        match e {
            LinkError::Unreachable(why) => RPCError::Unreachable(Unreachable::new(&AnyError::error(why))),
            LinkError::Refused(why) => {
                RPCError::Unreachable(Unreachable::new(&AnyError::error(format!("refused: {why}"))))
            }
            LinkError::NotConnected(why) | LinkError::Broken(why) => {
                RPCError::Network(NetworkError::new(&AnyError::error(why)))
            }
            LinkError::Timeout => RPCError::Timeout(Timeout {
                action,
                id: self.links.directory().me().node,
                target: self.target,
                timeout: APPEND_DEADLINE,
            }),
        }
    }

    /// Decodes the answer to an append. `term`: the leader's term; `sent`: a time before the request was sent.
    fn append_answer(
        &self,
        body: &Bytes,
        span: Span,
        term: Term,
        sent: Moment,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (response, lease) = wire::decode_append_reply(body, span).map_err(Self::garbled)?;
        if let Err(AppendError::HigherVote(vote)) = &response {
            wire::check_term(term, vote).map_err(Self::garbled)?;
        }
        if response.is_ok() {
            self.answered.note(self.target, Grant { term, sent, lease });
        }
        Ok(response)
    }

    /// Whether not to ask the target for a pre-vote in `term`. A deposed leader whose entries never left has the longest
    /// log, and votes are small enough for its link: it would win again.
    fn defers(&self, term: Term) -> bool {
        let now = Instant::now();
        let connectivity = self.links.directory().health().connectivity(now);
        if !connectivity.link_to(self.target).is_faulty() || !connectivity.prefers(self.target) {
            return false;
        }
        let mut deferring = self.deferring.lock().expect("no panic while locked");
        let since = deferring.filter(|(earlier, _)| *earlier == term).map_or(now, |(_, since)| since);
        *deferring = Some((term, since));
        now - since < DEFER
    }

    async fn ask_for_vote(
        &self,
        kind: Kind,
        rpc: &VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = self.request(RPCTypes::Vote, kind, wire::encode_vote(rpc), option).await?;
        let reply = wire::decode_vote_reply(&body).map_err(Self::garbled)?;
        wire::check_term(to_log_vote(&rpc.vote).term, &reply.vote).map_err(Self::garbled)?;
        Ok(reply)
    }

    fn garbled(e: wire::WireError) -> RPCError<TypeConfig> {
        RPCError::Network(NetworkError::new(&e))
    }

    async fn request(
        &self,
        action: RPCTypes,
        kind: Kind,
        body: Bytes,
        option: &RPCOption,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        // Votes use the control lane. Behind the entries, an election would wait for the same load that delays it.
        self.links
            .call(self.target, Lane::Control, self.group, kind, body, option.soft_ttl())
            .await
            .map_err(|e| self.error(action, e))
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let deadline = if rpc.entries.is_empty() { option.soft_ttl() } else { APPEND_DEADLINE };
        let (term, sent) = (to_log_vote(&rpc.vote).term, Moment::now());
        let span = Span::of(&rpc);
        let (body, entries) = wire::encode_append(rpc);
        let lane = self.lane;
        let answer = async {
            let pending = self.links.send(self.target, lane, self.group, Kind::Append, body, entries).await?;
            pending.within(deadline).await
        };
        let answer = time::timeout(deadline, answer).await.unwrap_or(Err(LinkError::Timeout));
        let body = answer.map_err(|e| self.error(RPCTypes::AppendEntries, e))?;
        self.append_answer(&body, span, term, sent)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let pipeline = Pipeline {
            // openraft sends no heartbeat while the last one is unanswered.
            deadline: if self.sends_heartbeats { option.hard_ttl() } else { APPEND_DEADLINE },
            awaited: self.awaited.subscribe(self.target),
            commit_sent: LogIndex(0),
            client: self,
            input: Some(input),
            in_flight: FuturesOrdered::new(),
            sent_up_to: None,
            held: None,
            paused_until: None,
            entries_sent_at: Instant::now(),
            commit_lag: CommitLag::default(),
            ended: false,
        };
        let boxed: BoxStream<'s, _> = Box::pin(stream::unfold(pipeline, |mut p| async move {
            let answer = p.next().await?;
            Some((answer, p))
        }));
        Box::pin(std::future::ready(Ok(boxed)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(Kind::Vote, &rpc, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.defers(to_log_vote(&rpc.vote).term) {
            reachable!(Mark::ElectionDeferred);
            return Err(RPCError::Unreachable(Unreachable::from_string("a better-connected node goes first")));
        }
        self.ask_for_vote(Kind::PreVote, &rpc, &option).await
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body =
            self.request(RPCTypes::TransferLeader, Kind::TransferLeader, wire::encode_transfer(&req), &option).await?;
        wire::decode_transfer_reply(&body).map_err(Self::garbled)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = time::timeout(SNAPSHOT_DEADLINE, self.send_snapshot(vote, snapshot));
        let (sending, cancel) = (std::pin::pin!(sending), std::pin::pin!(cancel));
        match select(sending, cancel).await {
            Either::Left((Ok(sent), _)) => sent.map_err(StreamingError::Unreachable),
            Either::Left((Err(_), _)) => Err(StreamingError::Timeout(Timeout {
                action: RPCTypes::InstallSnapshot,
                id: self.links.directory().me().node,
                target: self.target,
                timeout: SNAPSHOT_DEADLINE,
            })),
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Unanswered appends to one follower: sent one after the other, answered in order.
struct Pipeline<'s, S> {
    client: &'s Client,
    /// For queueing a request, and again for its answer.
    deadline: Duration,
    /// `None` once openraft has no more requests.
    input: Option<S>,
    in_flight: FuturesOrdered<BoxFuture<'s, Answer>>,
    /// The last entry of the requests sent so far.
    sent_up_to: Option<LogId>,
    /// A request with nothing but a new commit index, and when to send it. Any later request replaces it, which halves the
    /// requests of a busy group.
    held: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    /// When a learner or the spare follower may get more entries.
    paused_until: Option<Instant>,
    entries_sent_at: Instant,
    commit_lag: CommitLag<Option<LogId>>,
    /// The index for which a reader waits on the follower.
    awaited: watch::Receiver<LogIndex>,
    /// How far the requests sent so far let the follower apply.
    commit_sent: LogIndex,
    /// The first failure, conflict or partial success ends the stream: the later requests assumed that this one
    /// succeeded.
    ended: bool,
}

/// An answer, and whether it covers the whole request.
type Answer = Result<(AppendResult<TypeConfig>, bool), RPCError<TypeConfig>>;

impl<'s, S> Pipeline<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
        if self.ended {
            return None;
        }
        while self.input.is_some() || self.held.is_some() || !self.in_flight.is_empty() {
            if self.is_awaited() {
                self.end_delays().await;
            }
            let room = self.in_flight.len() < APPENDS_IN_FLIGHT;
            let is_delayed = self.paused_until.is_some() || self.held.is_some();
            let request = self.input.as_mut().filter(|_| room && self.paused_until.is_none()).map(StreamExt::next);
            let resumed = self.paused_until.map(time::sleep_until);
            let due = self.held.as_ref().filter(|_| room).map(|(_, due)| time::sleep_until(*due));
            tokio::select! {
                biased;
                Some(request) = OptionFuture::from(request) => match request {
                    Some(rpc) => self.send_or_hold(rpc).await,
                    None => self.input = None,
                },
                Some(answer) = self.in_flight.next() => return Some(self.settle(answer)),
                Some(()) = OptionFuture::from(resumed) => self.paused_until = None,
                Some(()) = OptionFuture::from(due) => {
                    let (rpc, _) = self.held.take().expect("it is due");
                    self.send(rpc).await;
                }
                Ok(()) = self.awaited.changed(), if is_delayed => {}
            }
        }
        None
    }

    fn is_awaited(&mut self) -> bool {
        *self.awaited.borrow_and_update() > self.commit_sent
    }

    async fn end_delays(&mut self) {
        sometimes!(self.paused_until.is_some() || self.held.is_some(), Mark::FollowerHurried);
        if self.in_flight.len() < APPENDS_IN_FLIGHT
            && let Some((rpc, _)) = self.held.take()
        {
            self.send(rpc).await;
        }
        self.paused_until = None;
    }

    async fn send_or_hold(&mut self, rpc: AppendEntriesRequest<TypeConfig>) {
        self.paused_until = self.pause_after(&rpc);
        let replaced = self.held.take();
        let only_commits = rpc.entries.is_empty() && self.sent_up_to.is_some() && rpc.prev_log_id == self.sent_up_to;
        if only_commits && self.client.group != GroupId::CATALOG.0 {
            self.held = Some((rpc, replaced.map_or_else(|| Instant::now() + COMMIT_DELAY, |(_, due)| due)));
        } else {
            self.send(rpc).await;
        }
    }

    fn pause_after(&mut self, rpc: &AppendEntriesRequest<TypeConfig>) -> Option<Instant> {
        let (client, now) = (self.client, Instant::now());
        let request = spare::Request {
            last: rpc.entries.last()?.log_id(),
            entries: rpc.entries.len(),
            bytes: rpc.entries.iter().map(|entry| entry.as_log().wire_len() as u64).sum(),
            collected_for: now - std::mem::replace(&mut self.entries_sent_at, now),
        };
        client.spare.pause_until(client.target, request, now)
    }

    fn settle(&mut self, answer: Answer) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        match answer {
            Ok((result, whole)) => {
                self.ended = !whole;
                if let Ok(Some(last)) = result
                    && self.client.spare.acknowledged(self.client.target, last)
                {
                    sometimes!(self.paused_until.is_some(), Mark::SpareTookOver);
                    self.paused_until = None;
                }
                Ok(result)
            }
            Err(e) => {
                self.ended = true;
                Err(e)
            }
        }
    }

    async fn send(&mut self, mut rpc: AppendEntriesRequest<TypeConfig>) {
        let client = self.client;
        let span = Span::of(&rpc);
        let last = span.last;
        self.sent_up_to = last;
        let bytes: usize = rpc.entries.iter().map(|entry| entry.as_log().wire_len()).sum();
        let charge = client.copies.charge(client.target, bytes as u64);
        self.paused_until = self.paused_until.max(charge.as_ref().and_then(|charge| charge.paused_until));
        if self.is_awaited() {
            self.commit_lag = CommitLag::default();
        }
        if client.group != GroupId::CATALOG.0 {
            rpc.leader_commit = self.commit_lag.index_to_send(rpc.leader_commit, last, bytes, Instant::now());
        }
        self.commit_sent = LogIndex(rpc.leader_commit.min(last).map_or(0, |id| id.index));
        let (term, began) = (to_log_vote(&rpc.vote).term, Moment::now());
        let (body, entries) = wire::encode_append(rpc);
        // While the queue of a silent node is full, nobody looks at the answers that are late.
        let sent = client.links.send(client.target, client.lane, client.group, Kind::Append, body, entries);
        let deadline = self.deadline;
        let sent = time::timeout(deadline, sent).await.unwrap_or(Err(LinkError::Timeout));
        self.in_flight.push_back(Box::pin(async move {
            let answer = match sent {
                Ok(pending) => pending.within(deadline).await,
                Err(e) => Err(e),
            };
            sometimes!(matches!(answer, Err(LinkError::Timeout)), Mark::AppendTimedOut);
            if matches!(answer, Err(LinkError::Timeout | LinkError::Broken(_))) && planted(Bug::LostAppendCounted) {
                return Ok((Ok(last), true));
            }
            let body = answer.map_err(|e| client.error(RPCTypes::AppendEntries, e))?;
            if let Some(charge) = charge {
                charge.confirm();
            }
            let response = client.append_answer(&body, span, term, began)?;
            sometimes!(matches!(response, Err(AppendError::Conflict { .. })), Mark::AppendConflict);
            let whole = response == Ok(last);
            Ok((response, whole))
        }));
    }
}

impl Client {
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, Unreachable<TypeConfig>> {
        let last = snapshot.meta.last_log_id.ok_or_else(|| Unreachable::from_string("the snapshot has no log id"))?;
        let directory = self.links.directory();
        let unknown = || Unreachable::from_string(format!("node {} is not registered", self.target));
        let peer = directory.get(self.target).ok_or_else(unknown)?;
        let channel = directory.dialer().dial(&peer.peer_address, Some(self.target)).await;
        let channel = channel.map_err(Unreachable::from_string)?;
        let mut client = PeerClient::new(channel);
        let me = directory.me().clone();
        let (group, to_node, to_incarnation) = (self.group, self.target.0, peer.incarnation);
        let head = wire::encode_snapshot_head(&vote, last);
        let bytes = snapshot.snapshot;
        let count = bytes.len().div_ceil(SNAPSHOT_CHUNK).max(1);
        let chunks = stream::iter((0..count).map(move |i| {
            let end = ((i + 1) * SNAPSHOT_CHUNK).min(bytes.len());
            SnapshotChunk {
                group,
                from_node: me.node.0,
                from_incarnation: me.incarnation,
                cluster_id: Bytes::copy_from_slice(&me.cluster),
                to_node,
                to_incarnation,
                meta: if i == 0 { head.clone() } else { Bytes::new() },
                data: bytes.slice(i * SNAPSHOT_CHUNK..end),
                last: i + 1 == count,
            }
        }));
        let reply = client.install_snapshot(chunks).await.map_err(|s| Unreachable::from_string(s.message()))?;
        reachable!(Mark::SnapshotSent);
        let theirs = wire::decode_vote_only(&reply.into_inner().body).map_err(Unreachable::from_string)?;
        wire::check_term(to_log_vote(&vote).term, &theirs).map_err(Unreachable::from_string)?;
        Ok(SnapshotResponse::new(theirs))
    }
}
