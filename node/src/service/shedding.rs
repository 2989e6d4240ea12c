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

/// The least that a record counts: small records take time too.
const RECORD_BYTES_MIN: u64 = 1 << 10;

/// Smaller puts are neither counted nor refused. `max_concurrent_requests` limits them.
const PUT_BYTES_MIN: u64 = 16 << 10;

/// A stream may always have this much in progress, however slow the disks are. It is enough for one producer at full speed.
const IN_PROGRESS_BYTES: u64 = 8 << 20;

/// Beyond that, a put that began within this time must have ended already. The oldest put's age would be no sign of overload:
/// that put may wait for one group's election while the other groups are idle.
const DELAY_MAX: Duration = Duration::from_millis(50);

/// The longest retry time.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The streams that have large puts in progress.
#[derive(Default)]
pub(super) struct Shedder(Mutex<BTreeMap<StreamId, InProgress>>);

struct InProgress {
    bytes: u64,
    /// When the newest of the ended puts began; before the first has ended, when that began.
    newest_ended: Instant,
}

/// A put in progress, until this is dropped.
pub(super) struct PutPermit<'a> {
    shedder: &'a Shedder,
    stream: StreamId,
    bytes: u64,
    began: Instant,
}

impl Shedder {
    /// Counts a put, if it is large. The error is the time after which to try again.
    pub fn admit(&self, stream: StreamId, records: &[Record], now: Instant) -> Result<Option<PutPermit<'_>>, Duration> {
        let bytes = records.iter().map(|record| record.size().max(RECORD_BYTES_MIN)).sum();
        if bytes < PUT_BYTES_MIN {
            return Ok(None);
        }
        let mut streams = self.lock();
        let in_progress = streams.entry(stream).or_insert(InProgress { bytes: 0, newest_ended: now });
        let delay = now - in_progress.newest_ended;
        if in_progress.bytes >= IN_PROGRESS_BYTES && delay > DELAY_MAX {
            return Err(delay.min(RETRY_MAX));
        }
        in_progress.bytes += bytes;
        Ok(Some(PutPermit { shedder: self, stream, bytes, began: now }))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StreamId, InProgress>> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Drop for PutPermit<'_> {
    fn drop(&mut self) {
        let mut streams = self.shedder.lock();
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
    use braid_stream::name::PartitionKey;

    use super::*;

    const FLOOD: StreamId = StreamId(1);

    fn records(count: usize) -> Vec<Record> {
        vec![
            Record { partition_key: PartitionKey::parse("key").unwrap(), explicit_hash: None, data: "data".into() };
            count
        ]
    }

    fn flood(shedder: &Shedder, now: Instant) -> Vec<PutPermit<'_>> {
        (0..20).map(|_| shedder.admit(FLOOD, &records(500), now).unwrap().unwrap()).collect()
    }

    #[test]
    fn a_flood_that_falls_behind_is_refused_and_nobody_else() {
        let (shedder, now) = (Shedder::default(), Instant::now());
        let mut permits = flood(&shedder, now);
        let later = now + 2 * DELAY_MAX;
        assert_eq!(shedder.admit(FLOOD, &records(500), later).err(), Some(2 * DELAY_MAX));
        assert!(shedder.admit(FLOOD, &records(1), later).is_ok());
        assert!(shedder.admit(StreamId(2), &records(500), later).is_ok());
        permits.truncate(10);
        assert!(shedder.admit(FLOOD, &records(500), later).is_ok());
        drop(permits);
        assert!(shedder.lock().is_empty());
    }

    #[test]
    fn puts_that_are_stuck_keep_out_none_that_end_quickly() {
        let (shedder, now) = (Shedder::default(), Instant::now());
        let _stuck = flood(&shedder, now);
        assert!((0..100).all(|nth| shedder.admit(FLOOD, &records(500), now + DELAY_MAX / 2 * nth).is_ok()));
    }
}
