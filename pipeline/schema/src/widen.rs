//! The policy *widen*: a field's first value decides its type. Then a bigint may become a double, and a struct may gain fields.
//!
//! Invariant: a value that fits a type fits every later one, and a value that does not fit never will.

use serde_json::Value;

use crate::time::instant;
use crate::{COLUMNS_MAX, DEPTH_MAX, Field, Scalar, Type};

/// Whether a check may change the type.
#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Mode {
    Given,
    Check,
    Widen,
}

/// SQL ignores the case of names.
pub fn position(fields: &[Field], name: &str) -> Option<usize> {
    fields.iter().position(|field| field.name.eq_ignore_ascii_case(name))
}

/// The error says why the value does not fit.
pub fn fit_member(
    fields: &mut Vec<Field>,
    name: &str,
    value: &mut Value,
    mode: Mode,
    depth: usize,
) -> Result<(), String> {
    let index = match position(fields, name) {
        _ if value.is_null() => return Ok(()),
        Some(index) if fields[index].name == name => index,
        Some(index) => {
            return Err(format!(
                "the fields {name:?} and {:?} differ only in case; choose one with --schema",
                fields[index].name
            ));
        }
        None if mode == Mode::Given => return Ok(()),
        None if mode == Mode::Widen && fields.len() < COLUMNS_MAX => {
            fields.push(Field { name: name.to_owned(), data_type: first_type(value, depth) });
            fields.len() - 1
        }
        None => return Err(format!("the limit is {COLUMNS_MAX} columns")),
    };
    fit(&mut fields[index].data_type, value, mode, depth).map_err(|reason| format!("field {name:?}: {reason}"))
}

/// Also rewrites times and dates as DuckDB reads them.
fn fit(data_type: &mut Type, value: &mut Value, mode: Mode, depth: usize) -> Result<(), String> {
    let fits = match (&mut *data_type, &mut *value) {
        (_, Value::Null) | (Type::Scalar(Scalar::Json), _) => true,
        (Type::Struct(fields), Value::Object(members)) => {
            return members.iter_mut().try_for_each(|(name, value)| fit_member(fields, name, value, mode, depth + 1));
        }
        (Type::Array(element), Value::Array(items)) => {
            return items.iter_mut().try_for_each(|item| fit(element, item, mode, depth + 1));
        }
        // As a double, it would lose digits, and so would all other integers of its column.
        (Type::Scalar(Scalar::Bigint | Scalar::Double), Value::Number(number))
            if number.is_u64() && !number.is_i64() && mode != Mode::Given =>
        {
            return Err(format!("{number} is too large for a bigint"));
        }
        (Type::Scalar(scalar @ Scalar::Bigint), Value::Number(number)) if !number.is_i64() && mode == Mode::Widen => {
            *scalar = Scalar::Double;
            true
        }
        (Type::Scalar(Scalar::Bigint), value) => value.is_i64(),
        (Type::Scalar(Scalar::Int), value) => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        (Type::Scalar(Scalar::Double), value) => value.is_number(),
        (Type::Scalar(Scalar::String), value) => value.is_string(),
        (Type::Scalar(Scalar::Boolean), value) => value.is_boolean(),
        (Type::Scalar(Scalar::Timestamp), value) => {
            let time = instant(value).map(|time| format!("{time:.6}")).filter(|text| !text.starts_with('-'));
            time.map(|text| *value = text.into()).is_some()
        }
        (Type::Scalar(Scalar::Date), Value::String(text)) => {
            text.parse::<jiff::civil::Date>().is_ok_and(|date| date.year() > 0 && date.to_string() == *text)
        }
        _ => false,
    };
    // In words that stay the same when the type widens.
    let expected = match data_type {
        _ if fits => return Ok(()),
        Type::Struct(_) | Type::Map(_) => "an object".to_owned(),
        Type::Array(_) => "an array".to_owned(),
        Type::Scalar(Scalar::Bigint | Scalar::Double) if mode != Mode::Given => "a number".to_owned(),
        Type::Scalar(scalar) => format!("of type {}", scalar.name()),
    };
    Err(format!("{:.40} is not {expected}", value.to_string()))
}

/// A schema has no type for `[]` or `{}`, so json takes them, and whatever comes later.
fn first_type(value: &Value, depth: usize) -> Type {
    Type::Scalar(match value {
        Value::Bool(_) => Scalar::Boolean,
        Value::Number(_) => Scalar::Bigint,
        Value::String(_) => Scalar::String,
        Value::Array(items) if depth < DEPTH_MAX => {
            let first = items.iter().find(|item| !item.is_null()).unwrap_or(&Value::Null);
            return Type::Array(Box::new(first_type(first, depth + 1)));
        }
        Value::Object(members) if depth < DEPTH_MAX && members.values().any(|member| !member.is_null()) => {
            return Type::Struct(Vec::new());
        }
        _ => Scalar::Json,
    })
}
