//! Load shedding: refuses a flooding stream's large puts whole, at the node that the client called.
//!
//! A group's backlog sees a put only after it was routed, divided and forwarded, and has to refuse it record by record. That
//! costs about as much as accepting it. Under overload the nodes would do little else, and every Raft message would wait
//! behind that work.
//!
//! Invariant: a put is refused only if its own stream has much in progress on this node, and its recent puts are slow or were
//! refused by a group's backlog.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::StreamId;
use braid_stream::record::Record;
use braid_stream::slice::EncodedRecords;

use crate::call::{Reason, Verdict};

/// The least that a record counts: small records take time too.
const RECORD_BYTES_MIN: u64 = 1 << 10;

/// The same for a record that stays in its slice. A slice counts at least as much as a single record.
const ENCODED_BYTES_MIN: u64 = 128;

/// Smaller puts are timed, but neither counted nor refused. `max_concurrent_requests` limits them.
const PUT_BYTES_MIN: u64 = 16 << 10;

/// A stream may have this much in progress, however slow the disks are. It is enough for one producer at full speed.
const ALLOWANCE_MAX: u64 = 8 << 20;

/// The allowance just after a group has refused the stream's records, or another stream's small put was slow. On a node that is
/// short of CPU time, that put waits behind everything in progress, in queues that know nothing of streams.
const ALLOWANCE_MIN: u64 = 2 << 20;

/// The allowance grows back by this much per second. All at once, it would make the next small puts slow again.
const ALLOWANCE_GROWTH: f64 = (1 << 20) as f64;

/// Between distant zones, puts in progress are on the wire, and wait in no queue. So every allowance is higher by the round trip at
/// this rate, which is also the one that a group's pacing allows.
const ON_THE_WIRE_BYTES_PER_S: f64 = (500 << 20) as f64;

/// A group has at most five more entries in flight for the distance. Further puts would wait in its backlog.
const ON_THE_WIRE_MAX: u64 = 5 << 20;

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
    /// When a group last refused a stream's large put. Such puts end quickly, so their times show no overload.
    refused_at: BTreeMap<StreamId, Instant>,
    /// To the most distant peer.
    round_trip: Duration,
}

/// The allowance that was cut `at`, unless it has grown back.
fn reduced_allowance(at: Instant, now: Instant) -> Option<u64> {
    Some(ALLOWANCE_MIN + ((now - at).as_secs_f64() * ALLOWANCE_GROWTH) as u64).filter(|bytes| *bytes < ALLOWANCE_MAX)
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
        let allowance = load.slow_at.and_then(|at| reduced_allowance(at, now)).unwrap_or(ALLOWANCE_MAX);
        let after_refusal = load.refused_at.get(&stream).and_then(|at| reduced_allowance(*at, now));
        let round_trip = load.round_trip;
        let on_the_wire = ((round_trip.as_secs_f64() * ON_THE_WIRE_BYTES_PER_S) as u64).min(ON_THE_WIRE_MAX);
        let in_progress = load.streams.entry(stream).or_insert(InProgress { bytes: 0, newest_ended: now });
        let waiting = in_progress.bytes.saturating_sub(on_the_wire);
        let delay = now - in_progress.newest_ended;
        let is_behind = waiting >= allowance && delay > DELAY_MAX + round_trip;
        if is_behind || after_refusal.is_some_and(|allowance| waiting >= allowance) {
            return Err(delay.clamp(DELAY_MAX, RETRY_MAX));
        }
        in_progress.bytes += bytes;
        Ok(PutPermit { shedder: self, stream, bytes, began: now })
    }

    pub fn set_round_trip(&self, round_trip: Duration) {
        self.lock().round_trip = round_trip;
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

impl PutPermit<'_> {
    /// Learns from the put's verdicts whether a group had no room for it.
    pub fn note<'v>(&self, verdicts: impl IntoIterator<Item = &'v Verdict>, now: Instant) {
        let is_refused =
            |verdict: &Verdict| verdict.outcome.as_ref().is_err_and(|why| why.reason == Reason::Overloaded);
        if self.bytes > 0 && verdicts.into_iter().any(is_refused) {
            let refused_at = &mut self.shedder.lock().refused_at;
            refused_at.retain(|_, at| reduced_allowance(*at, now).is_some());
            refused_at.insert(self.stream, now);
        }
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

    use braid_stream::ids::ShardId;
    use braid_stream::name::PartitionKey;

    use super::*;
    use crate::call::Error;

    const FLOOD: StreamId = StreamId(1);

    fn records(count: usize) -> u64 {
        let partition_key = PartitionKey::parse("key").unwrap();
        cost(&vec![Record::new(partition_key, "data"); count])
    }

    fn flood(shedder: &Shedder, now: Instant) -> Vec<PutPermit<'_>> {
        (0..20).map(|_| shedder.admit(FLOOD, records(500), now).unwrap()).collect()
    }

    #[test]
    fn a_flood_that_falls_behind_is_refused_and_nobody_else() {
        let shedder = Shedder::default();
        let now = Instant::now();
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
    fn distance_raises_the_allowance() {
        for (round_trip_ms, admitted) in [(0, 8), (4, 10), (20, 13), (200, 13)] {
            let shedder = Shedder::default();
            shedder.set_round_trip(Duration::from_millis(round_trip_ms));
            let began = Instant::now();
            let _first = shedder.admit(FLOOD, 1 << 20, began).unwrap();
            let others = Vec::from_iter((0..30).map_while(|_| shedder.admit(FLOOD, 1 << 20, began + RETRY_MAX).ok()));
            assert_eq!(1 + others.len(), admitted, "at {round_trip_ms} ms");
        }
    }

    #[test]
    fn a_flood_gets_less_for_some_seconds_after_it_has_slowed_another_stream() {
        let shedder = Shedder::default();
        let began = Instant::now();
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

    /// A flood's puts were forwarded and then refused, which took most of the CPU time. Because they ended quickly, none was shed.
    #[test]
    fn a_flood_that_a_group_refuses_is_shed_although_its_puts_end_quickly() {
        let shedder = Shedder::default();
        let now = Instant::now();
        let permits = flood(&shedder, now);
        let refused = |reason| [Verdict::new(ShardId { stream: FLOOD, index: 0 }, Err(Error::new(reason, "")))];
        permits[0].note(&refused(Reason::NoLeader), now);
        assert!(shedder.admit(FLOOD, records(500), now).is_ok());
        permits[0].note(&refused(Reason::Overloaded), now);
        drop(permits);
        let admitted = |stream, now| {
            (0..30).map_while(|_| shedder.admit(stream, records(500), now).ok()).collect::<Vec<_>>().len()
        };
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!([0, 3, 6].map(|seconds| admitted(FLOOD, after(seconds))), [5, 11, 30]);
        assert_eq!(admitted(StreamId(2), now), 30);
    }

    #[test]
    fn puts_that_are_stuck_keep_out_none_that_end_quickly() {
        let shedder = Shedder::default();
        let now = Instant::now();
        let _stuck = flood(&shedder, now);
        assert!((0..100).all(|nth| shedder.admit(FLOOD, records(500), now + DELAY_MAX / 2 * nth).is_ok()));
    }
}
