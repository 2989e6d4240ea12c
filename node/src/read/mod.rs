//! Reads a shard: position → index → slices of the log.
//!
//! Invariant: a read returns only records that are committed and applied here, in offset order and without a gap. If
//! the index or the log lacks a record that the state says exists, the read fails; it never returns a shorter list. A read begins later than
//! it was asked to only after a trim, or after a loss that an operator has accepted.
//!
//! Deliberately absent: read limits (`throttle`), finding the leader (`routing`), and copies: a record's bytes are
//! slices of the log entry that contains it.

mod cold;
pub mod former;
mod gathered;
mod lookahead;
mod omitted;
pub mod position;
mod records;
pub mod subscribe;
pub mod unreadable;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_log::{Entry, ReadError as LogError, SegmentSeq};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::extent::SealedExtent;
use braid_stream::group::Group;
use braid_stream::ids::{GroupId, NodeId, Offset, ShardId};
use braid_stream::iterator::Position;
use braid_stream::limits::{GET_BYTES_MAX, GET_RECORDS_MAX, Limits};
use braid_stream::record::Record;
use braid_stream::shard::{Shard, ShardState, WrongSequence};
use bytes::Bytes;

use crate::index::{IndexEntry, IndexError, RecordIndex, without_blocking};
use crate::memory::{Held, Part};
use crate::replication::{CatalogHandle, Erasure, GroupHandle, Unverified};
use crate::sealing::{SealError, Sealing};
use crate::tier::ObjectError;
use crate::tier::leader::Tiering;
use gathered::Gathered;
use lookahead::Lookahead;
use records::cost;
pub use records::{Accepted, Piece, StoredRecord, StoredRecords};
use unreadable::Unreadable;

/// The most bytes of log entries per read.
const FETCH_BYTES: u64 = 4 << 20;

/// The most bytes of whole log entries to read before trying to read only slices of the next ones.
const WHOLE_BYTES: usize = 256 << 10;

/// Slices per job for the disk: at first, and at most. The time is checked between jobs, so they start small.
const SLICES_AT_ONCE: (usize, usize) = (16, 128);

/// How long a read may take once it has found records. A group's log holds the records of many shards in turns, so on a slow
/// disk a full answer may take minutes, and the caller would ask again from the same place.
const ENOUGH: Duration = Duration::from_secs(1);

/// Why a read failed.
#[derive(Debug)]
pub enum ReadError {
    /// The group has no such shard.
    NoSuchShard(ShardId),
    /// The sequence number does not belong to this shard, or has not been assigned yet.
    WrongSequence(WrongSequence),
    /// Stored bytes are damaged or missing, and no other replica could take over to serve them.
    Damaged {
        /// What is damaged, and where.
        why: String,
        /// The segment of the log in which it is, if it is in one.
        segment: Option<SegmentSeq>,
    },
    /// The records are erased on every replica.
    Lost {
        /// Where they were.
        why: String,
    },
    /// The node holds as many records for its clients as it may.
    NoRoom,
    /// This replica does not lead, or no longer leads: it may have handed over because its own data is damaged.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The stream is encrypted, and this node can't open its records.
    Sealed {
        /// Why.
        why: String,
    },
    /// A former home of the shard did not return its records.
    Former {
        /// That group.
        group: GroupId,
        /// Why.
        why: String,
        /// Whether they are corrupt there. Otherwise a later read may succeed.
        is_corrupt: bool,
    },
    /// The object store did not return the records.
    Object(ObjectError),
    /// The replica can't read now.
    Stopped {
        /// Why.
        why: String,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::NoSuchShard(shard) => write!(f, "shard {shard} is not in this Raft group"),
            ReadError::WrongSequence(why) => write!(f, "{why}"),
            ReadError::Damaged { why, .. } => write!(f, "stored records cannot be read: {why}"),
            ReadError::Lost { why } => write!(f, "stored records are lost on every replica: {why}"),
            ReadError::NoRoom => {
                f.write_str("the node holds as many bytes of answers that nobody reads as it may (max_answer_bytes)")
            }
            ReadError::NotLeader { leader: Some(node) } => write!(f, "not the leader; node {} leads", node.0),
            ReadError::NotLeader { leader: None } => write!(f, "not the leader; no leader is known"),
            ReadError::Sealed { why } => f.write_str(why),
            ReadError::Former { group, why, .. } => {
                write!(f, "the shard's older records in Raft group {group} cannot be read: {why}")
            }
            ReadError::Object(error) => error.fmt(f),
            ReadError::Stopped { why } => write!(f, "replica stopped: {why}"),
        }
    }
}

impl std::error::Error for ReadError {}

impl From<WrongSequence> for ReadError {
    fn from(error: WrongSequence) -> ReadError {
        ReadError::WrongSequence(error)
    }
}

impl From<ObjectError> for ReadError {
    fn from(error: ObjectError) -> ReadError {
        ReadError::Object(error)
    }
}

impl From<IndexError> for ReadError {
    fn from(error: IndexError) -> ReadError {
        ReadError::Damaged { why: error.to_string(), segment: None }
    }
}

impl From<SealError> for ReadError {
    fn from(error: SealError) -> ReadError {
        let why = error.to_string();
        match error {
            SealError::NoClusterKey => ReadError::Sealed { why },
            SealError::Behind => ReadError::Stopped { why },
            SealError::Forged => ReadError::Damaged { why, segment: None },
        }
    }
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> ReadError {
        match error {
            LogError::Stopped(why) => ReadError::Stopped { why: why.to_string() },
            other => ReadError::Damaged { why: other.to_string(), segment: other.segment() },
        }
    }
}

/// The result of a read.
#[derive(Debug)]
pub struct Chunk {
    /// In offset order.
    pub records: StoredRecords,
    /// The records before them whose loss is accepted.
    pub gap: Option<Range<Offset>>,
    /// The offset to read next.
    pub next: Offset,
    /// Whether `next` is the shard's current end.
    pub at_tip: bool,
    /// If the shard is closed and read to its end: the shards that replace it.
    pub ended: Option<Vec<u32>>,
    /// The memory of the records.
    pub held: Held,
}

impl Chunk {
    /// How far behind the tip the reader is after this chunk, in milliseconds. Only 0 at the tip, because readers stop there.
    pub fn behind_ms(&self, now_ms: u64) -> u64 {
        match self.records.runs().last() {
            Some(last) if !self.at_tip || planted(Bug::BehindAtTip) => now_ms.saturating_sub(last.arrival_ms).max(1),
            _ => 0,
        }
    }
}

/// The most that one read may return, and for how long it may look. A read returns at least one record if there is one.
#[derive(Clone, Copy, Debug)]
pub struct Budget<'a> {
    records: usize,
    bytes: u64,
    overshoot: u64,
    time: Duration,
    memory: &'a Part,
    /// Whether the read ends only where a slice does, and keeps the slices' numbers.
    whole_slices: bool,
}

impl Budget<'_> {
    /// `records` and `bytes`, reduced to what one answer may carry. The records are held in `memory`: a read returns
    /// fewer of them if there is no room for more.
    pub fn of(records: usize, bytes: u64, memory: &Part) -> Budget<'_> {
        let (records, bytes) = (records.clamp(1, GET_RECORDS_MAX), bytes.clamp(1, GET_BYTES_MAX));
        Budget { records, bytes, overshoot: 0, time: ENOUGH, memory, whole_slices: false }
    }

    /// For a mirror: each run of the result is one slice. The first one may exceed `bytes`.
    pub fn whole_slices(bytes: u64, memory: &Part) -> Budget<'_> {
        Budget { records: u32::MAX as usize, whole_slices: true, ..Budget::of(1, bytes, memory) }
    }

    /// Allows this many bytes more for the rest of slices that came from the disk. The next read would fetch and check them again.
    fn with_overshoot(self, overshoot: u64) -> Self {
        Budget { overshoot, ..self }
    }

    /// Leaves at least half of the time until `deadline` for the way back.
    pub fn within(self, deadline: Instant) -> Self {
        Budget { time: self.time.min((deadline - Instant::now()) / 2), ..self }
    }
}

/// The applied state of a shard at one moment.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The shard.
    pub shard: Shard,
    /// Where its records are that came before those in this group.
    pub sealed: Vec<SealedExtent>,
    /// This group's records below this offset are only in the object store.
    pub evicted: Offset,
}

impl Extent {
    fn new(group: &Group, shard: &Shard) -> Extent {
        Extent {
            shard: shard.clone(),
            sealed: group.sealed_extents(shard.id).to_vec(),
            evicted: group.tier().evicted(shard.id),
        }
    }

    /// The first offset at or after `from` that is still readable.
    pub fn readable(&self, from: Offset) -> Offset {
        sometimes!(from < self.shard.trimmed, Mark::ReadFromTrimmed);
        if planted(Bug::TrimmedStartSkipsOne) && from < self.shard.trimmed && self.shard.trimmed < self.shard.next {
            return self.shard.trimmed.advance(1);
        }
        from.max(self.shard.trimmed)
    }

    /// The shard's limits.
    pub fn limits(&self) -> Limits {
        self.shard.limits
    }

    /// Whether the shard never had a record.
    pub fn untouched(&self) -> bool {
        self.shard.next == Offset::ZERO
    }

    /// The shard's children, if it is closed and has no record from `next` on.
    pub fn ended(&self, next: Offset) -> Option<Vec<u32>> {
        match &self.shard.state {
            ShardState::Closed { children, .. } if next >= self.shard.next => Some(children.clone()),
            ShardState::Closed { children, .. }
                if planted(Bug::EndBeforeLast) && next.advance(1) == self.shard.next =>
            {
                Some(children.clone())
            }
            _ => None,
        }
    }
}

/// Reads the shards of one group from this node's replica.
#[derive(Clone)]
pub struct GroupReader {
    /// The replica.
    pub group: GroupHandle,
    /// The node's record index.
    pub index: Arc<dyn RecordIndex>,
    /// The keys of encrypted streams that the node has opened.
    pub sealing: Sealing,
    /// Has the keys that the node has not opened yet.
    pub catalog: CatalogHandle,
    /// Reaches the groups that have sealed extents of this one's shards.
    pub ask_former: former::AskFormer,
    /// `None`: the node has no object store.
    pub tiering: Option<Arc<Tiering>>,
    /// Where reads on this node have failed.
    pub unreadable: Arc<Unreadable>,
}

impl GroupReader {
    /// The applied state of `shard`.
    pub fn extent(&self, shard: ShardId) -> Result<Extent, ReadError> {
        let found = self.group.state(|g| Some(Extent::new(g, g.shard(shard)?)));
        found.ok_or(ReadError::NoSuchShard(shard))
    }

    /// Reads records from `from` on, up to what is applied now. An empty chunk means that the reader is at the tip.
    pub async fn read(&self, shard: ShardId, from: Offset, budget: Budget<'_>) -> Result<Chunk, ReadError> {
        self.read_with(|| self.extent(shard), from, budget, &mut Lookahead::default()).await
    }

    /// `current` returns the shard's state.
    async fn read_with(
        &self,
        current: impl Fn() -> Result<Extent, ReadError>,
        from: Offset,
        budget: Budget<'_>,
        lookahead: &mut Lookahead,
    ) -> Result<Chunk, ReadError> {
        let mut extent = current()?;
        let mut failed_at = None;
        loop {
            let from = extent.readable(from);
            let failed = match self.read_extent(&extent, from, budget, lookahead).await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => error,
            };
            *lookahead = Lookahead::default();
            // A trim or an eviction may remove index entries and log while a read is in progress; that is not damage.
            // Each round enters the log at a later offset than the last, so the loop ends.
            let evicted = std::mem::replace(&mut extent, current()?).evicted;
            sometimes!(extent.shard.trimmed > from, Mark::ReadOvertakenByTrim);
            let was_evicted = extent.evicted > evicted.max(from) && matches!(failed, ReadError::Damaged { .. });
            if extent.shard.trimmed > from || was_evicted {
                continue;
            }
            // Try once more: an error on the cable or in memory disappears, an error on the disk stays.
            let again = failed_at.replace(from) == Some(from);
            match failed {
                ReadError::Damaged { .. } if !again => reachable!(Mark::ReadAgain),
                ReadError::Damaged { why, segment } => return Err(self.damaged(why, segment).await),
                failed => {
                    self.unreadable.note(self.group.id(), extent.shard.id, Position::Offset(from), &failed);
                    return Err(failed);
                }
            }
        }
    }

    /// Hands the group over to a replica whose data is intact, if one takes over.
    async fn damaged(&self, why: String, segment: Option<SegmentSeq>) -> ReadError {
        match !planted(Bug::DamagedKeepsLeading) && self.group.replica().found_damage(&why, segment).await {
            true => ReadError::NotLeader { leader: self.group.leader() },
            false => ReadError::Damaged { why, segment },
        }
    }

    async fn read_extent(
        &self,
        extent: &Extent,
        from: Offset,
        budget: Budget<'_>,
        lookahead: &mut Lookahead,
    ) -> Result<Chunk, ReadError> {
        let shard = extent.shard.id;
        let mut gathered = Gathered::new(from, budget);
        if extent.sealed_at(Position::Offset(from)).is_some() {
            Box::pin(self.take_sealed(extent, &mut gathered)).await?;
        }
        if gathered.next < extent.evicted && !gathered.full() {
            Box::pin(self.take_evicted(extent, &mut gathered)).await?;
        }
        while gathered.next < extent.shard.next && !gathered.full() {
            let scan = || self.scan_index(shard, gathered.next, gathered.scan_limit());
            let found = lookahead.get_or_scan(gathered.next, scan).await?;
            let needed = gathered.needed(found, extent.shard.next);
            if needed.is_empty() {
                return Err(self.gap(extent, gathered.next));
            }
            let mut left = needed;
            while !left.is_empty() && !gathered.full() {
                let taken = match self.take_slices(extent, left, &mut gathered).await? {
                    0 => self.take_entries(extent, left, &mut gathered).await?,
                    taken => taken,
                };
                gathered.look_at_time();
                left = &left[taken..];
            }
        }
        let at_tip = gathered.next >= extent.shard.next;
        let ended = extent.ended(gathered.next);
        let Gathered { records, next, held, .. } = gathered;
        let gap = Some(from..Offset(next.0 - records.len() as u64)).filter(|gap| !gap.is_empty());
        Ok(Chunk { records, gap, next, at_tip, ended, held })
    }

    async fn scan_index(&self, shard: ShardId, from: Offset, limit: usize) -> Result<Vec<IndexEntry>, IndexError> {
        let index = self.index.clone();
        let group = self.group.id();
        without_blocking(move |wait| index.scan_with(group, shard, from, limit, wait)).await
    }

    /// Reads the whole log entries of the first of `slices`, as far as they are consecutive. Returns how many it has read.
    async fn take_entries(
        &self,
        extent: &Extent,
        slices: &[IndexEntry],
        gathered: &mut Gathered<'_>,
    ) -> Result<usize, ReadError> {
        let run = slices.chunk_by(|a, b| a.log_index.next() == b.log_index).next().expect("there are slices");
        let range = run[0].log_index..run[run.len() - 1].log_index.next();
        let entries = self.group.read_entries(range, gathered.fetch_bytes().min(WHOLE_BYTES)).await?;
        if entries.is_empty() {
            return Err(self.gap(extent, gathered.next));
        }
        for (slice, entry) in run.iter().zip(&entries) {
            if !gathered.full()
                && let Err(error) = gathered.take(extent, slice, entry, |sealed| self.open(extent.shard.id, sealed))
            {
                return Err(Box::pin(self.explain(error, entry)).await);
            }
        }
        gathered.fetched += entries.iter().map(|entry| entry.wire_len() as u64).sum::<u64>();
        Ok(entries.len().min(run.len()))
    }

    /// Names the segment if the entry has erased records, so that its repair ends the replica's corruption.
    async fn explain(&self, error: ReadError, entry: &Entry) -> ReadError {
        let replica = self.group.replica();
        match replica.find_erased(std::slice::from_ref(entry)).await {
            Ok(Some(Erasure { why, is_lost: true, .. })) => ReadError::Lost { why },
            Ok(Some(Erasure { why, segment, .. })) => ReadError::Damaged { why, segment },
            Ok(None) => error,
            Err(Unverified::NotLeader) => ReadError::NotLeader { leader: self.group.leader() },
            Err(Unverified::Index(error)) => error.into(),
        }
    }

    /// Reads the first of `slices` without the rest of their log entries, if that is possible. Returns how many it has read.
    async fn take_slices(
        &self,
        extent: &Extent,
        slices: &[IndexEntry],
        gathered: &mut Gathered<'_>,
    ) -> Result<usize, ReadError> {
        let at_once = if gathered.records.is_empty() { SLICES_AT_ONCE.0 } else { SLICES_AT_ONCE.1 };
        let room = gathered.budget.bytes.saturating_sub(gathered.records.cost()).min(FETCH_BYTES) as usize;
        let found = self.group.read_slices(&slices[..slices.len().min(at_once)], room).await;
        gathered.take_slices(extent, slices.iter().zip(&found), |sealed| self.open(extent.shard.id, sealed))?;
        Ok(found.len())
    }

    fn open(&self, shard: ShardId, sealed: &Bytes) -> Result<Record, SealError> {
        let key = |number| self.catalog.state(|c| c.stream_key(shard.stream, number).cloned());
        self.sealing.open(shard, sealed, key)
    }

    fn gap(&self, extent: &Extent, at: Offset) -> ReadError {
        ReadError::Damaged {
            why: format!(
                "Raft group {}: shard {} has records up to offset {}, but none can be found at {at}",
                self.group.id(),
                extent.shard.id,
                extent.shard.next
            ),
            segment: None,
        }
    }
}

#[cfg(test)]
mod tests;
