//! Reads one shard on demand.
//!
//! Invariant: a reader holds no records. They leave the node only during [`ShardReader::read`], and the cursor moves past them only
//! when that returns them.

use std::fmt;
use std::sync::Arc;

use braid_env::task::{self, JoinHandle};
use braid_env::time::{self, Instant};
use braid_env::watch;
use braid_stream::Offset;
use braid_stream::limits::GET_BYTES_MAX;

use super::tips::{Tip, Tips};
use crate::admin::shards::ShardId;
use crate::consumer::{Cursor, Position, Record, ShardRecords};
use crate::error::{Error, ErrorKind};
use crate::fetch::{Fetched, copy_records};

/// Reads a shard without reading ahead: wait with [`ready`](ShardReader::ready), find memory, then [`read`](ShardReader::read).
///
/// Each consumer group has its own rate in a shard: 2 MiB/s, or the shard's read limit if that is higher. A reader needs the action
/// `kinesis:SubscribeToShard`. If it starts at a time in the future, it skips all records that arrive before then.
pub struct ShardReader {
    tips: Arc<Tips>,
    shard: ShardId,
    cursor: Cursor,
    state: State,
    /// Keeps the shard in the watch.
    _watched: Arc<Tip>,
    tip: watch::Receiver<Option<Offset>>,
    /// A fetch without records. It has its own task, so it goes on when `ready` is cancelled.
    probe: Option<JoinHandle<Result<Fetched, Error>>>,
    throttled_until: Instant,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum State {
    Unknown,
    /// There is nothing to read before this offset.
    AtTip(Offset),
    Readable,
    /// `read` has returned the shard's end.
    Ended,
}

impl ShardReader {
    pub(super) fn new(tips: Arc<Tips>, shard: ShardId, cursor: Cursor) -> ShardReader {
        let watched = tips.watch(shard);
        let (tip, throttled_until) = (watched.subscribe(), Instant::now());
        ShardReader { tips, shard, cursor, state: State::Unknown, _watched: watched, tip, probe: None, throttled_until }
    }

    /// Waits until [`read`](ShardReader::read) has records or the shard's end to return, and the read rate allows it. Cancel-safe,
    /// and loses no progress when cancelled.
    ///
    /// # Errors
    /// As for `read`.
    pub async fn ready(&mut self) -> Result<(), Error> {
        self.wait_for_rate().await;
        loop {
            match self.state {
                State::Readable | State::Ended => return Ok(()),
                State::Unknown => {
                    let start = || task::spawn(fetch(self.tips.clone(), self.shard, self.cursor.position(), 0));
                    let probed = self.probe.get_or_insert_with(start).await;
                    self.probe = None;
                    self.advance(&probed.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))??);
                }
                State::AtTip(next) => {
                    self.tip.changed().await.expect("the reader keeps the sender");
                    let tip = *self.tip.borrow_and_update();
                    self.state = match tip {
                        Some(tip) if tip <= next => State::AtTip(next),
                        Some(_) if !self.waits_for_time() => State::Readable,
                        _ => State::Unknown,
                    };
                }
            }
        }
    }

    /// Returns the next records: at most 10,000 and about `max_bytes` (up to 10 MiB), or one larger record. Never waits for new
    /// records, so the result may be empty. Records that retention has removed are counted in `missed` of the result that has the
    /// next record or the shard's end. A shard that the stream has forgotten reads as its end. Cancel-safe.
    ///
    /// # Errors
    /// The read was refused, or has failed for the client's `call_timeout`. The reader keeps its position, and can be used again.
    pub async fn read(&mut self, max_bytes: u64) -> Result<ShardRecords, Error> {
        self.abort_probe();
        self.wait_for_rate().await;
        let max_bytes = max_bytes.clamp(1, GET_BYTES_MAX);
        let mut fetched = fetch(self.tips.clone(), self.shard, self.cursor.position(), max_bytes).await?;
        let had_ended = self.state == State::Ended;
        let lost = self.cursor.skip(fetched.gap.take());
        let accepted = self.cursor.accept(std::mem::take(&mut fetched.records));
        let mut records = accepted.records;
        let mut missed = lost + accepted.missed;
        self.advance(&fetched);
        let Fetched { behind_latest, end_of_shard, children, .. } = fetched;
        if end_of_shard {
            self.state = State::Ended;
            missed += if had_ended { 0 } else { self.cursor.missed_at_the_end() };
        }
        if self.tips.member.options.deaggregate {
            records = records.into_iter().flat_map(Record::unpack).collect();
        }
        Ok(ShardRecords {
            shard: self.shard,
            records,
            behind_latest,
            missed,
            diverged: 0,
            end_of_shard,
            children,
            reading: 0,
        })
    }

    fn advance(&mut self, fetched: &Fetched) {
        if fetched.has_more || !self.waits_for_time() {
            self.cursor.continue_after(fetched.continuation);
        }
        self.throttled_until = Instant::now() + fetched.throttle;
        self.state = if fetched.has_more || fetched.end_of_shard {
            State::Readable
        } else {
            State::AtTip(Offset(fetched.continuation.map_or(0, |last| last.offset.0.saturating_add(1))))
        };
    }

    /// Whether the reader starts at a time, and has found no record since then.
    fn waits_for_time(&self) -> bool {
        matches!(self.cursor.position(), Position::AtTimestamp(_))
    }

    async fn wait_for_rate(&mut self) {
        // Even an expired timer may cost a millisecond.
        if Instant::now() < self.throttled_until {
            time::sleep_until(self.throttled_until).await;
        }
    }

    fn abort_probe(&mut self) {
        if let Some(probe) = self.probe.take() {
            probe.abort();
        }
    }
}

impl Drop for ShardReader {
    fn drop(&mut self) {
        self.abort_probe();
    }
}

impl fmt::Debug for ShardReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = self.cursor.position();
        f.debug_struct("ShardReader").field("shard", &self.shard).field("position", &position).finish_non_exhaustive()
    }
}

async fn fetch(tips: Arc<Tips>, shard: ShardId, from: Position, max_bytes: u64) -> Result<Fetched, Error> {
    let member = &tips.member;
    let client = member.client.bounded();
    let _permit = tips.fetches.acquire().await.expect("never closed");
    // Boxed, so that the future of a reader that only waits stays small.
    Box::pin(client.fetch_in_group(&member.stream, (shard, tips.group), from, max_bytes, &member.group))
        .await
        .map(copy_records)
}
