//! AWS IoT's SQL: one message in, at most one out.
//!
//! `parse` turns text into an `Expr`, `expr` evaluates it with `arithmetic`, and `functions` has the table of functions. A missing field or
//! a failed conversion is *Undefined*, which is `None` here. It is not null, and is left out of a result.

mod arithmetic;
mod expr;
mod functions;
mod lint;
pub mod outline;
mod parse;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde_json::{Map, Value};

pub(crate) use self::expr::equal;
use self::expr::{Expr, boolean, text};
pub use self::lint::warnings;

/// A message, as a rule sees it.
pub struct Input<'a> {
    pub topic: &'a str,
    pub payload: &'a Bytes,
    pub client_id: Option<&'a str>,
    pub principal: &'a str,
    pub timestamp_ms: u64,
    /// Parsed when the first rule needs it.
    json: OnceLock<Result<Value, String>>,
    /// Whether the query that is being evaluated has asked for the JSON.
    is_json_wanted: AtomicBool,
}

impl<'a> Input<'a> {
    pub fn new(
        topic: &'a str,
        payload: &'a Bytes,
        client_id: Option<&'a str>,
        principal: &'a str,
        timestamp_ms: u64,
    ) -> Input<'a> {
        Input {
            topic,
            payload,
            client_id,
            principal,
            timestamp_ms,
            json: OnceLock::new(),
            is_json_wanted: false.into(),
        }
    }

    fn json(&self) -> Option<&Value> {
        let payload = self.payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(self.payload);
        self.is_json_wanted.store(true, Ordering::Relaxed);
        self.json.get_or_init(|| serde_json::from_slice(payload).map_err(|error| error.to_string())).as_ref().ok()
    }
}

pub struct Query {
    /// `None` without FROM: only `$aws/rules/RULE` reaches it.
    pub filter: Option<String>,
    columns: Vec<Column>,
    condition: Option<Expr>,
}

enum Column {
    All,
    /// The path of its name has several parts for `AS a.b`.
    Named(Vec<String>, Expr),
}

impl Query {
    pub fn parse(sql: &str) -> Result<Query, String> {
        parse::query(sql)
    }

    /// `None` if WHERE drops the message. It fails if it needs a field of a payload that is not JSON. Otherwise, a sensor that
    /// prints `nan` would get a PUBACK for a message that is stored nowhere. An empty payload only has no fields.
    pub fn evaluate(&self, input: &Input) -> Result<Option<Bytes>, String> {
        input.is_json_wanted.store(false, Ordering::Relaxed);
        let result = self.select(input)?;
        match input.json.get() {
            Some(Err(why)) if input.is_json_wanted.load(Ordering::Relaxed) && !input.payload.is_empty() => {
                Err(format!("the rule reads fields, but the payload is not JSON: {why}"))
            }
            _ => Ok(result),
        }
    }

    fn select(&self, input: &Input) -> Result<Option<Bytes>, String> {
        let passes = |condition: &Expr| condition.evaluate(input).as_ref().and_then(boolean) == Some(true);
        if !self.condition.as_ref().is_none_or(passes) {
            return Ok(None);
        }
        if let [Column::All] = self.columns[..] {
            return Ok(Some(input.payload.clone()));
        }
        let mut result = Map::new();
        for column in &self.columns {
            match column {
                Column::All if input.payload.is_empty() => {}
                Column::All => {
                    let fields = input.json().and_then(Value::as_object);
                    let fields =
                        fields.ok_or("the payload is not a JSON object: select * alone, or encode(*, 'base64')")?;
                    // A device must not overwrite `topic(2) AS id`.
                    for (name, value) in fields {
                        result.entry(name).or_insert_with(|| value.clone());
                    }
                }
                Column::Named(path, expr) => set(&mut result, path, expr.evaluate(input)),
            }
        }
        Ok(Some(Value::Object(result).to_string().into()))
    }
}

fn set(object: &mut Map<String, Value>, path: &[String], value: Option<Value>) {
    match (path, value) {
        ([name], Some(value)) => drop(object.insert(name.clone(), value)),
        ([name, rest @ ..], Some(value)) => {
            let mut inner = if let Some(Value::Object(inner)) = object.remove(name) { inner } else { Map::new() };
            set(&mut inner, rest, Some(value));
            object.insert(name.clone(), inner.into());
        }
        _ => {}
    }
}

/// Text with `${expression}` in it.
pub struct Template {
    /// Plain text, then an expression with its source.
    parts: Vec<(String, Expr, String)>,
    tail: String,
}

impl Template {
    pub fn parse(mut rest: &str) -> Result<Template, String> {
        let mut parts = Vec::new();
        while let Some((plain, after)) = rest.split_once("${") {
            let (source, after) = after.split_once('}').ok_or_else(|| format!("{rest:?} lacks a closing brace"))?;
            parts.push((plain.to_owned(), parse::expression(source)?, source.to_owned()));
            rest = after;
        }
        Ok(Template { parts, tail: rest.to_owned() })
    }

    pub fn render(&self, input: &Input) -> Result<String, String> {
        let mut rendered = String::new();
        for (plain, expr, source) in &self.parts {
            rendered += plain;
            rendered +=
                &expr.evaluate(input).as_ref().and_then(text).ok_or_else(|| format!("${{{source}}} has no value"))?;
        }
        Ok(rendered + &self.tail)
    }

    /// The text with a letter in place of each expression.
    pub fn outline(&self) -> String {
        self.parts.iter().flat_map(|(plain, ..)| [plain.as_str(), "x"]).chain([self.tail.as_str()]).collect()
    }
}
