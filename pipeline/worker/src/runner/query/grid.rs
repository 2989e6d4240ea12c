//! The times at which windows begin, numbered from the epoch. Pure.
//!
//! Invariant: they never decrease, so each time is in exactly one pane, whatever a time zone does to its clocks.

use braid_stream::limits::HOUR_MS;
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

pub struct Grid {
    pub hop_ms: i64,
    /// `None` for UTC.
    pub zone: Option<TimeZone>,
}

impl Grid {
    /// A hop of up to an hour keeps its length, so a repeated hour has its own windows. A longer one follows the wall clock.
    pub fn start_ms(&self, pane: i64) -> i64 {
        let nominal_ms = pane * self.hop_ms;
        let shifted = self.zone.as_ref().and_then(|zone| {
            let nominal = Timestamp::from_millisecond(nominal_ms).ok()?;
            if self.hop_ms <= HOUR_MS as i64 {
                return Some(
                    nominal_ms - (i64::from(zone.to_offset(nominal).seconds()) * 1_000).rem_euclid(self.hop_ms),
                );
            }
            let candidates = zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(nominal));
            let (earlier, chosen) = (candidates.earlier().ok()?, candidates.compatible().ok()?);
            // They differ if the clock has skipped this time.
            let start = if earlier == chosen { chosen } else { zone.following(earlier).next()?.timestamp() };
            Some(start.as_millisecond())
        });
        shifted.unwrap_or(nominal_ms)
    }

    pub fn pane(&self, time_ms: i64) -> i64 {
        let mut pane = time_ms.div_euclid(self.hop_ms);
        while self.start_ms(pane) > time_ms {
            pane -= 1;
        }
        while self.start_ms(pane + 1) <= time_ms {
            pane += 1;
        }
        pane
    }
}
