//! How long a busy sender collects records before its next batch that is not full.
//!
//! Without a pause, a steady sender would make the servers spend all free CPU time on more and smaller batches.

use std::time::Duration;

/// What each record of a batch after the first adds, up to [`PAUSE_MAX`]. So a lone writer never pauses.
const PER_RECORD: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(3);

/// Each destination makes its own log entries, so the pause is multiplied by their number, up to this.
const DESTINATIONS_MAX: usize = 4;

/// The longest pause, with any number of destinations.
const TOTAL_MAX: Duration = Duration::from_millis(8);

/// The pause that begins when a batch of `records` leaves for one of the sender's `destinations`.
pub fn after(records: usize, destinations: usize) -> Duration {
    let others = u32::try_from(records.saturating_sub(1)).unwrap_or(u32::MAX);
    ((PER_RECORD * others).min(PAUSE_MAX) * destinations.min(DESTINATIONS_MAX) as u32).min(TOTAL_MAX)
}
