//! The record index: where a shard's records are in the group's log.
//!
//! There is one entry per shard slice of a log entry: (group, shard, first offset) → (log index, byte position, count,
//! time). Invariant: the index contains nothing that the log does not. It is derived data and never on the
//! acknowledgement path. If it is missing or damaged, the node rebuilds it from the log.
//!
//! The *mark* keeps this simple: [`RecordIndex::flush`] stores "everything up to log index m is in the index". So if a
//! mark survived a crash, every entry put before it survived too. At restart, a replica truncates the index to the
//! point from which it replays its log.
//!
//! It also has each group's rows of the [device store](braid_stream::device_store), as an ordered map of bytes under the same mark.
//!
//! Deliberately absent: record bytes, separate keys for times (times never decrease within a shard, so the offset keys
//! can be searched by time), and any locking between groups.

#[cfg(feature = "rocksdb")]
mod keys;
pub mod ordered;
#[cfg(feature = "rocksdb")]
pub mod rocks;

#[cfg(test)]
mod conformance;

use std::ops::Range;

use braid_log::{Entry, LogIndex};
use braid_stream::batch::BatchView;
use braid_stream::device_store::{IndexUpdate, OrderedBytes, RowsError, Visit};
use braid_stream::group::Appended;
use braid_stream::ids::{GroupId, Offset, ShardId};

/// The position of one slice: `count` records of one shard in one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// The shard the records belong to.
    pub shard: ShardId,
    /// Offset of the slice's first record.
    pub first: Offset,
    /// Records in the slice, at least 1.
    pub count: u32,
    /// Log index of the entry that contains the slice.
    pub log_index: LogIndex,
    /// Byte position of the slice in that entry's payload.
    pub pos: u32,
    /// Arrival time of the slice's records, in milliseconds since the Unix epoch. Never decreases from one slice of a
    /// shard to the next.
    pub time_ms: u64,
    /// With it, the slice can be read without the rest of its log entry. `None`: an older version made this index entry, or the
    /// log entry has lost the records of others.
    pub content: Option<Content>,
}

/// The bytes of a slice, header included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Content {
    /// How many there are.
    pub bytes: u32,
    /// Their CRC-32.
    pub crc: u32,
}

impl IndexEntry {
    /// What a log entry has appended to its shards.
    pub fn of_append<'a>(entry: &'a Entry, appended: &'a Appended) -> impl Iterator<Item = IndexEntry> + 'a {
        appended.slices.iter().filter_map(|slice| {
            let placed = slice.outcome.as_ref().ok()?;
            Some(IndexEntry {
                shard: slice.shard,
                first: placed.first,
                count: placed.count,
                log_index: entry.id().index,
                pos: slice.pos,
                time_ms: placed.time_ms,
                content: Content::of(entry, slice.pos),
            })
        })
    }

    /// The offset after the slice's last record.
    pub fn end(&self) -> Offset {
        Offset(self.first.0 + u64::from(self.count))
    }

    /// The slice's log entry, and its bytes in that entry's payload, if they are known.
    pub fn part(&self) -> Option<(LogIndex, Range<u32>)> {
        Some((self.log_index, self.pos..self.pos.checked_add(self.content?.bytes)?))
    }

    /// Whether these are the slice's bytes, by the checksum from when it was applied. `true` if there is no checksum.
    pub fn matches(&self, slice: &[u8]) -> bool {
        self.content.is_none_or(|content| crc32fast::hash(slice) == content.crc)
    }

    /// Whether the slice contains the record at `offset`.
    pub fn holds(&self, offset: Offset) -> bool {
        self.first <= offset && offset < self.end()
    }
}

impl Content {
    fn of(entry: &Entry, pos: u32) -> Option<Content> {
        let slice = BatchView::slice_at(entry.payload(), pos).ok()?;
        if entry.is_hollow() || slice.is_zeroed(entry.payload()) {
            return None;
        }
        let bytes = &entry.payload()[pos as usize..slice.records().end];
        Some(Content { bytes: u32::try_from(bytes.len()).ok()?, crc: crc32fast::hash(bytes) })
    }
}

/// Why an operation on the index failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// Stored bytes differ from what was written. The index must be rebuilt from the log; the next start removes it.
    #[error("record index is corrupt: {0}")]
    Damaged(String),
    /// The storage failed (disk full, I/O error). Entries put since the last flush may be lost.
    #[error("record index storage failed: {0}")]
    Storage(String),
    /// A call with [`Wait::Never`] needs the disk. It has changed nothing.
    #[error("the record index would have to wait for the disk")]
    WouldBlock,
}

/// Whether a call may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The call uses only memory, or fails with [`IndexError::WouldBlock`].
    Never,
    ForDisk,
}

/// Makes `call` on this thread if memory is enough for it, as it mostly is. Otherwise, repeats it on a thread that may wait.
pub async fn without_blocking<T: Send + 'static>(
    call: impl Fn(Wait) -> Result<T, IndexError> + Send + 'static,
) -> Result<T, IndexError> {
    match call(Wait::Never) {
        Err(IndexError::WouldBlock) => braid_env::task::blocking(move || call(Wait::ForDisk)).await,
        result => result,
    }
}

/// The index of all groups on a node. All methods may be called from any task.
///
/// A call that needs the disk holds up its own task, but first moves the runtime's other tasks to another thread. That is
/// expensive, so frequent calls take a [`Wait`] and go through [`without_blocking`]. Only [`stage`](RecordIndex::stage) may be
/// called under a lock.
pub trait RecordIndex: Send + Sync {
    /// Adds entries. For each shard, they must follow the existing ones. They are visible at once, but durable only
    /// after the next [`flush`](RecordIndex::flush).
    fn put(&self, group: GroupId, batch: &[IndexEntry]) -> Result<(), IndexError>;

    /// Like [`put`](Self::put), but only in memory. A [`spill`](Self::spill) must follow, which limits that memory.
    fn stage(&self, group: GroupId, batch: &[IndexEntry]) -> Result<(), IndexError> {
        self.put(group, batch)
    }

    /// Hands staged entries to the storage, where enough of them have collected.
    fn spill(&self, _group: GroupId, _wait: Wait) -> Result<(), IndexError> {
        Ok(())
    }

    /// The entry with the greatest `first` ≤ `offset`. It may not contain `offset`: see [`IndexEntry::holds`].
    fn seek(&self, group: GroupId, shard: ShardId, offset: Offset) -> Result<Option<IndexEntry>, IndexError>;

    /// Up to `limit` entries in offset order, starting with the one that contains `from`, or else the first one after
    /// it.
    fn scan(&self, group: GroupId, shard: ShardId, from: Offset, limit: usize) -> Result<Vec<IndexEntry>, IndexError>;

    /// Like [`scan`](Self::scan), for [`without_blocking`].
    fn scan_with(
        &self,
        group: GroupId,
        shard: ShardId,
        from: Offset,
        limit: usize,
        _wait: Wait,
    ) -> Result<Vec<IndexEntry>, IndexError> {
        self.scan(group, shard, from, limit)
    }

    /// The first entry with `time_ms` ≥ `ms`. O(log n) seeks.
    fn seek_time(&self, group: GroupId, shard: ShardId, ms: u64) -> Result<Option<IndexEntry>, IndexError>;

    /// Removes the shard's entries that are entirely below `below`. The cost grows with the number of removed entries.
    fn trim(&self, group: GroupId, shard: ShardId, below: Offset) -> Result<(), IndexError>;

    /// Removes the shard's entries with `first` ≥ `from`. With offset 0, it removes the whole shard: when a stream is
    /// dropped, or when a new stream is opened whose id may still have entries from an earlier rebuild.
    fn truncate_from(&self, group: GroupId, shard: ShardId, from: Offset) -> Result<(), IndexError>;

    /// [`truncate_from`](Self::truncate_from) for distinct shards. Use it for more than a few: a loop may take quadratic time.
    fn truncate_shards(&self, group: GroupId, cuts: &[(ShardId, Offset)]) -> Result<(), IndexError> {
        cuts.iter().try_for_each(|(shard, from)| self.truncate_from(group, *shard, *from))
    }

    /// Removes all entries of the group with `log_index` > `last_kept`, and lowers the mark to at most `last_kept`,
    /// durably. Used when the log turns out to be shorter than the index at startup. Reads the whole group.
    fn truncate_after(&self, group: GroupId, last_kept: LogIndex) -> Result<(), IndexError>;

    /// Changes the group's rows, atomically. They become durable like entries.
    fn update_rows(&self, group: GroupId, update: IndexUpdate) -> Result<(), IndexError>;

    /// Like [`update_rows`](Self::update_rows), for [`without_blocking`].
    fn update_rows_with(&self, group: GroupId, update: &IndexUpdate, _wait: Wait) -> Result<(), IndexError> {
        self.update_rows(group, IndexUpdate { cleared: update.cleared.clone(), entries: update.entries.clone() })
    }

    /// See [`OrderedBytes::scan`]. `visit` must not call the index.
    fn scan_rows(
        &self,
        group: GroupId,
        keys: Range<&[u8]>,
        backwards: bool,
        visit: Visit<'_>,
    ) -> Result<(), IndexError>;

    /// Stores `mark`, and makes it and everything put before it durable.
    fn flush(&self, group: GroupId, mark: LogIndex) -> Result<(), IndexError>;

    /// The mark that was flushed last; `None` means "rebuild from the log's first entry".
    fn mark(&self, group: GroupId) -> Result<Option<LogIndex>, IndexError>;

    /// Removes a group with its mark and its rows, durably.
    fn clear(&self, group: GroupId) -> Result<(), IndexError>;

    /// Whether it takes no entries any more until the process is started again.
    fn is_stuck(&self) -> bool {
        false
    }
}

/// One group's rows in an index.
pub struct GroupRows<'a>(pub &'a dyn RecordIndex, pub GroupId);

impl OrderedBytes for GroupRows<'_> {
    fn scan(&self, keys: Range<&[u8]>, backwards: bool, visit: Visit<'_>) -> Result<(), RowsError> {
        self.0.scan_rows(self.1, keys, backwards, visit).map_err(|error| RowsError(error.to_string()))
    }
}

/// The first entry at or after `ms`. Bisects the offsets between `head` and `tail`, the shard's first and last entries.
/// `floor(o)` returns the entry with the greatest `first` ≤ `o`.
///
/// Calls `floor` at most 64 times; about log2(records in the shard).
fn bisect_time(
    ms: u64,
    head: IndexEntry,
    tail: IndexEntry,
    mut floor: impl FnMut(u64) -> Result<Option<IndexEntry>, IndexError>,
) -> Result<Option<IndexEntry>, IndexError> {
    if head.time_ms >= ms {
        return Ok(Some(head));
    }
    if tail.time_ms < ms {
        return Ok(None);
    }
    // Invariant: floor(low) is too early; `high` is not.
    let mut low = head.first.0;
    let mut high = tail;
    while high.first.0 - low > 1 {
        let middle = low + (high.first.0 - low) / 2;
        match floor(middle)? {
            Some(entry) if entry.time_ms >= ms => high = entry,
            // `None`: another task has trimmed it in the meantime, so everything there is older.
            Some(_) | None => low = middle,
        }
    }
    Ok(Some(high))
}
