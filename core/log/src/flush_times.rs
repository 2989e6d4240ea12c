//! Measures how long writes wait for the disk, from their enqueue to the end of their fsync.
//!
//! Pure: the caller passes in the time, and decides what is too slow.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use braid_env::time::Instant;

/// Any disk has a slow fsync now and then, but not this many in a row.
const RECENT_BATCHES: usize = 8;

/// After this long without a write, the last batches say nothing about the disk any more.
const RECENT_FOR: Duration = Duration::from_secs(10);

/// How long a log's writes wait for the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlushTimes {
    /// The age of the oldest write that is not durable yet; zero if there is none.
    pub oldest_unflushed: Duration,
    /// The shortest and the longest wait of the last eight batches. `None` if there were fewer, or if the log is idle.
    pub recent: Option<RangeInclusive<Duration>>,
}

/// The waits of the last batches, and when each one ended.
#[derive(Default)]
pub(crate) struct RecentFlushes(VecDeque<(Duration, Instant)>);

impl RecentFlushes {
    pub fn record(&mut self, enqueued: Instant, now: Instant) {
        if self.0.len() == RECENT_BATCHES {
            self.0.pop_front();
        }
        self.0.push_back((now - enqueued, now));
    }

    pub fn range(&self, now: Instant) -> Option<RangeInclusive<Duration>> {
        let (_, last_ended) = self.0.get(RECENT_BATCHES - 1)?;
        if now - *last_ended > RECENT_FOR {
            return None;
        }
        let waits = self.0.iter().map(|(wait, _)| *wait);
        Some(waits.clone().min()?..=waits.max()?)
    }
}
