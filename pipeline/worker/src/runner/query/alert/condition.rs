//! The SQL of an alert, and what the rows of its result say about a key. Pure.

use std::collections::BTreeMap;

use braid_client::SequenceNumber;
use braid_duckdb::identifier;
use braid_pipeline::alert::{Cause, Moment};
use braid_pipeline::{Alert, Query};
use braid_schema::tokens::{Token, tokens};
use data_encoding::HEXLOWER;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::tracker::Observation;
use crate::stall::Stall;

/// Of each field of a key, and of a value.
const TEXT_BYTES_MAX: usize = 200;
/// The result's column with the condition. No field has such a name.
pub const HOLDS_COLUMN: &str = "braid:holds";

#[derive(Deserialize)]
pub struct Row {
    #[serde(rename = "braid:holds")]
    holds: Value,
    #[serde(rename = "braid:value")]
    value: Value,
    #[serde(rename = "braid:arrival", default)]
    arrival_ms: i64,
    #[serde(rename = "braid:number", default)]
    number: String,
    /// This row says what a window without records gives.
    #[serde(rename = "braid:empty", default)]
    pub is_empty: bool,
    /// By [`key_column`].
    #[serde(flatten)]
    key: BTreeMap<String, Value>,
}

pub fn query(alert: &Alert) -> Query {
    let stream = alert.stream.rsplit('/').next().unwrap_or_default();
    let table = identifier(stream);
    let fields = Vec::from_iter(alert.by.iter().map(|field| path(stream, field)));
    let when = if alert.silent_ms.is_some() { "false" } else { &alert.when };
    let value = if alert.value.is_empty() { compared(&alert.when).unwrap_or("NULL") } else { &alert.value };
    let results = format!("{} AS \"{HOLDS_COLUMN}\", {} AS \"braid:value\"", enclosed(when), enclosed(value));
    let filter = enclosed(if alert.filter.is_empty() { "true" } else { &alert.filter });
    let keys = fields.iter().enumerate().map(|(index, field)| format!("{field} AS \"{}\", ", key_column(index)));
    let keys = String::from_iter(keys);
    if alert.window_ms.is_none() {
        let position = r#"epoch_ms(_arrival) AS "braid:arrival", _sequence_number AS "braid:number""#;
        return alert.query(format!("SELECT {keys}{results}, {position} FROM {table} WHERE {filter}"));
    }
    let groups = if fields.is_empty() { "()".to_owned() } else { fields.join(", ") };
    let nulls = "NULL, ".repeat(fields.len());
    alert.query(format!(
        "SELECT {keys}{results}, false AS \"braid:empty\" FROM {table} WHERE {filter} GROUP BY {groups} \
         UNION ALL SELECT {nulls}{results}, true FROM {table} WHERE false"
    ))
}

pub fn reads_no_field(alert: &Alert) -> bool {
    let is_plain_silence = alert.silent_ms.is_some() && alert.filter.is_empty();
    is_plain_silence && alert.by.iter().all(|field| field == "_key")
}

/// A position in the SQL above would not help the user.
pub fn without_position(Stall(message): Stall) -> Stall {
    let Some((before, rest)) = message.split_once(" (line ") else { return Stall(message) };
    Stall(format!("{before}{}", rest.split_once(')').map_or("", |(_, after)| after)))
}

pub fn not_boolean() -> Stall {
    Stall("the condition must be true or false, as in temp > 30".into())
}

impl Row {
    pub fn parse(json: &str) -> Result<Row, Stall> {
        serde_json::from_str(json).map_err(|error| Stall::caused_by("DuckDB's output", &error))
    }

    pub fn holds(&self) -> Result<Option<bool>, Stall> {
        match self.holds {
            Value::Null => Ok(None),
            Value::Bool(holds) => Ok(Some(holds)),
            _ => Err(not_boolean()),
        }
    }

    pub fn value(&self) -> Value {
        let is_long = !self.value.is_number() && self.value.to_string().len() > TEXT_BYTES_MAX;
        if is_long { text(&self.value).into() } else { self.value.clone() }
    }

    /// The moment of a record's row. `previous` is that of the row before it, which may be a part of the same record.
    pub fn moment(&self, previous: Option<Moment>) -> Result<Moment, Stall> {
        let number =
            SequenceNumber::parse(&self.number).map_err(|error| Stall::caused_by("DuckDB's output", &error))?;
        let part = match previous.map(|previous| previous.cause) {
            Some(Cause::Record { shard, offset, part }) if (shard, offset) == (number.shard_index, number.offset.0) => {
                part + 1
            }
            _ => 0,
        };
        let cause = Cause::Record { shard: number.shard_index, offset: number.offset.0, part };
        Ok(Moment { time_ms: self.arrival_ms, cause })
    }

    /// `None` for a record that names no key, if the alert is about silence: no device is silent when such records stop.
    pub fn observation(&self, alert: &Alert, moment: Moment) -> Result<Option<Observation>, Stall> {
        let mut key = BTreeMap::new();
        for (index, field) in alert.by.iter().enumerate() {
            let value = self.key.get(&key_column(index)).filter(|value| !value.is_null());
            key.extend(value.map(|value| (field, text(value))));
        }
        if key.is_empty() && !alert.by.is_empty() && alert.silent_ms.is_some() {
            return Ok(None);
        }
        let key = serde_json::to_string(&key).expect("all keys are strings");
        Ok(Some(Observation { key, moment, holds: self.holds()?, value: self.value() }))
    }
}

fn key_column(index: usize) -> String {
    format!("braid:key{index}")
}

/// DuckDB takes `site.id` for the column `id` if the table's name is `site`.
fn path(stream: &str, field: &str) -> String {
    let is_ambiguous = field.split_once('.').is_some_and(|(first, _)| first.eq_ignore_ascii_case(stream));
    Vec::from_iter(is_ambiguous.then_some(stream).into_iter().chain(field.split('.')).map(identifier)).join(".")
}

/// The line break ends a comment.
fn enclosed(expression: &str) -> String {
    format!("({expression}\n)")
}

/// The left side of a condition that is one comparison, or the right side if the left is a number.
fn compared(when: &str) -> Option<&str> {
    let mut depth = 0;
    let is_outer = |token: &Token<'_>| {
        depth += token.nesting();
        depth == 0
    };
    let outer = Vec::from_iter(tokens(when).into_iter().filter(is_outer));
    if outer.iter().any(|token| ["and", "or", "not", "case"].iter().any(|word| token.is(word))) {
        return None;
    }
    let operator = outer.iter().find(|token| ["<", ">", "=", "!"].contains(&token.text))?;
    let (left, right) = when.split_at(operator.offset);
    // These are other operators: ->, <<, >>, <@, @>, <-> and !~.
    let is_other = left.ends_with(['-', '@'])
        || ["<<", ">>", "<@", "<->", "!~", "!!"].iter().any(|other| right.starts_with(other));
    let side = if left.trim().parse::<f64>().is_ok() { right.trim_start_matches(['<', '>', '=', '!']) } else { left };
    (!is_other && !left.trim().is_empty()).then_some(side)
}

/// A long text ends with its hash, so that two keys stay apart.
fn text(value: &Value) -> String {
    let mut text = match value {
        Value::String(text) => text.clone(),
        // A column of integers may widen to doubles, and the key 7 must stay the key 7.
        Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().to_string(),
        value => value.to_string(),
    };
    if text.len() > TEXT_BYTES_MAX {
        let hash = HEXLOWER.encode(&Sha256::digest(&text)[..8]);
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX - hash.len() - '…'.len_utf8()));
        text = format!("{text}…{hash}");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_default_value_is_the_left_side_of_one_comparison() {
        for (when, value) in [
            ("temp > 30", Some("temp ")),
            ("avg(a) - min(b > 1)>=3", Some("avg(a) - min(b > 1)")),
            ("\"a>b\" != 'and'", Some("\"a>b\" ")),
            ("30 <= temp", Some(" temp")),
            ("a > 1 AND b > 2", None),
            ("doc->>'a' = 'x'", None),
            ("door_open", None),
        ] {
            assert_eq!(compared(when), value, "{when}");
        }
    }

    #[test]
    fn a_key_keeps_its_text() {
        assert_eq!(
            [json!(7), json!(7.0), json!("007"), json!(2.5)].map(|value| text(&value)),
            ["7", "7", "007", "2.5"]
        );
        let [first, second] = ["a", "b"].map(|end| text(&json!("é".repeat(300) + end)));
        assert!(first != second && first.len() <= TEXT_BYTES_MAX, "{first}");
    }
}
