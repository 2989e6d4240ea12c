//! Why a query's results may not be what its author means: it orders numbers or times as text, it reads a field that
//! no record has or whose inferred type is json, a window's column hides a field, or its plan has found a reason. Pure.
//!
//! Invariant: a warning names fields and quotes no value, because those who may not read the stream can see it.

use std::collections::{BTreeMap, BTreeSet};

use braid_duckdb::{Origin, TextTally};
use braid_schema::{Field, Scalar, Type};
use serde_json::Value;

use super::columns::WINDOW_COLUMNS;
use super::record::{HEADERS, Object, PRODUCER_TIME};
use crate::stall::one_line;

/// A checkpoint has little room.
const WARNINGS_MAX: usize = 4;
const WARNING_BYTES_MAX: usize = 400;
const UNSEEN: &str = "no record has had a value for ";

#[derive(Default)]
pub struct Warnings {
    ordered: BTreeMap<Origin, TextTally>,
    /// The columns that the SQL may take for fields, until a record has such a field.
    hidden: Vec<&'static str>,
    /// These stay until the SQL changes, as the results that they are about stay in the output stream.
    lasting: BTreeSet<String>,
    has_records: bool,
}

impl Warnings {
    /// Takes over the warnings that an earlier worker has stored for the same SQL.
    pub fn inherit(&mut self, stored: &[String]) {
        self.has_records |= stored.iter().any(|warning| !self.lasting.contains(warning));
        self.add(stored.iter().filter(|warning| !warning.starts_with(UNSEEN)).cloned());
    }

    pub fn add(&mut self, warnings: impl Iterator<Item = String>) {
        self.lasting.extend(warnings);
    }

    pub fn watch_hidden(&mut self, columns: Vec<&'static str>) {
        self.hidden.extend(columns);
    }

    pub fn watch(&mut self, ordered: BTreeSet<Origin>) {
        self.ordered.retain(|origin, _| ordered.contains(origin));
        for origin in ordered {
            self.ordered.entry(origin).or_default();
        }
    }

    pub fn observe(&mut self, object: &Object) {
        self.has_records = true;
        self.lasting.extend(self.hidden.extract_if(.., |column| object.contains_key(*column)).map(hidden));
        self.ordered.iter_mut().for_each(|(origin, tally)| count_member(object, origin.fields(), tally));
    }

    /// `read` has the paths that the SQL reads, and `schemas` the given fields and then the inferred ones.
    pub fn list<'a>(&self, read: impl Iterator<Item = &'a Vec<String>>, schemas: [&[Field]; 2]) -> Vec<String> {
        let [given, inferred] = schemas;
        let is_inferred_json = |path: &[String]| {
            type_at(given, &path[..1]).is_none() && matches!(type_at(inferred, path), Some(Type::Scalar(Scalar::Json)))
        };
        let type_at = |path: &[String]| {
            let has_column = |fields: &&[Field]| type_at(fields, &path[..1]).is_some();
            type_at(schemas.into_iter().find(has_column)?, path)
        };
        let mut warnings = self.lasting.clone();
        for (origin, tally) in &self.ordered {
            if origin.is_extracted || matches!(type_at(&origin.path), Some(Type::Scalar(Scalar::String | Scalar::Json)))
            {
                warnings.extend(tally.warning(origin.fields()).map(|(_, text)| one_line(&text, WARNING_BYTES_MAX)));
            }
        }
        let mut unseen_warnings = Vec::new();
        for path in read {
            if is_inferred_json(path) {
                warnings.insert(untyped(&path.join(".")));
            } else if self.has_records && type_at(path).is_none() {
                unseen_warnings.push(unseen(&path.join(".")));
            }
        }
        warnings.into_iter().chain(unseen_warnings).take(WARNINGS_MAX).collect()
    }
}

fn hidden(column: &str) -> String {
    if !WINDOW_COLUMNS.contains(&column) {
        return format!(
            "{column} is what the producer has sent beside the data, and hides the records' field: for the field, declare \
             its type with --schema, or write _data->>'{column}'"
        );
    }
    format!(
        "{column} is that of the query's own window, and hides the records' field: for the field, write _time if it is \
         the --time-field, or else _data->>'{column}'"
    )
}

/// DuckDB casts JSON to the type of the other operand, and keeps a string's quotes when it needs text.
fn untyped(field: &str) -> String {
    let warning = format!(
        "{field:?} is read as json, because its first value was empty or its values had several types, so `> 30` would \
         round it and LIKE would see its quotes: declare its type with --schema"
    );
    one_line(&warning, WARNING_BYTES_MAX)
}

fn unseen(field: &str) -> String {
    let advice = match field.to_ascii_lowercase().as_str() {
        "rowtime" => "for a record's time, use _time or SELECT STREAM",
        HEADERS | PRODUCER_TIME => {
            "this query reads it as a field; for the metadata, create a new one once a record has some"
        }
        "approximate_arrival_time" => "use _arrival",
        "window_start" | "window_end" => "only a query with --tumble, --window or --session has that column",
        "stream" => "for the keyword of SELECT STREAM, use capitals",
        _ => "check its spelling",
    };
    one_line(&format!("{UNSEEN}{field:?}, so it is null: {advice}"), WARNING_BYTES_MAX)
}

fn count_member(object: &Object, path: &[String], tally: &mut TextTally) {
    let Some((name, rest)) = path.split_first() else { return };
    if let Some((_, value)) = object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)) {
        count(value, rest, tally);
    }
}

fn count(value: &Value, path: &[String], tally: &mut TextTally) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| count(item, path, tally)),
        Value::Object(members) => count_member(members, path, tally),
        Value::String(text) if path.is_empty() => tally.add_text(text),
        Value::Number(_) if path.is_empty() => tally.add_number(),
        _ => {}
    }
}

/// The type at `path`, or of the scalar in which the path ends early. A list stands for its elements.
fn type_at<'a>(fields: &'a [Field], path: &[String]) -> Option<&'a Type> {
    let (name, rest) = path.split_first()?;
    let mut data_type = &fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?.data_type;
    while let Type::Array(element) = data_type {
        data_type = element;
    }
    match data_type {
        Type::Struct(members) if !rest.is_empty() => type_at(members, rest),
        _ => Some(data_type),
    }
}
