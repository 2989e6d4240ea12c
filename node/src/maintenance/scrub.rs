//! Reads all stored records again and again, so that damage is found and repaired while other replicas still have the
//! data.
//!
//! A node that starts does not read its full segments. Without this job, a record that nobody reads could be damaged on
//! one disk after the other, unnoticed.
//!
//! Invariant: a node reads one part of one segment at a time, at an even rate. Writes would wait behind a burst.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_log::{SegmentCheck, SegmentInfo, SegmentSeq};
use braid_probe::{Mark, reachable};
use braid_stream::ids::GroupId;

use super::compare::Compare;
use crate::replication::Groups;

/// Passes that a node with little data makes in the time for one.
const PASSES_MAX: u32 = 1_440;

/// Bytes per second. It costs next to nothing, and limits how long a pass keeps a purged segment's file open.
const RATE_MIN: f64 = 256.0 * 1024.0;

/// See the module's documentation.
pub struct Scrub {
    every: Duration,
    pub compare: Compare,
}

impl Scrub {
    /// Reads everything once in `every`.
    pub fn new(every: Duration) -> Scrub {
        Scrub { every, compare: Compare::new(every) }
    }

    /// The shortest time between the starts of two passes.
    pub fn pause(&self) -> Duration {
        (self.every / PASSES_MAX).max(Duration::from_secs(1))
    }

    /// Makes one pass over the segments that are full now.
    pub async fn run(&self, groups: &Groups) {
        if self.every.is_zero() {
            return;
        }
        let mut segments = in_turns(groups.all().into_iter().map(|replica| (replica.id(), replica.log().segments())));
        segments.retain(|(_, segment)| segment.sealed);
        let mut pace = Pace::new(segments.iter().map(|(_, segment)| segment.bytes).sum(), self.every, Instant::now());
        for (group, segment) in segments {
            let mut check = SegmentCheck::new(segment.seq);
            while let Some(bytes) = check_part(groups, group, segment.seq, &mut check).await {
                time::sleep_until(pace.after(bytes, Instant::now())).await;
            }
        }
    }
}

/// The segments of all logs, each log's newest first. So a pass that a restart cuts short has read the records with the longest to live.
pub(super) fn in_turns(logs: impl Iterator<Item = (GroupId, Vec<SegmentInfo>)>) -> Vec<(GroupId, SegmentInfo)> {
    let mut all = Vec::new();
    for (group, segments) in logs {
        all.extend(segments.into_iter().rev().map(|segment| (group, segment)).enumerate());
    }
    all.sort_by_key(|(turn, _)| *turn);
    all.into_iter().map(|(_, segment)| segment).collect()
}

/// The bytes that were checked; `None` if the segment is done, damaged or gone.
async fn check_part(groups: &Groups, group: GroupId, segment: SegmentSeq, check: &mut SegmentCheck) -> Option<u64> {
    let replica = groups.replica(group)?;
    match replica.log().check_part(check).await {
        Ok(bytes) => (bytes > 0).then_some(bytes),
        Err(why) => {
            reachable!(Mark::ScrubFound);
            replica.found_damage(&why.to_string(), Some(segment)).await;
            None
        }
    }
}

/// Spreads a pass over its time.
pub(super) struct Pace {
    bytes_per_second: f64,
    due: Instant,
}

impl Pace {
    pub(super) fn new(bytes: u64, within: Duration, now: Instant) -> Pace {
        Pace { bytes_per_second: RATE_MIN.max(bytes as f64 / within.as_secs_f64()), due: now }
    }

    /// When the read after one of `bytes` is due. Lost time is not made up for: the disk was busy.
    pub(super) fn after(&mut self, bytes: u64, now: Instant) -> Instant {
        self.due = now.max(self.due + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second));
        self.due
    }
}

/// Repairs what is known to be damaged in a replica here.
pub async fn repair(groups: &Groups, group: GroupId) {
    if let Some(replica) = groups.replica(group) {
        replica.repair().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::tests::segments;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn logs_take_turns_with_their_newest_segments() {
        let logs = [(1, 4), (2, 1), (3, 3)].map(|(group, count)| (GroupId(group), segments(count)));
        let order = Vec::from_iter(in_turns(logs.into_iter()).iter().map(|(group, segment)| (group.0, segment.seq.0)));
        assert_eq!(order, [(1, 3), (2, 0), (3, 2), (1, 2), (3, 1), (1, 1), (3, 0), (1, 0)]);
    }

    #[test]
    fn a_pass_takes_its_time_unless_there_is_little_to_read() {
        let began = Instant::now();
        let took = |parts: u64| {
            let mut pace = Pace::new(parts * MIB, HOUR, began);
            (0..parts).fold(began, |now, _| pace.after(MIB, now + SECOND / 100)) - began
        };
        assert_eq!([took(7_200), took(10)], [HOUR, 40 * SECOND]);
    }

    #[test]
    fn no_burst_follows_a_stall() {
        let began = Instant::now();
        let (mut pace, late) = (Pace::new(3_600 * MIB, HOUR, began), began + 60 * SECOND);
        assert_eq!([pace.after(MIB, late) - late, pace.after(MIB, late) - late], [Duration::ZERO, SECOND]);
    }
}
