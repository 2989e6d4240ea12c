//! Writes a row's change as a record in Debezium's envelope. Pure.
//!
//! Invariant: a record's partition key depends only on the table's name in the spec and on the row's key, and differs between rows.

use braid_client::PutRecord;
use braid_env::time::wall_ms;
use braid_pipeline::change::{Definition, Phase, SNAPSHOT_END, Tracked, UNCHANGED};
use braid_pipeline::{SourceTable, TableName};
use braid_stream::limits::{PARTITION_KEY_CHARS_MAX, RECORD_BYTES_CEILING};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::capture::Capture;
use super::catalog::Table;
use super::pgoutput::{Cell, Column};
use super::value::Encoding;

/// A real value with the text of [`UNCHANGED`]. Braid's readers compare the JSON, so its escape tells the two apart.
const LIKE_UNCHANGED: &str = r#""\u005f_debezium_unavailable_value""#;

/// The columns of one table at one time.
pub struct Relation {
    name: String,
    pub columns: Vec<Column>,
    /// For each column: `"NAME":`, and how to write its values.
    members: Vec<(String, Encoding)>,
    /// The part of `source` that all events share, without the definition.
    origin: String,
    definition: Definition,
    definition_json: String,
}

#[derive(Copy, Clone, Default)]
pub struct Event<'a> {
    /// `r` for a row of a snapshot, `c`, `u`, `d`, `t` for a truncation, or `m` for an announcement.
    pub op: u8,
    /// Empty for null.
    pub before: &'a [Cell<'a>],
    pub after: &'a [Cell<'a>],
    /// If not, only the key of `before` is written.
    pub is_before_whole: bool,
    pub number: u64,
    pub lsn: u64,
    /// `None` unless it comes from the WAL.
    pub xid: Option<u32>,
    pub ends_snapshot: bool,
    pub commit_ms: u64,
    pub read_ms: u64,
}

impl Event<'_> {
    pub fn outside_of_wal(op: u8, number: u64, lsn: u64) -> Event<'static> {
        Event { op, number, lsn, commit_ms: wall_ms(), read_ms: wall_ms(), ..Event::default() }
    }
}

impl Relation {
    /// `key_order` has ids in the order of the table's index.
    pub fn new(
        capture: &Capture<'_>,
        name: &TableName,
        entry: &SourceTable,
        columns: Vec<Column>,
        key_order: &[u32],
    ) -> Relation {
        let context = &capture.runner.candidate.context;
        let database = capture.runner.config.client.get_dbname().unwrap_or_default();
        let [source, database, schema, table] =
            [&*context.name, database, &name.schema, &name.table].map(|text| json!(text));
        let key = Value::from_iter(columns.iter().filter(|column| column.is_key).map(|column| &*column.name));
        let definition = Definition {
            columns: columns.iter().map(|column| column.name.clone()).collect(),
            types: columns.iter().map(|column| column.type_name.clone()).collect(),
            tracked: entry.tracked.as_ref().map(|_| track(capture, entry.oid, &columns, key_order)),
        };
        let mut relation = Relation {
            name: name.to_string(),
            members: columns
                .iter()
                .map(|column| (format!("{}:", json!(column.name)), Encoding::new(column.type_oid)))
                .collect(),
            origin: format!(
                r#","source":{{"connector":"postgresql","name":{source},"db":{database},"schema":{schema},"table":{table},"key":{key}"#
            ),
            columns,
            definition,
            definition_json: String::new(),
        };
        relation.set_generation(entry, phase(entry));
        relation
    }

    /// The table as the catalog describes it, without its excluded columns.
    pub fn of_table(capture: &Capture<'_>, entry: &SourceTable, table: &Table) -> Relation {
        let name = table.name();
        let mut columns = table.columns();
        let excluded_names = capture.runner.selection.excluded_columns(&name);
        let excluded_ids = entry.tracked.as_ref().map_or(&[][..], |tracked| &tracked.excluded);
        columns.retain(|column| !excluded_ids.contains(&column.id) && !excluded_names.contains(column.name.as_str()));
        Relation::new(capture, &name, entry, columns, &table.key_ids())
    }

    pub fn dropped(capture: &Capture<'_>, name: &TableName, entry: &SourceTable) -> Relation {
        let mut relation = Relation::new(capture, name, entry, Vec::new(), &[]);
        relation.set_generation(entry, Phase::Dropped);
        relation
    }

    pub fn set_generation(&mut self, entry: &SourceTable, phase: Phase) {
        if let (Some(sent), Some(stored)) = (&mut self.definition.tracked, &entry.tracked) {
            sent.generation = stored.generation;
            sent.reload = stored.reload_version;
            sent.phase = phase;
        }
        self.definition_json = serde_json::to_string(&self.definition).expect("all keys are strings");
    }

    /// The names of the columns whose values can't be written.
    pub fn undecodable(&self, event: &Event) -> Vec<&str> {
        let before = self.columns.iter().zip(event.before).filter(|(column, _)| column.is_key);
        let cells = self.columns.iter().zip(event.after).chain(before);
        cells.filter(|(_, cell)| **cell == Cell::Undecodable).map(|(column, _)| column.name.as_str()).collect()
    }

    /// The cells of a row's key.
    pub fn key<'a>(&'a self, row: &'a [Cell<'a>]) -> impl Iterator<Item = (&'a Column, &'a Cell<'a>)> {
        self.columns.iter().zip(row).filter(|(column, _)| column.is_key)
    }

    /// Such as `public.orders:7`. A longer one than a stream takes is hashed.
    pub fn partition_key(&self, row: &[Cell]) -> String {
        let mut key = Vec::with_capacity(self.name.len() + 24);
        key.extend_from_slice(self.name.as_bytes());
        for (_, cell) in self.key(row) {
            key.push(b':');
            for &byte in cell.bytes() {
                key.extend(matches!(byte, b':' | b'\\').then_some(b'\\'));
                key.push(byte);
            }
        }
        match String::from_utf8(key) {
            Ok(key) if key.len() <= PARTITION_KEY_CHARS_MAX => key,
            long => HEXLOWER.encode(&Sha256::digest(long.map_or_else(|error| error.into_bytes(), String::into_bytes))),
        }
    }

    /// If no stream could take the record, it loses the old row and then its largest values. Also returns the names of those.
    pub fn record(&self, event: Event, json: &mut Vec<u8>) -> (PutRecord, Vec<String>) {
        let key = self.partition_key(if event.after.is_empty() { event.before } else { event.after });
        let (mut shortened, mut omitted) = (Vec::new(), Vec::new());
        self.write(&event, json);
        while (key.len() + json.len()) as u64 > RECORD_BYTES_CEILING {
            if omitted.is_empty() {
                shortened = event.after.to_vec();
            }
            let values = self
                .columns
                .iter()
                .zip(&mut shortened)
                .filter(|(column, cell)| !column.is_key && !cell.bytes().is_empty());
            match values.max_by_key(|(_, cell)| cell.bytes().len()) {
                _ if event.is_before_whole && omitted.is_empty() => omitted.push("before".into()),
                Some((column, largest)) => {
                    *largest = Cell::Unchanged;
                    omitted.push(format!("after.{}", column.name));
                }
                None => break,
            }
            self.write(&Event { after: &shortened, is_before_whole: false, ..event }, json);
        }
        (PutRecord::new(key, Bytes::copy_from_slice(json)).number(event.number), omitted)
    }

    fn write(&self, event: &Event, json: &mut Vec<u8>) {
        let number = |name: &str, value: Option<u64>, json: &mut Vec<u8>| {
            json.extend_from_slice(name.as_bytes());
            serde_json::to_writer(json, &value).expect("a vector grows");
        };
        json.clear();
        json.extend_from_slice(br#"{"before":"#);
        self.write_row(event.before, event.is_before_whole, json);
        json.extend_from_slice(br#","after":"#);
        self.write_row(event.after, true, json);
        json.extend_from_slice(self.origin.as_bytes());
        let snapshot = match event.op {
            b'm' if event.ends_snapshot => SNAPSHOT_END,
            b'r' | b't' if event.xid.is_none() => "true",
            _ => "false",
        };
        for part in [r#","definition":"#, &self.definition_json, r#","snapshot":""#, snapshot, "\""] {
            json.extend_from_slice(part.as_bytes());
        }
        number(r#","ts_ms":"#, Some(event.commit_ms), json);
        number(r#","txId":"#, event.xid.map(u64::from), json);
        number(r#","lsn":"#, Some(event.lsn), json);
        number(r#","number":"#, Some(event.number), json);
        json.extend_from_slice(br#"},"op":""#);
        json.push(event.op);
        number(r#"","ts_ms":"#, Some(event.read_ms), json);
        json.push(b'}');
    }

    fn write_row(&self, row: &[Cell], is_whole: bool, json: &mut Vec<u8>) {
        let mut separator = b'{';
        for ((cell, (name, encoding)), _) in
            row.iter().zip(&self.members).zip(&self.columns).filter(|(_, column)| is_whole || column.is_key)
        {
            json.push(std::mem::replace(&mut separator, b','));
            json.extend_from_slice(name.as_bytes());
            match cell {
                Cell::Null => json.extend_from_slice(b"null"),
                Cell::Unchanged | Cell::Undecodable => json.extend_from_slice(UNCHANGED.as_bytes()),
                Cell::Text(text) if *text == UNCHANGED.trim_matches('"').as_bytes() => {
                    json.extend_from_slice(LIKE_UNCHANGED.as_bytes());
                }
                Cell::Text(text) => encoding.write(text, json),
            }
        }
        json.extend_from_slice(if separator == b'{' { b"null" } else { b"}" });
    }
}

fn track(capture: &Capture<'_>, oid: u32, columns: &[Column], key_order: &[u32]) -> Tracked {
    let source: &str = &capture.runner.candidate.context.uid;
    let front = &capture.output.front;
    let system_id = if front.moves > 0 { format!("{}.{}", front.system_id, front.moves) } else { String::new() };
    let mut tracked = Tracked { source: source.into(), system_id, oid, ..Tracked::default() };
    let has_ids = columns.iter().all(|column| column.id != 0) && columns.iter().any(|column| column.is_key);
    if !has_ids {
        return tracked;
    }
    tracked.ids = columns.iter().map(|column| column.id).collect();
    tracked.key = columns.iter().filter(|column| column.is_key).map(|column| column.id).collect();
    tracked.key.sort_by_key(|id| key_order.iter().position(|other| other == id));
    if columns.iter().any(|column| column.default.is_some()) {
        tracked.defaults = columns.iter().map(|column| column.default.clone()).collect();
    }
    tracked
}

fn phase(entry: &SourceTable) -> Phase {
    match &entry.tracked {
        Some(tracked) if tracked.is_truncated => Phase::Truncated,
        _ if entry.needs_snapshot => Phase::Loading,
        _ => Phase::Loaded,
    }
}
