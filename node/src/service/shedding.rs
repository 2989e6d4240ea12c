//! Load shedding: refuses a flooding stream's large puts whole, at the node that the client called.
//!
//! A group's backlog sees a put only after it was routed, divided and forwarded, and has to refuse it record by record. That
//! costs about as much as accepting it. Under overload the nodes would do little else, and every Raft message would wait
//! behind that work.
//!
//! Invariant: a put is refused only if its own stream has much in progress on this node, and its recent puts are slow.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::StreamId;
use braid_stream::record::Record;
use braid_stream::slice::EncodedRecords;

/// The least that a record counts: small records take time too.
const RECORD_BYTES_MIN: u64 = 1 << 10;

/// The same for a record that stays in its slice. A slice counts at least as much as a single record.
const ENCODED_BYTES_MIN: u64 = 128;

/// Smaller puts are timed, but neither counted nor refused. `max_concurrent_requests` limits them.
const PUT_BYTES_MIN: u64 = 16 << 10;

/// A stream may have this much in progress, however slow the disks are. It is enough for one producer at full speed.
const ALLOWANCE_MAX: u64 = 8 << 20;

/// The allowance just after another stream's small put was slow. On a node that is short of CPU time, that put waits behind
/// everything in progress, in queues that know nothing of streams.
const ALLOWANCE_MIN: u64 = 2 << 20;

/// The allowance grows back by this much per second. All at once, it would make the next small puts slow again.
const ALLOWANCE_GROWTH: f64 = (1 << 20) as f64;

/// A small put that takes longer is slow.
const SLOW: Duration = Duration::from_millis(100);

/// Beyond its allowance, a put that began within this time must have ended already. The oldest put's age would be no sign of
/// overload: that put may wait for one group's election while the other groups are idle.
const DELAY_MAX: Duration = Duration::from_millis(50);

/// The longest retry time.
const RETRY_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Shedder(Mutex<Load>);

#[derive(Default)]
struct Load {
    /// The streams that have large puts in progress.
    streams: BTreeMap<StreamId, InProgress>,
    /// When the last slow put of any other stream ended.
    slow_at: Option<Instant>,
}

impl Load {
    fn allowance(&self, now: Instant) -> u64 {
        let grown = |at: Instant| ALLOWANCE_MIN + ((now - at).as_secs_f64() * ALLOWANCE_GROWTH) as u64;
        self.slow_at.map_or(ALLOWANCE_MAX, grown).min(ALLOWANCE_MAX)
    }
}

struct InProgress {
    bytes: u64,
    /// When the newest of the ended puts began; before the first has ended, when that began.
    newest_ended: Instant,
}

/// A put in progress, until this is dropped.
pub(super) struct PutPermit<'a> {
    shedder: &'a Shedder,
    stream: StreamId,
    /// 0 for a small put.
    bytes: u64,
    began: Instant,
}

/// The bytes that a put of these records counts.
pub(super) fn cost(records: &[Record]) -> u64 {
    records.iter().map(|record| record.size().max(RECORD_BYTES_MIN)).sum()
}

/// The bytes that a slice counts.
pub(super) fn slice_cost(records: &EncodedRecords) -> u64 {
    records.size().max(u64::from(records.count()) * ENCODED_BYTES_MIN).max(RECORD_BYTES_MIN)
}

impl Shedder {
    /// Counts a put that [costs](cost) `bytes`, if it is large. The error is the time after which to try again.
    pub fn admit(&self, stream: StreamId, bytes: u64, now: Instant) -> Result<PutPermit<'_>, Duration> {
        if bytes < PUT_BYTES_MIN {
            return Ok(PutPermit { shedder: self, stream, bytes: 0, began: now });
        }
        let mut load = self.lock();
        let allowance = load.allowance(now);
        let in_progress = load.streams.entry(stream).or_insert(InProgress { bytes: 0, newest_ended: now });
        let delay = now - in_progress.newest_ended;
        if in_progress.bytes >= allowance && delay > DELAY_MAX {
            return Err(delay.min(RETRY_MAX));
        }
        in_progress.bytes += bytes;
        Ok(PutPermit { shedder: self, stream, bytes, began: now })
    }

    fn small_put_ended(&self, stream: StreamId, began: Instant, now: Instant) {
        if now - began > SLOW {
            let mut load = self.lock();
            if !load.streams.contains_key(&stream) {
                load.slow_at = Some(now);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Load> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Drop for PutPermit<'_> {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return self.shedder.small_put_ended(self.stream, self.began, Instant::now());
        }
        let streams = &mut self.shedder.lock().streams;
        let in_progress = streams.get_mut(&self.stream).expect("it counts this put");
        in_progress.bytes -= self.bytes;
        in_progress.newest_ended = in_progress.newest_ended.max(self.began);
        if in_progress.bytes == 0 {
            streams.remove(&self.stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem;

    use braid_stream::name::PartitionKey;

    use super::*;

    const FLOOD: StreamId = StreamId(1);

    fn records(count: usize) -> u64 {
        let partition_key = PartitionKey::parse("key").unwrap();
        cost(&vec![Record { partition_key, explicit_hash: None, data: "data".into() }; count])
    }

    fn flood(shedder: &Shedder, now: Instant) -> Vec<PutPermit<'_>> {
        (0..20).map(|_| shedder.admit(FLOOD, records(500), now).unwrap()).collect()
    }

    #[test]
    fn a_flood_that_falls_behind_is_refused_and_nobody_else() {
        let (shedder, now) = (Shedder::default(), Instant::now());
        let mut permits = flood(&shedder, now);
        let later = now + 2 * DELAY_MAX;
        assert_eq!(shedder.admit(FLOOD, records(500), later).err(), Some(2 * DELAY_MAX));
        assert!(shedder.admit(FLOOD, records(1), later).is_ok());
        assert!(shedder.admit(StreamId(2), records(500), later).is_ok());
        permits.truncate(10);
        assert!(shedder.admit(FLOOD, records(500), later).is_ok());
        drop(permits);
        assert!(shedder.lock().streams.is_empty());
    }

    #[test]
    fn a_flood_gets_less_for_some_seconds_after_it_has_slowed_another_stream() {
        let (shedder, began) = (Shedder::default(), Instant::now());
        let mut permits = flood(&shedder, began);
        permits.truncate(10);
        let now = began + 2 * SLOW;
        let admits =
            |seconds| shedder.admit(FLOOD, records(500), now + Duration::from_secs(seconds)).map(mem::forget).is_ok();
        shedder.small_put_ended(FLOOD, began, now);
        shedder.small_put_ended(StreamId(2), now - SLOW, now);
        assert!(admits(0), "only its own put was slow");
        shedder.small_put_ended(StreamId(2), began, now);
        assert_eq!([0, 3, 4].map(admits), [false, false, true]);
    }

    #[test]
    fn puts_that_are_stuck_keep_out_none_that_end_quickly() {
        let (shedder, now) = (Shedder::default(), Instant::now());
        let _stuck = flood(&shedder, now);
        assert!((0..100).all(|nth| shedder.admit(FLOOD, records(500), now + DELAY_MAX / 2 * nth).is_ok()));
    }
}
