//! The record index in RocksDB: one database per node, without a write-ahead log.
//!
//! Invariant: everything in it can be rebuilt from the groups' logs. So if the database is missing, damaged, or in
//! another format, the node removes it, starts a new one, and tells the operator. Memory is limited to two write
//! buffers and one block cache, which also contains RocksDB's own index blocks.
//!
//! No worker thread waits for the disk: on such a thread, RocksDB may only use its write buffers and its cache.
//!
//! RocksDB has its own threads and files: this is the only module of the node that accesses the disk without `env`. The
//! simulator uses [`super::ordered::OrderedIndex`] instead.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use braid_env::disk;
use braid_log::LogIndex;
use braid_stream::device_store::{IndexUpdate, Visit};
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::prefetch::prefetch;
use bytes::Bytes;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompactionStyle, DBCompressionType, DBRawIterator, ErrorKind,
    LogLevel, Options, ReadOptions, ReadTier, WriteBatch, WriteOptions,
};
use rustc_hash::FxHashMap;

use super::keys::{
    FORMAT, FORMAT_BEFORE, FORMAT_KEY, MARK_KEY_LEN, PACK_KEY_LEN, decode_mark, decode_pack, encode_mark, encode_pack,
    group_range, mark_key, pack_key, row_key, rows_end, shard_range,
};
use super::{IndexEntry, IndexError, RecordIndex, Wait, bisect_time};

/// Shared by all groups. 32 MiB contain the index of about 800,000 slices. Most readers want the tip of a shard, which
/// is in its tail or in a write buffer anyway.
const BLOCK_CACHE_BYTES: usize = 32 << 20;
/// A pack takes about 690 bytes in memory, so a buffer holds about 195,000 slices between flushes.
const WRITE_BUFFER_BYTES: usize = 8 << 20;
/// A node has a write buffer and a background job for this many worker threads. With fewer jobs, a stall would stop all its groups.
const THREADS_PER_WRITE_BUFFER: usize = 4;
/// With two, one buffer is filled while the other is flushed, beside one compaction. More would compete with the log for a small
/// machine's disk.
const WRITE_BUFFERS: RangeInclusive<usize> = 2..=8;
/// A new file goes to the disk in pieces of this size. Otherwise, its final fsync writes all of it, and the log's fsyncs wait behind that.
const SYNC_BYTES: u64 = 512 << 10;
/// Compaction begins at this many sorted runs. Every segment ends with a small flush, and with RocksDB's default of four, each entry is
/// rewritten many times. But a lookup searches every run.
const SORTED_RUNS: i32 = 8;
/// Entries stored under one key. A batch for ten thousand shards has one slice for each of them, and with one key per
/// slice, writing these keys would be most of the cost of applying it. So a shard's last few entries wait in memory, 56
/// bytes each, until there are at least this many or the index is flushed.
const PACK_ENTRIES: usize = 16;
/// Tails may grow to several packs while a group's tails stay within about this many entries. A shard's first pack costs RocksDB a
/// search through cold memory, and the next ones are inserted beside it.
const TAIL_ENTRIES_PER_GROUP: usize = 16 << 10;
const TAIL_PACKS_MAX: usize = 8;
/// Deletions per write batch, so that trimming a shard that was idle for a long time does not create one huge batch.
const TRIM_BATCH: usize = 4096;
/// Greater than every key.
const AFTER_ALL_KEYS: [u8; PACK_KEY_LEN + 1] = [0xff; PACK_KEY_LEN + 1];
/// If a file with this suffix exists next to the database, damage was found while the node was running.
const DAMAGED_SUFFIX: &str = ".damaged";

/// What [`RocksIndex::open`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opened {
    /// A database in the current format.
    Existing,
    /// No database: a new node, or its index was removed.
    Created,
    /// An unusable database, which was removed. Every group rebuilds its index from its log.
    Replaced {
        /// What was wrong with it.
        why: String,
    },
}

/// See the module's documentation.
pub struct RocksIndex {
    db: DB,
    path: PathBuf,
    /// For each shard, an offset below which [`RecordIndex::trim`] has removed everything. This is only a hint: with
    /// it, a trim need not walk over the tombstones of earlier trims.
    trimmed: Mutex<BTreeMap<(GroupId, ShardId), Offset>>,
    staged: Mutex<BTreeMap<GroupId, Arc<Staged>>>,
    damage_noted: AtomicBool,
    /// Whether a write failed although there was space. RocksDB then refuses all writes until it is opened again.
    stuck: AtomicBool,
}

/// The entries of one group that wait in memory.
#[derive(Default)]
struct Staged {
    /// Readers take this lock, so it is never held during a call of RocksDB.
    tails: Mutex<Tails>,
    /// Held while entries move to the database, or are removed. Otherwise a move could bring removed entries back.
    writer: Mutex<()>,
}

impl Staged {
    fn tails(&self) -> MutexGuard<'_, Tails> {
        self.tails.lock().expect("no panic while locked")
    }
}

#[derive(Default)]
struct Tails {
    /// The newest entries of each shard. The database has all earlier ones and, during a move, the first of these too.
    by_shard: FxHashMap<ShardId, Vec<IndexEntry>>,
    /// The shards whose tails are long enough to move to the database.
    long: Vec<ShardId>,
}

/// How much of a tail moves to the database.
#[derive(Clone, Copy)]
enum Portion {
    WholePacks,
    All,
}

impl RocksIndex {
    /// Opens the database in directory `path`. If it is unusable, removes it and creates an empty one.
    ///
    /// Errors: the database is open elsewhere, or the disk fails. Neither means that the stored data is bad, so nothing
    /// is removed.
    pub async fn open(path: &Path) -> Result<(RocksIndex, Opened), IndexError> {
        let existed = disk::exists(path).await.map_err(|e| IndexError::Storage(e.to_string()))?;
        let (db, opened) = match existed {
            false => (RocksIndex::create(path, false).await?, Opened::Created),
            true => match RocksIndex::open_existing(path).await {
                Ok(db) => (db, Opened::Existing),
                Err(Unusable::NotNow(error)) => return Err(error),
                Err(Unusable::Content(why)) => (RocksIndex::create(path, true).await?, Opened::Replaced { why }),
            },
        };
        if let Opened::Replaced { why } = &opened {
            tracing::error!(
                path = %path.display(), why,
                "the record index was unusable and has been removed; every Raft group rebuilds it from its log, \
                 reads of older records wait for that, no record is lost"
            );
        }
        let (trimmed, staged) = (Mutex::default(), Mutex::default());
        let (path, damage_noted, stuck) = (path.to_path_buf(), AtomicBool::default(), AtomicBool::default());
        let index = RocksIndex { db, path, trimmed, staged, damage_noted, stuck };
        Ok((index, opened))
    }

    async fn open_existing(path: &Path) -> Result<DB, Unusable> {
        let noted = disk::exists(damaged_marker(path)).await;
        if noted.map_err(|e| Unusable::NotNow(IndexError::Storage(e.to_string())))? {
            return Err(Unusable::Content("it was found corrupt while the node ran".into()));
        }
        let db = DB::open(&options(false), path).map_err(unusable)?;
        match db.get(FORMAT_KEY).map_err(unusable)? {
            Some(found) if found == FORMAT => Ok(db),
            Some(found) if found == FORMAT_BEFORE => {
                // Durable before everything that is written from now on.
                let mut batch = WriteBatch::default();
                batch.put(FORMAT_KEY, FORMAT);
                db.write_without_wal(batch).map_err(unusable)?;
                Ok(db)
            }
            Some(found) => Err(Unusable::Content(format!("it has format {found:?}, this build reads {FORMAT:?}"))),
            None => Err(Unusable::Content("it has no format number".into())),
        }
    }

    async fn create(path: &Path, remove: bool) -> Result<DB, IndexError> {
        let storage = |e: std::io::Error| IndexError::Storage(e.to_string());
        if remove {
            disk::remove_dir_all(path).await.map_err(storage)?;
        }
        // Remove the marker last: after a crash between the two steps, the next start only removes an empty directory
        // again.
        if disk::exists(damaged_marker(path)).await.map_err(storage)? {
            disk::remove_file(damaged_marker(path)).await.map_err(storage)?;
        }
        disk::create_dir_all(path).await.map_err(storage)?;
        let db = DB::open(&options(true), path).map_err(|e| IndexError::Storage(e.to_string()))?;
        let mut batch = WriteBatch::default();
        batch.put(FORMAT_KEY, FORMAT);
        db.write_without_wal(batch).map_err(|e| IndexError::Storage(e.to_string()))?;
        off_the_worker(|| db.flush()).map_err(|e| IndexError::Storage(e.to_string()))?;
        Ok(db)
    }

    fn write(&self, batch: WriteBatch, wait: Wait) -> Result<(), IndexError> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut how = WriteOptions::default();
        how.disable_wal(true);
        how.set_no_slowdown(wait == Wait::Never);
        // A batch's keys are sorted, so RocksDB can start each search where the previous key was inserted.
        how.set_memtable_insert_hint_per_batch(true);
        self.db.write_opt(batch, &how).map_err(|e| self.not_written(e))
    }

    /// Moves entries from the tails of `shards` to the database. The caller holds the group's writer lock.
    fn move_tails(
        &self,
        group: GroupId,
        shards: &mut Vec<ShardId>,
        portion: Portion,
        wait: Wait,
    ) -> Result<(), IndexError> {
        shards.sort_unstable();
        shards.dedup();
        let staged = self.staged(group);
        let mut batch = WriteBatch::default();
        let mut moved = Vec::with_capacity(shards.len());
        let tails = staged.tails();
        for (shard, tail) in shards.iter().filter_map(|shard| tails.by_shard.get_key_value(shard)) {
            let count = match portion {
                Portion::WholePacks => tail.len() - tail.len() % PACK_ENTRIES,
                Portion::All => tail.len(),
            };
            put_packs(&mut batch, group, &tail[..count]);
            moved.push((*shard, count));
        }
        drop(tails);
        self.write(batch, wait)?;
        let mut tails = staged.tails();
        for (shard, count) in moved {
            tails.by_shard.get_mut(&shard).expect("only the writer removes a tail").drain(..count);
        }
        Ok(())
    }

    /// Runs `work`, which may wait for the disk, with the group's writer lock.
    fn as_writer<R>(&self, group: GroupId, work: impl FnOnce() -> R) -> R {
        let staged = self.staged(group);
        off_the_worker(|| {
            let _writer = staged.writer.lock().expect("no panic while locked");
            work()
        })
    }

    /// An iterator that stays within `range`.
    fn iterate(&self, range: (Vec<u8>, Option<Vec<u8>>), wait: Wait) -> DBRawIterator<'_> {
        self.db.raw_iterator_opt(read_options(range, wait))
    }

    /// The pack at the iterator's position; `None` if it has passed either end.
    fn pack(&self, at: &DBRawIterator<'_>) -> Result<Option<Vec<IndexEntry>>, IndexError> {
        match at.item() {
            Some((key, value)) => decode_pack(key, value).map(Some).inspect_err(|_| self.note_damage()),
            None => at.status().map(|()| None).map_err(|e| self.error(e)),
        }
    }

    /// Removes a group's hints. A trim never looks below a hint, so hints must go when offsets may be reused.
    fn forget_hints(&self, group: GroupId) {
        self.trimmed.lock().expect("no panic while locked").retain(|(of, _), _| *of != group);
    }

    fn staged(&self, group: GroupId) -> Arc<Staged> {
        self.staged.lock().expect("no panic while locked").entry(group).or_default().clone()
    }

    /// The tail, from its last entry that begins at or before `from`. Read the tail before the database: entries that move from the
    /// tail to the database in between are then seen at least once.
    fn tail(&self, group: GroupId, shard: ShardId, from: Offset) -> Vec<IndexEntry> {
        let staged = self.staged(group);
        let tails = staged.tails();
        let tail = tails.by_shard.get(&shard).map_or(&[][..], Vec::as_slice);
        tail[tail.iter().rposition(|entry| entry.first <= from).unwrap_or(0)..].to_vec()
    }

    fn cut_tail(&self, group: GroupId, shard: ShardId, keep: impl Fn(&IndexEntry) -> bool) {
        let staged = self.staged(group);
        let mut tails = staged.tails();
        if let Entry::Occupied(mut tail) = tails.by_shard.entry(shard) {
            tail.get_mut().retain(keep);
            if tail.get().is_empty() {
                tail.remove();
            }
        }
    }

    /// The entry with the greatest `first` ≤ `offset`: from the tail or, with an iterator over the shard, from the
    /// database.
    fn floor(
        &self,
        at: &mut DBRawIterator<'_>,
        tail: &[IndexEntry],
        (group, shard): (GroupId, ShardId),
        offset: Offset,
    ) -> Result<Option<IndexEntry>, IndexError> {
        let floor = |entries: &[IndexEntry]| {
            let above = entries.partition_point(|entry| entry.first <= offset);
            above.checked_sub(1).map(|last| entries[last])
        };
        if let Some(found) = floor(tail) {
            return Ok(Some(found));
        }
        at.seek_for_prev(pack_key(group, shard, offset));
        Ok(self.pack(at)?.and_then(|pack| floor(&pack)))
    }

    fn flush_to_disk(&self) -> Result<(), IndexError> {
        off_the_worker(|| self.db.flush()).map_err(|e| self.not_written(e))
    }

    fn not_written(&self, error: rocksdb::Error) -> IndexError {
        if error.kind() == ErrorKind::Incomplete {
            return IndexError::WouldBlock;
        }
        // If the disk is full, RocksDB goes on by itself when there is space.
        if !error.to_string().contains("No space left") && !self.stuck.swap(true, Ordering::Relaxed) {
            tracing::error!(path = %self.path.display(), %error, "the record index can't be written");
        }
        self.error(error)
    }

    fn error(&self, error: rocksdb::Error) -> IndexError {
        match error.kind() {
            ErrorKind::Incomplete => IndexError::WouldBlock,
            ErrorKind::Corruption => {
                self.note_damage();
                IndexError::Damaged(error.to_string())
            }
            _ => IndexError::Storage(error.to_string()),
        }
    }

    /// Leaves a marker next to the database, so that the next start removes it. RocksDB would open it without an error,
    /// because it checks a block only when it reads it.
    fn note_damage(&self) {
        if self.damage_noted.swap(true, Ordering::Relaxed) {
            return;
        }
        let marker = damaged_marker(&self.path);
        tracing::error!(
            path = %self.path.display(),
            "the record index is corrupt; it will be removed and rebuilt from the logs at the next start"
        );
        braid_env::task::spawn(async move {
            if let Err(error) = disk::write_file_durably(&marker, Bytes::new()).await {
                tracing::error!(path = %marker.display(), %error, "could not note that the index is corrupt");
            }
        });
    }
}

/// Why an existing database can't be used.
enum Unusable {
    /// Its content is bad: replace it.
    Content(String),
    /// Its content may be good, but it can't be opened: another process has it open, there are no free file
    /// descriptors, or the permission is missing. Removing it could take it away from a running process.
    NotNow(IndexError),
}

fn unusable(error: rocksdb::Error) -> Unusable {
    let text = error.to_string();
    match error.kind() {
        ErrorKind::Corruption | ErrorKind::InvalidArgument | ErrorKind::NotSupported => Unusable::Content(text),
        // A file that belongs to the database is missing, or the disk can't read it.
        ErrorKind::IOError
            if ["No such file or directory", "Input/output error"].iter().any(|it| text.contains(it)) =>
        {
            Unusable::Content(text)
        }
        _ => Unusable::NotNow(IndexError::Storage(text)),
    }
}

fn damaged_marker(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(DAMAGED_SUFFIX);
    PathBuf::from(name)
}

fn options(create: bool) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(BLOCK_CACHE_BYTES));
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The cache has 64 shards. A large file's index would not fit into one as a single block, and every lookup would read it again.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    let mut options = Options::default();
    options.create_if_missing(create);
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    let buffers = braid_env::task::worker_threads() / THREADS_PER_WRITE_BUFFER;
    let buffers = buffers.clamp(*WRITE_BUFFERS.start(), *WRITE_BUFFERS.end()) as i32;
    options.set_max_write_buffer_number(buffers);
    options.set_max_background_jobs(buffers);
    options.set_bytes_per_sync(SYNC_BYTES);
    // Writes go to all shards at the same time, so every file spans all keys. With leveled compaction, each flush would
    // rewrite a whole level. Entries are rarely read again after they were written.
    options.set_compaction_style(DBCompactionStyle::Universal);
    options.set_level_zero_file_num_compaction_trigger(SORTED_RUNS);
    options.set_compression_type(DBCompressionType::None);
    options.set_max_open_files(512);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(1 << 20);
    options.set_keep_log_file_num(2);
    options.set_stats_dump_period_sec(0);
    options
}

fn read_options(range: (Vec<u8>, Option<Vec<u8>>), wait: Wait) -> ReadOptions {
    let mut read = ReadOptions::default();
    read.set_iterate_lower_bound(range.0);
    if let Some(end) = range.1 {
        read.set_iterate_upper_bound(end);
    }
    if wait == Wait::Never {
        read.set_read_tier(ReadTier::BlockCache);
    }
    read
}

fn put_packs(batch: &mut WriteBatch, group: GroupId, entries: &[IndexEntry]) {
    entries.chunks(PACK_ENTRIES).for_each(|pack| put_pack(batch, group, pack));
}

fn put_pack(batch: &mut WriteBatch, group: GroupId, pack: &[IndexEntry]) {
    batch.put(pack_key(group, pack[0].shard, pack[0].first), encode_pack(pack));
}

/// Runs `work`, which waits for the disk, without blocking the tasks that are queued on this worker thread. `env` has
/// no seam for this, because the simulator never runs this module.
#[allow(clippy::disallowed_methods)] // RocksDB's own I/O bypasses `env` anyway, see above
fn off_the_worker<R>(work: impl FnOnce() -> R) -> R {
    use tokio::runtime::{Handle, RuntimeFlavor};
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Makes `call` with memory alone. If that is not enough, repeats it off the worker thread.
fn memory_first<R>(mut call: impl FnMut(Wait) -> Result<R, IndexError>) -> Result<R, IndexError> {
    match call(Wait::Never) {
        Err(IndexError::WouldBlock) => off_the_worker(|| call(Wait::ForDisk)),
        result => result,
    }
}

impl RecordIndex for RocksIndex {
    fn put(&self, group: GroupId, batch: &[IndexEntry]) -> Result<(), IndexError> {
        self.stage(group, batch)?;
        memory_first(|wait| self.spill(group, wait))
    }

    fn stage(&self, group: GroupId, batch: &[IndexEntry]) -> Result<(), IndexError> {
        let staged = self.staged(group);
        let Tails { by_shard, long } = &mut *staged.tails();
        let tail_max =
            (TAIL_ENTRIES_PER_GROUP / by_shard.len().max(1)).clamp(PACK_ENTRIES, TAIL_PACKS_MAX * PACK_ENTRIES);
        batch.iter().filter_map(|entry| by_shard.get(&entry.shard)?.last()).for_each(prefetch);
        for slices in batch.chunk_by(|a, b| a.shard == b.shard) {
            let tail = by_shard.entry(slices[0].shard).or_default();
            for entry in slices {
                assert!(entry.count > 0, "an index entry points at no records");
                assert!(tail.last().is_none_or(|last| last.end() <= entry.first), "an entry is put behind the others");
                tail.push(*entry);
            }
            if tail.len() >= tail_max {
                long.push(slices[0].shard);
            }
        }
        Ok(())
    }

    fn spill(&self, group: GroupId, wait: Wait) -> Result<(), IndexError> {
        let staged = self.staged(group);
        if staged.tails().long.is_empty() {
            return Ok(());
        }
        let _writer = match wait {
            Wait::Never => staged.writer.try_lock().map_err(|_| IndexError::WouldBlock)?,
            Wait::ForDisk => staged.writer.lock().expect("no panic while locked"),
        };
        let mut long = std::mem::take(&mut staged.tails().long);
        self.move_tails(group, &mut long, Portion::WholePacks, wait).inspect_err(|_| staged.tails().long.extend(long))
    }

    fn seek(&self, group: GroupId, shard: ShardId, offset: Offset) -> Result<Option<IndexEntry>, IndexError> {
        let tail = self.tail(group, shard, offset);
        memory_first(|wait| {
            self.floor(&mut self.iterate(shard_range(group, shard), wait), &tail, (group, shard), offset)
        })
    }

    fn scan(&self, group: GroupId, shard: ShardId, from: Offset, limit: usize) -> Result<Vec<IndexEntry>, IndexError> {
        memory_first(|wait| self.scan_with(group, shard, from, limit, wait))
    }

    fn scan_with(
        &self,
        group: GroupId,
        shard: ShardId,
        from: Offset,
        limit: usize,
        wait: Wait,
    ) -> Result<Vec<IndexEntry>, IndexError> {
        let tail = self.tail(group, shard, from);
        let in_tail = |offset: Offset| tail.first().is_some_and(|first| first.first <= offset);
        let mut found = Vec::new();
        if !in_tail(from) {
            let mut at = self.iterate(shard_range(group, shard), wait);
            at.seek_for_prev(pack_key(group, shard, from));
            if self.pack(&at)?.is_none() {
                at.seek(pack_key(group, shard, from));
            }
            // If a pack was the tail when the tail was read, its entries come from the tail.
            while found.len() < limit
                && let Some(pack) = self.pack(&at)?
                && !in_tail(pack[0].first)
            {
                found.extend(pack.into_iter().filter(|entry| entry.end() > from));
                at.next();
            }
        }
        found.extend(tail.iter().filter(|entry| entry.end() > from));
        found.truncate(limit);
        Ok(found)
    }

    fn seek_time(&self, group: GroupId, shard: ShardId, ms: u64) -> Result<Option<IndexEntry>, IndexError> {
        memory_first(|wait| {
            let tail = self.tail(group, shard, Offset::ZERO);
            let mut at = self.iterate(shard_range(group, shard), wait);
            at.seek_to_first();
            let Some(head) = self.pack(&at)?.as_ref().unwrap_or(&tail).first().copied() else { return Ok(None) };
            let last = match tail.last() {
                Some(last) => Some(*last),
                None => {
                    at.seek_to_last();
                    self.pack(&at)?.and_then(|pack| pack.last().copied())
                }
            };
            // The shard is empty now: another task has trimmed it in the meantime.
            let Some(last) = last else { return Ok(None) };
            bisect_time(ms, head, last, |offset| self.floor(&mut at, &tail, (group, shard), Offset(offset)))
        })
    }

    fn trim(&self, group: GroupId, shard: ShardId, below: Offset) -> Result<(), IndexError> {
        self.as_writer(group, || {
            self.cut_tail(group, shard, |entry| entry.end() > below);
            let known = |hints: &BTreeMap<_, _>| hints.get(&(group, shard)).copied().unwrap_or(Offset(0));
            let from = known(&self.trimmed.lock().expect("no panic while locked"));
            let mut at = self.iterate(shard_range(group, shard), Wait::ForDisk);
            at.seek(pack_key(group, shard, from));
            let mut batch = WriteBatch::default();
            let mut reached = from;
            // Point deletions, not a range deletion: each costs one tombstone, which compaction removes. Ten thousand live
            // range tombstones would slow down every read.
            while let Some(pack) = self.pack(&at)?
                && pack[0].end() <= below
            {
                batch.delete(pack_key(group, shard, pack[0].first));
                let (gone, kept) = pack.split_at(pack.partition_point(|entry| entry.end() <= below));
                reached = gone.last().expect("the first is gone").end();
                if !kept.is_empty() {
                    put_pack(&mut batch, group, kept);
                    break;
                }
                if batch.len() >= TRIM_BATCH {
                    self.write(std::mem::take(&mut batch), Wait::ForDisk)?;
                }
                at.next();
            }
            self.write(batch, Wait::ForDisk)?;
            self.trimmed.lock().expect("no panic while locked").insert((group, shard), reached);
            Ok(())
        })
    }

    fn truncate_from(&self, group: GroupId, shard: ShardId, from: Offset) -> Result<(), IndexError> {
        self.truncate_shards(group, &[(shard, from)])
    }

    /// Writes once. After each write with a range deletion, RocksDB's next read sorts all range tombstones of its write buffer again.
    fn truncate_shards(&self, group: GroupId, cuts: &[(ShardId, Offset)]) -> Result<(), IndexError> {
        self.as_writer(group, || {
            let mut batch = WriteBatch::default();
            for &(shard, from) in cuts {
                self.cut_tail(group, shard, |entry| entry.first < from);
                let (_, end) = shard_range(group, shard);
                let mut at = self.iterate(shard_range(group, shard), Wait::ForDisk);
                at.seek_for_prev(pack_key(group, shard, from));
                if let Some(pack) = self.pack(&at)?
                    && let (kept, [_, ..]) = pack.split_at(pack.partition_point(|entry| entry.first < from))
                    && !kept.is_empty()
                {
                    put_pack(&mut batch, group, kept);
                }
                at.seek(pack_key(group, shard, from));
                // Most shards are opened once and have no entries here. Opening ten thousand of them must not leave ten
                // thousand range tombstones.
                if self.pack(&at)?.is_some() {
                    let start = pack_key(group, shard, from).to_vec();
                    batch.delete_range(start, end.unwrap_or_else(|| AFTER_ALL_KEYS.to_vec()));
                }
            }
            self.write(batch, Wait::ForDisk)?;
            let mut hints = self.trimmed.lock().expect("no panic while locked");
            for (shard, _) in cuts {
                hints.remove(&(group, *shard));
            }
            Ok(())
        })
    }

    fn truncate_after(&self, group: GroupId, last_kept: LogIndex) -> Result<(), IndexError> {
        self.as_writer(group, || {
            let is_kept = |entry: &IndexEntry| entry.log_index <= last_kept;
            self.staged(group).tails().by_shard.values_mut().for_each(|tail| tail.retain(is_kept));
            let mut at = self.iterate(group_range(group), Wait::ForDisk);
            at.seek_to_first();
            let mut batch = WriteBatch::default();
            while let Some((key, value)) = at.item() {
                if key.len() == MARK_KEY_LEN {
                    if decode_mark(value).inspect_err(|_| self.note_damage())? > last_kept {
                        batch.put(key, encode_mark(last_kept));
                    }
                } else {
                    let mut pack = decode_pack(key, value).inspect_err(|_| self.note_damage())?;
                    let before = pack.len();
                    pack.retain(is_kept);
                    match pack.len() {
                        0 => batch.delete(key),
                        after if after < before => put_pack(&mut batch, group, &pack),
                        _ => {}
                    }
                }
                if batch.len() >= TRIM_BATCH {
                    self.write(std::mem::take(&mut batch), Wait::ForDisk)?;
                }
                at.next();
            }
            at.status().map_err(|e| self.error(e))?;
            self.write(batch, Wait::ForDisk)?;
            self.forget_hints(group);
            // This must be durable before the log gets other entries at these indexes. Otherwise:
            // 1. the log grows past the old mark;
            // 2. the node crashes, and the old mark and its entries come back;
            // 3. they look as if they described the new log.
            self.flush_to_disk()
        })
    }

    fn update_rows(&self, group: GroupId, update: IndexUpdate) -> Result<(), IndexError> {
        memory_first(|wait| self.update_rows_with(group, &update, wait))
    }

    fn update_rows_with(&self, group: GroupId, update: &IndexUpdate, wait: Wait) -> Result<(), IndexError> {
        let mut batch = WriteBatch::default();
        update
            .cleared
            .iter()
            .for_each(|keys| batch.delete_range(row_key(group, &keys.start), row_key(group, &keys.end)));
        for (key, value) in &update.entries {
            match value {
                Some(value) => batch.put(row_key(group, key), value),
                None => batch.delete(row_key(group, key)),
            }
        }
        self.write(batch, wait)
    }

    fn scan_rows(
        &self,
        group: GroupId,
        keys: Range<&[u8]>,
        backwards: bool,
        visit: Visit<'_>,
    ) -> Result<(), IndexError> {
        // A second attempt sees the same rows as the first, and skips those that were visited.
        let snapshot = self.db.snapshot();
        let mut visited = 0;
        let prefix = row_key(group, &[]).len();
        memory_first(|wait| {
            let range = (row_key(group, keys.start), Some(row_key(group, keys.end)));
            let mut at = snapshot.raw_iterator_opt(read_options(range, wait));
            if backwards {
                at.seek_to_last()
            } else {
                at.seek_to_first()
            }
            let mut position = 0_u64;
            while let Some((key, value)) = at.item() {
                position += 1;
                if position > visited {
                    visited = position;
                    if visit(&key[prefix..], value).is_break() {
                        break;
                    }
                }
                if backwards { at.prev() } else { at.next() }
            }
            at.status().map_err(|e| self.error(e))
        })
    }

    fn flush(&self, group: GroupId, mark: LogIndex) -> Result<(), IndexError> {
        let staged = self.staged(group);
        self.as_writer(group, || {
            // A shard that was written in this segment will probably need its memory in the next one.
            staged.tails().by_shard.retain(|_, tail| !tail.is_empty());
            let mut shards = staged.tails().by_shard.keys().copied().collect();
            self.move_tails(group, &mut shards, Portion::All, Wait::ForDisk)?;
            let mut batch = WriteBatch::default();
            batch.put(mark_key(group), encode_mark(mark));
            self.write(batch, Wait::ForDisk)
        })?;
        self.flush_to_disk()
    }

    fn mark(&self, group: GroupId) -> Result<Option<LogIndex>, IndexError> {
        match off_the_worker(|| self.db.get(mark_key(group))).map_err(|e| self.error(e))? {
            Some(value) => decode_mark(&value).map(Some).inspect_err(|_| self.note_damage()),
            None => Ok(None),
        }
    }

    fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    fn clear(&self, group: GroupId) -> Result<(), IndexError> {
        self.as_writer(group, || {
            self.staged(group).tails().by_shard.clear();
            let (start, end) = group_range(group);
            let mut batch = WriteBatch::default();
            batch.delete_range(start, end.unwrap_or_else(|| AFTER_ALL_KEYS.to_vec()));
            batch.delete_range(row_key(group, &[]), rows_end(group));
            self.write(batch, Wait::ForDisk)?;
            self.forget_hints(group);
            self.flush_to_disk()
        })
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // they damage and copy RocksDB's own files
mod tests;
