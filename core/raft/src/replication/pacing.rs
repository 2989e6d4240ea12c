//! Decides when a group's proposer makes its next Raft entry.
//!
//! An entry costs three fsyncs and a dozen wake-ups, however few records it has. A proposer that never waited would
//! spend every free CPU cycle on more and smaller entries. So it waits for the entry in flight, and a busy group also
//! keeps a pause between entries.
//!
//! Invariant: a full batch never waits for time to pass, and neither does a record in an idle group or the next record
//! of a lone writer.
//!
//! Pure: the caller passes in the time.

use std::time::Duration;

use braid_env::time::Instant;

/// Entries that are proposed and not yet applied: one in this node's fsync, one on its way to the followers, one being
/// applied. More would only be a queue in which no stream can overtake a flooding one.
const IN_FLIGHT_MAX: usize = 3;

/// One more full entry may be in flight for each such part of the round trip to the nearest follower: 500 MB/s. With only
/// [`IN_FLIGHT_MAX`], a round trip of 20 ms would limit a group to 150 MB/s.
const ROUND_TRIP_PER_ENTRY: Duration = Duration::from_millis(2);

/// Eight full entries fill the HTTP/2 window of the stream to a follower.
const FULL_IN_FLIGHT_MAX: usize = 8;

/// Each record of an entry after the first adds this much to the next pause. Pauses therefore reach their limit above
/// 1,000 records/s per group, and drop to zero at much lower rates.
const PAUSE_PER_RECORD: Duration = Duration::from_millis(1);

/// After this many of the longest pauses, the next entry stops waiting for the one in flight. So distant zones and slow
/// disks add no second round to a write's latency.
const SLOW_ROUND: u32 = 4;

pub(super) struct Pacing {
    pause_max: Duration,
    proposed_at: Instant,
    pause: Duration,
    /// The most entries in flight, if the next batch is full.
    full_in_flight_max: usize,
}

impl Pacing {
    pub fn new(pause_max: Duration, now: Instant) -> Pacing {
        Pacing { pause_max, proposed_at: now, pause: Duration::ZERO, full_in_flight_max: IN_FLIGHT_MAX }
    }

    /// Takes the network's round trip alone. More entries in flight would not help a slow disk or a busy core.
    pub fn set_round_trip(&mut self, round_trip: Duration) {
        let on_the_wire = round_trip.as_micros() / ROUND_TRIP_PER_ENTRY.as_micros();
        self.full_in_flight_max = (IN_FLIGHT_MAX as u128 + on_the_wire).min(FULL_IN_FLIGHT_MAX as u128) as usize;
    }

    /// When to propose what waits; `None`: not before an entry in flight is done.
    pub fn due(&self, in_flight: usize, is_full: bool) -> Option<Instant> {
        let wait = match in_flight {
            _ if is_full && in_flight < self.full_in_flight_max => Duration::ZERO,
            IN_FLIGHT_MAX.. => return None,
            0 => self.pause,
            _ => self.pause_max * SLOW_ROUND,
        };
        Some(self.proposed_at + wait)
    }

    /// Notes that an entry with this many records is proposed now. A call with slices counts as one record.
    pub fn proposed(&mut self, records: usize, now: Instant) {
        let others = u32::try_from(records.saturating_sub(1)).unwrap_or(u32::MAX);
        (self.proposed_at, self.pause) = (now, (PAUSE_PER_RECORD * others).min(self.pause_max));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wait in milliseconds after an entry with `records`.
    fn wait(pause_max_ms: u64, records: usize, in_flight: usize, is_full: bool) -> Option<u128> {
        let now = Instant::now();
        let mut pacing = Pacing::new(Duration::from_millis(pause_max_ms), now);
        pacing.proposed(records, now);
        pacing.due(in_flight, is_full).map(|due| (due - now).as_millis())
    }

    #[test]
    fn only_a_busy_group_pauses() {
        assert_eq!([1, 3, 500].map(|records| wait(5, records, 0, false)), [Some(0), Some(2), Some(5)]);
    }

    #[test]
    fn a_partial_batch_waits_for_the_entry_in_flight_unless_that_is_slow() {
        assert_eq!(wait(5, 1, 1, false), Some(20));
        assert_eq!(wait(0, 500, 1, false), Some(0));
    }

    #[test]
    fn a_full_batch_waits_only_for_room_in_the_pipeline() {
        assert_eq!(wait(5, 500, IN_FLIGHT_MAX - 1, true), Some(0));
        assert_eq!(wait(5, 500, IN_FLIGHT_MAX, true), None);
    }

    #[test]
    fn distance_makes_room_only_for_full_batches() {
        let mut pacing = Pacing::new(Duration::from_millis(5), Instant::now());
        for (round_trip_ms, full_entries) in [(20, 8), (2, 4), (1, 3), (5_000, 8)] {
            pacing.set_round_trip(Duration::from_millis(round_trip_ms));
            let room = |is_full| (0..).take_while(|in_flight| pacing.due(*in_flight, is_full).is_some()).count();
            assert_eq!(room(true), full_entries);
            assert_eq!(room(false), IN_FLIGHT_MAX);
        }
    }
}
