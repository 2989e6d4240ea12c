//! Converts values to their declared types. It works on their text, so numbers keep their digits.
//!
//! Invariant: only a double rounds, and a timestamp drops what is finer than a microsecond.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use serde_json::value::RawValue;

use super::{Misfit, Row, Target};
use crate::decimal::Decimal;
use crate::json::{self, Kind};
use crate::time::TimeFormat;
use crate::{Declaration, Field, Scalar, Schema, Type};

type Members<'a> = [(Cow<'a, str>, &'a str)];

#[derive(Debug)]
pub struct Converter {
    columns: Vec<(String, Node)>,
    nulls: Vec<String>,
    zone: TimeZone,
    target: Target,
}

/// A type with its time formats.
#[derive(Debug)]
enum Node {
    Scalar(Scalar, TimeFormat),
    Array(Box<Node>),
    Map(Box<Node>),
    Struct(Vec<(String, Node)>),
}

impl Converter {
    pub fn new(declaration: &Declaration, schema: &Schema, target: Target) -> Result<Converter, String> {
        let name = declaration.time_zone.as_deref().unwrap_or("UTC");
        let zone = TimeZone::get(name).map_err(|_| format!("{name:?} is no time zone such as Europe/Berlin"))?;
        let columns = nodes(&schema.fields, "", &declaration.time_formats)?;
        Ok(Converter { columns, nulls: declaration.nulls.clone(), zone, target })
    }

    /// `are_texts`: a string holds the JSON of a nested value.
    pub fn row(&self, members: &Members<'_>, are_texts: bool, row: &mut Row) {
        let (values, others) = assign(&self.columns, members);
        row.json.push('{');
        for ((name, node), value) in self.columns.iter().zip(values) {
            let Some(value) = value else { continue };
            push_key(name, &mut row.json);
            let start = row.json.len();
            let is_nested = !matches!(node, Node::Scalar(scalar, _) if *scalar != Scalar::Json);
            let converted = value.and_then(|value| {
                if are_texts && is_nested { self.embedded(node, value, row) } else { self.value(node, value, row) }
            });
            if let Err(reason) = converted {
                row.json.replace_range(start.., "null");
                row.misfits.push(Misfit { column: name.clone(), reason });
            }
        }
        push_members(&others, &mut row.json);
    }

    fn embedded(&self, node: &Node, string: &str, row: &mut Row) -> Result<(), String> {
        let text = json::string(string).unwrap_or_default();
        let text = if text.trim().is_empty() || self.is_null(&text) { "null" } else { &text };
        self.value(
            node,
            serde_json::from_str::<&RawValue>(text).map_err(|_| format!("{string:.40} is not JSON"))?.get(),
            row,
        )
    }

    fn is_null(&self, text: &str) -> bool {
        self.nulls.iter().any(|null| null == text)
    }

    fn value(&self, node: &Node, value: &str, row: &mut Row) -> Result<(), String> {
        match (node, json::kind(value)) {
            (_, Kind::Null) => row.json.push_str("null"),
            (Node::Scalar(scalar, format), _) => {
                let converted = self.scalar(*scalar, format, value, &mut row.has_non_finite);
                let fits_in_utc =
                    || json::string(value).and_then(|text| format.timestamp(&text, &TimeZone::UTC)).is_some();
                row.json.push_str(&converted.ok_or_else(|| {
                    if *scalar == Scalar::Timestamp && fits_in_utc() {
                        format!("{value:.40} is a time that the zone's clock skips")
                    } else if matches!(scalar, Scalar::Timestamp | Scalar::Date) {
                        format!("{value:.40} is not of type {scalar}, or needs another --time-format")
                    } else {
                        format!("{value:.40} is not of type {scalar}")
                    }
                })?);
            }
            (Node::Array(element), Kind::Array) => {
                row.json.push('[');
                for (index, item) in
                    serde_json::from_str::<Vec<&RawValue>>(value).map_err(json::malformed)?.iter().enumerate()
                {
                    row.json.extend((index > 0).then_some(','));
                    self.value(element, item.get(), row)?;
                }
                row.json.push(']');
            }
            (Node::Map(element), Kind::Object) => {
                row.json.push('{');
                // Sorted, because DuckDB compares maps in their order.
                for (key, value) in BTreeMap::from_iter(json::members(value)?) {
                    push_key(&key, &mut row.json);
                    self.value(element, value, row)?;
                }
                row.json.push('}');
            }
            (Node::Struct(fields), Kind::Object) => {
                let members = json::members(value)?;
                let (values, others) = assign(fields, &members);
                row.json.push('{');
                for ((name, node), value) in fields.iter().zip(values) {
                    let Some(value) = value else { continue };
                    push_key(name, &mut row.json);
                    value
                        .and_then(|value| self.value(node, value, row))
                        .map_err(|reason| format!("field {name:?}: {reason}"))?;
                }
                push_members(if self.target == Target::Json { &others } else { &[] }, &mut row.json);
            }
            (Node::Array(_), _) => return Err(format!("{value:.40} is not an array")),
            (Node::Map(_) | Node::Struct(_), _) => return Err(format!("{value:.40} is not an object")),
        }
        Ok(())
    }

    fn scalar<'a>(
        &self,
        scalar: Scalar,
        format: &TimeFormat,
        value: &'a str,
        has_non_finite: &mut bool,
    ) -> Option<Cow<'a, str>> {
        let kind = json::kind(value);
        let text = match kind {
            _ if scalar == Scalar::Json => return (!json::has_lone_surrogate(value)).then_some(value.into()),
            Kind::Array | Kind::Object => return None,
            Kind::String => json::string(value)?,
            _ => value.into(),
        };
        let (is_null, text) = (self.is_null(&text), text.trim());
        let is_word = |words: &[&str], text: &str| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        let integer = || text.parse::<i128>().ok().or_else(|| Decimal::parse(text)?.to_integer());
        Some(match scalar {
            _ if is_null => "null".into(),
            Scalar::String if kind == Kind::String => value.into(),
            Scalar::String => format!("\"{value}\"").into(),
            _ if text.is_empty() => "null".into(),
            _ if scalar.is_number() && is_word(&["nan", "inf", "infinity"], text.trim_start_matches(['-', '+'])) => {
                *has_non_finite = true;
                "null".into()
            }
            Scalar::Boolean if is_word(&["true", "t", "yes", "1"], text) => "true".into(),
            Scalar::Boolean if is_word(&["false", "f", "no", "0"], text) => "false".into(),
            Scalar::Int => i32::try_from(integer()?).ok()?.to_string().into(),
            Scalar::Bigint => i64::try_from(integer()?).ok()?.to_string().into(),
            Scalar::Double => serde_json::Number::from_f64(text.parse().ok()?)?.to_string().into(),
            Scalar::Decimal { precision, scale } => {
                let text = Decimal::parse(text)?.to_fixed(precision, scale)?;
                if self.target == Target::Duckdb { format!("\"{text}\"").into() } else { text.into() }
            }
            Scalar::Timestamp => format!("\"{}\"", format.timestamp_text(text, &self.zone)?).into(),
            Scalar::Date => format!("\"{}\"", format.date(text, &self.zone)?).into(),
            Scalar::Boolean | Scalar::Json | Scalar::Null => return None,
        })
    }
}

fn nodes(fields: &[Field], parent: &str, formats: &BTreeMap<String, String>) -> Result<Vec<(String, Node)>, String> {
    let named =
        |Field { name, data_type }: &Field| Ok((name.clone(), node(data_type, &format!("{parent}{name}"), formats)?));
    fields.iter().map(named).collect()
}

fn node(data_type: &Type, path: &str, formats: &BTreeMap<String, String>) -> Result<Node, String> {
    Ok(match data_type {
        Type::Scalar(scalar) => {
            Node::Scalar(*scalar, formats.get(path).map_or(Ok(TimeFormat::Any), |text| TimeFormat::parse(text))?)
        }
        Type::Array(element) => Node::Array(node(element, path, formats)?.into()),
        Type::Map(element) => Node::Map(node(element, path, formats)?.into()),
        Type::Struct(fields) => Node::Struct(nodes(fields, &format!("{path}."), formats)?),
    })
}

type Assigned<'a> = Option<Result<&'a str, String>>;

/// Each field's value, whatever the case of its key, and the other members. The last of two equal keys wins.
fn assign<'a>(fields: &[(String, Node)], members: &'a Members<'a>) -> (Vec<Assigned<'a>>, Vec<(&'a str, &'a str)>) {
    let (mut values, mut keys, mut others, mut next) =
        (vec![None; fields.len()], vec![None; fields.len()], Vec::new(), 0);
    for (key, value) in members {
        // Most records have the schema's order.
        let Some(index) = (next..fields.len()).chain(0..next).find(|index| fields[*index].0.eq_ignore_ascii_case(key))
        else {
            others.push((&**key, *value));
            continue;
        };
        values[index] = Some(match keys[index].replace(key) {
            Some(other) if other != key => Err(format!("the record has both {other:?} and {key:?}")),
            _ => Ok(*value),
        });
        next = index + 1;
    }
    (values, others)
}

/// Also closes the object.
fn push_members(members: &[(&str, &str)], object: &mut String) {
    for (key, value) in members {
        push_key(key, object);
        object.push_str(value);
    }
    object.push('}');
}

fn push_key(key: &str, object: &mut String) {
    if !object.ends_with('{') {
        object.push(',');
    }
    push_string(key, object);
    object.push(':');
}

pub fn push_string(text: &str, json: &mut String) {
    if text.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        json.push_str(&serde_json::Value::from(text).to_string());
    } else {
        json.extend(["\"", text, "\""]);
    }
}
