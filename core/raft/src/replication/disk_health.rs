//! Judges this node's disk by how long writes wait for it.
//!
//! A leader commits through its followers, so neither Raft nor its clients notice at first that its disk hangs.
//!
//! Not here: comparing the disk with those of other nodes (`maintenance/slow_disk.rs`, and the doctor).

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::outage::{DISK_SLOW, DISK_STALLED};

use super::{GroupReplica, Groups};

/// A log whose queue is full refuses records, so its disk gets less time.
const STALLED_WHEN_FULL: Duration = Duration::from_millis(500);

/// The regular write that shows whether the disk works while all logs are idle.
#[derive(Default)]
pub struct DiskProbe {
    /// When the write in progress began.
    began: Mutex<Option<Instant>>,
    error: Mutex<Option<String>>,
}

impl DiskProbe {
    /// Awaits `write`, which replaces a file durably.
    pub async fn time(&self, write: impl Future<Output = Result<(), String>>) {
        *self.began.lock().expect("no panic while locked") = Some(Instant::now());
        let _ends = ProbeEnd(self);
        let result = write.await;
        *self.error.lock().expect("no panic while locked") = result.err();
    }

    /// Why the last write has failed, if it has.
    pub fn error(&self) -> Option<String> {
        self.error.lock().expect("no panic while locked").clone()
    }

    /// The age of the write, if it has stalled. It has two fsyncs, so it gets twice the time.
    fn stalled_for(&self) -> Option<Duration> {
        let age = self.began.lock().expect("no panic while locked").as_ref()?.elapsed();
        (age >= 2 * DISK_STALLED).then_some(age)
    }
}

/// Ends the probe also if its caller is cancelled.
struct ProbeEnd<'a>(&'a DiskProbe);

impl Drop for ProbeEnd<'_> {
    fn drop(&mut self) {
        *self.0.began.lock().expect("no panic while locked") = None;
    }
}

impl Groups {
    /// The age of this node's oldest unflushed write, if its disk has stalled.
    pub fn disk_stalled_for(&self) -> Option<Duration> {
        let logs = self.all().into_iter().filter_map(|replica| replica.disk_stalled_for());
        logs.chain(self.disk_probe().stalled_for()).max()
    }

    /// The shortest and the longest of the last flushes, in the log that waits most.
    pub fn recent_flushes(&self) -> Option<RangeInclusive<Duration>> {
        let recent = self.all().into_iter().filter_map(|replica| replica.log().flush_times().recent);
        recent.max_by_key(|waits| *waits.start())
    }
}

impl GroupReplica {
    /// The age of this log's oldest unflushed write, if the disk has stalled.
    pub fn disk_stalled_for(&self) -> Option<Duration> {
        let age = self.log().flush_times().oldest_unflushed;
        (age >= DISK_STALLED).then_some(age)
    }

    /// How long this log's writes wait, if that is too long for a leader.
    pub fn excessive_flush_time(&self) -> Option<Duration> {
        let times = self.log().flush_times();
        let is_full = !self.log().has_room();
        let limit = if is_full { STALLED_WHEN_FULL } else { DISK_STALLED };
        if times.oldest_unflushed >= limit {
            return Some(times.oldest_unflushed);
        }
        let shortest = *times.recent?.start();
        (is_full || shortest >= DISK_SLOW).then_some(shortest)
    }
}
