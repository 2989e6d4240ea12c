//! Receives Raft's messages, which other nodes' `network.rs` sends.
//!
//! Invariant: Raft gets the appends of one group in the order in which they arrived on their stream.
//!
//! Not here: the stream itself, and the check of a message's sender (`listen/peers.rs`).

use std::sync::{Arc, Weak};

use braid_env::task;
use braid_env::time::{self, Instant};
use braid_log::Term;
use braid_probe::{Mark, reachable};
use braid_proto::peer::{Kind, PeerFrame, SnapshotChunk};
use braid_stream::ids::{GroupId, NodeId};
use braid_transport::OtherEnd;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::poll_immediate;
use futures_util::stream::FuturesOrdered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::failover::LeaseGrants;
use super::network::{APPEND_DEADLINE, SNAPSHOT_DEADLINE};
use super::raft::{TypeConfig, to_log_vote};
use super::{GroupReplica, Groups, LogId, RaftHandle, Vote, amnesia, compare, install_snapshot, repair, wire};
use crate::memory::Part;
use crate::peer::{Directory, Refusal, Unanswered, error, reply};

/// Appends of one group that Raft has not answered yet, per stream.
const APPENDS_IN_FLIGHT: usize = 64;

/// The first chunk's content: the leader's vote and the snapshot's last log id.
type SnapshotHead = (Vote, LogId);

/// Passes one group's appends to its replica.
pub struct Pipeline {
    replica: Weak<GroupReplica>,
    frames: mpsc::Sender<(PeerFrame, Unanswered)>,
}

impl Pipeline {
    /// Starts a pipeline whose answers go to `replies`.
    pub fn start(replica: &Arc<GroupReplica>, replies: &mpsc::Sender<PeerFrame>) -> Pipeline {
        let (frames, rx) = mpsc::channel(APPENDS_IN_FLIGHT);
        task::spawn_vital(run_appends(
            rx,
            Arc::downgrade(replica),
            replica.raft().clone(),
            replica.lease_grants.clone(),
            replies.clone(),
        ));
        Pipeline { replica: Arc::downgrade(replica), frames }
    }

    /// Whether this pipeline belongs to exactly this replica. A group that left this node and came back has a new one.
    pub fn is_of(&self, replica: &Arc<GroupReplica>) -> bool {
        self.replica.ptr_eq(&Arc::downgrade(replica))
    }

    /// Queues an append. Returns false if the replica is gone.
    pub async fn send(&self, frame: PeerFrame, unanswered: Unanswered) -> bool {
        self.frames.send((frame, unanswered)).await.is_ok()
    }
}

/// Passes one group's appends to Raft in order, and sends each answer as soon as it is ready.
async fn run_appends(
    mut rx: mpsc::Receiver<(PeerFrame, Unanswered)>,
    replica: Weak<GroupReplica>,
    raft: RaftHandle,
    grants: Arc<LeaseGrants>,
    replies: mpsc::Sender<PeerFrame>,
) {
    let mut in_flight = FuturesOrdered::new();
    loop {
        let frame = if in_flight.is_empty() {
            rx.recv().await
        } else if in_flight.len() >= APPENDS_IN_FLIGHT {
            if !send_next(&mut in_flight, &replies).await {
                return;
            }
            continue;
        } else {
            // Wait for either another append or the oldest one's answer.
            tokio::select! {
                biased;
                frame = rx.recv() => frame,
                answer = in_flight.next() => {
                    let Some(answer) = answer else { continue };
                    if replies.send(answer).await.is_err() {
                        return;
                    }
                    continue;
                }
            }
        };
        let Some((mut frame, unanswered)) = frame else { break };
        let rpc = match admit_append(&replica, &mut frame) {
            Ok(rpc) => rpc,
            // A refusal must not queue behind appends that wait for the disk.
            Err(refusal) => {
                let answer = error(&frame, &refusal);
                if replies.send(answer).await.is_err() {
                    return;
                }
                continue;
            }
        };
        let (raft, grants) = (raft.clone(), grants.clone());
        let mut work = Box::pin(async move {
            let _unanswered = unanswered;
            let leader_term = to_log_vote(&rpc.vote).term;
            let span = wire::Span::of(&rpc);
            match raft.append_entries(rpc).await {
                Ok(response) => {
                    let lease = grants.grant(leader_term, Instant::now());
                    reply(&frame, wire::encode_append_reply(&response, span, lease))
                }
                Err(e) => error(&frame, &e),
            }
        });
        // The first poll puts the request into Raft's queue, which fixes its position in the order.
        match poll_immediate(&mut work).await {
            Some(answer) => in_flight.push_back(futures_util::future::Either::Left(std::future::ready(answer))),
            None => in_flight.push_back(futures_util::future::Either::Right(work)),
        }
    }
    while !in_flight.is_empty() {
        if !send_next(&mut in_flight, &replies).await {
            return;
        }
    }
}

/// Decodes an append, and notes who leads. Refuses it if the leader has given up on earlier ones that still wait for the disk:
/// its retries would fill this node's memory, and then block the stream for all groups.
fn admit_append(
    replica: &Weak<GroupReplica>,
    frame: &mut PeerFrame,
) -> Result<AppendEntriesRequest<TypeConfig>, Refusal> {
    let replica = replica.upgrade().ok_or("the replica has stopped")?;
    let entries = std::mem::take(&mut frame.entries);
    let rpc = wire::decode_append(&frame.body, entries)?;
    wire::check_term(term(replica.raft()), &rpc.vote)?;
    replica.note_leader(&rpc.vote);
    if replica.disk_stalled_for() > Some(APPEND_DEADLINE) {
        return Err("its disk has stalled".into());
    }
    Ok(rpc)
}

/// The newest term that this replica knows.
fn term(raft: &RaftHandle) -> Term {
    to_log_vote(&raft.server_metrics().borrow_watched().vote).term
}

async fn send_next<F: Future<Output = PeerFrame>>(
    in_flight: &mut FuturesOrdered<F>,
    replies: &mpsc::Sender<PeerFrame>,
) -> bool {
    match in_flight.next().await {
        Some(answer) => replies.send(answer).await.is_ok(),
        None => true,
    }
}

/// Answers all other requests of Raft, and of replicas that repair their logs.
pub async fn answer(replica: &GroupReplica, frame: &PeerFrame) -> Result<Bytes, Refusal> {
    let raft = replica.raft();
    match frame.kind() {
        Kind::Vote => {
            let rpc = wire::decode_vote(&frame.body, replica.current_vote())?;
            wire::check_term(term(raft), &rpc.vote)?;
            let r = match replica.refuses(&rpc) {
                Some(refusal) => refusal,
                None => raft.vote(rpc).await?,
            };
            Ok(wire::encode_vote_reply(&r))
        }
        Kind::PreVote => {
            let rpc = wire::decode_vote(&frame.body, replica.current_vote())?;
            wire::check_term(term(raft), &rpc.vote)?;
            replica.note_candidate(&rpc);
            let r = match replica.refuses(&rpc) {
                Some(refusal) => refusal,
                None => raft.pre_vote(rpc).await?,
            };
            Ok(wire::encode_vote_reply(&r))
        }
        Kind::TransferLeader => {
            let req = wire::decode_transfer(&frame.body)?;
            replica.is_caught_up()?;
            reachable!(Mark::LeadershipOffered);
            let r = replica.accept_transfer(req).await?;
            Ok(wire::encode_transfer_reply(&r))
        }
        Kind::MayLead => replica.answer_inquiry(&frame.body).await,
        Kind::Amnesia => amnesia::testify(replica, NodeId(frame.from_node)).await,
        Kind::Compare => compare::answer(replica, &frame.body).await,
        Kind::Entries => repair::answer(replica.log(), &frame.body).await,
        kind => Err(format!("{} is not a request", kind.as_str_name()).into()),
    }
}

/// Receives a snapshot in chunks and installs it. Returns this replica's vote, encoded. What has arrived counts in
/// `memory`, at most until the sender has given up.
pub async fn receive_snapshot(
    chunks: Streaming<SnapshotChunk>,
    other_end: &OtherEnd,
    directory: &Directory,
    groups: &Groups,
    memory: &Part,
) -> Result<Bytes, Status> {
    let gathered = gather_snapshot(chunks, other_end, directory, groups, memory);
    let received = time::timeout(SNAPSHOT_DEADLINE, gathered).await;
    received.unwrap_or_else(|_| Err(Status::deadline_exceeded("the snapshot takes too long")))
}

async fn gather_snapshot(
    mut chunks: Streaming<SnapshotChunk>,
    other_end: &OtherEnd,
    directory: &Directory,
    groups: &Groups,
    memory: &Part,
) -> Result<Bytes, Status> {
    let mut head: Option<(RaftHandle, SnapshotHead)> = None;
    let (mut data, mut held) = (BytesMut::new(), memory.hold_nothing());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        if head.is_none() {
            let from = (NodeId(chunk.from_node), chunk.from_incarnation);
            let to = (NodeId(chunk.to_node), chunk.to_incarnation);
            let heard = directory.check(other_end, &chunk.cluster_id, from, to);
            heard.map_err(|why| Status::failed_precondition(why.to_string()))?;
            let raft = groups
                .replica(GroupId(chunk.group))
                .map(|replica| replica.raft().clone())
                .ok_or_else(|| Status::unavailable(format!("Raft group {} has no replica here", chunk.group)))?;
            let invalid = |e: wire::WireError| Status::invalid_argument(e.to_string());
            let (vote, last) = wire::decode_snapshot_head(&chunk.meta).map_err(invalid)?;
            wire::check_term(term(&raft), &vote).map_err(invalid)?;
            let mine = raft.server_metrics().borrow_watched().vote;
            if vote < mine {
                // Raft would refuse it, too, but only once all of it is here.
                return Ok(wire::encode_vote_only(&mine));
            }
            head = Some((raft, (vote, last)));
        }
        if !held.grow_to((data.len() + chunk.data.len()) as u64) {
            let why = format!("snapshots have {} bytes here, and no more (see memory_bytes)", memory.limit());
            tracing::warn!("a snapshot is refused: {why}");
            return Err(Status::resource_exhausted(why));
        }
        data.extend_from_slice(&chunk.data);
        if chunk.last {
            let (raft, (vote, last)) = head.expect("set by the first chunk");
            reachable!(Mark::SnapshotReceived);
            let installed = install_snapshot(&raft, vote, last, data.freeze()).await;
            return installed.map_err(|why| Status::internal(why.to_string()));
        }
    }
    Err(Status::aborted("the snapshot's stream ended before its last chunk"))
}
