//! The bodies of Raft's messages between nodes.
//!
//! Invariant: the network carries the same bytes as the disk. An entry travels unchanged as its frame header and its
//! payload, and the receiver verifies both checksums before it appends the entry. The few fixed fields around the
//! entries are encoded with postcard, after a version byte.

use std::ops::Range;
use std::time::Duration;

use braid_log::{Entry as LogEntry, EntryKind, LogId as BraidLogId, LogIndex, Term};
use braid_probe::{Bug, planted};
use braid_stream::ids::NodeId;
use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::membership::decode_membership;
use super::raft::{Entry, LogId, TypeConfig, Vote, from_log_id, from_log_vote, to_log_id, to_log_vote};

const VERSION: u8 = 1;

/// Terms and indexes grow by one at a time, and never get here. So there is always a next one.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// The elections that a replica may have missed: one in each second for a hundred years.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

/// Why a message can't be decoded.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The sender runs another version of Braid.
    #[error("peer message has version {0}; this build speaks version {VERSION}")]
    Version(u8),
    /// The bytes can't be decoded, or a checksum does not match.
    #[error("malformed peer message: {0}")]
    Malformed(String),
}

#[derive(Serialize, Deserialize, Clone, Copy)]
struct Id(u64, u64);

#[derive(Serialize, Deserialize, Clone, Copy)]
struct VoteRepr {
    term: u64,
    node: u64,
    committed: bool,
}

fn id(id: LogId) -> Id {
    let id = to_log_id(id);
    Id(id.term.0, id.index.0)
}

fn un_id(id: Id) -> Result<LogId, WireError> {
    let id = BraidLogId { term: Term(id.0), index: LogIndex(id.1) };
    match id.term.0.max(id.index.0) > NUMBER_MAX {
        true => Err(WireError::Malformed(format!("there can be no entry {id}"))),
        false => Ok(from_log_id(id)),
    }
}

fn vote(vote: &Vote) -> VoteRepr {
    let v = to_log_vote(vote);
    VoteRepr { term: v.term.0, node: v.node, committed: v.committed }
}

fn un_vote(v: VoteRepr) -> Result<Vote, WireError> {
    match v.term > NUMBER_MAX {
        true => Err(WireError::Malformed(format!("there can be no term {}", v.term))),
        false => Ok(from_log_vote(braid_log::Vote { term: Term(v.term), node: v.node, committed: v.committed })),
    }
}

/// Refuses a vote whose term is so far ahead of `mine` that no elections can have led to it. Somebody who could move a
/// group to the last term would stop it for ever: there would be no term for another election.
///
/// A replica that has seen no election yet may be new in an old group, and accepts any term.
pub fn check_term(mine: Term, vote: &Vote) -> Result<(), WireError> {
    let term = to_log_vote(vote).term;
    match mine > Term(0) && term.0.saturating_sub(mine.0) > TERMS_AHEAD_MAX {
        true => Err(WireError::Malformed(format!("no elections can have led from term {mine} to term {term}"))),
        false => Ok(()),
    }
}

fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut out = Vec::with_capacity(size_of::<T>());
    out.push(VERSION);
    postcard::to_extend(value, &mut out).expect("encoding into memory cannot fail");
    out.into()
}

fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::from_bytes(rest).map_err(|e| WireError::Malformed(format!("{e:?}"))),
        Some((&v, _)) => Err(WireError::Version(v)),
        None => Err(WireError::Malformed("no bytes".into())),
    }
}

#[derive(Serialize, Deserialize)]
struct AppendHead {
    vote: VoteRepr,
    prev: Option<Id>,
    commit: Option<Id>,
}

/// Encodes an AppendEntries request's body. The link encodes the entries.
pub fn encode_append(rpc: AppendEntriesRequest<TypeConfig>) -> (Bytes, Vec<LogEntry>) {
    let mut commit = rpc.leader_commit.map(id);
    if planted(Bug::CommitAhead) {
        commit = rpc.entries.last().map(|e| id(e.log_id())).or(commit);
    }
    let head = encode(&AppendHead { vote: vote(&rpc.vote), prev: rpc.prev_log_id.map(id), commit });
    (head, rpc.entries.into_iter().map(Entry::into_log).collect())
}

/// Decodes an AppendEntries request. Verifies every entry's checksums, and that the entries follow each other: Raft
/// relies on that, and would store them.
pub fn decode_append(body: &[u8], entries: Vec<Bytes>) -> Result<AppendEntriesRequest<TypeConfig>, WireError> {
    let head: AppendHead = decode(body)?;
    let (vote, prev) = (un_vote(head.vote)?, head.prev.map(un_id).transpose()?);
    let entries: Vec<Entry> = entries
        .into_iter()
        .map(|mut frame| {
            LogEntry::decode_wire(&mut frame).map(Entry::from_log).map_err(|e| WireError::Malformed(e.to_string()))
        })
        .collect::<Result<_, _>>()?;
    let mut before = prev.map(to_log_id);
    for entry in &entries {
        check_entry(entry.as_log(), before, to_log_vote(&vote).term)?;
        before = Some(entry.as_log().id());
    }
    let leader_commit = head.commit.map(un_id).transpose()?;
    Ok(AppendEntriesRequest { vote, prev_log_id: prev, entries, leader_commit })
}

/// Checks that a leader of `term` can have sent the entry after the entry `before`.
fn check_entry(entry: &LogEntry, before: Option<BraidLogId>, term: Term) -> Result<(), WireError> {
    let id = entry.id();
    let next = before.map_or(LogIndex(0), |it| it.index.next());
    if id.index != next || id.term > term || before.is_some_and(|it| it.term > id.term) {
        let before = before.map_or("the log's beginning".into(), |it| format!("entry {it}"));
        return Err(WireError::Malformed(format!("entry {id} can't follow {before} in term {term}")));
    }
    if entry.kind() == EntryKind::Membership {
        decode_membership(entry.payload()).map_err(|e| WireError::Malformed(format!("entry {id}: {e}")))?;
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
enum AppendReply {
    Success,
    Partial(Option<Id>),
    Conflict,
    HigherVote(VoteRepr),
}

/// The entries of an AppendEntries request. Its answer does not repeat them.
#[derive(Clone, Copy)]
pub struct Span {
    /// The entry before the first one.
    pub prev: Option<LogId>,
    /// The last entry, or `prev` if there is none.
    pub last: Option<LogId>,
}

impl Span {
    /// The entries of `rpc`.
    pub fn of(rpc: &AppendEntriesRequest<TypeConfig>) -> Span {
        Span { prev: rpc.prev_log_id, last: rpc.last_log_id() }
    }
}

/// Encodes the answer to AppendEntries. `lease`: how long this node will not vote for another leader.
pub fn encode_append_reply(reply: &AppendResult<TypeConfig>, span: Span, lease: Duration) -> Bytes {
    let reply = match reply {
        Ok(to) if *to == span.last => AppendReply::Success,
        Ok(to) => AppendReply::Partial(to.map(id)),
        Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
        Err(AppendError::HigherVote(v)) => AppendReply::HigherVote(vote(v)),
    };
    encode(&(reply, lease.as_millis() as u64))
}

/// Decodes the answer to AppendEntries, and the lease that it grants. Nodes of the first version grant one without
/// saying how long it is.
pub fn decode_append_reply(body: &[u8], span: Span) -> Result<(AppendResult<TypeConfig>, Option<Duration>), WireError> {
    let lease = decode::<(AppendReply, u64)>(body).ok().map(|(_, ms)| Duration::from_millis(ms));
    let reply = match decode(body)? {
        AppendReply::Success => Ok(span.last),
        AppendReply::Partial(to) => Ok(to.map(un_id).transpose()?),
        AppendReply::Conflict => {
            let log_id = span.prev.ok_or_else(|| WireError::Malformed("a conflict before the first entry".into()))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        AppendReply::HigherVote(v) => Err(AppendError::HigherVote(un_vote(v)?)),
    };
    Ok((reply, lease))
}

#[derive(Serialize, Deserialize)]
struct VoteBody {
    vote: VoteRepr,
    last: Option<Id>,
    leadership_transfer: bool,
}

/// Encodes a vote or pre-vote request.
pub fn encode_vote(rpc: &VoteRequest<TypeConfig>) -> Bytes {
    encode(&VoteBody {
        vote: vote(&rpc.vote),
        last: rpc.last_log_id.map(id),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    })
}

/// Decodes a vote or pre-vote request for a replica whose vote is `mine`.
///
/// A request does not name the leader that hands over. It is that of the term before the candidate's, and a term has one
/// leader.
pub fn decode_vote(body: &[u8], mine: Vote) -> Result<VoteRequest<TypeConfig>, WireError> {
    let b: VoteBody = decode(body)?;
    let mut rpc = VoteRequest::new(un_vote(b.vote)?, b.last.map(un_id).transpose()?);
    let follows_predecessor = mine.committed && mine.leader_id.term + 1 == b.vote.term;
    rpc.leadership_transfer_from = (b.leadership_transfer && follows_predecessor).then_some(mine);
    Ok(rpc)
}

#[derive(Serialize, Deserialize)]
struct VoteReply {
    vote: VoteRepr,
    granted: bool,
    last: Option<Id>,
}

/// Encodes the answer to a vote or pre-vote.
pub fn encode_vote_reply(reply: &VoteResponse<TypeConfig>) -> Bytes {
    encode(&VoteReply { vote: vote(&reply.vote), granted: reply.vote_granted, last: reply.last_log_id.map(id) })
}

/// Decodes the answer to a vote or pre-vote.
pub fn decode_vote_reply(body: &[u8]) -> Result<VoteResponse<TypeConfig>, WireError> {
    let r: VoteReply = decode(body)?;
    Ok(VoteResponse::new(un_vote(r.vote)?, r.last.map(un_id).transpose()?, r.granted))
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    from: VoteRepr,
    to: NodeId,
    last: Option<Id>,
}

/// Encodes a leadership transfer.
pub fn encode_transfer(req: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    encode(&Transfer { from: vote(req.from_leader()), to: *req.to_node_id(), last: req.last_log_id().copied().map(id) })
}

/// Decodes a leadership transfer.
pub fn decode_transfer(body: &[u8]) -> Result<TransferLeaderRequest<TypeConfig>, WireError> {
    let t: Transfer = decode(body)?;
    Ok(TransferLeaderRequest::new(un_vote(t.from)?, t.to, t.last.map(un_id).transpose()?))
}

#[derive(Serialize, Deserialize)]
enum TransferReply {
    Accepted,
    VoteChanged { expected: VoteRepr, actual: VoteRepr },
    LogNotFlushed { expected: Option<Id>, actual: Option<Id> },
}

/// Encodes the answer to a leadership transfer.
pub fn encode_transfer_reply(reply: &TransferLeaderResponse<TypeConfig>) -> Bytes {
    encode(&match reply {
        Ok(()) => TransferReply::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            TransferReply::VoteChanged { expected: vote(expected), actual: vote(actual) }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            TransferReply::LogNotFlushed { expected: expected.map(id), actual: actual.map(id) }
        }
    })
}

/// Decodes the answer to a leadership transfer.
pub fn decode_transfer_reply(body: &[u8]) -> Result<TransferLeaderResponse<TypeConfig>, WireError> {
    Ok(match decode(body)? {
        TransferReply::Accepted => Ok(()),
        TransferReply::VoteChanged { expected, actual } => {
            Err(TransferLeaderError::VoteChanged { expected: un_vote(expected)?, actual: un_vote(actual)? })
        }
        TransferReply::LogNotFlushed { expected, actual } => {
            let (expected, actual) = (expected.map(un_id).transpose()?, actual.map(un_id).transpose()?);
            Err(TransferLeaderError::LogNotFlushed { expected, actual })
        }
    })
}

#[derive(Serialize, Deserialize)]
struct SnapshotHead {
    vote: VoteRepr,
    last: Id,
}

/// Encodes the start of a snapshot: the leader's vote and the snapshot's last entry. The snapshot's bytes follow in
/// chunks.
pub fn encode_snapshot_head(by: &Vote, last: LogId) -> Bytes {
    encode(&SnapshotHead { vote: vote(by), last: id(last) })
}

/// Decodes what [`encode_snapshot_head`] wrote.
pub fn decode_snapshot_head(body: &[u8]) -> Result<(Vote, LogId), WireError> {
    let h: SnapshotHead = decode(body)?;
    Ok((un_vote(h.vote)?, un_id(h.last)?))
}

/// Encodes a request for entries of the log.
pub fn encode_range(range: &Range<LogIndex>) -> Bytes {
    encode(&(range.start.0, range.end.0))
}

/// Decodes what [`encode_range`] wrote.
pub fn decode_range(body: &[u8]) -> Result<Range<LogIndex>, WireError> {
    let (start, end) = decode(body)?;
    Ok(LogIndex(start)..LogIndex(end))
}

/// Decodes entries, and verifies their checksums.
pub fn decode_entries(mut bytes: Bytes) -> Result<Vec<LogEntry>, WireError> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        entries.push(LogEntry::decode_wire(&mut bytes).map_err(|e| WireError::Malformed(e.to_string()))?);
    }
    Ok(entries)
}

/// Encodes only a vote, as the answer to a snapshot.
pub fn encode_vote_only(v: &Vote) -> Bytes {
    encode(&vote(v))
}

/// Decodes what [`encode_vote_only`] wrote.
pub fn decode_vote_only(body: &[u8]) -> Result<Vote, WireError> {
    un_vote(decode(body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64) -> LogId {
        from_log_id(BraidLogId { term: Term(3), index: LogIndex(index) })
    }

    #[test]
    fn the_answers_to_an_append_keep_their_released_bytes() {
        let span = Span { prev: Some(entry(7)), last: Some(entry(9)) };
        let lease = Duration::from_millis(100);
        let answers: [(AppendResult<TypeConfig>, &[u8]); 4] = [
            (Ok(span.last), &[1, 0, 100]),
            (Ok(Some(entry(8))), &[1, 1, 1, 3, 8, 100]),
            (Err(AppendError::Conflict { log_id: entry(7), hint: None }), &[1, 2, 100]),
            (Err(AppendError::HigherVote(Vote::new(4, NodeId(2)))), &[1, 3, 4, 2, 0, 100]),
        ];
        for (answer, bytes) in answers {
            assert_eq!(encode_append_reply(&answer, span, lease), bytes);
            assert_eq!(decode_append_reply(bytes, span).unwrap(), (answer, Some(lease)));
        }
    }

    #[test]
    fn a_conflict_with_the_beginning_of_the_log_is_malformed() {
        let span = Span { prev: None, last: Some(entry(0)) };
        assert!(matches!(decode_append_reply(&[1, 2, 100], span), Err(WireError::Malformed(_))));
    }

    #[test]
    fn a_transfer_ends_only_the_lease_of_the_leader_that_began_it() {
        let leader = Vote::new_committed(3, NodeId(1));
        let mut request = VoteRequest::new(Vote::new(4, NodeId(2)), Some(entry(9)));
        assert_eq!(decode_vote(&encode_vote(&request), leader).unwrap(), request);

        request.leadership_transfer_from = Some(leader);
        let body = encode_vote(&request);
        assert_eq!(body, [1, 4, 2, 0, 1, 3, 9, 1].as_slice());
        assert_eq!(decode_vote(&body, leader).unwrap(), request);
        for other in [Vote::new_committed(2, NodeId(3)), Vote::new_committed(4, NodeId(3)), Vote::new(3, NodeId(3))] {
            assert_eq!(decode_vote(&body, other).unwrap().leadership_transfer_from, None);
        }
    }
}
