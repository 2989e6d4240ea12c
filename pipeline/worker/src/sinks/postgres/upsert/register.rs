//! Decides what one key's changes write. Pure.
//!
//! Each column is a last-writer-wins register. They all have the row's version, except those that an update has left unchanged: an
//! older change that comes late, in a replay, still has to set these.

use std::collections::BTreeMap;

use super::line::{Cell, Line};
use crate::change::Operation;
use crate::sinks::postgres::table::Table;

#[derive(Default)]
pub struct Register<'a> {
    /// Empty for a new key.
    pub version: String,
    /// The versions of the columns that are older than the row, by name.
    pub older_columns: BTreeMap<String, String>,
    /// In order.
    pub writes: Vec<(Write, &'a Line)>,
}

/// Lines with equal writes share a statement.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Write {
    pub statement: Statement,
    /// The columns whose values are sent.
    pub given: Vec<usize>,
    /// The columns that change in an existing row. Those that are not given get their defaults.
    pub assigned: Vec<usize>,
}

/// Deletes come first, because they free unique values.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Statement {
    Delete,
    /// For a line that lacks values, and so can't make a new row.
    Update,
    Upsert,
}

impl<'a> Register<'a> {
    /// A version that is stored already is written again, so that a reset fills a table that was emptied.
    pub fn apply(&mut self, table: &Table, key: &[usize], line: &'a Line) {
        let name = |index: &usize| &table.columns[*index].name;
        let (given, unchanged) =
            (line.columns(|cell| matches!(cell, Cell::Value(_))), line.columns(|cell| *cell == Cell::Unchanged));
        let statement = if unchanged.is_empty() { Statement::Upsert } else { Statement::Update };
        if line.version < self.version {
            let is_due =
                |index: &usize| self.older_columns.get(name(index)).is_some_and(|stored| *stored <= line.version);
            let assigned = Vec::from_iter(given.iter().copied().filter(is_due));
            if line.operation == Operation::Put && !assigned.is_empty() {
                self.older_columns.extend(assigned.iter().map(|index| (name(index).clone(), line.version.clone())));
                self.writes.push((Write { statement, given, assigned }, line));
            }
            return;
        }
        let (before, older) =
            (std::mem::replace(&mut self.version, line.version.clone()), std::mem::take(&mut self.older_columns));
        let write = if line.operation == Operation::Delete {
            Write { statement: Statement::Delete, given: key.to_vec(), assigned: Vec::new() }
        } else {
            self.older_columns = unchanged
                .iter()
                .map(name)
                .map(|name| (name.clone(), older.get(name).unwrap_or(&before).clone()))
                .collect();
            let mut assigned = line.columns(|cell| *cell != Cell::Unchanged);
            let keeps_value = |index: usize| {
                table.columns[index].is_generated
                    || (key.contains(&index) && !table.columns[index].has_spellings())
                    || (table.columns[index].is_serial && line.cells[index] == Cell::Default)
            };
            assigned.retain(|index| !keeps_value(*index));
            Write { statement, given, assigned }
        };
        if write.statement != Statement::Update {
            self.writes.clear();
        }
        self.writes.pop_if(|(last, _)| *last == write);
        self.writes.push((write, line));
    }
}
