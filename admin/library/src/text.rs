//! Values in sentences for people: counts, sizes, times, and stored text that is safe to print.

use braid_devices::set_aside::Tally;
pub use braid_health::text::{age_text, bytes_text, duration_text, escaped, is_unsafe, replace_unsafe};
use chrono::{DateTime, SecondsFormat, Utc};

/// `1 record`, `2 records`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Milliseconds since the Unix epoch as RFC 3339 in UTC.
pub fn utc(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

pub fn tally_text(Tally { count, first_s, last_s, last_reason }: &Tally) -> String {
    format!("{count} set aside since {}, the last at {}: {last_reason}", utc(first_s * 1000), utc(last_s * 1000))
}
