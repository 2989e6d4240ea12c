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
use braid_stream::limits::RETENTION_MS_MIN;
use braid_stream::mirror::Skip;
use braid_stream::mirror::calls::{Description, ShardEnd, ShardSlices, WriteCall};
use braid_stream::{Offset, ShardState};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::session::Session;
use crate::window::Window;
use crate::{MirrorError, lineage};

/// The most that a poll reads. What is left makes its shards a backlog.
const POLL_BYTES: u64 = 512 << 10;

/// The pause after a poll that has found records. It doubles after each empty one, up to the second value.
const POLL_PAUSE: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(400));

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

#[derive(Copy, Clone)]
struct Transfer {
    is_poll: bool,
    bytes_max: u64,
    /// The likely size of the response.
    expected_bytes: u64,
    /// That of all transfers of the stream, as this one begins.
    in_flight_bytes: u64,
}

#[derive(Default)]
struct Transferred {
    bytes: u64,
    took: Duration,
    /// The response had about as much as the request allowed.
    is_full: bool,
}

impl Transfer {
    /// One of `count` transfers of a backlog, or a poll beside them.
    fn new(window: &Window, count: usize, is_poll: bool) -> Transfer {
        let bytes_max = if is_poll { POLL_BYTES.min(window.transfer_bytes()) } else { window.transfer_bytes() };
        let expected_bytes = window.expected(bytes_max);
        let backlog_bytes = count as u64 * window.expected(window.transfer_bytes());
        Transfer { is_poll, bytes_max, expected_bytes, in_flight_bytes: backlog_bytes.max(expected_bytes) }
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
        let mut window = Window::new(POLL_BYTES);
        let start = |shards, transfer: Transfer| async move { (transfer, self.transfer(shards, transfer).await) };
        // `None` while a poll is in progress.
        let mut poll_at = Some(Instant::now());
        loop {
            let backlog_transfers = transfers.len() - usize::from(poll_at.is_none());
            let free = window.transfers().saturating_sub(backlog_transfers);
            if free > 0 {
                let behind = self.take_cursors(Cursor::has_backlog);
                let parts = behind.chunks(behind.len().div_ceil(free).max(1));
                let transfer = Transfer::new(&window, backlog_transfers + parts.len(), false);
                transfers.extend(parts.map(|shards| start(shards.to_vec(), transfer)));
            }
            if poll_at.is_some_and(|at| at <= Instant::now()) {
                let caught_up = self.take_cursors(|cursor| !cursor.has_backlog() && !cursor.is_closed_at_source);
                transfers.push(start(caught_up, Transfer::new(&window, transfers.len(), true)));
                poll_at = None;
            }
            tokio::select! {
                biased;
                Some((Transfer { is_poll, in_flight_bytes, .. }, transferred)) = transfers.next() => {
                    let Transferred { bytes, took, is_full } = transferred?;
                    window.note_response(bytes);
                    if bytes > 0 {
                        window.note_time(in_flight_bytes, took, is_full);
                    }
                    let is_busy = bytes > 0 || self.state().is_switching;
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

    async fn transfer(&self, from: Vec<(u32, Offset)>, transfer: Transfer) -> Result<Transferred, MirrorError> {
        if from.is_empty() {
            return Ok(Transferred::default());
        }
        let _reserved = self.copy.options.memory.reserve(transfer.expected_bytes).await;
        let began = Instant::now();
        let asked_ms = wall_ms();
        let mut reads = self.source.slices(from.clone(), transfer.bytes_max).await?;
        if reads.len() != from.len() {
            return Err(MirrorError::NotYet("the source has left out a shard"));
        }
        // The record after a gap shows how old the gap is. So a shard that the response had no room for stays where it is.
        for (read, (_, next)) in reads.iter_mut().zip(&from) {
            let is_unread = read.slices.is_empty() && read.first == read.end.trimmed && read.first < read.end.next;
            if is_unread {
                read.first = *next;
            }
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
        let bytes = slices.iter().map(|(_, slice)| slice.records.len() as u64).sum();
        let is_full = slices.iter().map(|(_, slice)| slice.size()).sum::<u64>() >= transfer.bytes_max / 2;
        if records > 0 {
            let needs_key = reads.iter().any(|read| read.is_encrypted);
            self.target.write(WriteCall::Append { slices, needs_key }).await?;
        }
        self.note_transfer(&reads, asked_ms, records);
        Ok(Transferred { bytes, took: began.elapsed(), is_full })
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
        // The retention may have been raised since the trim, so only its minimum says how old the trimmed records were.
        let retention_ms = self.state().source.settings.retention_ms.min(RETENTION_MS_MIN);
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
