//! The functions of IoT's SQL. An Undefined argument makes the result Undefined.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use regex::Regex;
use serde_json::{Number, Value};

use super::expr::{Expr, integer, member, number, text, whole};
use super::scope::Scope;
use crate::rule::PAYLOAD_BYTES_MAX;

pub type Function = fn(Scope, &[Value]) -> Option<Value>;

/// Name, number of arguments, implementation. `bind` has those that need more than their arguments' values.
const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = &[
    ("topic", 0..=1, topic),
    ("clientid", 0..=0, |scope, _| Some(scope.input.client_id.unwrap_or("n/a").into())),
    ("principal", 0..=0, |scope, _| Some(scope.input.principal.into())),
    ("timestamp", 0..=0, |scope, _| Some(scope.input.timestamp_ms.into())),
    ("newuuid", 0..=0, |_, _| Some(crate::new_uuid().into())),
    ("get", 2..=2, get),
    ("encode", 2..=2, |_, args| Some(base64(text(&args[0])?.as_bytes()))),
    ("decode", 2..=2, decode),
    ("concat", 1..=32, concat),
    ("substring", 2..=3, substring),
    ("length", 1..=1, |_, args| Some(text(&args[0])?.chars().count().into())),
    ("lower", 1..=1, |_, args| Some(text(&args[0])?.to_lowercase().into())),
    ("upper", 1..=1, |_, args| Some(text(&args[0])?.to_uppercase().into())),
    ("trim", 1..=1, |_, args| Some(text(&args[0])?.trim().into())),
    ("replace", 3..=3, replace),
    ("startswith", 2..=2, |_, args| Some(text(&args[0])?.starts_with(&text(&args[1])?).into())),
    ("endswith", 2..=2, |_, args| Some(text(&args[0])?.ends_with(&text(&args[1])?).into())),
    ("abs", 1..=1, abs),
    ("round", 1..=1, |_, args| whole(&args[0], f64::round)),
    ("floor", 1..=1, |_, args| whole(&args[0], f64::floor)),
    ("ceil", 1..=1, |_, args| whole(&args[0], f64::ceil)),
    ("sqrt", 1..=1, |_, args| Number::from_f64(decimal(&args[0])?.sqrt()).map(Value::from)),
    ("power", 2..=2, |_, args| Number::from_f64(decimal(&args[0])?.powf(decimal(&args[1])?)).map(Value::from)),
];

/// Checks a call when the rule is parsed.
pub fn bind(name: &str, mut arguments: Vec<Expr>) -> Result<Expr, String> {
    let name = name.to_lowercase();
    let is_base64 = matches!(&arguments[..], [_, Expr::Literal(scheme)] if scheme == "base64");
    match (name.as_str(), &arguments[..]) {
        ("isundefined", [_]) => return Ok(Expr::IsUndefined(Box::new(arguments.remove(0)))),
        ("isnull", [_]) => return Ok(Expr::IsNull(Box::new(arguments.remove(0)))),
        ("isundefined" | "isnull", _) => return Err(format!("{name}() takes one argument")),
        ("regexp_matches", [_, Expr::Literal(Value::String(pattern))]) => {
            let pattern = Regex::new(pattern).map_err(|error| error.to_string())?;
            return Ok(Expr::Matches(Box::new(arguments.remove(0)), pattern));
        }
        ("regexp_matches", _) => return Err("regexp_matches() takes a value, and a pattern in quotes".into()),
        ("encode" | "decode", _) if !is_base64 => return Err(format!("{name}() takes a value, and 'base64'")),
        ("encode", [Expr::Payload, _]) => return Ok(Expr::EncodedPayload),
        _ => {}
    }
    let Some((_, count, function)) = FUNCTIONS.iter().find(|row| row.0 == name) else {
        let names = Vec::from_iter(FUNCTIONS.iter().map(|row| row.0)).join(", ");
        return Err(format!(
            "there is no function {name}(); there are {names}, isnull, isundefined, regexp_matches and cast"
        ));
    };
    if !count.contains(&arguments.len()) {
        return Err(format!("{name}() takes {} to {} arguments, not {}", count.start(), count.end(), arguments.len()));
    }
    Ok(Expr::Call(*function, arguments))
}

pub fn base64(bytes: &[u8]) -> Value {
    BASE64_STANDARD.encode(bytes).into()
}

fn decimal(value: &Value) -> Option<f64> {
    number(value)?.as_f64()
}

/// Levels count from 1.
fn topic(scope: Scope, args: &[Value]) -> Option<Value> {
    let Some(level) = args.first() else { return Some(scope.input.topic.into()) };
    scope.input.topic.split('/').nth(usize::try_from(integer(level)?).ok()?.checked_sub(1)?).map(Value::from)
}

/// A string's characters count from 0, as an array's items do.
fn get(_: Scope, args: &[Value]) -> Option<Value> {
    let Value::String(text) = &args[0] else { return member(&args[0], &args[1]).cloned() };
    Some(text.chars().nth(usize::try_from(integer(&args[1])?).ok()?)?.to_string().into())
}

/// JSON if the bytes are JSON, otherwise text. Null if the string is not base64.
fn decode(_: Scope, args: &[Value]) -> Option<Value> {
    let Ok(bytes) = BASE64_STANDARD.decode(args[0].as_str()?) else { return Some(Value::Null) };
    serde_json::from_slice(&bytes).ok().or_else(|| String::from_utf8(bytes).ok().map(Value::from))
}

/// An array if any argument is one, otherwise text.
fn concat(_: Scope, args: &[Value]) -> Option<Value> {
    if args.iter().any(Value::is_array) {
        return Some(
            args.iter().flat_map(|arg| arg.as_array().cloned().unwrap_or_else(|| vec![arg.clone()])).collect(),
        );
    }
    args.iter().map(text).collect::<Option<String>>().map(Value::from)
}

/// From the first index, which counts from 0, to before the second. An index loses its fraction.
fn substring(_: Scope, args: &[Value]) -> Option<Value> {
    let index = |value| decimal(value).map(|index| index as usize);
    let (start, end) = (index(&args[1])?, args.get(2).map_or(Some(usize::MAX), index)?);
    Some(text(&args[0])?.chars().take(end).skip(start).collect::<String>().into())
}

/// Undefined beyond twice a payload's size: a device chooses the arguments, and the result grows with their product.
fn replace(_: Scope, args: &[Value]) -> Option<Value> {
    let (whole, from, to) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    let bytes_max = whole.len() + whole.matches(&from).count() * to.len();
    (bytes_max <= 2 * PAYLOAD_BYTES_MAX).then(|| whole.replace(&from, &to).into())
}

fn abs(_: Scope, args: &[Value]) -> Option<Value> {
    let whole = number(&args[0])?.as_i64().map(|whole| Number::from(whole.unsigned_abs()));
    whole.or_else(|| Number::from_f64(decimal(&args[0])?.abs())).map(Value::from)
}
