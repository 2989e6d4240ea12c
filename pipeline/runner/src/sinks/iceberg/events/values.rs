//! Writes the values of an event's row as the JSON that their columns take. Pure.
//!
//! Invariant: no value is lost, and none fails its row. If its column can't hold one, the column is null and [`UNFIT`] has it.

use std::borrow::Cow;

use braid_pipeline::change::UNCHANGED;
use braid_schema::decimal::Decimal;
use braid_schema::json::{self, Kind};
use braid_schema::{Scalar, Type};
use serde_json::value::RawValue;

use crate::sinks::files::parquet::dialect::Dialect;

/// A column with a JSON object, by the names of other columns.
pub const UNFIT: &str = "_unfit";

/// A JSON object that is being written.
#[derive(Default)]
pub struct Object(String);

impl Object {
    /// `value` is JSON.
    pub fn push(&mut self, name: &str, value: &str) {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        self.0.extend([&quote(name), ":", value]);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn finish(self) -> String {
        if self.is_empty() { "{}".into() } else { self.0 + "}" }
    }
}

pub fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("a string is valid JSON")
}

/// `None` for a decimal's `NaN`, an array with bounds or several dimensions, a time after the year 294246, and the placeholder of
/// an unchanged value.
pub fn fit<'a>(data_type: &Type, value: &'a str) -> Option<Cow<'a, str>> {
    match (data_type, json::kind(value)) {
        (_, Kind::Null) => Some(value.into()),
        _ if value == UNCHANGED => None,
        (Type::Scalar(scalar), _) => fits(*scalar, value).then_some(value.into()),
        (Type::Array(element), Kind::Array) => {
            let elements: Vec<&RawValue> = serde_json::from_str(value).ok()?;
            elements.iter().all(|value| fit(element, value.get()).is_some()).then_some(value.into())
        }
        // A domain's array.
        (Type::Array(_), Kind::String) => {
            let array = serde_json::to_string(&parse_array(&json::string(value)?)?).expect("all are strings");
            fit(data_type, &array).is_some().then_some(array.into())
        }
        _ => None,
    }
}

fn fits(scalar: Scalar, value: &str) -> bool {
    match scalar {
        Scalar::String => json::kind(value) == Kind::String,
        Scalar::Decimal { precision, scale } => {
            Decimal::parse(value.trim_matches('"')).and_then(|number| number.unscaled(precision, scale)).is_some()
        }
        _ => Dialect::Postgres.convert(scalar, value, false).is_ok(),
    }
}

/// The elements of a literal with one dimension and no bounds, such as `{a,"b c",NULL}`.
fn parse_array(literal: &str) -> Option<Vec<Option<String>>> {
    let mut rest = literal.strip_prefix('{')?.strip_suffix('}')?.chars().peekable();
    let mut elements = Vec::new();
    while let Some(first) = rest.next() {
        let mut element = String::new();
        match first {
            '{' => return None,
            '"' => {
                while let Some(character) = rest.next().filter(|character| *character != '"') {
                    element.push(if character == '\\' { rest.next()? } else { character });
                }
            }
            _ => {
                element.push(first);
                element.extend(std::iter::from_fn(|| rest.next_if(|character| *character != ',')));
            }
        }
        let is_null = first != '"' && element == "NULL";
        elements.push((!is_null).then_some(element));
        rest.next();
    }
    Some(elements)
}
