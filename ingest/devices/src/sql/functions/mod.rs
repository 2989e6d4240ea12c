//! The functions of IoT's SQL. An Undefined argument makes the result Undefined.

mod numbers;
mod regexp;
mod strings;
mod time;

use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use self::numbers::{binary, bitwise, unary};
pub use self::regexp::RegexFunction;
use self::strings::{hash, padding};
use super::expr::{Expr, integer, member, text, whole};
use super::scope::Scope;
use crate::rule::PAYLOAD_BYTES_MAX;

pub type Function = fn(Scope, &[Value]) -> Option<Value>;

/// Name, number of arguments, implementation. `bind` has those that need more than their arguments' values.
const FUNCTIONS: &[(&str, RangeInclusive<usize>, Function)] = &[
    ("topic", 0..=1, topic),
    ("clientid", 0..=0, |scope, _| Some(scope.input.client_id.unwrap_or("n/a").into())),
    ("principal", 0..=0, |scope, _| Some(scope.input.principal.into())),
    // Null, because Undefined would leave a payload's field of the alias's name in the result.
    ("thingname", 0..=0, |scope, _| Some(scope.input.thing.into())),
    ("timestamp", 0..=0, |scope, _| Some(scope.input.timestamp_ms.into())),
    ("get_user_properties", 0..=1, user_properties),
    ("newuuid", 0..=0, |_, _| Some(crate::new_uuid().into())),
    ("sql_version", 0..=0, |_, _| Some("2016-03-23".into())),
    ("parse_time", 2..=3, time::parse_time),
    ("time_to_epoch", 2..=2, time::time_to_epoch),
    ("transform", 3..=3, transform),
    ("get", 2..=2, get),
    ("encode", 2..=2, |_, args| Some(base64(text(&args[0])?.as_bytes()))),
    ("decode", 2..=2, decode),
    ("concat", 0..=32, concat),
    ("substring", 2..=3, strings::substring),
    ("length", 1..=1, |_, args| Some(text(&args[0])?.chars().count().into())),
    ("lower", 1..=1, |_, args| Some(text(&args[0])?.to_lowercase().into())),
    ("upper", 1..=1, |_, args| Some(text(&args[0])?.to_uppercase().into())),
    ("trim", 1..=1, |_, args| Some(text(&args[0])?.trim().into())),
    ("replace", 3..=3, strings::replace),
    ("startswith", 2..=2, |_, args| Some(text(&args[0])?.starts_with(&text(&args[1])?).into())),
    ("endswith", 2..=2, |_, args| Some(text(&args[0])?.ends_with(&text(&args[1])?).into())),
    ("ltrim", 1..=1, |_, args| Some(text(&args[0])?.trim_start_matches([' ', '\t']).into())),
    ("rtrim", 1..=1, |_, args| Some(text(&args[0])?.trim_end_matches([' ', '\t']).into())),
    ("lpad", 2..=2, |_, args| Some((padding(&args[1])? + &text(&args[0])?).into())),
    ("rpad", 2..=2, |_, args| Some((text(&args[0])? + &padding(&args[1])?).into())),
    ("numbytes", 1..=1, |_, args| Some(text(&args[0])?.len().into())),
    ("indexof", 2..=2, strings::indexof),
    ("chr", 1..=1, strings::chr),
    ("md2", 1..=1, hash::<md2::Md2>),
    ("md5", 1..=1, hash::<md5::Md5>),
    ("sha1", 1..=1, strings::sha1),
    ("sha224", 1..=1, hash::<sha2::Sha224>),
    ("sha256", 1..=1, hash::<sha2::Sha256>),
    ("sha384", 1..=1, hash::<sha2::Sha384>),
    ("sha512", 1..=1, hash::<sha2::Sha512>),
    ("bitand", 2..=2, |_, args| bitwise(args, |left, right| left & right)),
    ("bitor", 2..=2, |_, args| bitwise(args, |left, right| left | right)),
    ("bitxor", 2..=2, |_, args| bitwise(args, |left, right| left ^ right)),
    ("bitnot", 1..=1, numbers::bitnot),
    ("rand", 0..=0, numbers::rand),
    ("abs", 1..=1, numbers::abs),
    ("sign", 1..=1, numbers::sign),
    ("mod", 2..=2, numbers::remainder),
    ("remainder", 2..=2, numbers::remainder),
    ("trunc", 2..=2, numbers::trunc),
    ("round", 1..=1, |_, args| whole(&args[0], f64::round)),
    ("floor", 1..=1, |_, args| whole(&args[0], f64::floor)),
    ("ceil", 1..=1, |_, args| whole(&args[0], f64::ceil)),
    ("power", 2..=2, |_, args| binary(args, f64::powf)),
    ("sqrt", 1..=1, |_, args| unary(args, f64::sqrt)),
    ("exp", 1..=1, |_, args| unary(args, f64::exp)),
    ("ln", 1..=1, |_, args| unary(args, f64::ln)),
    ("log", 1..=1, |_, args| unary(args, f64::log10)),
    ("sin", 1..=1, |_, args| unary(args, f64::sin)),
    ("cos", 1..=1, |_, args| unary(args, f64::cos)),
    ("tan", 1..=1, |_, args| unary(args, f64::tan)),
    ("sinh", 1..=1, |_, args| unary(args, f64::sinh)),
    ("cosh", 1..=1, |_, args| unary(args, f64::cosh)),
    ("tanh", 1..=1, |_, args| unary(args, f64::tanh)),
    ("asin", 1..=1, |_, args| unary(args, f64::asin)),
    ("acos", 1..=1, |_, args| unary(args, f64::acos)),
    ("atan", 1..=1, |_, args| unary(args, f64::atan)),
    ("atan2", 2..=2, |_, args| binary(args, f64::atan2)),
];
const BOUND_SEPARATELY: &str = "isnull, isundefined, nanvl, regexp_matches, regexp_replace, regexp_substr and cast";

/// MQTT 5's: the values of one name, or else all pairs.
fn user_properties(scope: Scope, args: &[Value]) -> Option<Value> {
    let pairs = scope.input.user_properties.iter();
    let Some(wanted) = args.first() else {
        return Some(pairs.map(|(name, value)| Value::from_iter([(name.as_str(), value.as_str())])).collect());
    };
    let values = Vec::from_iter(pairs.filter(|(name, _)| wanted == name).map(|(_, value)| value.as_str()));
    if values.is_empty() { None } else { Some(values.into()) }
}

/// Checks a call when the rule is parsed.
pub fn bind(name: &str, mut arguments: Vec<Expr>) -> Result<Expr, String> {
    let name = name.to_lowercase();
    let is_base64 = matches!(&arguments[..], [_, Expr::Literal(scheme)] if scheme == "base64");
    match (name.as_str(), &arguments[..]) {
        ("isundefined", [_]) => return Ok(Expr::IsUndefined(Box::new(arguments.remove(0)))),
        ("isnull", [_]) => return Ok(Expr::IsNull(Box::new(arguments.remove(0)))),
        ("isundefined" | "isnull", _) => return Err(format!("{name}() takes one argument")),
        ("nanvl", [_, _]) => return Ok(Expr::OrElse(Box::new(arguments.remove(0)), Box::new(arguments.remove(0)))),
        ("nanvl", _) => return Err("nanvl() takes two arguments".into()),
        ("regexp_matches" | "regexp_replace" | "regexp_substr", _) => return regexp::bind(&name, arguments),
        ("parse_time" | "time_to_epoch", _) => time::check_literals(&name, &arguments)?,
        ("transform", [Expr::Literal(mode), ..]) if mode != "enrichArray" => {
            return Err("transform() takes 'enrichArray', an object and an array".into());
        }
        ("aws_lambda" | "get_dynamodb" | "get_secret" | "get_thing_shadow" | "machinelearning_predict", _) => {
            return Err(format!(
                "{name}() is not supported: it calls an AWS service, and a rule reads only its message"
            ));
        }
        ("accountid", _) => return Err("accountid() is not supported: write the account's id as a string".into()),
        ("traceid", _) => return Err("traceid() is not supported: messages have no trace id; use newuuid()".into()),
        ("encode" | "decode", _) if !is_base64 => return Err(format!("{name}() takes a value, and 'base64'")),
        ("encode", [Expr::Payload, _]) => return Ok(Expr::EncodedPayload),
        _ => {}
    }
    let Some((_, count, function)) = FUNCTIONS.iter().find(|row| row.0 == name) else {
        let names = Vec::from_iter(FUNCTIONS.iter().map(|row| row.0)).join(", ");
        return Err(format!("there is no function {name}(); there are {names}, {BOUND_SEPARATELY}"));
    };
    if !count.contains(&arguments.len()) {
        return Err(format!("{name}() takes {} to {} arguments, not {}", count.start(), count.end(), arguments.len()));
    }
    Ok(Expr::Call(*function, arguments))
}

pub fn base64(bytes: &[u8]) -> Value {
    BASE64_STANDARD.encode(bytes).into()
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
    args.iter().map(text).collect::<Option<String>>().filter(|_| !args.is_empty()).map(Value::from)
}

/// Adds an object's members to each object of an array. They win, so a device can't overwrite `{'id': topic(2)}`.
fn transform(scope: Scope, args: &[Value]) -> Option<Value> {
    let added = args[1].as_object().filter(|_| args[0] == "enrichArray")?;
    let mut bytes = "[".len();
    let enrich = |item: &Value| {
        let enriched = Value::from_iter(item.as_object()?.clone().into_iter().chain(added.clone()));
        bytes += enriched.to_string().len() + ",".len();
        scope.budget.limit("the result of transform()", bytes, PAYLOAD_BYTES_MAX)?;
        Some(enriched)
    };
    // Checked first, because the budget of a nested SELECT would not see work that ends in Undefined.
    let items = args[2].as_array().filter(|items| items.iter().all(Value::is_object))?;
    items.iter().map(enrich).collect()
}
