//! Holds the blocks of full segments between the first and the last of many readers that catch up together.
//!
//! The blocks bypass the page cache, which is costly for bytes that are read once. It still takes those for which there is no
//! room here, and those that are wanted again: it has far more room for readers that drift apart, or that come later.
//!
//! Invariant: a full segment changes only when its file is replaced, and that drops its blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use braid_env::disk::{self, UNCACHED_BLOCK_BYTES as BLOCK_BYTES};
use braid_env::task;
use braid_env::time::{self, Instant};
use bytes::Bytes;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use crate::id::SegmentSeq;

/// How long a silent reader is waited for, and an unwanted block is kept. After a full answer, a shard's limit stops a reader for 5 s.
const IDLE: Duration = Duration::from_secs(10);

/// How many blocks are known to have been wanted before: 8 GiB. A longer backlog would hardly stay in the page cache.
const REMEMBERED_MAX: usize = 4_096;

/// The memory that logs may use to read ahead. Clones share it.
#[derive(Clone, Debug)]
pub struct ReadAheadMemory {
    blocks: usize,
    free: Arc<Semaphore>,
}

impl ReadAheadMemory {
    /// With 0, logs read ahead only into the page cache.
    pub fn new(bytes: u64) -> ReadAheadMemory {
        let blocks = (bytes / BLOCK_BYTES) as usize;
        ReadAheadMemory { blocks, free: Arc::new(Semaphore::new(blocks)) }
    }

    /// Bytes in use.
    pub fn held(&self) -> u64 {
        (self.blocks - self.free.available_permits()) as u64 * BLOCK_BYTES
    }
}

/// A segment, and the number of a block in it.
type BlockId = (SegmentSeq, u64);

struct Block {
    path: PathBuf,
    number: u64,
    bytes: OnceCell<Bytes>,
    _memory: OwnedSemaphorePermit,
}

impl Block {
    /// Empty after an error. Readers then turn to the file, and report any error of their own.
    async fn load(&self) {
        self.bytes
            .get_or_init(|| async { disk::read_uncached(&self.path, self.number).await.unwrap_or_default() })
            .await;
    }
}

struct Slot {
    block: Arc<Block>,
    wanted: Instant,
    was_read: bool,
}

#[derive(Default)]
struct State {
    slots: BTreeMap<BlockId, Slot>,
    /// Where and when each reader's last read ended.
    readers: BTreeMap<u64, (BlockId, Instant)>,
    remembered: BTreeSet<BlockId>,
    /// The same, oldest first.
    remembered_order: VecDeque<BlockId>,
}

impl State {
    /// Returns whether it is new.
    fn remember(&mut self, id: BlockId) -> bool {
        let is_new = self.remembered.insert(id);
        self.remembered_order.extend(is_new.then_some(id));
        if self.remembered.len() > REMEMBERED_MAX
            && let Some(oldest) = self.remembered_order.pop_front()
        {
            self.remembered.remove(&oldest);
        }
        is_new
    }

    /// An unread block stays: two consumers of a shard count as one reader, so the slower one's position may be missing.
    fn drop_passed(&mut self, now: Instant) {
        self.readers.retain(|_, (_, at)| now - *at < IDLE);
        if let Some(slowest) = self.readers.values().map(|(id, _)| *id).min() {
            self.slots.retain(|id, slot| *id >= slowest || !slot.was_read);
        }
    }
}

/// One log's blocks.
pub(crate) struct ReadBuffers {
    dir: PathBuf,
    memory: ReadAheadMemory,
    state: Arc<Mutex<State>>,
}

impl ReadBuffers {
    pub fn new(dir: PathBuf, memory: ReadAheadMemory) -> ReadBuffers {
        ReadBuffers { dir, memory, state: Arc::default() }
    }

    /// Whether the block with this byte is here, or on its way. With `may_load`, which is only for a full segment, it may start that.
    pub fn want(&self, seq: SegmentSeq, offset: u64, may_load: bool, now: Instant) -> bool {
        let (id, mut state) = ((seq, offset / BLOCK_BYTES), lock(&self.state));
        if let Some(slot) = state.slots.get_mut(&id) {
            slot.wanted = now;
            return true;
        }
        if !state.remember(id) || !may_load {
            return false;
        }
        state.drop_passed(now);
        let Ok(memory) = self.memory.free.clone().try_acquire_owned() else { return false };
        let path = self.dir.join(seq.file_name());
        let block = Arc::new(Block { path, number: id.1, bytes: OnceCell::new(), _memory: memory });
        state.slots.insert(id, Slot { block: block.clone(), wanted: now, was_read: false });
        task::spawn(load_and_expire(block, id, Arc::downgrade(&self.state)));
        true
    }

    /// Copies those of the ascending `ranges` of a segment that are here, at a low priority. A slice would pin its whole block.
    pub async fn copy(&self, whose: u64, seq: SegmentSeq, ranges: &[Range<u64>]) -> Vec<Option<Bytes>> {
        let blocks = self.take(whose, seq, ranges);
        if blocks.is_empty() {
            return vec![None; ranges.len()];
        }
        for block in blocks.values() {
            block.load().await;
        }
        let ranges = ranges.to_vec();
        task::compute(move || ranges.into_iter().map(|range| copy_range(&blocks, range)).collect()).await
    }

    pub fn forget(&self, seq: SegmentSeq) {
        lock(&self.state).slots.retain(|id, _| id.0 != seq);
    }

    fn take(&self, whose: u64, seq: SegmentSeq, ranges: &[Range<u64>]) -> BTreeMap<u64, Arc<Block>> {
        let (mut state, mut blocks) = (lock(&self.state), BTreeMap::new());
        for number in ranges.iter().flat_map(numbers) {
            if let Some(slot) = state.slots.get_mut(&(seq, number)) {
                slot.was_read = true;
                blocks.entry(number).or_insert_with(|| slot.block.clone());
            }
        }
        // Nobody waits for a reader elsewhere in the log.
        if let Some(last) = ranges.last().filter(|_| !blocks.is_empty() || state.readers.contains_key(&whose)) {
            state.readers.insert(whose, ((seq, last.start / BLOCK_BYTES), Instant::now()));
        }
        blocks
    }
}

fn numbers(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

fn copy_range(blocks: &BTreeMap<u64, Arc<Block>>, range: Range<u64>) -> Option<Bytes> {
    let mut copy = Vec::with_capacity((range.end - range.start) as usize);
    for number in numbers(&range) {
        let within = |offset: u64| offset.saturating_sub(number * BLOCK_BYTES).min(BLOCK_BYTES) as usize;
        copy.extend_from_slice(blocks.get(&number)?.bytes.get()?.get(within(range.start)..within(range.end))?);
    }
    Some(copy.into())
}

async fn load_and_expire(block: Arc<Block>, id: BlockId, state: Weak<Mutex<State>>) {
    block.load().await;
    let has_failed = block.bytes.get().is_none_or(Bytes::is_empty);
    drop(block);
    // Returns how much longer the block stays.
    let expire = |state: Arc<Mutex<State>>| {
        let mut state = lock(&state);
        let left = IDLE.saturating_sub(state.slots.get(&id)?.wanted.elapsed());
        if has_failed || left.is_zero() {
            state.slots.remove(&id);
            return None;
        }
        Some(left)
    };
    while let Some(left) = state.upgrade().and_then(expire) {
        time::sleep(left).await;
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic while locked")
}
