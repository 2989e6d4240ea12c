//! Copies the slices of the mirror's open shards.
//!
//! A *transfer* reads some shards in one call, and appends the result in one call. Shards with a backlog are spread over several
//! transfers. Those that have caught up are polled together, so an idle stream costs a few calls a second, however many shards it has.
//!
//! Invariant: a shard is in at most one transfer, and its cursor moves only after the mirror has acknowledged the slices.

use std::convert::Infallible;
use std::time::Duration;

use braid_env::time::{self, Instant, wall_ms};
use braid_stream::catalog::StreamShard;
use braid_stream::mirror::Skip;
use braid_stream::mirror::calls::{Description, ShardEnd, ShardSlices, TRANSFER_BYTES_MAX, WriteCall};
use braid_stream::{Offset, ShardState};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;

use crate::session::Session;
use crate::{MirrorError, lineage};

/// The transfers of one stream's backlog at a time. At a round trip of 100 ms, they carry over 200 MB/s.
const BACKLOG_TRANSFERS: usize = 32;

/// A response beyond the client's HTTP/2 window of 1 MiB takes further round trips, and holds its memory all that time.
const BACKLOG_BYTES_MAX: u64 = 960 << 10;

/// The most that a poll reads. What is left makes its shards a backlog.
const POLL_BYTES: u64 = 512 << 10;

/// A backlog's transfers begin with the size of a poll, and double while they take less than this. They halve if they take three
/// times as long, so that a thin link causes no timeouts.
const TRANSFER_TIME: Duration = Duration::from_secs(1);
const TRANSFER_BYTES_MIN: u64 = 64 << 10;

/// The pause after a poll that has found records. It doubles after each empty one, up to the second value.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));

/// A transfer holds its records as a response, as slices, and as a request.
const COPIES: u64 = 3;

/// The memory that the transfers of all streams share.
pub struct TransferMemory {
    kibibytes: Semaphore,
    transfer_bytes_max: u64,
}

/// How far one of the mirror's open shards is.
#[derive(Copy, Clone, Debug)]
pub struct Cursor {
    pub next: Offset,
    /// The shard has every record that the source had acknowledged before this time. 0 if none is known.
    complete_ms: u64,
    /// Where the source's shard ended at the last read.
    source_next: Offset,
    is_closed_at_source: bool,
    is_in_transfer: bool,
    /// Whether the source has responded about it in this session.
    pub is_answered: bool,
}

struct Transferred {
    is_poll: bool,
    has_records: bool,
    took: Duration,
}

impl TransferMemory {
    pub fn new(bytes: u64) -> TransferMemory {
        let bytes = bytes.clamp(COPIES * POLL_BYTES, 1 << 40);
        let transfer_bytes_max = TRANSFER_BYTES_MAX.min(bytes / COPIES);
        TransferMemory { kibibytes: Semaphore::new((bytes >> 10) as usize), transfer_bytes_max }
    }

    /// The size of the next transfers, after one with `bytes` that `took` so long.
    fn resize(&self, bytes: u64, took: Duration) -> u64 {
        if took < TRANSFER_TIME {
            self.transfer_bytes_max.min(BACKLOG_BYTES_MAX).min(2 * bytes)
        } else if took > 3 * TRANSFER_TIME {
            TRANSFER_BYTES_MIN.max(bytes / 2)
        } else {
            bytes
        }
    }

    /// Waits for room for a response with this many bytes.
    pub async fn reserve(&self, bytes: u64) -> impl Drop + use<'_> {
        let kibibytes = (COPIES * bytes.min(self.transfer_bytes_max)) >> 10;
        self.kibibytes.acquire_many(kibibytes as u32).await.expect("it is never closed")
    }
}

impl Cursor {
    pub fn new(shard: &StreamShard, end: &ShardEnd, mirror: &Description) -> Cursor {
        let closed_ms = |parent| match mirror.shards.get(&parent)?.state {
            ShardState::Closed { at_ms, .. } => Some(at_ms),
            ShardState::Open => None,
        };
        let parents_closed_ms = lineage::parents(shard).filter_map(closed_ms).min().unwrap_or_default();
        Cursor {
            next: end.next,
            complete_ms: if end.trimmed < end.next { end.last_time_ms } else { parents_closed_ms },
            source_next: end.next,
            is_closed_at_source: false,
            is_in_transfer: false,
            is_answered: false,
        }
    }

    /// Whether the source has closed the shard, and the mirror has all its records.
    pub fn is_complete(&self) -> bool {
        self.is_closed_at_source && !self.has_backlog()
    }

    pub fn has_backlog(&self) -> bool {
        self.next < self.source_next
    }

    /// Notes a read whose slices are appended. `asked_ms` is when it was requested, by this machine's clock.
    fn advance(&mut self, read: &ShardSlices, asked_ms: u64, is_source_current: bool) {
        self.next = read.slices.last().map_or(read.first, |last| last.end());
        self.source_next = read.end.next;
        self.is_closed_at_source = read.end.closed_ms.is_some();
        self.is_answered = true;
        let complete_ms = if self.has_backlog() || !is_source_current {
            read.slices.last().map_or(0, |last| last.arrival_ms)
        } else {
            // Later records with a closed shard's keys are in its children. And a source whose clock is ahead must not hide a lag.
            read.end.closed_ms.unwrap_or(read.time_ms).min(asked_ms)
        };
        self.complete_ms = self.complete_ms.max(complete_ms);
    }
}

impl Session<'_> {
    pub async fn copy_records(&self) -> Result<Infallible, MirrorError> {
        let mut transfers = FuturesUnordered::new();
        let mut pause = POLL_PAUSE.0;
        let mut backlog_bytes = POLL_BYTES;
        // `None` while a poll is in progress.
        let mut poll_at = Some(Instant::now());
        loop {
            let backlog_transfers = transfers.len() - usize::from(poll_at.is_none());
            let free = BACKLOG_TRANSFERS.saturating_sub(backlog_transfers);
            if free > 0 {
                let behind = self.take_cursors(Cursor::has_backlog);
                for shards in behind.chunks(behind.len().div_ceil(free).max(1)) {
                    transfers.push(self.transfer(shards.to_vec(), backlog_bytes, false));
                }
            }
            if poll_at.is_some_and(|at| at <= Instant::now()) {
                let caught_up = self.take_cursors(|cursor| !cursor.has_backlog() && !cursor.is_closed_at_source);
                transfers.push(self.transfer(caught_up, POLL_BYTES.min(backlog_bytes), true));
                poll_at = None;
            }
            tokio::select! {
                biased;
                Some(transferred) = transfers.next() => {
                    let Transferred { is_poll, has_records, took } = transferred?;
                    if has_records {
                        backlog_bytes = self.copy.options.memory.resize(backlog_bytes, took);
                    }
                    let is_busy = has_records || self.state().is_switching;
                    pause = if is_busy { POLL_PAUSE.0 } else { POLL_PAUSE.1.min(2 * pause) };
                    if is_poll || poll_at.is_some() {
                        poll_at = Some(poll_at.unwrap_or(Instant::now() + pause).min(Instant::now() + pause));
                    }
                }
                () = self.shards_opened.notified() => poll_at = poll_at.map(|_| Instant::now()),
                () = time::sleep_until(poll_at.unwrap_or_else(Instant::now)), if poll_at.is_some() => {}
            }
        }
    }

    /// Reserves the chosen shards for a transfer. Those that lag most come first.
    fn take_cursors(&self, is_chosen: impl Fn(&Cursor) -> bool) -> Vec<(u32, Offset)> {
        let cursors = &mut self.state().cursors;
        let mut chosen =
            Vec::from_iter(cursors.iter_mut().filter(|(_, cursor)| !cursor.is_in_transfer && is_chosen(cursor)));
        chosen.sort_by_key(|(_, cursor)| cursor.complete_ms);
        chosen.iter_mut().for_each(|(_, cursor)| cursor.is_in_transfer = true);
        chosen.into_iter().map(|(shard, cursor)| (*shard, cursor.next)).collect()
    }

    async fn transfer(
        &self,
        from: Vec<(u32, Offset)>,
        bytes_max: u64,
        is_poll: bool,
    ) -> Result<Transferred, MirrorError> {
        if from.is_empty() {
            return Ok(Transferred { is_poll, has_records: false, took: Duration::ZERO });
        }
        let _reserved = self.copy.options.memory.reserve(bytes_max).await;
        let began = Instant::now();
        let asked_ms = wall_ms();
        let reads = self.source.slices(from.clone(), bytes_max).await?;
        if reads.len() != from.len() {
            return Err(MirrorError::NotYet("the source has left out a shard"));
        }

        let mut slices = Vec::new();
        for read in &reads {
            let next =
                self.state().cursors.get(&read.shard).filter(|cursor| cursor.is_in_transfer).map(|cursor| cursor.next);
            // A shard without new records may have been closed here meanwhile.
            let Some(next) = next else { continue };
            self.bridge_gap(read, next).await?;
            slices.extend(read.slices.iter().map(|slice| (read.shard, slice.clone())));
        }
        let records: u64 = slices.iter().map(|(_, slice)| u64::from(slice.count)).sum();
        if records > 0 {
            let needs_key = reads.iter().any(|read| read.is_encrypted);
            self.target.write(WriteCall::Append { slices, needs_key }).await?;
        }
        self.note_transfer(&reads, asked_ms, records);
        Ok(Transferred { is_poll, has_records: records > 0, took: began.elapsed() })
    }

    /// Fails unless the read continues at `next`, or the records between may be left out.
    async fn bridge_gap(&self, read: &ShardSlices, next: Offset) -> Result<(), MirrorError> {
        let ShardSlices { shard, first, end, .. } = *read;
        if next > end.next {
            return Err(MirrorError::Diverged { shard, why: "it has more records than the source's" });
        }
        if first == next {
            return Ok(());
        }
        // A new mirror begins with the oldest records that it can get, and retention may overtake it a few times.
        let retention_ms = self.state().source.settings.retention_ms;
        let expired_ms = read.time_ms.saturating_sub(retention_ms);
        let is_trimmed = first <= end.trimmed;
        let following_ms = read.slices.first().map_or(end.last_time_ms, |slice| slice.arrival_ms);
        let missing_until_ms = if is_trimmed { following_ms.min(expired_ms) } else { following_ms };
        let is_history = is_trimmed && missing_until_ms <= self.mirror.since_ms;
        if !is_history && missing_until_ms > self.copy.options.accepted_gaps_ms {
            return Err(MirrorError::Gap { shard, from: next, to: first });
        }
        let bytes = u128::from(end.bytes) * u128::from(first.0) / u128::from(end.next.0.max(1));
        self.target.write(WriteCall::Skip(Skip { shard, from: next, to: first, bytes: bytes as u64 })).await
    }

    fn note_transfer(&self, reads: &[ShardSlices], asked_ms: u64, records: u64) {
        let mut state = self.state();
        let is_source_current = state.is_source_current();
        for read in reads {
            let Some(cursor) = state.cursors.get_mut(&read.shard) else { continue };
            cursor.advance(read, asked_ms, is_source_current);
            cursor.is_in_transfer = false;
            if cursor.is_complete() {
                self.shard_completed.notify_one();
            }
        }
        let complete_ms = state.cursors.values().map(|cursor| cursor.complete_ms).min().filter(|ms| *ms > 0);
        let mut status = self.copy.lock();
        status.complete_ms = status.complete_ms.max(complete_ms);
        status.records += records;
    }
}
