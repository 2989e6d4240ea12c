//! The times at which windows begin, numbered from the epoch. Pure.
//!
//! Invariant: they never decrease, so each time is in exactly one pane, whatever a time zone does to its clocks.

use braid_pipeline::Window;
use braid_stream::limits::HOUR_MS;
use jiff::Timestamp;
use jiff::civil::date;
use jiff::tz::{Offset, TimeZone};

const DAY_MS: i64 = 24 * HOUR_MS as i64;
/// 1970 began on a Thursday.
const FIRST_MONDAY_MS: i64 = 4 * DAY_MS;
/// The calendar repeats after 400 years.
const CYCLE_MONTHS: i64 = 400 * 12;
const CYCLE_MS: i64 = 146_097 * DAY_MS;

pub struct Grid {
    /// For months, their mean length.
    hop_ms: i64,
    unit: Unit,
    /// `None` for UTC.
    zone: Option<TimeZone>,
}

#[derive(Copy, Clone)]
enum Unit {
    Fixed,
    Week,
    Month,
}

impl Grid {
    pub fn new(window: &Window) -> Grid {
        let (unit, hop_ms) = match window.calendar.as_str() {
            Window::WEEK => (Unit::Week, 7 * DAY_MS),
            Window::MONTH => (Unit::Month, CYCLE_MS / CYCLE_MONTHS),
            _ => (Unit::Fixed, window.hop_ms() as i64),
        };
        Grid { hop_ms, unit, zone: window.zone().expect("the spec is checked") }
    }

    /// A hop of up to an hour keeps its length, so a repeated hour has its own windows. A longer one follows the wall clock.
    pub fn start_ms(&self, pane: i64) -> i64 {
        let nominal_ms = match self.unit {
            Unit::Fixed => pane * self.hop_ms,
            Unit::Week => pane * self.hop_ms + FIRST_MONDAY_MS,
            Unit::Month => month_start_ms(pane),
        };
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

/// In UTC. It also works beyond the years that a date can hold.
fn month_start_ms(month: i64) -> i64 {
    let in_cycle = month.rem_euclid(CYCLE_MONTHS);
    let first = date(1970 + (in_cycle / 12) as i16, 1 + (in_cycle % 12) as i8, 1);
    month.div_euclid(CYCLE_MONTHS) * CYCLE_MS + first.duration_since(date(1970, 1, 1)).as_secs() * 1_000
}
