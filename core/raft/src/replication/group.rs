//! An open replica, and the handles through which the rest of the node uses it.
//!
//! Invariant: an outcome is either *certain* (appended, refused, not proposed) or *unknown*, and its type says which.
//! If an entry may already be in any replica's log, its outcome is unknown.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{fmt, io};

use braid_env::time::{self, Instant};
use braid_env::watch;
use braid_log::{CheckpointInfo, Entry as LogEntry, Log, LogId as BraidLogId, LogIndex, ReadError, Term};
use braid_probe::{Bug, Mark, always, planted, reachable, sometimes};
use braid_stream::batch::{Part, Terms};
use braid_stream::command::GroupCommand;
use braid_stream::group::{Applied, Group};
use braid_stream::ids::{GroupId, NodeId, ShardId};
use braid_stream::record::Stored;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, ForwardToLeader, RaftError};
use openraft::raft::{ClientWriteResponse, ClientWriteResult};
use tokio::sync::{Mutex, mpsc};

use super::RaftHandle;
use super::awaited::Awaited;
use super::failover::LeaseGrants;
use super::leadership::{self, Offers};
use super::lease::Answered;
use super::machine::TrimTarget;
use super::open::{GroupOptions, OpenError};
use super::proposer::{AppendOutcome, Proposer};
use super::quarantine::Quarantine;
use super::raft::{Member, Proposal, Reply, TypeConfig, Vote, to_log_id, to_log_vote};
use super::reclaim::Reclaim;
use super::repair::Repairs;
use super::replica::{Replica, State};
use super::snapshot;
use super::succession::Succession;
use super::waiters::Waiter;
use crate::clock::NodeClock;
use crate::index::{Content, IndexEntry, RecordIndex};
use crate::peer::{Links, Refusal};

/// Several heartbeats, which tell a follower what is committed.
const APPLY_WAIT: Duration = Duration::from_secs(2);

/// Why a command has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposeError {
    /// Certainly not in the log: this node does not lead the group.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Certainly not in the log: too many bytes or callers are waiting.
    Overloaded {
        /// When to try again, in milliseconds.
        retry_after_ms: u64,
    },
    /// The command may be in the log, now or later.
    Unknown {
        /// What happened.
        why: String,
    },
    /// Certainly not in the log: the replica has stopped.
    Stopped {
        /// What stopped it.
        why: String,
    },
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProposeError::NotLeader { leader: Some(n) } => write!(f, "not the leader; node {} leads", n.0),
            ProposeError::NotLeader { leader: None } => write!(f, "not the leader; no leader is known"),
            ProposeError::Overloaded { retry_after_ms } => {
                write!(f, "too much is waiting; try again in {retry_after_ms} ms")
            }
            ProposeError::Unknown { why } => write!(f, "outcome unknown: {why}"),
            ProposeError::Stopped { why } => write!(f, "replica stopped: {why}"),
        }
    }
}

impl std::error::Error for ProposeError {}

impl ProposeError {
    /// The error for a replica that does not lead. It names the leader that openraft knows.
    pub(super) fn elsewhere(f: &ForwardToLeader<TypeConfig>) -> ProposeError {
        ProposeError::NotLeader { leader: f.leader_id }
    }

    /// The error for a replica whose Raft has stopped.
    pub(super) fn stopped(fatal: &Fatal<TypeConfig>) -> ProposeError {
        ProposeError::Stopped { why: fatal.to_string() }
    }

    /// Converts openraft's result. `None`: openraft dropped the responder.
    pub(super) fn from_write(result: Option<ClientWriteResult<TypeConfig>>) -> Result<Reply, ProposeError> {
        let discarded = matches!(result, None | Some(Err(ClientWriteError::LogEntryDiscarded(_))));
        sometimes!(discarded, Mark::ResponderDropped);
        match result {
            Some(Ok(response)) => Ok(response.data),
            _ if discarded && planted(Bug::DiscardedIsCertain) => Err(ProposeError::NotLeader { leader: None }),
            Some(Err(ClientWriteError::ForwardToLeader(f))) => Err(ProposeError::elsewhere(&f)),
            Some(Err(e @ ClientWriteError::LogEntryDiscarded(_))) => Err(ProposeError::Unknown { why: e.to_string() }),
            Some(Err(e)) => Err(ProposeError::Unknown { why: e.to_string() }),
            None => Err(ProposeError::Unknown { why: "the replica stopped before it answered".into() }),
        }
    }

    /// Converts the result of a write for which openraft itself waited. A change of the members that openraft refuses has
    /// an unknown outcome, too: its callers compare the members again before they repeat it.
    fn from_raft(
        result: Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
    ) -> Result<Reply, ProposeError> {
        match result {
            Ok(response) => ProposeError::from_write(Some(Ok(response))),
            Err(RaftError::APIError(e)) => ProposeError::from_write(Some(Err(e))),
            Err(RaftError::Fatal(e)) => Err(ProposeError::Unknown { why: e.to_string() }),
        }
    }
}

/// One replica of one group on this node.
pub struct GroupReplica {
    pub(super) replica: Arc<Replica>,
    raft: RaftHandle,
    proposer: Proposer,
    trim: TrimTarget,
    links: Arc<Links>,
    /// When each follower last answered.
    pub(super) answered: Arc<Answered>,
    awaited: Arc<Awaited>,
    pub(super) read_lease: bool,
    /// As a follower: the leases that it has promised.
    pub(super) lease_grants: Arc<LeaseGrants>,
    pub(super) clock: NodeClock,
    /// The last log entry that this group's previous replica on this node had before it was moved away.
    pub(super) floor: Option<BraidLogId>,
    /// The damage in its stored data.
    pub(super) repairs: Arc<Repairs>,
    reclaim: Arc<Reclaim>,
    pub(super) quarantine: Quarantine,
    /// Whether this node's disk has no space for records.
    pub(super) disk_full: Arc<AtomicBool>,
    /// Whether this node has lately been unable to use the object store.
    pub(super) lacks_bucket: Arc<AtomicBool>,
    /// When it handed over because its disk was too slow.
    pub(super) gave_way: std::sync::Mutex<Option<Instant>>,
    pub(super) offers: std::sync::Mutex<Offers>,
    /// Ends when the state machine and its checkpoints have ended.
    idle: Mutex<mpsc::Receiver<Infallible>>,
}

/// What a replica shares with its Raft's storage and network, and with the work that they wait for at the end.
pub(super) struct SharedWithRaft {
    pub trim: TrimTarget,
    pub answered: Arc<Answered>,
    pub awaited: Arc<Awaited>,
    pub repairs: Arc<Repairs>,
    pub reclaim: Arc<Reclaim>,
    pub idle: mpsc::Receiver<Infallible>,
}

/// The state of one replica, for status pages and metrics.
#[derive(Debug, Clone)]
pub struct ReplicaStatus {
    /// Whether the replica runs; if not, what stopped it.
    pub running: Result<(), String>,
    /// Damage that is not repaired yet. The replica still votes and stores entries, but leads only if no other replica can.
    pub damage: Option<String>,
    /// The number of segments of its log that were damaged and are repaired.
    pub repaired: u64,
    /// The last repair, if it was less than a day ago.
    pub last_repair: Option<String>,
    /// Its term.
    pub term: Term,
    /// The leader that it knows.
    pub leader: Option<NodeId>,
    /// Its last log entry.
    pub last_log: Option<LogIndex>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogIndex>,
    /// The last entry applied.
    pub applied: Option<LogIndex>,
    /// The last entry that was purged from the log.
    pub purged: Option<LogIndex>,
    /// Voters.
    pub voters: Vec<NodeId>,
    /// Learners.
    pub learners: Vec<NodeId>,
    /// On the leader: the last entry of each replica's log that is known to match.
    pub matched: Vec<(NodeId, Option<LogIndex>)>,
    /// On the leader: the time since each other replica last answered.
    pub heard: Vec<(NodeId, Duration)>,
}

/// A group as one of its replicas sees it.
#[derive(Debug, Clone)]
pub struct GroupStatus {
    /// The group.
    pub id: GroupId,
    /// This node's replica.
    pub replica: ReplicaStatus,
}

impl GroupReplica {
    pub(super) fn start(
        replica: Arc<Replica>,
        raft: RaftHandle,
        shared: SharedWithRaft,
        floor: Option<BraidLogId>,
        options: &GroupOptions,
    ) -> Arc<GroupReplica> {
        let SharedWithRaft { trim, answered, awaited, repairs, reclaim, idle } = shared;
        let proposer = Proposer::start(replica.clone(), raft.clone(), options);
        leadership::wake_readers(&raft, replica.waiters.clone());
        let (links, clock) = (options.links.clone(), options.clock.clone());
        let (disk_full, idle) = (options.disk_full.clone(), Mutex::new(idle));
        Arc::new(GroupReplica {
            quarantine: Quarantine::new(&options.group_dir(replica.group)),
            replica,
            raft,
            proposer,
            trim,
            links,
            answered,
            awaited,
            read_lease: options.read_lease,
            lease_grants: Arc::new(LeaseGrants::new(options.heartbeat)),
            clock,
            floor,
            repairs,
            reclaim,
            disk_full,
            lacks_bucket: options.lacks_bucket.clone(),
            gave_way: std::sync::Mutex::default(),
            offers: std::sync::Mutex::default(),
            idle,
        })
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.replica.group
    }

    /// The group's Raft.
    pub(super) fn raft(&self) -> &RaftHandle {
        &self.raft
    }

    /// As the group's leader, tells the other replicas the committed index now instead of with the next heartbeat.
    pub async fn announce(&self) -> Result<(), ProposeError> {
        self.raft.trigger().heartbeat().await.map_err(|e| ProposeError::stopped(&e))
    }

    /// Why no new attempt of this version would get further than this replica, if that is so.
    pub fn gave_up(&self) -> Option<&str> {
        self.replica.gave_up()
    }

    /// The replica's log.
    pub fn log(&self) -> &Log {
        &self.replica.log
    }

    /// Bytes of records that are proposed here and not acknowledged yet.
    pub fn inflight_bytes(&self) -> usize {
        self.proposer.inflight_bytes()
    }

    /// The group's leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        let unsaved = self.succession().unsaved_leader(&self.raft);
        unsaved.or_else(|| self.raft.server_metrics().borrow_watched().current_leader)
    }

    /// Whether this replica leads the group.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader() && self.succession().unsaved_leader(&self.raft).is_none()
    }

    pub(super) fn succession(&self) -> &Succession {
        &self.replica.succession
    }

    /// Notes the vote in a leader's request. Readers that wait here have to go to a new leader.
    pub(super) fn note_leader(&self, vote: &Vote) {
        if self.succession().note_leader(vote) {
            self.replica.waiters.wake_all();
        }
    }

    /// The group's voters, as far as this replica knows.
    pub fn voters(&self) -> Vec<NodeId> {
        self.raft.server_metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    /// Calls `f` with the applied state.
    pub fn with_state<R>(&self, f: impl FnOnce(&State) -> R) -> R {
        self.replica.with_state(f)
    }

    /// The applied log index, and a wake-up whenever it moves.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.replica.applied()
    }

    /// Waits for a committed entry, for as long as a healthy replica may take to apply it.
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), Refusal> {
        let mut applied = self.applied();
        let reached = async move { applied.wait_for(|applied| *applied >= index).await.is_ok() };
        match time::timeout(APPLY_WAIT, reached).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(format!("it has not applied log entry {index} yet").into()),
        }
    }

    /// Connections to the other nodes.
    pub(super) fn links(&self) -> &Links {
        &self.links
    }

    /// Whether the replica runs; if not, what ended it. It never runs again: close it, and open the group anew.
    pub fn running(&self) -> Result<(), String> {
        if let Some(why) = self.quarantine.why() {
            return Err(why.clone());
        }
        match (self.replica.log.failed(), &self.raft.metrics().borrow_watched().running_state) {
            (Some(why), _) => Err(why),
            (None, Err(fatal)) => Err(fatal.to_string()),
            (None, Ok(())) => Ok(()),
        }
    }

    /// The current status.
    pub fn status(&self) -> GroupStatus {
        let running = self.running();
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        let index = |id: &Option<super::raft::LogId>| id.map(|id| to_log_id(id).index);
        let matched = m.replication.iter().flatten().map(|(node, id)| (*node, index(id))).collect();
        let heard = m.heartbeat.iter().flatten();
        let heard = heard.filter_map(|(node, at)| at.as_ref().map(|at| (*node, at.0.elapsed()))).collect();
        let (repaired, last_repair) = self.repairs.done();
        let replica = ReplicaStatus {
            running,
            damage: self.repairs.damage(),
            repaired,
            last_repair,
            term: Term(m.current_term),
            leader: m.current_leader,
            last_log: m.last_log_index.map(LogIndex),
            committed: index(&m.local_committed),
            applied: index(&m.last_applied),
            purged: index(&m.purged),
            voters: m.membership_config.voter_ids().collect(),
            learners: m.membership_config.membership().non_write_voter_ids().collect(),
            matched,
            heard,
        };
        GroupStatus { id: self.id(), replica }
    }

    /// Proposes one encoded command and waits until it is applied here.
    pub(super) async fn propose_bytes(&self, bytes: Bytes) -> Result<Reply, ProposeError> {
        self.succession().admit(&self.raft)?;
        let written = self.raft.client_write(Proposal(bytes)).await;
        if let Ok(response) = &written {
            braid_probe::acknowledged(self.id().0, response.log_id.index);
        }
        ProposeError::from_raft(written)
    }

    /// Writes the first membership. Repeating it changes nothing, nor does calling it on several members with the same
    /// list.
    pub async fn initialize(&self, members: &[(NodeId, String)]) -> Result<(), OpenError> {
        let nodes: std::collections::BTreeMap<NodeId, Member> =
            members.iter().map(|(id, addr)| (*id, Member::new(addr))).collect();
        match self.raft.initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(e) => Err(OpenError::Raft(e.to_string())),
        }
    }

    /// Adds a learner: a node that receives the log and does not vote.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), ProposeError> {
        ProposeError::from_raft(self.raft.add_learner(node, Member::new(address), false).await).map(drop)
    }

    /// Makes exactly `voters` the voters, by joint consensus if need be; the other voters are no longer members. New voters must
    /// have caught up before.
    pub async fn set_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), ProposeError> {
        let sound = !self.is_leader() || self.have_caught_up(voters);
        always!(sound, Mark::VotersHaveTheLog, "group {}: {voters:?}", self.id().0);
        ProposeError::from_raft(self.raft.change_membership(voters.clone(), false).await)?;
        reachable!(Mark::VotersChanged);
        Ok(())
    }

    /// As the leader: whether each of `voters` already votes, or is known to have the newest membership in its log.
    ///
    /// openraft's own wait for a learner is not enough. It ends when the learner is within some thousand entries of the
    /// leader; in a short log, that is true of a learner with an empty log.
    pub fn have_caught_up(&self, voters: &BTreeSet<NodeId>) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let named = metrics.membership_config.log_id().map_or(0, |id| id.index);
        let votes: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let has = |node: NodeId| {
            let matched = metrics.replication.iter().flatten().find(|(id, _)| **id == node);
            matched.and_then(|(_, matched)| *matched).is_some_and(|matched| matched.index >= named)
        };
        voters.iter().all(|node| votes.contains(node) || has(*node))
    }

    /// Removes learners from the membership.
    pub async fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Result<(), ProposeError> {
        let change = openraft::ChangeMembers::RemoveNodes(nodes);
        ProposeError::from_raft(self.raft.change_membership(change, false).await).map(drop)
    }

    /// The voters, if no change is in progress and the membership entry that names them is committed.
    pub fn settled_voters(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let committed = metrics.local_committed.map(|id| id.index);
        let settled = membership.membership().get_joint_config().len() == 1
            && membership.log_id().is_some_and(|id| committed >= Some(id.index));
        settled.then(|| membership.voter_ids().collect())
    }

    /// Purges the log before the segment that begins after `upto`, if there is a checkpoint at that point. Only called
    /// after a trim was applied.
    pub async fn purge_before(&self, upto: LogIndex) -> io::Result<()> {
        let segments = self.replica.log.segments();
        let Some(next) = segments.iter().filter(|s| s.first_index <= upto.next()).map(|s| s.seq).next_back() else {
            return Ok(());
        };
        let (checkpoints, purged) = (self.replica.log.checkpoints(), self.replica.log.purged());
        let usable = |it: &&CheckpointInfo| it.seq <= next && it.last.index <= upto && Some(it.last) > purged;
        for at in checkpoints.iter().rev().filter(usable) {
            // After the purge, this is the only place from which the group's state can be read.
            match self.replica.log.load_checkpoint(at.seq).await {
                Ok(_) => {
                    reachable!(Mark::PurgeAsked);
                    self.trim.set(at.seq);
                    return self.trigger_purge(at.last.index).await;
                }
                Err(e) => tracing::error!(group = self.id().0, "the log is not purged up to this checkpoint: {e}"),
            }
        }
        Ok(())
    }

    /// openraft purges after each new snapshot. But a leader postpones that while it sends those entries, and forgets it if it
    /// steps down. Only a request to purge more than the snapshot has makes it try again, and that purges no more.
    async fn trigger_purge(&self, upto: LogIndex) -> io::Result<()> {
        let snapshot = self.raft.metrics().borrow_watched().snapshot;
        let trigger = self.raft.trigger();
        let triggered = if snapshot.is_some_and(|last| last.index == upto.0) {
            trigger.purge_log(u64::MAX).await
        } else {
            trigger.snapshot().await
        };
        triggered.map_err(io::Error::other)
    }

    /// Repairs the segments of its log that were found damaged.
    pub async fn repair(&self) {
        self.repairs.run(|| self.voters()).await;
    }

    /// What is wrong with the group's data that no repair can end: lost records, or replicas that differ.
    pub fn inconsistency(&self) -> Option<String> {
        self.repairs.inconsistency()
    }

    /// Whether only a rebuild can end its corruption.
    pub fn is_beyond_repair(&self) -> bool {
        self.repairs.is_hopeless()
    }

    /// Frees disk space of records that nobody can read any more.
    pub async fn reclaim(&self) {
        let (repaired, _) = self.repairs.done();
        self.reclaim.run(repaired).await;
    }

    /// Stops Raft, then writes the log's remaining data to disk. After that, nothing of this replica writes to the
    /// log's directory or to the record index, and the group can be opened again.
    pub async fn shutdown(&self) {
        self.repairs.stop();
        self.reclaim.stop();
        if let Err(e) = self.raft.shutdown().await {
            tracing::warn!(group = self.id().0, "raft did not stop cleanly: {e}");
        }
        tracing::debug!(group = self.id().0, "raft has stopped");
        if let Err(e) = self.replica.log.close().await {
            tracing::warn!(group = self.id().0, "log not closed cleanly: {e}");
        }
        tracing::debug!(group = self.id().0, "the log is closed");
        self.idle.lock().await.recv().await;
    }
}

/// A data group's replica on this node. Cheap to clone.
#[derive(Clone)]
pub struct GroupHandle(Arc<GroupReplica>);

impl GroupHandle {
    pub(super) fn new(replica: Arc<GroupReplica>) -> GroupHandle {
        GroupHandle(replica)
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.0.id()
    }

    /// The group's leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.0.leader()
    }

    /// Whether this replica leads the group.
    pub fn is_leader(&self) -> bool {
        self.0.is_leader()
    }

    /// The replica's term; every new leader begins a new one.
    pub fn term(&self) -> Term {
        to_log_vote(&self.0.raft.server_metrics().borrow_watched().vote).term
    }

    /// Whether this replica has applied an entry of its own term. If it is the leader, it then has everything that was
    /// appended before.
    pub fn has_caught_up(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map(to_log_id);
        applied.is_some_and(|applied| applied.term == Term(metrics.current_term)) || planted(Bug::UntouchedOnBelief)
    }

    /// Appends records in order. Returns once a majority has fsynced them and this leader has applied them: one outcome
    /// per record, in the same order.
    pub async fn append(&self, records: Vec<(ShardId, Stored)>) -> Result<Vec<AppendOutcome>, ProposeError> {
        let parts = records.into_iter().map(|(shard, record)| (shard, Part::Record(record))).collect();
        self.append_parts(parts, Vec::new(), false).await
    }

    /// Like `append`, for records and encoded slices. A slice's outcome is that of its first record. `terms` has the terms of
    /// the first parts' slices, each with the number of its parts, which are all of one shard. `is_compressed`: whether their
    /// stream is, and this group's feature level allows it.
    pub async fn append_parts(
        &self,
        parts: Vec<(ShardId, Part)>,
        terms: Vec<(usize, Terms)>,
        is_compressed: bool,
    ) -> Result<Vec<AppendOutcome>, ProposeError> {
        self.0.proposer.append(parts, terms, is_compressed).await
    }

    /// Proposes a command that is not an append.
    pub async fn propose(&self, command: GroupCommand) -> Result<Applied, ProposeError> {
        match self.0.propose_bytes(command.encode()).await? {
            Reply::Group(applied) => Ok(applied),
            reply => panic!("a group's command was answered with {reply:?}"),
        }
    }

    /// Calls `f` with the applied state, under a short lock.
    pub fn state<R>(&self, f: impl FnOnce(&Group) -> R) -> R {
        self.0.with_state(|state| match state {
            State::Data(group) => f(group),
            State::Catalog(_) => unreachable!("a data group's handle"),
        })
    }

    /// As the leader: lets a voter apply all that is applied here without the usual delays, because a reader waits there.
    pub fn hurry(&self, voter: NodeId) {
        self.0.awaited.raise(voter, LogIndex(self.state(Group::applied).unwrap_or(0)));
    }

    /// Registers a reader of `shard`, to be woken when the shard changes.
    pub fn waiter(&self, shard: ShardId) -> Waiter {
        self.0.replica.waiters.register(shard)
    }

    /// The log entries of `range`, from memory or disk: at most `bytes_max`, but at least one entry. The group's readers
    /// share what they read.
    pub async fn read_entries(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogEntry>, ReadError> {
        self.0.log().read_shared(range, bytes_max).await
    }

    /// The bytes of the first of one shard's slices: of as many as can be read without the rest of their log entries, and are
    /// intact. Only the last one may exceed `bytes_max`.
    pub async fn read_slices(&self, slices: &[IndexEntry], bytes_max: usize) -> Vec<Bytes> {
        let Some(IndexEntry { shard, .. }) = slices.first() else { return Vec::new() };
        let whose = u64::from(shard.stream.0) << 32 | u64::from(shard.index);
        let mut read = self.0.log().read_parts(whose, slices, IndexEntry::part, bytes_max).await;
        let is_intact = |(slice, bytes): (&IndexEntry, &Bytes)| {
            slice.content.is_some_and(|Content { crc, .. }| crc32fast::hash(bytes) == crc)
                || planted(Bug::PartUnchecked)
        };
        if let Some(corrupt) = slices.iter().zip(&read).position(|found| !is_intact(found)) {
            self.0.log().read_only_whole(slices[corrupt].log_index);
            read.truncate(corrupt);
        }
        read
    }

    /// The group's state where its log begins, encoded, and the last entry in that state. `None` if nothing was ever
    /// trimmed: then the log alone is the whole group.
    pub async fn start(&self) -> io::Result<Option<(BraidLogId, Bytes)>> {
        let Some((last, bytes)) = snapshot::to_offer(&self.0.replica, None).await? else { return Ok(None) };
        let snapshot = snapshot::decode(last, &bytes).map_err(io::Error::other)?;
        Ok(Some((last, snapshot.state.encode())))
    }

    /// The node's record index.
    pub fn index(&self) -> &dyn RecordIndex {
        self.0.replica.index.as_ref()
    }

    /// Waits until this replica has applied everything that was acknowledged before the call. Only works on the leader.
    /// Returns the applied log index.
    pub async fn ensure_linearizable(&self) -> Result<LogIndex, ProposeError> {
        self.0.ensure_linearizable().await
    }

    /// The replica itself, for control and maintenance.
    pub fn replica(&self) -> &Arc<GroupReplica> {
        &self.0
    }
}
