//! Reads times from numbers and text: the one parser of declared schemas, a query's `--schema` and `--time-field`.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use serde_json::Value;

/// A number is a time in the first of these units in which it is before the year 5138.
const UNITS_PER_MS: [f64; 4] = [1e-3, 1.0, 1e3, 1e6];
const TIME_MS_MAX: f64 = 1e14;

const UNIT_NAMES: [&str; 4] = ["epoch-s", "epoch-ms", "epoch-us", "epoch-ns"];

/// The digits of a compact time: up to the day, the minute, the second or the millisecond. With ten digits, a number is
/// seconds since the epoch, because those will look like dates from 2030 on.
const COMPACT_DIGITS: [usize; 4] = [8, 12, 14, 17];
const COMPACT_YEARS: Range<u16> = 1900..2100;

/// As seconds, these are before 1973. They are also years, months such as `202602`, and a spreadsheet's days.
const EARLY_SECONDS: Range<f64> = 1e3..1e8;

#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) enum EpochEvidence {
    MayBeDate,
    IsCount,
}

#[derive(Debug)]
pub(crate) enum TimeFormat {
    /// ISO 8601, a compact time such as `202602251320`, or a count since the epoch in the unit that its size suggests.
    Any,
    Epoch {
        per_ms: f64,
    },
    Pattern(String),
}

impl TimeFormat {
    pub fn parse(text: &str) -> Result<TimeFormat, String> {
        if let Some(index) = UNIT_NAMES.iter().position(|name| *name == text) {
            return Ok(TimeFormat::Epoch { per_ms: UNITS_PER_MS[index] });
        }
        let format = TimeFormat::Pattern(text.into());
        let example = strtime::format(text, &Timestamp::constant(1_700_000_000, 1_000_000).to_zoned(TimeZone::UTC));
        example.ok().and_then(|example| format.timestamp(&example, &TimeZone::UTC)).map(|_| format).ok_or_else(|| {
            format!(
                "the time format {text:?} is neither {}, nor a pattern with a whole date, such as %d/%m/%Y %H:%M",
                UNIT_NAMES.join(", ")
            )
        })
    }

    /// In whole microseconds, from the year 1 on.
    pub fn timestamp(&self, text: &str, zone: &TimeZone) -> Option<Timestamp> {
        let number = || text.parse().ok().map(Value::Number);
        let time = match self {
            TimeFormat::Any if is_compact(text) => in_zone(compact(text)?, zone)?,
            TimeFormat::Any => match number() {
                Some(number) => since_epoch(&number)?,
                None => text.parse().ok().or_else(|| in_zone(text.parse().ok()?, zone))?,
            },
            TimeFormat::Epoch { per_ms } => in_unit(&number()?, *per_ms)?,
            TimeFormat::Pattern(pattern) => {
                let parsed = by_pattern(pattern, text)?;
                let absolute = parsed.to_timestamp().or_else(|_| parsed.to_zoned().map(|zoned| zoned.timestamp())).ok();
                absolute.or_else(|| {
                    in_zone(parsed.to_datetime().ok().filter(|_| parsed.iana_time_zone().is_none())?, zone)
                })?
            }
        };
        Timestamp::from_microsecond(time.as_nanosecond().div_euclid(1_000) as i64)
            .ok()
            .filter(|time| TimeZone::UTC.to_datetime(*time).year() > 0)
    }

    /// The same as RFC 3339 text in UTC. It also takes 9999-12-31, which databases write for "never", and [`Timestamp`] can't hold.
    pub fn timestamp_text(&self, text: &str, zone: &TimeZone) -> Option<String> {
        self.timestamp(text, zone).map(|time| time.to_string()).or_else(|| {
            let year_before = self.timestamp(&text.replacen("9999", "9998", 1), zone)?.to_string();
            Some(format!("9999-12-3{}", year_before.strip_prefix("9998-12-3")?))
        })
    }

    /// `None` also if it would drop a time of day.
    pub fn date(&self, text: &str, zone: &TimeZone) -> Option<Date> {
        let time: DateTime = match self {
            TimeFormat::Any => text.parse().ok()?,
            TimeFormat::Epoch { .. } => zone.to_datetime(self.timestamp(text, zone)?),
            TimeFormat::Pattern(pattern) => by_pattern(pattern, text)?.to_datetime().ok()?,
        };
        (time.time() == Time::midnight() && time.year() > 0).then(|| time.date())
    }
}

/// Reads a value as a declared `timestamp` without a time format does. A time without an offset is in UTC.
pub fn instant(value: &Value) -> Option<Timestamp> {
    match value {
        Value::String(text) => TimeFormat::Any.timestamp(text.trim(), &TimeZone::UTC),
        Value::Number(number) => TimeFormat::Any.timestamp(&number.to_string(), &TimeZone::UTC),
        _ => None,
    }
}

/// `None` unless the text is read as a count since the epoch.
pub(crate) fn epoch_evidence(text: &str) -> Option<EpochEvidence> {
    if is_compact(text) {
        return None;
    }
    let number = text.parse::<serde_json::Number>().ok()?.as_f64()?;
    let may_end_with_hour = text.len() == 10 && starts_with_date(text);
    if may_end_with_hour || EARLY_SECONDS.contains(&number) {
        Some(EpochEvidence::MayBeDate)
    } else {
        Some(EpochEvidence::IsCount)
    }
}

/// As counts since the epoch, `20260225`, `202602251320` and `20260225132005` would be in 1970, 1976 and 2612.
fn is_compact(text: &str) -> bool {
    let (digits, _) = split_fraction(text);
    COMPACT_DIGITS.contains(&digits.len()) && starts_with_date(digits)
}

/// Takes 30 February too, which must be an error, and no time in 1970.
fn starts_with_date(digits: &str) -> bool {
    let is_in = |place: Range<usize>, range: Range<u16>| digits[place].parse().is_ok_and(|part| range.contains(&part));
    digits.bytes().all(|byte| byte.is_ascii_digit())
        && is_in(0..4, COMPACT_YEARS)
        && is_in(4..6, 1..13)
        && is_in(6..8, 1..32)
}

/// Reads a text for which [`is_compact`] holds.
fn compact(text: &str) -> Option<DateTime> {
    let (digits, fraction) = split_fraction(text);
    let (date, time) = digits.split_at(8);
    let basic = match (time.len(), fraction) {
        (0, "") => date.to_owned(),
        (9, "") => format!("{date}T{}.{}", &time[..6], &time[6..]),
        (_, "") => format!("{date}T{time}"),
        (6, _) => format!("{date}T{time}.{fraction}"),
        _ => return None,
    };
    basic.parse().ok()
}

/// Drops the fraction's last zeros: data frames write `20260225.0` in a column that has gaps.
fn split_fraction(text: &str) -> (&str, &str) {
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|byte| byte.is_ascii_digit()) => {
            (whole, fraction.trim_end_matches('0'))
        }
        _ => (text, ""),
    }
}

/// `%Y` would take `26` for the year 26.
fn by_pattern(pattern: &str, text: &str) -> Option<strtime::BrokenDownTime> {
    let is_whole = |year: i16| year >= 1_000 || text.contains(&format!("{year:04}"));
    strtime::parse(pattern, text).ok().filter(|parsed| parsed.year().is_none_or(is_whole))
}

/// An ambiguous time means the earlier instant. `None` for a time in a daylight saving gap.
fn in_zone(time: DateTime, zone: &TimeZone) -> Option<Timestamp> {
    let found = zone.to_ambiguous_timestamp(time);
    if matches!(found.offset(), AmbiguousOffset::Gap { .. }) { None } else { found.earlier().ok() }
}

fn since_epoch(value: &Value) -> Option<Timestamp> {
    let number = value.as_f64()?;
    let per_ms = UNITS_PER_MS.into_iter().find(|per_ms| number.abs() / per_ms < TIME_MS_MAX)?;
    in_unit(value, per_ms)
}

fn in_unit(value: &Value, per_ms: f64) -> Option<Timestamp> {
    let (number, ns_per_unit) =
        (value.as_f64().filter(|number| number.abs() / per_ms < 10.0 * TIME_MS_MAX)?, (1e6 / per_ms).round());
    // A double can't hold today's nanoseconds, and must not round a time into the next window.
    let ns = match value.as_i64() {
        Some(whole) => i128::from(whole) * ns_per_unit as i128,
        None => (number * ns_per_unit / 1e3).round() as i128 * 1_000,
    };
    Timestamp::new(ns.div_euclid(1_000_000_000).try_into().ok()?, ns.rem_euclid(1_000_000_000) as i32).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_day_of_9999_is_a_time() {
        let read = |text| TimeFormat::Any.timestamp_text(text, &TimeZone::UTC);
        assert_eq!(read("9999-12-31 23:59:59.999999").unwrap(), "9999-12-31T23:59:59.999999Z");
        assert_eq!(read("9999-12-31T12:00:00+02:00").unwrap(), "9999-12-31T10:00:00Z");
        assert_eq!([read("9999-12-31T23:00:00-02:00"), read("9999-12-32")], [None, None]);
    }
}
