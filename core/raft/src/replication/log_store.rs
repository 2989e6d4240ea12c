//! openraft's log storage, on top of [`braid_log::Log`].
//!
//! Invariant: this file neither adds to nor removes from what the log reports. `append` returns once the entries are
//! readable, and reports durability later, in order. `save_vote` returns once the vote and every earlier append are
//! durable. Saving the committed mark never waits for the disk.
//!
//! If a read finds a damaged segment, it waits for the repair: openraft ends a replica that can't read its log, although
//! only a follower that is behind needs those entries, or a restart.
//!
//! Reads are limited by bytes: one AppendEntries carries at most [`RPC_BYTES_MAX`], and apply reads its entries in
//! pieces of [`APPLY_BYTES_MAX`]. So a replica that is a gigabyte behind never needs a gigabyte of memory.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use braid_env::time;
use braid_log::{EntryKind, Log, LogIndex, ReadError};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::ids::NodeId;
use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, LeaderBoundedStreamError, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend};

use super::raft::{Entry, LeaderId, LogId, TypeConfig, Vote, from_log_id, from_log_vote, to_log_id, to_log_vote};
use super::repair::Repairs;
use super::unapplied::Placeholders;

/// Bytes of entries in one AppendEntries: large enough to make a round trip worthwhile, small enough that a follower
/// answers within a heartbeat interval.
pub const RPC_BYTES_MAX: usize = 2 << 20;

/// Bytes of entries that apply reads at once.
pub const APPLY_BYTES_MAX: usize = 4 << 20;

/// How often a slow read for a follower checks that it is still needed.
const READ_CHECK: Duration = Duration::from_millis(250);

/// The log of one replica, as openraft sees it. Clones share the log.
#[derive(Clone)]
pub struct LogStore {
    log: Log,
    repairs: Arc<Repairs>,
    placeholders: Arc<Placeholders>,
    /// Counts the membership entries that are appended.
    memberships: Arc<AtomicU64>,
    /// This node.
    me: NodeId,
}

impl LogStore {
    /// Wraps an open log.
    pub fn new(log: Log, repairs: Arc<Repairs>, me: NodeId) -> LogStore {
        LogStore { log, repairs, placeholders: Arc::default(), memberships: Arc::default(), me }
    }

    /// The first entries of `range`, for the state machine.
    pub async fn read_to_apply(&self, range: Range<LogIndex>) -> io::Result<Vec<Entry>> {
        self.read(range, APPLY_BYTES_MAX).await
    }

    async fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut read = self.log.read(range.clone(), bytes_max).await;
        // A range may span several corrupt segments. Each gets one attempt.
        let mut tried = BTreeSet::new();
        while let Some(segment) = read.as_ref().err().and_then(ReadError::segment)
            && tried.insert(segment)
            && self.repairs.mend(segment).await
        {
            read = self.log.read(range.clone(), bytes_max).await;
        }
        let entries = read.map_err(|e| io::Error::other(e.to_string()))?;
        Ok(entries.into_iter().map(Entry::from_log).collect())
    }
}

fn bounds(range: &impl RangeBounds<u64>, log: &Log) -> Range<LogIndex> {
    let start = match range.start_bound() {
        Bound::Included(i) => LogIndex(*i),
        Bound::Excluded(i) => LogIndex(*i).next(),
        Bound::Unbounded => LogIndex(0),
    };
    let end = match range.end_bound() {
        Bound::Included(i) => LogIndex(*i).next(),
        Bound::Excluded(i) => LogIndex(*i),
        Bound::Unbounded => LogIndex::MAX,
    };
    start.max(log.first_index())..end.min(log.next_index())
}

/// Reads the next piece of `range`; `None` at its end.
async fn next_piece(
    store: LogStore,
    range: Range<LogIndex>,
    bytes_max: usize,
) -> Option<(io::Result<Vec<Entry>>, Range<LogIndex>)> {
    if range.is_empty() {
        return None;
    }
    match store.read(range.clone(), bytes_max).await {
        Ok(entries) if entries.is_empty() => {
            let e = io::Error::other(format!("log entries {}..{} are missing inside the log", range.start, range.end));
            Some((Err(e), range.end..range.end))
        }
        Ok(entries) => {
            let next = entries[entries.len() - 1].as_log().id().index.next();
            Some((Ok(entries), next..range.end))
        }
        Err(e) => Some((Err(e), range.end..range.end)),
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut range = bounds(&range, &self.log);
        let mut out = Vec::new();
        while let Some((piece, rest)) = next_piece(self.clone(), range, APPLY_BYTES_MAX).await {
            out.extend(piece?);
            range = rest;
        }
        Ok(out)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.vote().filter(|vote| vote.committed || !planted(Bug::VoteForgotten));
        Ok(vote.map(from_log_vote))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let configuration = || (self.log.vote(), self.memberships.load(Relaxed));
        let before = configuration();
        let mut read = pin!(self.read(LogIndex(start)..LogIndex(end), RPC_BYTES_MAX));
        // Once this replica no longer leads the follower, a purge waits for this read, and with it all votes and appends. They
        // must not wait for a repair.
        while configuration() == before {
            if let Ok(entries) = time::timeout(READ_CHECK, &mut read).await {
                return entries;
            }
        }
        Ok(Vec::new())
    }

    /// openraft calls this only for the state machine.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        stream::iter(self.placeholders.of(bounds(&range, &self.log), |index| self.log.id_at(index)))
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        use futures_util::StreamExt;
        let store = self.clone();
        let range = bounds(&range, &self.log);
        let pieces = stream::unfold(range, move |range| {
            let store = store.clone();
            async move {
                if range.is_empty() {
                    return None;
                }
                let changed = |log: &Log| {
                    let vote = log.vote().map(from_log_vote);
                    let same = vote.is_some_and(|v| v.leader_id == leader && v.committed);
                    (!same).then(|| openraft::errors::LeaderChanged::new(leader, vote))
                };
                // Check the vote before and after the read: if the leader changes in between, it may have truncated the
                // entries that were just read.
                if let Some(e) = changed(&store.log) {
                    return Some((vec![Err(e.into())], range.end..range.end));
                }
                let (piece, rest) = next_piece(store.clone(), range.clone(), RPC_BYTES_MAX).await?;
                if let Some(e) = changed(&store.log) {
                    return Some((vec![Err(e.into())], range.end..range.end));
                }
                match piece {
                    Ok(entries) => Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), rest)),
                    Err(e) => Some((vec![Err(e.into())], range.end..range.end)),
                }
            }
        });
        Box::pin(pieces.map(stream::iter).flatten())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(from_log_id),
            last_log_id: self.log.last_id().map(from_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (before, vote) = (self.log.vote(), to_log_vote(vote));
        let led = before.is_some_and(|it| it.committed && it.node == self.me.0);
        sometimes!(!vote.committed && vote.node == self.me.0, Mark::ElectionBegun);
        sometimes!(!vote.committed && vote.node != self.me.0, Mark::VoteGranted);
        self.log.save_vote(vote).await?;
        if vote.committed && vote.node == self.me.0 {
            reachable!(Mark::BecameLeader);
        }
        sometimes!(led && vote.node != self.me.0, Mark::SteppedDown);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        match committed {
            Some(id) => self.log.save_committed(to_log_id(id)),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // The log limits this to its last entry. Otherwise openraft would purge up to the mark.
        Ok(self.log.committed().map(from_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().inspect(|entry| {
            if entry.as_log().kind() == EntryKind::Membership {
                self.memberships.fetch_add(1, Relaxed);
            }
            self.placeholders.note_appended(entry);
        });
        let entries = entries.map(Entry::into_log).collect();
        if planted(Bug::FlushedTooEarly) {
            callback.io_completed(Ok(()));
            return self.log.append(entries, Box::new(|_| ()));
        }
        self.log.append(entries, Box::new(move |result| callback.io_completed(result)))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last_log_id.map(|id| to_log_id(id).index)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(to_log_id(log_id)).await
    }
}
