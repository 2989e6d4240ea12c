//! The types that openraft is instantiated with, and the only place where they meet Braid's own.
//!
//! Invariant: an entry is a decoded log id, a kind and one `Bytes` payload. The leader computes the payload's checksum
//! once, when it proposes the entry; the log and the network carry those same bytes. No openraft type has a disk or
//! wire format: those formats are [`braid_log`]'s and the structs of [`super::wire`].
//!
//! Deliberately absent: serde. openraft is built without it, so that nothing of openraft can be serialized by accident.

use std::fmt;

use braid_log::{Entry as LogEntry, EntryKind, LogId as BraidLogId, LogIndex, Term, Vote as BraidVote};
use braid_stream::catalog::{CatalogError, CatalogReply};
use braid_stream::group::Applied;
use braid_stream::ids::NodeId;
use bytes::Bytes;
use openraft::entry::{RaftEntry, RaftPayload};
use openraft::vote::leader_id_std;

use super::membership::{decode_membership, encode_membership};
use super::runtime::EnvRuntime;

/// The committed leader id of a log entry: only the term, since a term has one leader.
pub type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
/// A leader id: term and node.
pub type LeaderId = leader_id_std::LeaderId<u64, NodeId>;
/// openraft's log id with our leader id.
pub type LogId = openraft::LogId<CommittedLeaderId>;
/// openraft's vote with our leader id.
pub type Vote = openraft::Vote<LeaderId>;
/// A Raft member in a membership entry: the address that peers dial.
pub type Member = openraft::BasicNode;
/// A membership: voters (two sets during a change) and learners.
pub type Membership = openraft::Membership<NodeId, Member>;
/// A membership with the log id that set it.
pub type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
/// A group's encoded state, with its last log id and membership.
pub type RaftSnapshot = openraft::Snapshot<CommittedLeaderId, Membership, Bytes>;

/// openraft's type parameters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = Reply;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = EnvRuntime;
    type Responder<T>
        = openraft::impls::ProgressResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// What a caller proposes: one encoded command (`GroupCommand` or `CatalogCommand`).
#[derive(Clone)]
pub struct Proposal(pub Bytes);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal of {} bytes", self.0.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying a command, for its proposer.
#[derive(Debug)]
pub enum Reply {
    /// A blank or membership entry.
    None,
    /// A data group's command.
    Group(Applied),
    /// A catalog command. A refusal is an answer, not a failure.
    Catalog(Result<CatalogReply, CatalogError>),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The body of an entry: its kind and its bytes.
#[derive(Clone)]
pub struct Payload {
    kind: EntryKind,
    bytes: Bytes,
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {} bytes", self.kind, self.bytes.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl RaftPayload for Payload {
    type D = Proposal;
    type Membership = Membership;

    fn blank() -> Self {
        Payload { kind: EntryKind::Blank, bytes: Bytes::new() }
    }

    fn with_normal(self, data: Proposal) -> Self {
        Payload { kind: EntryKind::Normal, bytes: data.0 }
    }

    fn with_membership(self, membership: Membership) -> Self {
        Payload { kind: EntryKind::Membership, bytes: encode_membership(&membership) }
    }

    fn get_membership(&self) -> Option<Membership> {
        membership_of(self.kind, &self.bytes)
    }
}

fn membership_of(kind: EntryKind, bytes: &Bytes) -> Option<Membership> {
    if kind != EntryKind::Membership {
        return None;
    }
    // The bytes passed a checksum, and `encode_membership` wrote them: a failure here is a bug.
    Some(decode_membership(bytes).expect("a membership entry that passed its checksum decodes"))
}

/// One Raft entry: a log entry, and the leader id, to which openraft needs a reference.
#[derive(Clone)]
pub struct Entry {
    leader: CommittedLeaderId,
    log: LogEntry,
    placeholders_end: Option<LogIndex>,
}

impl Entry {
    /// Wraps an entry read from the log or received from a peer.
    pub fn from_log(log: LogEntry) -> Entry {
        Entry { leader: CommittedLeaderId::new(log.id().term.0), log, placeholders_end: None }
    }

    /// Stands for the entry `id`, in a range of committed entries that ends before `end`. See [`super::unapplied`].
    pub(super) fn placeholder(id: BraidLogId, end: LogIndex) -> Entry {
        Entry { placeholders_end: Some(end), ..Entry::from_log(LogEntry::new(id, EntryKind::Blank, Bytes::new())) }
    }

    /// The end of a placeholder's range. `None` for a real entry.
    pub(super) fn placeholders_end(&self) -> Option<LogIndex> {
        self.placeholders_end
    }

    /// The entry in the form of the log and the network.
    pub fn into_log(self) -> LogEntry {
        self.log
    }

    /// The entry in the form of the log and the network.
    pub fn as_log(&self) -> &LogEntry {
        &self.log
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.log.id();
        write!(f, "{}-{} {:?} of {} bytes", id.term, id.index, self.log.kind(), self.log.payload().len())
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = CommittedLeaderId;
    type Payload = Payload;

    fn new(log_id: LogId, payload: Payload) -> Self {
        Entry::from_log(LogEntry::new(to_log_id(log_id), payload.kind, payload.bytes))
    }

    fn log_id_parts(&self) -> (&CommittedLeaderId, u64) {
        (&self.leader, self.log.id().index.0)
    }

    fn get_membership(&self) -> Option<Membership> {
        membership_of(self.log.kind(), self.log.payload())
    }
}

/// Converts openraft's log id to the log's.
pub fn to_log_id(id: LogId) -> BraidLogId {
    BraidLogId { term: Term(id.leader_id.term), index: LogIndex(id.index) }
}

/// Converts the log's log id to openraft's.
pub fn from_log_id(id: BraidLogId) -> LogId {
    LogId { leader_id: CommittedLeaderId::new(id.term.0), index: id.index.0 }
}

/// Converts openraft's vote to the log's.
pub fn to_log_vote(vote: &Vote) -> BraidVote {
    BraidVote { term: Term(vote.leader_id.term), node: vote.leader_id.voted_for.0, committed: vote.committed }
}

/// Converts the log's vote to openraft's.
pub fn from_log_vote(vote: BraidVote) -> Vote {
    let mut v = Vote::new(vote.term.0, NodeId(vote.node));
    v.committed = vote.committed;
    v
}
