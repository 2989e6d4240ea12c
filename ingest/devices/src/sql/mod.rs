//! AWS IoT's SQL: one message in, at most one out.
//!
//! `parse` turns text into a `Select` of `Expr`s, `select` and `expr` evaluate them in a `scope`, and `functions` has the table
//! of functions. A missing field or a failed conversion is *Undefined*, which is `None` here. It is not null, and is left
//! out of a result.

mod arithmetic;
mod expr;
mod functions;
mod lint;
pub mod outline;
mod parse;
mod scope;
mod select;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde_json::Value;

pub(crate) use self::expr::equal;
use self::expr::{Expr, text};
pub use self::lint::warnings;
use self::scope::Scope;
use self::select::Select;

/// A message, as a rule sees it.
pub struct Input<'a> {
    pub topic: &'a str,
    pub payload: &'a Bytes,
    pub client_id: Option<&'a str>,
    pub principal: &'a str,
    /// The thing whose credential the sender has proved.
    pub thing: Option<&'a str>,
    pub timestamp_ms: u64,
    pub user_properties: &'a [(String, String)],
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
            thing: None,
            timestamp_ms,
            user_properties: &[],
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
    select: Select,
}

impl Query {
    pub fn parse(sql: &str) -> Result<Query, String> {
        parse::query(sql)
    }

    /// `None` if WHERE drops the message. It fails if it needs a field of a payload that is not JSON. Otherwise, a sensor that
    /// prints `nan` would get a PUBACK for a message that is stored nowhere. An empty payload only has no fields.
    pub fn evaluate(&self, input: &Input) -> Result<Option<Bytes>, String> {
        input.is_json_wanted.store(false, Ordering::Relaxed);
        let result = Scope::run(input, |scope| self.select.on_message(scope))??;
        match input.json.get() {
            Some(Err(why)) if input.is_json_wanted.load(Ordering::Relaxed) && !input.payload.is_empty() => {
                Err(format!("the rule reads fields, but the payload is not JSON: {why}"))
            }
            _ => Ok(result),
        }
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
            let value = Scope::run(input, |scope| expr.evaluate(scope))?;
            rendered += &value.as_ref().and_then(text).ok_or_else(|| format!("${{{source}}} has no value"))?;
        }
        Ok(rendered + &self.tail)
    }

    /// The text with a letter in place of each expression.
    pub fn outline(&self) -> String {
        self.parts.iter().flat_map(|(plain, ..)| [plain.as_str(), "x"]).chain([self.tail.as_str()]).collect()
    }
}
