//! Turns one table's events into a few statements that write the last state of each key. Pure.
//!
//! A key's events are all in one shard, in order. So a copy needs no version for each key, as upserts do.

use std::collections::{BTreeMap, HashMap};

use super::events::{Action, Cell, Event};
use super::layout::{Column, Layout};
use crate::sinks::postgres::table::quote;

pub struct Statement {
    pub sql: String,
    /// Its parameters: an array for each column.
    pub arrays: Vec<Vec<Cell>>,
}

/// What a batch leaves of a key. It has a cell for each of the layout's columns.
struct Outcome {
    is_deleted: bool,
    /// As its first event says.
    is_new: bool,
    cells: Vec<Cell>,
}

/// Deletes come first, because they free unique values.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Verb {
    Delete,
    Put,
    Insert,
}

/// With `inserts`, new keys take a plain `INSERT`, which is faster, but fails if the table has one of them after all.
pub fn statements<'a>(
    table: &str,
    layout: &Layout,
    events: impl Iterator<Item = &'a Event>,
    inserts: bool,
) -> Vec<Statement> {
    let mut groups: BTreeMap<(Verb, Vec<usize>), Vec<Vec<Cell>>> = BTreeMap::new();
    for Outcome { is_deleted, is_new, mut cells } in fold(layout, events) {
        let verb = match (is_deleted, is_new && inserts) {
            (true, _) => Verb::Delete,
            (false, true) => Verb::Insert,
            (false, false) => Verb::Put,
        };
        let is_sent = |index: &usize| {
            if is_deleted { layout.key.contains(&layout.columns[*index].id) } else { cells[*index] != Cell::Unknown }
        };
        let sent = Vec::from_iter((0..cells.len()).filter(is_sent));
        let values = Vec::from_iter(sent.iter().map(|index| std::mem::replace(&mut cells[*index], Cell::Null)));
        let arrays = groups.entry((verb, sent)).or_insert_with(|| vec![Vec::new(); values.len()]);
        arrays.iter_mut().zip(values).for_each(|(array, value)| array.push(value));
    }
    let statement = |((verb, sent), arrays): ((Verb, Vec<usize>), _)| {
        let writer = Writer { table, layout, sent: sent.iter().map(|index| &layout.columns[*index]).collect() };
        let sql = match verb {
            Verb::Delete => writer.delete(),
            Verb::Put => writer.put(),
            Verb::Insert => writer.insert(),
        };
        Statement { sql, arrays }
    };
    groups.into_iter().map(statement).collect()
}

/// In the order of the keys' first events, which in a snapshot is that of the index.
fn fold<'a>(layout: &Layout, events: impl Iterator<Item = &'a Event>) -> Vec<Outcome> {
    let mut outcomes: Vec<Outcome> = Vec::new();
    let mut positions = HashMap::new();
    for event in events {
        let (Action::Put(key, given) | Action::Delete(key, given)) = &event.action else { continue };
        let is_deleted = matches!(event.action, Action::Delete(..));
        let mut cells = arrange(layout, &event.table.layout, given);
        let position = *positions.entry(key).or_insert(outcomes.len());
        let Some(earlier) = outcomes.get_mut(position) else {
            outcomes.push(Outcome { is_deleted, is_new: event.is_new, cells });
            continue;
        };
        for ((cell, before), column) in cells.iter_mut().zip(&earlier.cells).zip(&layout.columns) {
            match cell {
                Cell::Unknown if !earlier.is_deleted => cell.clone_from(before),
                Cell::Unknown if !column.is_dropped => *cell = Cell::Null,
                _ => {}
            }
        }
        *earlier = Outcome { is_deleted, is_new: earlier.is_new, cells };
    }
    outcomes
}

/// Puts an event's cells into the table's order. Another shard may have brought a later migration already.
fn arrange(layout: &Layout, of_event: &Layout, given: &[Cell]) -> Vec<Cell> {
    let cell = |column: &Column| match of_event.columns.binary_search_by_key(&column.id, |other| other.id) {
        Ok(position) => given[position].clone(),
        Err(_) if column.is_dropped => Cell::Unknown,
        Err(_) => column.default.clone().map_or(Cell::Null, |value| Cell::Text(value.into())),
    };
    layout.columns.iter().map(cell).collect()
}

/// Writes the statements that have these columns as their parameters.
struct Writer<'a> {
    table: &'a str,
    layout: &'a Layout,
    sent: Vec<&'a Column>,
}

impl Writer<'_> {
    /// A key that has changed only its spelling is deleted in one shard and inserted in another, in any order.
    fn delete(&self) -> String {
        let is_same = |column: &Column| {
            let stored = format!("target.{}", quote(&column.name));
            let given = value(column);
            let spelling =
                if column.has_spellings() { format!(" AND {stored}::text = {given}::text") } else { String::new() };
            format!("{stored} = {given}{spelling}")
        };
        format!(
            "DELETE FROM {} AS target USING {} WHERE {}",
            self.table,
            self.input(),
            join(&self.sent, " AND ", is_same)
        )
    }

    fn insert(&self) -> String {
        let table = self.table;
        let input = self.input();
        let names = join(&self.sent, ", ", |column| quote(&column.name));
        let values = join(&self.sent, ", ", value);
        format!("INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {input}")
    }

    fn put(&self) -> String {
        let table = self.table;
        let input = self.input();
        let insert = self.insert();
        let is_whole = self.layout.current().all(|column| self.sent.iter().any(|sent| sent.id == column.id));
        if is_whole {
            return format!("{insert} {}", on_conflict(self.layout, &self.sent));
        }
        // An insert would fail on a NOT NULL column that is left out, even if it only updated.
        let key = Vec::from_iter(self.sent.iter().copied().filter(|column| self.layout.key.contains(&column.id)));
        let matches = join(&key, " AND ", |column| format!("target.{} = {}", quote(&column.name), value(column)));
        let insert = format!("{insert} WHERE NOT EXISTS (SELECT FROM {table} AS target WHERE {matches})");
        let assigned = assigned(self.layout, &self.sent);
        if assigned.is_empty() {
            return insert;
        }
        let assignments = join(&assigned, ", ", |column| format!("{} = {}", quote(&column.name), value(column)));
        format!("WITH updated AS (UPDATE {table} AS target SET {assignments} FROM {input} WHERE {matches}) {insert}")
    }

    fn input(&self) -> String {
        let parameters = Vec::from_iter((1..=self.sent.len()).map(|number| format!("unnest(${number})"))).join(", ");
        format!("(SELECT {parameters}) AS input ({})", join(&self.sent, ", ", |column| format!("c{}", column.id)))
    }
}

/// The clause that makes an insert of these columns update an existing row.
pub fn on_conflict(layout: &Layout, columns: &[&Column]) -> String {
    let assignments =
        join(&assigned(layout, columns), ", ", |column| format!("{0} = excluded.{0}", quote(&column.name)));
    let action = if assignments.is_empty() { "NOTHING".into() } else { format!("UPDATE SET {assignments}") };
    format!("ON CONFLICT ({}) DO {action}", layout.key_names())
}

/// Those of the columns that can change in an existing row.
pub fn assigned<'a>(layout: &Layout, columns: &[&'a Column]) -> Vec<&'a Column> {
    columns.iter().copied().filter(|column| !layout.key.contains(&column.id) || column.has_spellings()).collect()
}

fn value(column: &Column) -> String {
    format!("input.c{}::{}", column.id, column.cast)
}

pub fn join(columns: &[&Column], separator: &str, text: impl Fn(&Column) -> String) -> String {
    Vec::from_iter(columns.iter().copied().map(text)).join(separator)
}
