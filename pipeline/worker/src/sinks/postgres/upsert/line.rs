//! Turns a change into the input text of each column.

use braid_schema::json;

use super::order;
use crate::batch::{Rejection, Row};
use crate::change::{Change, Operation};
use crate::sinks::postgres::STEP;
use crate::sinks::postgres::encode::EncodeError;
use crate::sinks::postgres::table::{Column, Table};
use crate::sinks::postgres::value::{Kind, Mismatch};
use crate::sinks::requests::excerpt;

pub struct Line {
    pub row: Row,
    pub operation: Operation,
    /// The part of `version` that comes from the version column. Empty without one.
    pub order: String,
    pub version: String,
    /// One for each of the table's columns.
    pub cells: Vec<Cell>,
}

#[derive(Clone, PartialEq)]
pub enum Cell {
    Default,
    Unchanged,
    Value(Option<String>),
}

impl Line {
    /// `key` and `version_column` are indexes of the table's columns.
    pub fn new(table: &Table, key: &[usize], version_column: Option<usize>, row: &Row) -> Result<Line, Box<Rejection>> {
        let change =
            Change::parse(row).map_err(|reason| row.reject(STEP, "Postgres.MalformedRecord", excerpt(&reason)))?;
        let names = key.iter().map(|index| &table.columns[*index].name);
        change.check_key(names).map_err(|reason| row.reject(STEP, "Postgres.KeyMismatch", excerpt(&reason)))?;
        let reject = |error: EncodeError| row.reject(STEP, error.code(), excerpt(&error.to_string()));
        let cells = cells(table, key, version_column, &change).map_err(reject)?;
        let order = match version_column {
            Some(index) => order_by(&table.columns[index], &cells[index]).map_err(reject)?,
            None => String::new(),
        };
        let version = format!("{order}{}", change.version);
        Ok(Line { row: row.clone(), operation: change.operation, order, version, cells })
    }

    pub fn text(&self, column: usize) -> Option<&str> {
        if let Cell::Value(text) = &self.cells[column] { text.as_deref() } else { None }
    }

    /// The indexes of the cells that pass a test.
    pub fn columns(&self, passes: impl Fn(&Cell) -> bool) -> Vec<usize> {
        (0..self.cells.len()).filter(|index| passes(&self.cells[*index])).collect()
    }
}

fn order_by(column: &Column, cell: &Cell) -> Result<String, EncodeError> {
    let prefix = match cell {
        Cell::Value(Some(text)) => order::prefix(column.kind, text),
        _ => Err("is the version, and has no value"),
    };
    prefix.map_err(|reason| EncodeError::Value(column.name.clone(), reason))
}

fn cells(
    table: &Table,
    key: &[usize],
    version_column: Option<usize>,
    change: &Change,
) -> Result<Vec<Cell>, EncodeError> {
    let mut cells = vec![Cell::Default; table.columns.len()];
    let mismatch = |index: usize, reason| EncodeError::Value(table.columns[index].name.clone(), reason);
    for (name, json) in &change.fields {
        let index = table.find(name);
        let is_needed_to_delete = index.is_some_and(|index| key.contains(&index) || version_column == Some(index));
        if change.operation == Operation::Delete && !is_needed_to_delete {
            continue;
        }
        let index = index.ok_or_else(|| EncodeError::UnknownField(name.to_string()))?;
        if cells[index] != Cell::Default {
            return Err(mismatch(index, "is named by two fields"));
        }
        cells[index] = Cell::Value(
            text(&table.columns[index], json, change.is_captured).map_err(|reason| mismatch(index, reason))?,
        );
    }
    change.unchanged.iter().filter_map(|name| table.find(name)).for_each(|index| cells[index] = Cell::Unchanged);
    // So that records with different fields can share a statement.
    for (cell, _) in
        cells.iter_mut().zip(&table.columns).filter(|(cell, column)| **cell == Cell::Default && !column.has_default)
    {
        *cell = Cell::Value(None);
    }
    match key.iter().find(|index| !matches!(cells[**index], Cell::Value(Some(_)))) {
        Some(index) if change.operation != Operation::Truncate => {
            Err(mismatch(*index, "is in the key, and has no value"))
        }
        _ => Ok(cells),
    }
}

/// The server would take such a value for another one, without an error.
fn is_encoded(column: &Column, json: &str) -> bool {
    let element = json.trim_start_matches('[');
    match column.base_type_name.as_str() {
        // Hex digits begin with a backslash, and an array's text with a brace or a bracket.
        "bytea" => element.strip_prefix('"').is_some_and(|text| !text.starts_with(['\\', '{', '[', '"'])),
        "interval" => element.starts_with(|first: char| first == '-' || first.is_ascii_digit()),
        _ => false,
    }
}

fn text(column: &Column, json: &str, is_captured: bool) -> Result<Option<String>, Mismatch> {
    // ISO 8601 has no form for years before 1 and after 9999.
    let is_far = |text: &str| text.ends_with(" BC") || text.find('-') > Some(4);
    let is_literal = |text: &str| match column.kind {
        _ if column.is_array => true,
        Kind::Date | Kind::Timestamp { .. } => is_far(text),
        kind => kind == Kind::Json,
    };
    Ok(Some(match json.starts_with('"').then(|| json::string(json)).flatten() {
        _ if column.is_computed => return Err("is generated, and takes no value"),
        _ if json == "null" => return Ok(None),
        _ if is_captured && is_encoded(column, json) => {
            return Err("takes PostgreSQL's text for its type, not Debezium's Base64 or number of microseconds");
        }
        Some(text) if is_captured && is_literal(&text) => text.into(),
        _ if column.is_array => column.kind.convert_array(json)?,
        _ => column.kind.convert_json(json)?.into(),
    }))
}
