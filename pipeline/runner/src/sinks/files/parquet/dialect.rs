//! The spellings that a record may use for booleans, numbers and times. Pure.

use braid_schema::json::{self, Kind};
use braid_schema::{Scalar, freeze};
use jiff::civil::{Date, Time};

const DAY_US: i64 = 86_400_000_000;
/// The calendar repeats after 400 years.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

#[derive(Copy, Clone, Default)]
pub enum Dialect {
    #[default]
    Json,
    /// Also PostgreSQL's text, as a source sends it for `NaN`, `infinity`, times without a zone or BC, and values of domains.
    Postgres,
}

impl Dialect {
    /// Like [`freeze::convert`].
    pub fn convert(self, scalar: Scalar, value: &str, may_round: bool) -> Result<i64, &'static str> {
        match self {
            Dialect::Postgres if json::kind(value) == Kind::String => {
                from_text(scalar, value).map_or_else(|| freeze::convert(scalar, value, may_round), Ok)
            }
            _ => freeze::convert(scalar, value, may_round),
        }
    }
}

/// An infinite time becomes the type's extreme, as in DuckDB, so that it still compares correctly.
fn from_text(scalar: Scalar, value: &str) -> Option<i64> {
    match (scalar, &*json::string(value)?) {
        (Scalar::Boolean, "t") => Some(1),
        (Scalar::Boolean, "f") => Some(0),
        (Scalar::Int, text) => text.parse::<i32>().ok().map(i64::from),
        (Scalar::Bigint, text) => text.parse().ok(),
        (Scalar::Double, text) => text.parse::<f64>().ok().map(|number| number.to_bits().cast_signed()),
        (Scalar::Date, "infinity") => Some(i32::MAX.into()),
        (Scalar::Date, "-infinity") => Some((-i32::MAX).into()),
        (Scalar::Timestamp, "infinity") => Some(i64::MAX),
        (Scalar::Timestamp, "-infinity") => Some(-i64::MAX),
        (Scalar::Date, text) => {
            let (date, is_bc) = without_era(text);
            i32::try_from(days(date, is_bc)?).ok().map(i64::from)
        }
        (Scalar::Timestamp, text) => microseconds(text),
        _ => None,
    }
}

/// Of a time in UTC, or without a zone.
fn microseconds(text: &str) -> Option<i64> {
    let (text, is_bc) = without_era(text);
    let (date, time) = text.split_once(['T', ' '])?;
    let time = time.strip_suffix('Z').or_else(|| time.strip_suffix("+00")).unwrap_or(time);
    // The parser would drop another offset.
    if time.contains(['+', '-']) {
        return None;
    }
    let since_midnight = time.parse::<Time>().ok()?.duration_since(Time::midnight());
    if since_midnight.subsec_nanos() % 1_000 != 0 {
        return None;
    }
    days(date, is_bc)?.checked_mul(DAY_US)?.checked_add(since_midnight.as_micros() as i64)
}

/// Since 1970. PostgreSQL has more years than [`Date`].
fn days(date: &str, is_bc: bool) -> Option<i64> {
    let (year, rest) = date.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let year = i64::from(year.parse::<u32>().ok()?);
    let year = if is_bc { 1 - year } else { year };
    let in_cycle = Date::new(year.rem_euclid(CYCLE_YEARS) as i16, month.parse().ok()?, day.parse().ok()?).ok()?;
    let days = in_cycle.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24;
    Some(days + year.div_euclid(CYCLE_YEARS) * CYCLE_DAYS)
}

fn without_era(text: &str) -> (&str, bool) {
    text.strip_suffix(" BC").map_or((text, false), |rest| (rest, true))
}
