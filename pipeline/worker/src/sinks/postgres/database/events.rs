//! Sorts a batch's records by table, and turns their values into PostgreSQL's input text. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use braid_pipeline::TableName;
use braid_pipeline::change::{self, ANNOUNCEMENT, Definition, Phase, UNCHANGED};
use braid_schema::json;
use bytes::Bytes;

use super::layout::Layout;
use crate::batch::{Rejection, Row};
use crate::sinks::postgres::STEP;
use crate::sinks::postgres::value::Kind;
use crate::sinks::requests::excerpt;

#[derive(Default)]
pub struct Sorted {
    /// In the shard's order.
    pub tables: BTreeMap<TableName, Vec<Event>>,
    pub rejected: Vec<Rejection>,
}

pub struct Event {
    pub number: u64,
    pub table: Arc<TableVersion>,
    pub action: Action,
    /// An insert, or a row of a snapshot. The copy is unlikely to have its key.
    pub is_new: bool,
}

pub enum Action {
    /// The key is the record's partition key. There is a cell for each column of the definition.
    Put(String, Vec<Cell>),
    Delete(String, Vec<Cell>),
    Truncate,
    Announce,
}

#[derive(Clone, PartialEq)]
pub enum Cell {
    /// The event lacks the value.
    Unknown,
    Null,
    /// Valid UTF-8.
    Text(Bytes),
}

/// What an event's definition says.
pub struct TableVersion {
    pub generation: u64,
    pub phase: Phase,
    /// It has no columns if the source could not identify them, or the table was dropped.
    pub layout: Layout,
    names: Vec<String>,
}

/// Leaves out the events of other sources, and those from before the source tracked its tables.
pub fn sort(source: &str, rows: &[Row]) -> Sorted {
    let mut sorted = Sorted::default();
    let mut versions = HashMap::new();
    for row in rows {
        match parse(source, row, &mut versions) {
            Ok(Some((name, event))) => sorted.tables.entry(name).or_default().push(event),
            Ok(None) => {}
            Err(reason) => sorted.rejected.push(row.reject(STEP, "Postgres.MalformedRecord", excerpt(&reason))),
        }
    }
    sorted
}

/// `versions` has the definitions that were parsed before, by their text.
fn parse<'a>(
    source: &str,
    row: &'a Row,
    versions: &mut HashMap<&'a str, Option<Arc<TableVersion>>>,
) -> Result<Option<(TableName, Event)>, String> {
    let change::Event { op, before, after, source: origin } =
        serde_json::from_slice(&row.data).map_err(|_| "a database copy takes only a source's change events")?;
    if origin.name != source {
        return Ok(None);
    }
    let Some(definition) = origin.definition else { return Ok(None) };
    if row.replayed {
        return Err("a replay could undo later changes of a database copy: reload the table instead".into());
    }
    let version = match versions.get(definition.get()) {
        Some(known) => known,
        None => versions.entry(definition.get()).or_insert(TableVersion::new(Definition::parse(definition.get())?)),
    };
    let Some(table) = version.clone() else { return Ok(None) };
    let action = match (op, before, after) {
        ("r" | "c" | "u", _, Some(image)) => Action::Put(row.partition_key.clone(), table.cells(row, image.get())?),
        ("d", Some(image), _) => Action::Delete(row.partition_key.clone(), table.cells(row, image.get())?),
        ("t", ..) => Action::Truncate,
        (ANNOUNCEMENT, ..) => Action::Announce,
        _ => return Err(format!("the event's op {op:?} is unknown, or lacks its row")),
    };
    let name = TableName { schema: origin.schema.into(), table: origin.table.into() };
    Ok(Some((name, Event { number: origin.number, table, action, is_new: matches!(op, "r" | "c") })))
}

impl TableVersion {
    fn new(definition: Definition) -> Option<Arc<TableVersion>> {
        let tracked = definition.tracked.as_ref()?;
        let layout = Layout::new(&definition, tracked);
        Some(Arc::new(TableVersion {
            generation: tracked.generation,
            phase: tracked.phase,
            layout,
            names: definition.columns,
        }))
    }

    fn cells(&self, row: &Row, image: &str) -> Result<Vec<Cell>, String> {
        let mut cells = vec![Cell::Unknown; self.names.len()];
        for (nth, (name, value)) in json::members(image)?.into_iter().enumerate() {
            let is_in_place = self.names.get(nth).is_some_and(|expected| *expected == name);
            let position = if is_in_place { Some(nth) } else { self.names.iter().position(|known| *known == name) };
            cells[position.ok_or_else(|| format!("source.definition has no column {name:?}"))?] = cell(row, value)?;
        }
        let mut key = self.layout.columns.iter().zip(&cells).filter(|(column, _)| self.layout.key.contains(&column.id));
        if key.all(|(_, cell)| matches!(cell, Cell::Text(_))) {
            Ok(cells)
        } else {
            Err("the event lacks its key".into())
        }
    }
}

impl Cell {
    pub fn text(&self) -> Option<&str> {
        if let Cell::Text(bytes) = self { Some(str::from_utf8(bytes).expect("it was made of a string")) } else { None }
    }
}

/// `value` is a part of the row's data.
fn cell(row: &Row, value: &str) -> Result<Cell, String> {
    let text = match value.as_bytes() {
        b"null" => return Ok(Cell::Null),
        _ if value == UNCHANGED => return Ok(Cell::Unknown),
        [b'"', plain @ .., b'"'] if !plain.contains(&b'\\') => row.data.slice_ref(plain),
        [b'"', ..] => json::string(value).ok_or("a string has an unpaired surrogate")?.into_owned().into(),
        [b'[', ..] => Kind::Other.convert_array(value).map_err(|reason| format!("a column {reason}"))?.into(),
        other => row.data.slice_ref(other),
    };
    Ok(Cell::Text(text))
}
