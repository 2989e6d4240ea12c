//! A stream's records in a group's log: how many there are, and their slices in the log's order.
//!
//! Invariant: the record index only says where to look. A slice is returned if its checksum, shard and count match, and if it
//! continues its shard.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{AddAssign, Range};
use std::time::Duration;

use braid_env::task;
use braid_log::{LogIndex, ReadError};
use braid_stream::tier::Watermarks;
use braid_stream::{BatchView, Offset, Shard, ShardId, StreamId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::leader::Failure;
use crate::index::{IndexEntry, IndexError};
use crate::replication::GroupHandle;

/// Index entries per lookup. A cursor holds that many for each shard.
const PAGE: usize = 64;

/// The most slices that one read takes.
const BATCH_SLICES: usize = 2_048;
const READ_BYTES: usize = 4 << 20;

/// A stream's records in the log, from some watermarks on.
#[derive(Copy, Clone, Default)]
pub(super) struct Backlog {
    /// Estimated from each shard's average record.
    pub bytes: u64,
    pub oldest: Option<IndexEntry>,
    /// All that its shards had ever appended by then.
    pub appended_bytes: u64,
}

/// A stream's records in one group, or in all.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub struct StreamUsage {
    /// In each replica's log.
    pub local_bytes: u64,
    /// In objects, before compression.
    pub tiered_bytes: u64,
    /// The size of those objects.
    pub stored_bytes: u64,
    pub objects: u64,
    pub upload_lag: Duration,
}

impl AddAssign for StreamUsage {
    fn add_assign(&mut self, other: StreamUsage) {
        self.local_bytes += other.local_bytes;
        self.tiered_bytes += other.tiered_bytes;
        self.stored_bytes += other.stored_bytes;
        self.objects += other.objects;
        self.upload_lag = self.upload_lag.max(other.upload_lag);
    }
}

/// Without the upload lag.
pub async fn usage(group: &GroupHandle, stream: StreamId) -> Result<StreamUsage, IndexError> {
    let shards = group.state(|state| state.stored_shards_of(stream).cloned().collect());
    let local_bytes = Cursor::new(group, shards, &Watermarks::default()).await?.backlog.bytes;
    let totals = group.state(|state| state.tier().rows(stream).totals());
    Ok(StreamUsage {
        local_bytes,
        tiered_bytes: totals.record_bytes,
        stored_bytes: totals.stored_bytes,
        objects: totals.objects,
        upload_lag: Duration::ZERO,
    })
}

/// Merges the shards' slices, up to where the shards ended at one moment.
pub(super) struct Cursor<'a> {
    group: &'a GroupHandle,
    /// As of that moment.
    pub backlog: Backlog,
    /// By the place of their next slice.
    shards: BTreeMap<(LogIndex, u32), ShardCursor>,
}

struct ShardCursor {
    shard: ShardId,
    left: Range<Offset>,
    page: VecDeque<IndexEntry>,
}

impl<'a> Cursor<'a> {
    pub async fn new(group: &'a GroupHandle, shards: Vec<Shard>, from: &Watermarks) -> Result<Cursor<'a>, IndexError> {
        let mut cursor = Cursor { group, backlog: Backlog::default(), shards: BTreeMap::new() };
        for (nth, shard) in shards.iter().enumerate() {
            if nth % 256 == 255 {
                task::yield_now().await;
            }
            let left = shard.trimmed.max(from.of(shard.id.index))..shard.next;
            let first = cursor.enqueue(ShardCursor { shard: shard.id, left, page: VecDeque::new() }, 1)?;
            cursor.backlog.bytes += first.map_or(0, |first| shard.estimate_bytes(shard.next.0 - first.0));
            cursor.backlog.appended_bytes += shard.bytes;
        }
        cursor.backlog.oldest = cursor.shards.values().next().map(|shard| shard.page[0]);
        Ok(cursor)
    }

    /// The next slices, of about `bytes`; none at the end.
    pub async fn read(&mut self, bytes: u64) -> Result<Vec<(IndexEntry, Bytes)>, Failure> {
        let mut entries = Vec::new();
        let mut room = READ_BYTES.min(bytes as usize);
        while room > 0
            && entries.len() < BATCH_SLICES
            && let Some((_, mut shard)) = self.shards.pop_first()
        {
            let entry = shard.page.pop_front().expect("it is filed under this slice");
            if entry.first > shard.left.start && !self.may_begin_at(&entry) {
                return Err(
                    format!("the record index lacks offset {} of shard {}", shard.left.start, entry.shard).into()
                );
            }
            shard.left.start = entry.end();
            self.enqueue(shard, PAGE)?;
            room = room.saturating_sub(entry.content.map_or(READ_BYTES / 16, |content| content.bytes as usize));
            entries.push(entry);
        }
        let mut slices = Vec::with_capacity(entries.len());
        let runs = Vec::from_iter(entries.chunk_by(|a, b| a.log_index == b.log_index));
        let mut done = 0;
        while done < runs.len() {
            done += match self.read_parts(&runs[done..], &mut slices).await {
                0 => self.read_entries(&runs[done..], &mut slices).await?,
                read => read,
            };
        }
        Ok(entries.into_iter().zip(slices).collect())
    }

    /// Returns the offset of the shard's next slice, if it has one.
    fn enqueue(&mut self, mut shard: ShardCursor, page: usize) -> Result<Option<Offset>, IndexError> {
        if shard.page.is_empty() && !shard.left.is_empty() {
            shard.page = self.group.index().scan(self.group.id(), shard.shard, shard.left.start, page)?.into();
        }
        let Some(&next) = shard.page.front().filter(|next| next.first < shard.left.end) else { return Ok(None) };
        self.shards.insert((next.log_index, next.pos), shard);
        Ok(Some(next.first))
    }

    /// Whether the records before this slice are trimmed, or may be in another group.
    fn may_begin_at(&self, entry: &IndexEntry) -> bool {
        self.group.state(|state| {
            let has_arrived = state.sealed_extents(entry.shard).iter().any(|sealed| sealed.end == entry.first);
            has_arrived || state.shard(entry.shard).is_none_or(|shard| entry.first <= shard.trimmed)
        })
    }

    /// Reads the first runs without other streams' parts of their log entries, if that pays. Returns how many it has read.
    async fn read_parts(&self, runs: &[&[IndexEntry]], slices: &mut Vec<Bytes>) -> usize {
        let locate = |run: &&[IndexEntry]| Some((run[0].log_index, run[0].pos..run[run.len() - 1].part()?.1.end));
        let parts = self.group.replica().log().read_parts(u64::MAX, runs, locate, READ_BYTES).await;
        let intact = runs.iter().zip(&parts).map_while(|(run, part)| {
            let slice = |entry: &IndexEntry| {
                let content = entry.content?;
                let start = (entry.pos - run[0].pos) as usize;
                let bytes = part.get(start..start + content.bytes as usize)?;
                (crc32fast::hash(bytes) == content.crc).then(|| part.slice_ref(bytes))
            };
            run.iter().map(slice).collect::<Option<Vec<_>>>()
        });
        intact.map(|run| slices.extend(run)).count()
    }

    /// The same with whole log entries, as far as they are consecutive.
    async fn read_entries(&self, runs: &[&[IndexEntry]], slices: &mut Vec<Bytes>) -> Result<usize, Failure> {
        let runs = runs.chunk_by(|a, b| a[0].log_index.next() == b[0].log_index).next().expect("there are runs");
        let replica = self.group.replica();
        let range = runs[0][0].log_index..runs[runs.len() - 1][0].log_index.next();
        let entries = replica.log().read(range, READ_BYTES).await;
        if let Err(error @ ReadError::Damaged { .. }) = &entries {
            replica.found_damage(&error.to_string(), error.segment()).await;
        }
        let entries = entries?;
        for (run, entry) in runs.iter().zip(&entries) {
            for wanted in *run {
                let found = BatchView::slice_at(entry.payload(), wanted.pos)?;
                if (found.shard, found.count) != (wanted.shard, wanted.count) {
                    return Err(format!("the record index does not match log entry {}", wanted.log_index).into());
                }
                let slice = entry.payload().slice(wanted.pos as usize..found.records().end);
                if found.is_zeroed(entry.payload()) {
                    // A trim may have overtaken this cursor. If not, a leader begins the repair.
                    let _ = replica.find_erased(std::slice::from_ref(entry)).await;
                    return Err(format!("log entry {} has zeroes instead of records", wanted.log_index).into());
                }
                if !wanted.matches(&slice) {
                    return Err(format!(
                        "records in log entry {} have changed since they were applied",
                        wanted.log_index
                    )
                    .into());
                }
                // A small part must not keep its whole entry in memory.
                let is_small = slice.len() * run.len() * 4 < entry.payload().len();
                slices.push(if is_small { Bytes::copy_from_slice(&slice) } else { slice });
            }
        }
        if entries.is_empty() { Err("the log ends before the record index".into()) } else { Ok(entries.len()) }
    }
}
