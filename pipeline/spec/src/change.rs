//! A source's change events, as their readers see them. A stored format: Debezium's envelope, with a definition of the table.
//!
//! Each event has its table's whole definition. Events reach a reader through several shards, in any order, and the first ones
//! may have expired. So none can rely on an earlier one.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The JSON that stands for a large value which an update has left unchanged.
pub const UNCHANGED: &str = r#""__debezium_unavailable_value""#;
/// The `op` of an event without a row, which only carries its table's definition.
pub const ANNOUNCEMENT: &str = "m";
/// The `source.snapshot` of the announcement that follows a snapshot's rows.
pub const SNAPSHOT_END: &str = "last";

/// The parts of an event of one of Braid's sources.
#[derive(Deserialize)]
pub struct Event<'a> {
    pub op: &'a str,
    #[serde(borrow)]
    pub before: Option<&'a RawValue>,
    #[serde(borrow)]
    pub after: Option<&'a RawValue>,
    #[serde(borrow)]
    pub source: Origin<'a>,
}

/// An event's member `source`.
#[derive(Deserialize)]
pub struct Origin<'a> {
    /// Of the source.
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    #[serde(borrow)]
    pub schema: Cow<'a, str>,
    #[serde(borrow)]
    pub table: Cow<'a, str>,
    pub snapshot: &'a str,
    /// The time of the commit.
    pub ts_ms: u64,
    /// Orders all events of a source, whatever their shards.
    pub number: u64,
    /// A [`Definition`]. Most events of a table have the same text, so readers parse it once. Release 0.2.0 sent none.
    #[serde(borrow)]
    pub definition: Option<&'a RawValue>,
}

/// A table at the time of an event.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    pub columns: Vec<String>,
    /// For each column, a type that every PostgreSQL server has.
    pub types: Vec<String>,
    /// Only from a source that tracks its tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tracked: Option<Tracked>,
}

/// What identifies a table's columns and its content over time.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Tracked {
    /// The source's uid.
    pub source: String,
    /// Changes with each move to another cluster or to a restored dump, which may use the same oids and ids for other things.
    /// Empty until the first move.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub system_id: String,
    /// A table that replaces another of its name has another oid, and unrelated ids.
    pub oid: u32,
    /// For each column, the number that it keeps under any name. Empty if the source could not tell: it then reloads the table.
    pub ids: Vec<u32>,
    /// The ids of the key's columns, in the order of its index.
    pub key: Vec<u32>,
    /// For each column, its value in the rows that are older than it. Empty if all are null.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub defaults: Vec<Option<String>>,
    /// The events of one generation give the table's rows, without any earlier event. It is about the time in µs at which the
    /// generation began. 0: the stream has never had all rows.
    pub generation: u64,
    /// The version of the source that has last asked for a reload of the table.
    pub reload: u64,
    pub phase: Phase,
}

/// How far a generation has come.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Its snapshot is being read.
    Loading,
    /// The stream had all rows of the snapshot before it got this event.
    #[default]
    Loaded,
    /// It began with a truncation, so it needs no snapshot.
    Truncated,
    /// The source has no table of this name any more.
    Dropped,
}

impl Definition {
    /// Fails unless the lists agree, so that readers can index them.
    pub fn parse(json: &str) -> Result<Definition, String> {
        let definition: Definition =
            serde_json::from_str(json).map_err(|error| format!("source.definition is malformed: {error}"))?;
        if definition.is_consistent() { Ok(definition) } else { Err("source.definition contradicts itself".into()) }
    }

    fn is_consistent(&self) -> bool {
        let count = self.columns.len();
        let has_types = self.types.len() == count && self.types.iter().all(|name| crate::postgres::is_type(name));
        let Some(Tracked { ids, key, defaults, .. }) = &self.tracked else { return has_types };
        let has_ids = ids.is_empty() || (ids.len() == count && ids.is_sorted_by(|left, right| left < right));
        let has_key = key.is_empty() == ids.is_empty() && key.iter().all(|id| ids.contains(id));
        has_types && has_ids && has_key && (defaults.is_empty() || defaults.len() == count)
    }
}
