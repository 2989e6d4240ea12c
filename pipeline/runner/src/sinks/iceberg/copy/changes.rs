//! Sorts a batch's events by table, and turns each into a flat row. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_pipeline::TableName;
use braid_pipeline::change::{ANNOUNCEMENT, Definition, Event, Phase, Tracked};
use braid_schema::json;
use bytes::Bytes;
use jiff::Timestamp;

use super::names;
use crate::batch::Row;
use crate::sinks::files::Reasons;
use crate::sinks::iceberg::events::types::ColumnType;
use crate::sinks::iceberg::events::values::{self, Object, UNFIT, quote};
use crate::sinks::requests::excerpt;

/// The columns that every table has before the source's. A stored format.
pub const OWN_COLUMNS: &str =
    "_op string, _number bigint, _generation bigint, _committed timestamp, _key string, _unfit json";
/// The `_op` of the row which says that the table has all rows of a generation's snapshot.
const COMPLETE: &str = "complete";

#[derive(Default)]
pub struct Sorted {
    pub tables: BTreeMap<TableName, Vec<Change>>,
    pub rejected: Reasons,
    /// The events of other sources, and those from before the source tracked its tables.
    pub filtered: u64,
}

pub struct Change {
    /// Of its row in the batch.
    pub index: usize,
    pub offset: u64,
    pub number: u64,
    pub version: Arc<Version>,
    pub action: Action,
    committed: Timestamp,
}

pub enum Action {
    /// The key is the record's partition key. The image is `after`, or a delete's `before`.
    Row {
        op: &'static str,
        key: String,
        image: Bytes,
    },
    Truncate,
    Announce,
}

/// What an event's definition says.
pub struct Version {
    /// Unique within a batch.
    pub index: usize,
    pub names: Vec<String>,
    pub types: Vec<ColumnType>,
    pub tracked: Tracked,
}

/// The definitions that were parsed before, by their text. `None` for one that is not tracked.
type Versions<'a> = BTreeMap<&'a str, Option<Arc<Version>>>;

pub fn sort(source: &str, rows: &[Row]) -> Sorted {
    let mut sorted = Sorted::default();
    let mut versions = Versions::new();
    for (index, row) in rows.iter().enumerate() {
        match parse(source, index, row, &mut versions) {
            Ok(Some((name, change))) => sorted.tables.entry(name).or_default().push(change),
            Ok(None) => sorted.filtered += 1,
            Err(reason) => sorted.rejected.push((index, excerpt(&reason))),
        }
    }
    sorted
}

fn parse<'a>(
    source: &str,
    index: usize,
    row: &'a Row,
    versions: &mut Versions<'a>,
) -> Result<Option<(TableName, Change)>, String> {
    let Event { op, before, after, source: origin } =
        serde_json::from_slice(&row.data).map_err(|_| "a database copy takes only a source's change events")?;
    if origin.name != source {
        return Ok(None);
    }
    let Some(definition) = origin.definition else { return Ok(None) };
    if !versions.contains_key(definition.get()) {
        versions.insert(definition.get(), Version::new(versions.len(), Definition::parse(definition.get())?));
    }
    let Some(version) = versions[definition.get()].clone() else { return Ok(None) };
    let image = if op == "d" { before } else { after };
    let action = match (["r", "c", "u", "d"].into_iter().find(|known| *known == op), image) {
        (Some(op), Some(image)) => {
            Action::Row { op, key: row.partition_key.clone(), image: row.data.slice_ref(image.get().as_bytes()) }
        }
        _ if op == "t" => Action::Truncate,
        _ if op == ANNOUNCEMENT => Action::Announce,
        _ => return Err(format!("the event's op {op:?} is unknown, or lacks its row")),
    };
    let committed = i64::try_from(origin.ts_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let committed = committed.ok_or("source.ts_ms is out of range")?;
    if i64::try_from(origin.number.max(version.tracked.generation)).is_err() {
        return Err("the event's number or generation is out of range".into());
    }
    let name = TableName { schema: origin.schema.into(), table: origin.table.into() };
    names::check(&name)?;
    Ok(Some((name, Change { index, offset: row.offset, number: origin.number, version, action, committed })))
}

impl Version {
    fn new(index: usize, Definition { columns, types, tracked }: Definition) -> Option<Arc<Version>> {
        let types = types.iter().map(|name| ColumnType::new(name)).collect();
        Some(Arc::new(Version { index, names: columns, types, tracked: tracked? }))
    }
}

impl Change {
    /// Whether it is the first event of its generation.
    pub fn begins_generation(&self) -> bool {
        matches!(self.action, Action::Truncate) && self.number == self.version.tracked.generation
    }

    /// Whether it begins a generation that needs no snapshot.
    pub fn completes_generation(&self) -> bool {
        self.begins_generation() && self.version.tracked.phase == Phase::Truncated
    }

    /// `fields` has the table's name for each column of the definition. `None` if the change has no row in the table.
    pub fn to_record(&self, fields: Option<&[String]>) -> Result<Option<Bytes>, String> {
        let generation = self.version.tracked.generation;
        let record = match (&self.action, fields) {
            (Action::Row { op, key, image }, Some(fields)) => {
                let mut row = begin_row(op, self.number, generation, self.committed);
                row.push("_key", &quote(key));
                self.push_values(json::utf8(image)?, fields, &mut row)?;
                row.finish()
            }
            (Action::Truncate, _) => {
                let mut rows = begin_row("t", self.number, generation, self.committed).finish();
                rows.extend(self.completes_generation().then(|| completion(generation, self.committed)));
                rows
            }
            _ => return Ok(None),
        };
        Ok(Some(record.into()))
    }

    fn push_values(&self, image: &str, fields: &[String], row: &mut Object) -> Result<(), String> {
        let Version { names, types, .. } = &*self.version;
        let mut unfit = Object::default();
        for (nth, (name, value)) in json::members(image)?.into_iter().enumerate() {
            let is_in_place = names.get(nth).is_some_and(|expected| *expected == name);
            let position = if is_in_place { Some(nth) } else { names.iter().position(|known| *known == name) };
            let position = position.ok_or_else(|| format!("source.definition has no column {name:.100?}"))?;
            match values::fit(&types[position].data_type, value) {
                Some(fitted) => row.push(&fields[position], &fitted),
                None => unfit.push(&name, value),
            }
        }
        if !unfit.is_empty() {
            row.push(UNFIT, &unfit.finish());
        }
        Ok(())
    }
}

/// The row which says that a generation is complete.
pub fn completion(generation: u64, time: Timestamp) -> String {
    begin_row(COMPLETE, generation, generation, time).finish()
}

fn begin_row(op: &str, number: u64, generation: u64, committed: Timestamp) -> Object {
    let mut row = Object::default();
    row.push("_op", &quote(op));
    row.push("_number", &number.to_string());
    row.push("_generation", &generation.to_string());
    row.push("_committed", &format!("\"{committed}\""));
    row
}
