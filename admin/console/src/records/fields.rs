//! A record's fields, as SQL would see them.

use std::borrow::Cow;

use braid_schema::json::{self, Kind};
use braid_schema::{Decoder, non_finite_to_null};
use serde::Serialize;
use ts_rs::TS;

/// As many as fit a wide table.
const FIELDS_MAX: usize = 32;
const VALUE_CHARS_MAX: usize = 120;
const DEPTH_MAX: usize = 3;

#[derive(Serialize, TS)]
#[ts(rename = "RecordField")]
pub struct Field {
    path: Vec<String>,
    /// A string's start, or that of other JSON.
    text: String,
    is_number: bool,
}

/// `NAME=VALUE`, or with `!=`, `<`, `<=`, `>` or `>=`. Two numbers compare as numbers.
pub struct Condition<'a> {
    path: &'a str,
    operator: &'a str,
    value: &'a str,
}

/// The JSON of a record's rows.
pub fn rows(decoder: Option<&Decoder>, data: &[u8]) -> Vec<String> {
    match decoder {
        Some(decoder) => decoder.parts(data).iter().filter_map(|part| Some(decoder.row(part).ok()??.json)).collect(),
        None => Vec::from_iter(
            json::utf8(data).map(|text| non_finite_to_null(text).map_or_else(|| text.into(), |(text, _)| text)),
        ),
    }
}

/// Empty unless the row is an object.
pub fn list(row: &str) -> Vec<Field> {
    let mut fields = Vec::new();
    flatten(row, &[], &mut fields);
    fields
}

fn flatten(object: &str, parent: &[String], fields: &mut Vec<Field>) {
    for (name, value) in json::members(object).unwrap_or_default() {
        let (path, kind) = ([parent, &[shortened(&name)]].concat(), json::kind(value));
        if fields.len() == FIELDS_MAX {
            return;
        } else if kind == Kind::Object && path.len() < DEPTH_MAX {
            flatten(value, &path, fields);
        } else {
            fields.push(Field {
                path,
                text: shortened(&text(value)),
                is_number: matches!(kind, Kind::Integer | Kind::Float),
            });
        }
    }
}

fn text(value: &str) -> Cow<'_, str> {
    json::string(value).unwrap_or(value.into())
}

fn shortened(text: &str) -> String {
    text.char_indices().nth(VALUE_CHARS_MAX).map_or_else(|| text.into(), |(end, _)| format!("{}…", &text[..end]))
}

impl Condition<'_> {
    pub fn parse(text: &str) -> Option<Condition<'_>> {
        let (path, rest) = text.split_at(text.find(['!', '<', '=', '>']).filter(|start| *start > 0)?);
        let operator =
            ["!=", "<=", ">=", "==", "<", ">", "="].into_iter().find(|operator| rest.starts_with(operator))?;
        Some(Condition { path: path.trim(), operator, value: rest[operator.len()..].trim().trim_matches(['"', '\'']) })
    }

    pub fn holds(&self, row: &str) -> bool {
        let member = |object, name: &str| {
            Some(json::members(object).ok()?.into_iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name))?.1)
        };
        let Some(found) = member(row, self.path)
            .or_else(|| self.path.split('.').try_fold(row, member))
            .filter(|found| *found != "null")
        else {
            return false;
        };
        let integers =
            found.parse::<i128>().ok().zip(self.value.parse().ok()).map(|(found, wanted)| found.cmp(&wanted));
        let fractions = || found.parse::<f64>().ok()?.partial_cmp(&self.value.parse().ok()?);
        let order = integers.or_else(fractions).unwrap_or_else(|| text(found).as_ref().cmp(self.value));
        if self.operator == "!=" {
            order.is_ne()
        } else {
            self.operator.contains(['<', '=', '>'][(order as i8 + 1) as usize])
        }
    }
}
