//! Copies the slices of the mirror's open shards.
//!
//! A *transfer* reads some shards in one call, and appends the result in one call. Shards with a backlog are spread over several
//! transfers. Those that have caught up are polled together, so an idle stream costs a few calls a second, however many shards it has.
//! A transfer of one shard's backlog may go on for several such pairs of calls, and reads ahead while it appends.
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

/// A shard's backlog gets up to this many reads in one transfer, each while the previous one is appended.
const READS_IN_A_ROW: usize = 16;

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
    /// Whether no other shard waits for its place in the window.
    may_read_ahead: bool,
}

/// A response of the source, with its reserved memory.
struct Fetched<R> {
    reads: Vec<ShardSlices>,
    began: Instant,
    asked_ms: u64,
    _reserved: R,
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
        let in_flight_bytes = backlog_bytes.max(expected_bytes);
        let may_read_ahead = !is_poll && count < window.transfers();
        Transfer { is_poll, bytes_max, expected_bytes, in_flight_bytes, may_read_ahead }
    }
}

impl<R> Fetched<R> {
    /// Where a single shard's backlog continues. After a slow response, the window must decide first.
    fn following(&self) -> Option<(u32, Offset)> {
        let [read] = &self.reads[..] else { return None };
        let next = read.slices.last()?.end();
        (next < read.end.next && Window::is_quick(self.began.elapsed())).then_some((read.shard, next))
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
        let mut fetched = self.fetch(from, transfer).await?;
        for _ in 1..READS_IN_A_ROW {
            let Some(following) = fetched.following().filter(|_| transfer.may_read_ahead) else { break };
            let stored = self.store(fetched, transfer, false);
            (_, fetched) = futures_util::try_join!(stored, self.fetch(vec![following], transfer))?;
        }
        self.store(fetched, transfer, true).await
    }

    async fn fetch(&self, from: Vec<(u32, Offset)>, transfer: Transfer) -> Result<Fetched<impl Send>, MirrorError> {
        let _reserved = self.copy.options.memory.reserve(transfer.expected_bytes).await;
        let (began, asked_ms, shards) = (Instant::now(), wall_ms(), from.len());
        let reads = self.source.slices(from, transfer.bytes_max).await?;
        if reads.len() != shards {
            return Err(MirrorError::NotYet("the source has left out a shard"));
        }
        Ok(Fetched { reads, began, asked_ms, _reserved })
    }

    /// Appends the slices, and then frees their memory. A transfer's last response also frees its shards.
    async fn store(
        &self,
        fetched: Fetched<impl Send>,
        transfer: Transfer,
        is_last: bool,
    ) -> Result<Transferred, MirrorError> {
        let Fetched { mut reads, began, asked_ms, _reserved } = fetched;
        let mut slices = Vec::new();
        for read in &mut reads {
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
        self.note_transfer(&reads, asked_ms, records, is_last);
        Ok(Transferred { bytes, took: began.elapsed(), is_full })
    }

    /// Fails unless the read continues at `next`, or the records between may be left out.
    async fn bridge_gap(&self, read: &mut ShardSlices, next: Offset) -> Result<(), MirrorError> {
        let ShardSlices { shard, first, end, .. } = *read;
        if next > end.next {
            return Err(MirrorError::Diverged { shard, why: "it has more records than the source's" });
        }
        if first == next {
            return Ok(());
        }
        let retention_ms = self.state().source.settings.retention_ms;
        let Some(missing_until_ms) = missing_until_ms(read, retention_ms) else {
            // The cursor stays, and a later read judges the gap.
            read.first = next;
            return Ok(());
        };
        // A new mirror begins with the oldest records that it can get, and retention may overtake it a few times.
        let is_history = first <= end.trimmed && missing_until_ms <= self.mirror.since_ms;
        if !is_history && missing_until_ms > self.copy.options.accepted_gaps_ms {
            return Err(MirrorError::Gap { shard, from: next, to: first });
        }
        let bytes = u128::from(end.bytes) * u128::from(first.0) / u128::from(end.next.0.max(1));
        self.target.write(WriteCall::Skip(Skip { shard, from: next, to: first, bytes: bytes as u64 })).await
    }

    fn note_transfer(&self, reads: &[ShardSlices], asked_ms: u64, records: u64, is_last: bool) {
        let mut state = self.state();
        let is_source_current = state.is_source_current();
        for read in reads {
            let Some(cursor) = state.cursors.get_mut(&read.shard) else { continue };
            cursor.advance(read, asked_ms, is_source_current);
            cursor.is_in_transfer = !is_last;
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

/// The latest time at which the missing records before `read` may have arrived. `None` if the response had no room for the record
/// after them, which would show that.
fn missing_until_ms(read: &ShardSlices, retention_ms: u64) -> Option<u64> {
    let is_trimmed = read.first <= read.end.trimmed;
    let following_ms = match read.slices.first() {
        Some(slice) => slice.arrival_ms,
        None if is_trimmed && read.first < read.end.next => return None,
        None => read.end.last_time_ms,
    };
    // The retention may have been raised since the trim, so only its minimum says how old trimmed records were.
    let expired_ms = read.time_ms.saturating_sub(retention_ms.min(RETENTION_MS_MIN));
    Some(if is_trimmed { following_ms.min(expired_ms) } else { following_ms })
}

#[cfg(test)]
mod tests {
    use braid_stream::mirror::calls::MirroredSlice;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// A read at hour 100, of a shard that is trimmed up to offset 10 and had its last record at hour 90.
    fn missing_until_hour(following_hour: Option<u64>, next: u64, retention_hours: u64) -> Option<u64> {
        let first = Offset(10);
        let slice = |hour| MirroredSlice {
            first,
            count: 1,
            arrival_ms: hour * HOUR_MS,
            numbered: None,
            plain_bytes: 0,
            records: Default::default(),
        };
        let end =
            ShardEnd { trimmed: first, next: Offset(next), last_time_ms: 90 * HOUR_MS, bytes: 0, closed_ms: None };
        let slices = following_hour.into_iter().map(slice).collect();
        let read = ShardSlices { shard: 0, first, slices, end, time_ms: 100 * HOUR_MS, is_encrypted: false };
        missing_until_ms(&read, retention_hours * HOUR_MS).map(|ms| ms / HOUR_MS)
    }

    #[test]
    fn a_raised_retention_makes_no_gap_older() {
        assert_eq!([1, 24, 168].map(|hours| missing_until_hour(Some(80), 20, hours)), [Some(80); 3]);
        assert_eq!(missing_until_hour(Some(100), 20, 168), Some(99));
    }

    #[test]
    fn a_gap_is_judged_only_by_its_following_record_or_at_the_shards_end() {
        assert_eq!(missing_until_hour(None, 20, 24), None);
        assert_eq!(missing_until_hour(None, 10, 24), Some(90));
    }
}
