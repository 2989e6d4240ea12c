//! Reads a record as a change of one key: a plain JSON object, or a change event in Debezium's envelope.
//!
//! Invariant: a record has the same version in every attempt, replay and reload. So a destination that keeps the highest version
//! of each key ends in the same state, in whatever order the changes reach it.

use std::borrow::Cow;

use braid_pipeline::TableName;
use braid_pipeline::change::UNCHANGED;
use braid_schema::json::{self, Text};
use serde::Deserialize;

use crate::batch::Row;

pub struct Change<'a> {
    pub operation: Operation,
    /// Hex digits of a fixed width, so that newer ones sort later. A stored format.
    pub version: String,
    /// Names and JSON values: the new row, or the deleted one.
    pub fields: Vec<(Cow<'a, str>, &'a str)>,
    /// The fields whose values the event lacks.
    pub unchanged: Vec<Cow<'a, str>>,
    /// It comes from a database, so a string holds its column's text form, even for JSON and arrays.
    pub is_captured: bool,
    /// The table's key at the time of the change. Empty if unknown.
    source_key: Vec<Text<'a>>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Put,
    Delete,
    Truncate,
}

/// What others need to know of an event, apart from its row.
#[derive(Deserialize)]
pub struct Envelope<'a> {
    pub op: &'a str,
    #[serde(borrow)]
    pub source: Origin<'a>,
}

#[derive(Deserialize)]
pub struct Origin<'a> {
    #[serde(borrow)]
    schema: Text<'a>,
    pub table: Text<'a>,
    #[serde(default)]
    key: Vec<Text<'a>>,
    /// Of the source.
    pub name: Option<Text<'a>>,
    /// Orders all events of a source, whatever their shards. Only Braid's sources have it.
    pub number: Option<u64>,
}

impl<'a> Change<'a> {
    pub fn parse(row: &'a Row) -> Result<Change<'a>, String> {
        let members = json::members(json::utf8(&row.data)?)?;
        let member = |wanted: &str| members.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
        let origin = member("source").and_then(|json| serde_json::from_str::<Origin>(json).ok());
        let (operation, image) = match (member("op"), member("before"), member("after")) {
            (Some(r#""c""# | r#""r""# | r#""u""#), _, Some(after)) => (Operation::Put, after),
            (Some(r#""d""#), Some(before), _) => (Operation::Delete, before),
            (Some(r#""t""#), ..) if origin.is_some() => (Operation::Truncate, "{}"),
            _ => {
                return Ok(Change {
                    operation: Operation::Put,
                    version: version(row, None),
                    fields: members,
                    unchanged: Vec::new(),
                    is_captured: false,
                    source_key: Vec::new(),
                });
            }
        };
        let mut fields = json::members(image).map_err(|_| "the change event's row is not a JSON object")?;
        let unchanged = fields.extract_if(.., |(_, value)| *value == UNCHANGED).map(|(name, _)| name).collect();
        Ok(Change {
            operation,
            fields,
            unchanged,
            is_captured: origin.is_some(),
            version: version(row, origin.as_ref().and_then(|origin| origin.number)),
            source_key: origin.map(|origin| origin.key).unwrap_or_default(),
        })
    }

    /// With another key than the source's, rows would overwrite each other, or outlive their deletes.
    pub fn check_key<'k>(&self, mut key: impl ExactSizeIterator<Item = &'k String>) -> Result<(), String> {
        let has = |name: &String| self.source_key.iter().any(|column| column.0.eq_ignore_ascii_case(name));
        if self.source_key.is_empty() || (key.len() == self.source_key.len() && key.all(has)) {
            return Ok(());
        }
        let names = Vec::from_iter(self.source_key.iter().map(|column| &*column.0)).join(",");
        Err(format!("the source's change is keyed by {names}, unlike the delivery"))
    }
}

/// Arrival times never go back within a shard, or from a parent to its child, which also has the higher index. A source's numbers
/// follow the time in µs, so they fall into place among plain records.
fn version(row: &Row, number: Option<u64>) -> String {
    let (time, position, output) =
        (number.unwrap_or(row.arrival_ms * 1000), row.id.sequence_number, row.id.output.unwrap_or(0));
    format!("{time:016x}{:08x}{:016x}{:08x}{output:08x}", position.shard_index, position.offset.0, row.id.sub_sequence)
}

impl Origin<'_> {
    pub fn is_of(&self, name: &TableName) -> bool {
        self.table.0 == name.table && self.schema.0 == name.schema
    }
}

/// The command that reloads these tables of a source, or all if there are none.
pub fn reload_command(source: &str, tables: impl IntoIterator<Item = String>) -> String {
    let mut command = format!("braid source resolve {source} --reload");
    for table in tables {
        let word = if table.contains('"') { format!("'{}'", table.replace('\'', r"'\''")) } else { table };
        command.extend([" --table ", &word]);
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn versions_have_golden_text() {
        let batch =
            testing::batch(10, [r#"{"op":"t"}"#, r#"{"op":"t","source":{"schema":"s","table":"t","number":255}}"#]);
        let [plain, event] = [0, 1].map(|index| Change::parse(&batch.rows[index]).unwrap());
        assert_eq!((plain.operation, event.operation), (Operation::Put, Operation::Truncate));
        assert_eq!(plain.version, "00064ba5dc6bc00000000000000000000000000a0000000000000000");
        assert_eq!(event.version, "00000000000000ff00000000000000000000000b0000000000000000");
    }
}
