//! Durations and times as people write and read them: `90s`, `1.5h`, `7 days`; `2026-01-31T12:00:00.000Z`.
//!
//! Invariant: every duration and time that `braid` prints can be typed back. A time without a zone is UTC, as the printed ones
//! are. Dates that depend on the country, such as `01/02/2026`, are refused.

use std::fmt;
use std::io::{self, IsTerminal};
use std::sync::LazyLock;
use std::time::Duration;

pub use braid_admin::text::{age_text, duration_text, utc};
pub use braid_admin::units::parse_duration;
use braid_client::Position;
use braid_env::time::{from_unix_ms, wall_ms};
use chrono::DateTime;

/// A point in time from the command line, in milliseconds since the Unix epoch.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(u64);

impl Moment {
    /// One instant for all arguments of the command, by this machine's clock.
    pub fn now() -> Moment {
        static NOW_MS: LazyLock<u64> = LazyLock::new(wall_ms);
        Moment(*NOW_MS)
    }

    /// RFC 3339, also without zone, seconds or time of day; Unix seconds or milliseconds; `now`; or a duration before now.
    pub fn parse(text: &str) -> Result<Moment, String> {
        let text = text.trim();
        let unix = text.strip_prefix('@').unwrap_or(text);
        let ms = match (unix.parse::<u64>(), unix.len()) {
            (Ok(seconds), 10) => Some(seconds * 1_000),
            (Ok(ms), 13) => Some(ms),
            // `--from 0` looks like an offset.
            (Ok(_), _) => None,
            _ if text.eq_ignore_ascii_case("now") => Some(Moment::now().0),
            _ => parse_date(text).or_else(|| {
                let age = parse_duration(text.strip_suffix("ago").unwrap_or(text)).ok()?;
                Some(Moment::now().0.saturating_sub(age.as_millis() as u64))
            }),
        };
        ms.map(Moment).ok_or_else(|| {
            format!(
                "{text:?} is not a time such as 2026-01-31T12:00:00Z or 2026-01-31, or a duration such as 5m or 1.5h"
            )
        })
    }

    /// As [`Moment::parse`], for where reading begins.
    /// A reader that begins in the future skips all records until then. A local time that is taken for UTC leads to that.
    pub fn parse_start(text: &str) -> Result<Moment, String> {
        /// The time may be a record's, from a cluster whose clock is ahead of this machine's.
        const SKEW_MS: u64 = 60_000;
        let start = Moment::parse(text)?;
        if start.0 > Moment::now().0 + SKEW_MS {
            return Err(format!(
                "{start} is in the future: it is {} now, and a time without a zone is UTC",
                Moment::now()
            ));
        }
        Ok(start)
    }

    /// As [`Moment::parse`], but it refuses a time before 1970, which would be stored as another.
    pub fn parse_stored(text: &str) -> Result<Moment, String> {
        match Moment::parse(text)? {
            Moment(0) => Err(format!("{text:?} is not after the start of 1970")),
            moment => Ok(moment),
        }
    }

    pub fn unix_ms(self) -> u64 {
        self.0
    }

    /// The first record that arrived at this time or later.
    pub fn position(self) -> Position {
        Position::AtTimestamp(from_unix_ms(self.0))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&utc(self.0))
    }
}

fn parse_date(text: &str) -> Option<u64> {
    // chrono would read 01-02-26 as a day of the year 1.
    text.get(..4)?.parse::<u16>().ok()?;
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replace('T', " ");
    let completed = |rest: &str| {
        ["%F %T%.f %#z", "%F %R %#z"]
            .iter()
            .find_map(|format| DateTime::parse_from_str(&format!("{text}{rest}"), format).ok())
    };
    let zoned = completed("");
    let time = zoned.or_else(|| completed("Z")).or_else(|| completed(" 00:00Z"))?;
    if zoned.is_none() && io::stderr().is_terminal() {
        eprintln!("{} is taken as UTC. For another zone, add its offset, such as +01:00.", time.naive_utc());
    }
    Some(u64::try_from(time.timestamp_millis()).unwrap_or(0))
}

/// A duration for which something may take: more than zero.
pub fn parse_limit(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("nothing can be done in no time; the least is 1ms".into()),
        limit => Ok(limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_as_people_write_them() {
        for (text, ms) in [("500ms", 500), ("90s", 90_000), ("5m", 300_000), ("1h30m", 5_400_000), ("7d", 604_800_000)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for (text, same) in [("1.5h", "90m"), ("7 days", "7d"), ("1w", "7d"), (" 3d 4H ", "76h"), ("0.25s", "250ms")] {
            assert_eq!(parse_duration(text).unwrap(), parse_duration(same).unwrap(), "{text}");
        }
        for text in ["", "5", "m", "5x", "-5m", "1,5h", "1M", "1ns", "9999y", "99999999999999999999s", "1 30m"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert!(parse_limit("0s").unwrap_err().contains("1ms"));
        assert_eq!(duration_text(Duration::from_secs(86_400)), "1d");
        assert_eq!(duration_text(Duration::from_millis(90_500)), "1m 30s");
    }

    #[test]
    fn a_stored_time_is_not_moved_to_1970() {
        assert!(Moment::parse_stored("1969-12-31T23:59:59Z").unwrap_err().contains("1970"));
        assert_eq!(Moment::parse_stored("1970-01-01T00:00:01Z"), Ok(Moment(1_000)));
    }

    #[test]
    fn times_as_people_write_them() {
        let midnight = Moment(951_782_400_000);
        for text in [
            "2000-02-29T00:00:00.000Z",
            "2000-02-29",
            "2000-02-29 00:00",
            "2000-02-29t05:30:00+05:30",
            "2000-02-28 19:00-05",
            "2000-02-29 01:00:00 +0100",
            "2000-02-29 00:00:00 UTC",
        ] {
            assert_eq!(Moment::parse(text), Ok(midnight), "{text}");
        }
        for text in ["1769860800", "@1769860800", "1769860800000"] {
            assert_eq!(Moment::parse(text).unwrap().to_string(), "2026-01-31T12:00:00.000Z");
        }
        assert_eq!(Moment::parse("2 hours ago"), Ok(Moment(Moment::now().0 - 7_200_000)));
        for text in ["", "0", "20260131", "01/02/2026", "01-02-26", "2026-02-30", "2026-01-31 12:00 CET", "12:00"] {
            assert!(Moment::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn dates_agree_with_the_calendar() {
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(utc(951_868_799_999), "2000-02-29T23:59:59.999Z");
        assert_eq!(utc(951_868_800_000), "2000-03-01T00:00:00.000Z");
        assert_eq!(utc(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
    }
}
