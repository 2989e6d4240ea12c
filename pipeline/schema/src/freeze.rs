//! The policy *freeze*: the first batch with a field decides its type for good, and a value must fit exactly.

use std::collections::BTreeMap;

use jiff::civil::Date;
use jiff::{SignedDuration, Timestamp};

use crate::decimal::loses_digits;
use crate::json::{self, Kind};
use crate::{Field, Scalar, Schema, Type};

/// A double holds every integer below this.
pub const EXACT_INTEGERS: u64 = 1 << f64::MANTISSA_DIGITS;

/// The given fields with their given types, followed by the other stored ones, as far as they fit.
pub fn overlay(given: Schema, mut stored: Schema) -> Schema {
    loop {
        let mut schema = given.clone();
        merge_fields(&mut schema.fields, &stored.fields);
        if schema.check().is_ok() || stored.fields.pop().is_none() {
            return schema;
        }
    }
}

fn merge_fields(given: &mut Vec<Field>, stored: &[Field]) {
    let indexes: BTreeMap<String, usize> = given.iter().map(|field| field.name.to_lowercase()).zip(0..).collect();
    for field in stored {
        match indexes.get(&field.name.to_lowercase()) {
            Some(index) => merge_types(&mut given[*index].data_type, &field.data_type),
            None => given.push(field.clone()),
        }
    }
}

fn merge_types(given: &mut Type, stored: &Type) {
    match (given, stored) {
        (Type::Struct(given), Type::Struct(stored)) => merge_fields(given, stored),
        (Type::Array(given), Type::Array(stored)) | (Type::Map(given), Type::Map(stored)) => merge_types(given, stored),
        _ => {}
    }
}

/// Where a batch had only `[]` or `{}`, json keeps them, and takes whatever comes later.
pub fn close(data_type: &mut Type) {
    match data_type {
        Type::Array(element) | Type::Map(element) => close(element),
        Type::Struct(fields) if !fields.is_empty() => fields.iter_mut().for_each(|field| close(&mut field.data_type)),
        Type::Struct(_) | Type::Scalar(Scalar::Null) => *data_type = Type::Scalar(Scalar::Json),
        Type::Scalar(_) => {}
    }
}

/// The integer, or the bits of the double, that a file stores. The error describes a value that does not fit.
///
/// Works on the text, because a JSON parser turns an integer beyond 64 bits into a double without saying so.
pub fn convert(scalar: Scalar, value: &str, may_round: bool) -> Result<i64, &'static str> {
    match (scalar, json::kind(value)) {
        (Scalar::Boolean, Kind::Boolean) => Ok((value == "true").into()),
        (Scalar::Int, Kind::Integer) => value.parse::<i32>().map(i64::from).or(Err("an integer beyond 32 bits")),
        (Scalar::Bigint, Kind::Integer) => value.parse().or(Err("an integer beyond 64 bits")),
        (Scalar::Double, kind @ (Kind::Integer | Kind::Float)) => {
            double(value, kind, may_round).map(|number| number.to_bits() as i64)
        }
        (Scalar::Timestamp, Kind::String) => timestamp(value),
        (Scalar::Date, Kind::String) => date(value).ok_or("not a date like 2026-02-25"),
        (_, Kind::Null) => Err("null"),
        (_, Kind::Boolean) => Err("a boolean"),
        (_, Kind::Integer) => Err("an integer"),
        (_, Kind::Float) => Err("a double"),
        (_, Kind::String) => Err("a string"),
        (_, Kind::Array) => Err("an array"),
        (_, Kind::Object) => Err("an object"),
    }
}

fn double(value: &str, kind: Kind, may_round: bool) -> Result<f64, &'static str> {
    let number: f64 = value.parse().expect("Rust reads every JSON number");
    let nonzero = || value.trim_start_matches(['-', '0', '.']).starts_with(|digit: char| digit.is_ascii_digit());
    if number.is_infinite() || (number == 0.0 && nonzero()) {
        return Err("a number beyond the range of a double");
    }
    if kind == Kind::Integer && number.abs() >= EXACT_INTEGERS as f64 && format!("{number:.0}") != value {
        return Err("an integer that a double would round");
    }
    let is_short = value.len() <= f64::DIGITS as usize && !number.is_subnormal();
    if kind == Kind::Float && !may_round && !is_short && loses_digits::<f64>(value) {
        return Err("a number that a double would round, which only a declared double may do");
    }
    Ok(number)
}

fn timestamp(value: &str) -> Result<i64, &'static str> {
    let read = |text: &str| text.parse().map(Timestamp::as_duration).ok().or_else(|| end_of_time(text));
    let time = json::string(value).and_then(|text| read(&text));
    let time = time.ok_or("not a time with an offset, like 2026-02-25T13:20:00Z")?;
    if time.subsec_nanos() % 1_000 == 0 { Ok(time.as_micros() as i64) } else { Err("finer than a microsecond") }
}

/// Databases write 9999-12-31 for "never", and [`Timestamp`] ends a day before that.
fn end_of_time(text: &str) -> Option<SignedDuration> {
    let year_before: Timestamp = format!("9998{}", text.strip_prefix("9999")?).parse().ok()?;
    Some(year_before.as_duration() + SignedDuration::from_hours(365 * 24))
}

fn date(value: &str) -> Option<i64> {
    // The parser would also take a time of day, and drop it.
    let date: Date = json::string(value).filter(|text| text.len() == "yyyy-MM-dd".len())?.parse().ok()?;
    Some(date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24)
}
