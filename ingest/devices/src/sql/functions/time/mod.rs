//! Times as text. As on AWS, `parse_time` writes with Joda-Time's patterns, and `time_to_epoch` reads with those of Java's
//! `DateTimeFormatter`. They share their syntax, but not the meaning of every letter. Names are English.

mod read;
mod write;

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use serde_json::Value;

use crate::sql::expr::{Expr, integer, text};
use crate::sql::scope::Scope;

/// A pattern may come from the payload. This also bounds how deep its optional sections nest.
const PATTERN_BYTES_MAX: usize = 128;
/// Java's limit.
const OFFSET_SECONDS_MAX: i32 = 18 * 3_600;

#[derive(Copy, Clone, PartialEq)]
enum Part {
    Literal(char),
    /// A letter, and how often it is repeated.
    Field(char, usize),
    /// Brackets enclose an optional section for Java, and are plain text for Joda-Time.
    Open,
    Close,
}

pub fn parse_time(_: Scope, args: &[Value]) -> Option<Value> {
    let zone = args.get(2).map_or(Some(TimeZone::UTC), |name| zone(name.as_str()?))?;
    let time = Timestamp::from_millisecond(integer(&args[1])?).ok()?.to_zoned(zone);
    write::format(&parts(&text(&args[0])?).ok()?, &time).ok().map(Value::from)
}

pub fn time_to_epoch(_: Scope, args: &[Value]) -> Option<Value> {
    let parts = parts(&text(&args[1])?).ok()?;
    read::check(&parts).ok()?;
    read::epoch_ms(&parts, &text(&args[0])?).map(Value::from)
}

/// Refuses a literal pattern or zone with which every result would be Undefined.
pub fn check_literals(name: &str, arguments: &[Expr]) -> Result<(), String> {
    for (index, argument) in arguments.iter().enumerate() {
        let Expr::Literal(Value::String(literal)) = argument else { continue };
        match (name, index) {
            ("parse_time", 0) => drop(write::format(&parts(literal)?, &Timestamp::UNIX_EPOCH.to_zoned(TimeZone::UTC))?),
            ("parse_time", 2) if zone(literal).is_none() => {
                return Err(format!("unknown time zone '{literal}': use one such as 'Europe/Paris' or '+01:00'"));
            }
            ("time_to_epoch", 1) => read::check(&parts(literal)?)?,
            _ => {}
        }
    }
    Ok(())
}

fn parts(pattern: &str) -> Result<Vec<Part>, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("the time pattern has {} bytes; the limit is {PATTERN_BYTES_MAX}", pattern.len()));
    }
    let (mut rest, mut parts, mut is_quoted) = (pattern.chars().peekable(), Vec::new(), false);
    while let Some(character) = rest.next() {
        match character {
            '\'' if rest.next_if_eq(&'\'').is_none() => is_quoted = !is_quoted,
            _ if is_quoted => parts.push(Part::Literal(character)),
            '[' => parts.push(Part::Open),
            ']' => parts.push(Part::Close),
            'a'..='z' | 'A'..='Z' => {
                let repeats = std::iter::from_fn(|| rest.next_if_eq(&character)).count();
                parts.push(Part::Field(character, 1 + repeats));
            }
            _ => parts.push(Part::Literal(character)),
        }
    }
    if is_quoted { Err(format!("the time pattern {pattern:?} lacks a closing quote")) } else { Ok(parts) }
}

fn unsupported(letter: char, count: usize) -> String {
    format!(
        "`{}` is not supported in this time pattern; plain text needs single quotes",
        letter.to_string().repeat(count)
    )
}

/// Names come from the bundled database, so that gateways agree whatever their machines have installed.
fn zone(name: &str) -> Option<TimeZone> {
    let suffix = ["UTC", "GMT", "UT"].iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    match offset(suffix) {
        Some((zone, "")) => Some(zone),
        _ => TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()),
    }
}

/// Reads `Z`, `+01`, `+0100` or `+01:00`, and returns the rest.
fn offset(text: &str) -> Option<(TimeZone, &str)> {
    let (sign, rest) = match text.split_at_checked(1)? {
        ("Z", rest) => return Some((TimeZone::UTC, rest)),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, rest) = digits(rest, 2)?;
    let (minutes, rest) = digits(rest.strip_prefix(':').unwrap_or(rest), 2).unwrap_or((0, rest));
    let seconds =
        Some(hours * 3_600 + minutes * 60).filter(|seconds| minutes < 60 && *seconds <= OFFSET_SECONDS_MAX)?;
    Some((TimeZone::fixed(Offset::from_seconds(sign * seconds).ok()?), rest))
}

/// Reads exactly `count` digits, and returns the rest.
fn digits(text: &str, count: usize) -> Option<(i32, &str)> {
    let (number, rest) = text.split_at_checked(count)?;
    number.bytes().all(|byte| byte.is_ascii_digit()).then_some((number.parse().ok()?, rest))
}
