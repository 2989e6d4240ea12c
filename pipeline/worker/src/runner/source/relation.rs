//! Makes sense of the replication stream's description of a table: whose it is, its key, and its columns' ids and types.

use std::time::Duration;

use braid_pipeline::{SourceTable, TableName};
use tokio::time::sleep;

use super::capture::Capture;
use super::catalog::{self, Table};
use super::connection::Connection;
use super::event::Relation;
use super::pgoutput::{Column, RelationMessage};
use super::shape;
use super::tables::request_snapshot;
use crate::stall::Stall;

const VISIBILITY_POLL: Duration = Duration::from_millis(20);
const VISIBILITY_POLLS_MAX: usize = 1_500;

/// How to read the changes of one table, until the next description.
pub struct Described {
    /// Of the table's entry in the checkpoint.
    pub index: usize,
    /// Without the excluded columns.
    pub relation: Relation,
    /// For each of a change's cells, whether the relation has its column. Empty if it has all.
    pub is_included: Vec<bool>,
    /// A partition without `REPLICA IDENTITY FULL` sends only its key, and nulls for the other columns.
    pub has_whole_old_rows: bool,
    /// The oids of today's partitions, if the table is tracked and partitioned.
    pub partitions: Option<Vec<u32>>,
}

/// `None` if the table's changes are left out. `xid` is the transaction whose change follows.
pub async fn describe(
    capture: &mut Capture<'_>,
    message: RelationMessage<'_>,
    xid: u32,
) -> Result<Option<Described>, Stall> {
    let name = TableName { schema: text(capture, message.schema).await?, table: text(capture, message.table).await? };
    let Some(index) = find_entry(capture, message.oid, &name) else { return Ok(None) };
    let entry = capture.output.front.tables[index].clone();
    let mut columns = Vec::new();
    for (name, column) in message.columns {
        columns.push(Column { name: text(capture, name).await?, ..column });
    }
    catalog::name_types(&mut capture.sql, &mut columns).await?;
    let mut table = None;
    if entry.tracked.is_some() {
        // The same transaction may have altered the table.
        wait_until_visible(&mut capture.sql, xid).await?;
    }
    if entry.tracked.is_some() || message.has_full_identity {
        table = capture.read_table(message.oid).await?;
    }
    let ids = identify(capture, index, table.as_ref(), &columns);
    if message.has_full_identity {
        check_key(capture, index, table.as_ref());
        match &table {
            Some(table) => mark_key(&mut columns, table, &ids),
            None => mark_stored_key(&mut columns, &entry, &ids),
        }
    }
    for (column, id) in columns.iter_mut().zip(ids) {
        column.id = id;
        column.default = table.as_ref().and_then(|table| table.attribute(id)?.short_default());
    }
    let is_included = included(capture, &name, &entry, table.as_ref(), &columns);
    let mut verdicts = is_included.iter();
    columns.retain(|_| *verdicts.next().unwrap_or(&true));
    let has_whole_old_rows = table.as_ref().is_none_or(|table| table.has_only_full_identities);
    let key = table.as_ref().map(Table::key_ids).unwrap_or_default();
    let relation = Relation::new(capture, &name, &entry, columns, &key);
    let partitioned = table.filter(|table| table.is_partitioned && entry.tracked.is_some());
    let partitions = partitioned.map(|table| table.parts.iter().map(|part| part.oid).collect());
    Ok(Some(Described { index, relation, is_included, has_whole_old_rows, partitions }))
}

/// A table that has another name than its entry may have been swapped for another table, whose copy its changes would corrupt.
fn find_entry(capture: &mut Capture<'_>, oid: u32, name: &TableName) -> Option<usize> {
    let mut found = None;
    for index in 0..capture.output.front.tables.len() {
        let entry = &capture.output.front.tables[index];
        let is_new = entry.needs_truncation && entry.tracked.as_ref().is_some_and(|tracked| tracked.generation == 0);
        if entry.oid != oid || is_new || entry.is_waiting() {
            continue;
        }
        if capture.name(entry).as_ref() == Some(name) {
            found = Some(index);
            continue;
        }
        let entry = &mut capture.output.front.tables[index];
        if entry.tracked.is_some() {
            request_snapshot(entry, &capture.runner.spec);
        } else if !entry.needs_snapshot || !entry.snapshot_key.is_empty() {
            entry.membership_oid = SourceTable::INTERRUPTED;
        }
    }
    found
}

/// The columns' ids, for a tracked table. Empty if they can't be told, which takes a new snapshot.
fn identify(capture: &mut Capture<'_>, index: usize, table: Option<&Table>, columns: &[Column]) -> Vec<u32> {
    let entry = &mut capture.output.front.tables[index];
    let Some(shape) = entry.tracked.as_ref().and_then(|tracked| tracked.shape.as_ref()) else { return Vec::new() };
    let ids = match table {
        Some(table) => shape::column_ids(shape, table, columns),
        None => shape::stored_ids(shape, columns),
    };
    let ids = ids.filter(|_| columns.iter().any(|column| column.is_key));
    let whole_rows = capture.runner.spec.tracking.is_some_and(|tracking| tracking.whole_rows);
    if ids.as_ref().is_none_or(|ids| whole_rows && shape::has_other_types(shape, ids, columns)) {
        request_snapshot(entry, &capture.runner.spec);
    }
    ids.unwrap_or_default()
}

/// With REPLICA IDENTITY FULL, a change doesn't show whether its table had a key. If it had none, two rows may have shared a value
/// of today's key, and readers would keep only one of them. Only a primary key is known to have lasted since the shape.
fn check_key(capture: &mut Capture<'_>, index: usize, table: Option<&Table>) {
    let entry = &mut capture.output.front.tables[index];
    let Some(shape) = entry.tracked.as_ref().and_then(|tracked| tracked.shape.as_ref()) else { return };
    if table.is_some_and(|table| !table.is_keyed_by_primary_key() || shape::has_other_key(shape, table)) {
        request_snapshot(entry, &capture.runner.spec);
    }
}

/// With REPLICA IDENTITY FULL, the message calls every column a key. The catalog has today's key, which may have been renamed.
fn mark_key(columns: &mut [Column], table: &Table, ids: &[u32]) {
    let current = table.columns();
    let position = |(nth, key): (usize, &Column)| {
        let by_id = ids.iter().position(|id| *id == key.id);
        by_id.or_else(|| columns.iter().position(|column| column.name == key.name)).unwrap_or(nth)
    };
    let key = Vec::from_iter(current.iter().enumerate().filter(|(_, column)| column.is_key).map(position));
    columns.iter_mut().enumerate().for_each(|(nth, column)| column.is_key = key.contains(&nth));
}

/// Like [`mark_key`], for a table that the catalog no longer has.
fn mark_stored_key(columns: &mut [Column], entry: &SourceTable, ids: &[u32]) {
    let shape = entry.tracked.as_ref().and_then(|tracked| tracked.shape.as_ref());
    for (nth, column) in columns.iter_mut().enumerate() {
        column.is_key = shape.zip(ids.get(nth)).is_some_and(|(shape, id)| shape.key.contains(id));
    }
}

/// Without ids, a column may be an excluded one under another name. So only those pass that are known to be included today.
fn included(
    capture: &Capture<'_>,
    name: &TableName,
    entry: &SourceTable,
    table: Option<&Table>,
    columns: &[Column],
) -> Vec<bool> {
    let names = capture.runner.selection.excluded_columns(name);
    let Some(tracked) = entry.tracked.as_ref().filter(|tracked| !names.is_empty() || !tracked.excluded.is_empty())
    else {
        return Vec::new();
    };
    let is_included = |column: &Column| {
        let today = || table?.attributes.iter().find(|attribute| attribute.name == column.name);
        let id = if column.id == 0 { today().map(|attribute| attribute.number) } else { Some(column.id) };
        let is_named = names.contains(column.name.as_str())
            || id.and_then(|id| table?.attribute(id)).is_some_and(|today| names.contains(today.name.as_str()));
        !is_named && id.map_or(column.is_key, |id| !tracked.excluded.contains(&id))
    };
    columns.iter().map(is_included).collect()
}

async fn text(capture: &mut Capture<'_>, bytes: &[u8]) -> Result<String, Stall> {
    let converted = match &mut capture.transcoder {
        Some(transcoder) => transcoder.text(&mut capture.sql, bytes).await?,
        None => None,
    };
    Ok(String::from_utf8_lossy(converted.as_deref().unwrap_or(bytes)).into())
}

/// The WAL has a commit before other sessions see it: much earlier, if it waits for a synchronous standby.
pub async fn wait_until_visible(sql: &mut Connection, xid: u32) -> Result<(), Stall> {
    let select = format!("SELECT 1 FROM pg_locks WHERE transactionid = '{xid}' AND mode = 'ExclusiveLock'");
    for _ in 0..VISIBILITY_POLLS_MAX {
        if sql.query(&select).await?.is_empty() {
            return Ok(());
        }
        sleep(VISIBILITY_POLL).await;
    }
    Err(Stall(format!("transaction {xid} waits for a synchronous standby")))
}
