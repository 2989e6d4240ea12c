//! Mathematical and bit functions. A result that is not a finite number is Undefined.

use bigdecimal::{BigDecimal, RoundingMode};
use serde_json::{Number, Value};

use crate::sql::arithmetic::Arithmetic;
use crate::sql::expr::{number, parse_number, whole};
use crate::sql::scope::Scope;

/// AWS's limit for `trunc`.
const PLACES_MAX: i64 = 34;

pub fn decimal(value: &Value) -> Option<f64> {
    number(value)?.as_f64()
}

/// Rounded down. It holds signed and unsigned 64-bit integers.
pub fn floored(value: &Value) -> Option<i128> {
    whole(value, f64::floor)?.as_number()?.as_i128()
}

pub fn unary(args: &[Value], function: fn(f64) -> f64) -> Option<Value> {
    Number::from_f64(function(decimal(&args[0])?)).map(Value::from)
}

pub fn binary(args: &[Value], function: fn(f64, f64) -> f64) -> Option<Value> {
    Number::from_f64(function(decimal(&args[0])?, decimal(&args[1])?)).map(Value::from)
}

pub fn bitwise(args: &[Value], function: fn(i128, i128) -> i128) -> Option<Value> {
    Number::from_i128(function(floored(&args[0])?, floored(&args[1])?)).map(Value::from)
}

/// Leading zeros stay, because AWS's reference says that `bitnot(13)` is 2.
pub fn bitnot(_: Scope, args: &[Value]) -> Option<Value> {
    let bits = floored(&args[0])?;
    let mask = (u128::MAX >> (bits | 1).leading_zeros()).cast_signed();
    Number::from_i128(bits ^ mask).map(Value::from)
}

pub fn abs(_: Scope, args: &[Value]) -> Option<Value> {
    number(&args[0])?.as_i64().map(|whole| whole.unsigned_abs().into()).or_else(|| unary(args, f64::abs))
}

pub fn sign(_: Scope, args: &[Value]) -> Option<Value> {
    Some((decimal(&args[0])?.partial_cmp(&0.0)? as i8).into())
}

pub fn remainder(_: Scope, args: &[Value]) -> Option<Value> {
    Arithmetic::Remainder.apply(&args[0], &args[1]).map(Value::from)
}

/// In decimal: as a double, 4.35 is slightly less, and would become 4.34.
pub fn trunc(_: Scope, args: &[Value]) -> Option<Value> {
    let places = (decimal(&args[1])? as i64).clamp(0, PLACES_MAX);
    let exact = number(&args[0])?.to_string().parse::<BigDecimal>().ok()?;
    parse_number(&exact.with_scale_round(places, RoundingMode::Down).normalized().to_plain_string()).map(Value::from)
}

pub fn rand(_: Scope, _: &[Value]) -> Option<Value> {
    let steps = 1 << f64::MANTISSA_DIGITS;
    Some((braid_env::random::below(steps) as f64 / steps as f64).into())
}
