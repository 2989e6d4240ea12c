//! Turns records into lines of COPY's text format.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use super::STEP;
use super::table::{Column, Table};
use super::value::{Kind, Mismatch};
use crate::batch::{Rejection, Row};
use crate::sinks::requests::excerpt;

pub struct Line {
    pub row: Row,
    /// The indexes of the columns that get their defaults. COPY can leave out a column only for all of its lines.
    pub omitted: Vec<usize>,
    pub text: Bytes,
}

#[derive(Clone)]
enum Cell<'a> {
    Absent,
    Null,
    Text(Cow<'a, str>),
}

#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error("the record is not a JSON object: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the table has no column for the field {0:?}")]
    UnknownField(String),
    #[error("the column {0:?} {1}")]
    Value(String, Mismatch),
}

/// Lines that omit the same columns end up together, unless a trigger could depend on their order.
pub fn encode(table: &Table, rows: Vec<Row>) -> (Vec<Line>, Vec<Rejection>) {
    let (mut lines, mut rejected) = (Vec::new(), Vec::new());
    for row in rows {
        match cells(table, &row.data).map(|cells| join(table, &cells)) {
            Ok((omitted, text)) => lines.push(Line { row, omitted, text }),
            Err(error) => rejected.push(row.reject(STEP, error.code(), excerpt(&error.to_string()))),
        }
    }
    if !table.has_triggers {
        lines.sort_by(|left, right| left.omitted.cmp(&right.omitted));
    }
    (lines, rejected)
}

fn cells<'a>(table: &Table, record: &'a [u8]) -> Result<Vec<Cell<'a>>, EncodeError> {
    let mut cells = vec![Cell::Absent; table.columns.len()];
    let mismatch = |index: usize, reason| EncodeError::Value(table.columns[index].name.clone(), reason);
    if let Some(index) = table.record_column {
        cells[index] = record_cell(&table.columns[index], record).map_err(|reason| mismatch(index, reason))?;
        return Ok(cells);
    }
    let mut parser = serde_json::Deserializer::from_slice(record);
    let fields = parser.deserialize_map(Fields)?;
    parser.end()?;
    for (name, json) in fields {
        let index = table.find(&name).ok_or(EncodeError::UnknownField(name))?;
        if !matches!(cells[index], Cell::Absent) {
            return Err(mismatch(index, "is named by two fields"));
        }
        cells[index] = field_cell(&table.columns[index], json.get()).map_err(|reason| mismatch(index, reason))?;
    }
    Ok(cells)
}

fn field_cell<'a>(column: &Column, json: &'a str) -> Result<Cell<'a>, Mismatch> {
    if column.is_generated {
        Err("is generated, and takes no value")
    } else if json == "null" {
        Ok(Cell::Null)
    } else if column.is_array {
        Ok(Cell::Text(column.kind.convert_array(json)?.into()))
    } else {
        column.kind.convert_json(json).map(Cell::Text)
    }
}

fn record_cell<'a>(column: &Column, record: &'a [u8]) -> Result<Cell<'a>, Mismatch> {
    let text = str::from_utf8(record).map_err(|_| "takes only UTF-8: use bytea");
    match column.kind {
        _ if column.is_array => field_cell(column, text?),
        Kind::Bytes => Ok(Cell::Text(format!(r"\x{}", HEXLOWER.encode(record)).into())),
        kind => kind.convert_text(text?.into()).map(Cell::Text),
    }
}

/// Returns the omitted columns, and the line of the others.
fn join(table: &Table, cells: &[Cell<'_>]) -> (Vec<usize>, Bytes) {
    let (mut omitted, mut line) = (Vec::new(), Vec::new());
    for (index, cell) in cells.iter().enumerate() {
        match cell {
            Cell::Absent if table.columns[index].has_default => {
                omitted.push(index);
                continue;
            }
            Cell::Absent | Cell::Null => line.extend(br"\N"),
            Cell::Text(text) => escape(text, &mut line),
        }
        line.push(b'\t');
    }
    line.pop();
    line.push(b'\n');
    (omitted, line.into_boxed_slice().into())
}

fn escape(text: &str, line: &mut Vec<u8>) {
    line.reserve(text.len() + 1);
    for byte in text.bytes() {
        match byte {
            b'\\' => line.extend(br"\\"),
            b'\t' => line.extend(br"\t"),
            b'\n' => line.extend(br"\n"),
            b'\r' => line.extend(br"\r"),
            _ => line.push(byte),
        }
    }
}

impl EncodeError {
    pub fn code(&self) -> &'static str {
        match self {
            EncodeError::Malformed(_) => "Postgres.MalformedRecord",
            EncodeError::UnknownField(_) => "Postgres.UnknownField",
            EncodeError::Value(..) => "Postgres.InvalidValue",
        }
    }
}

/// Reads an object as a list. A map would drop one of two fields with the same name.
struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
