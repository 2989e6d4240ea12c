//! Reads the rows that tables already have, in the order of their keys, at a synchronization point.
//!
//! A snapshot dies with its session, so the next attempt takes a new one, and continues after the stored key:
//!
//! ```text
//! rows a..k as of LSN 100 │ crash │ all changes from 100 to 180 │ rows l..z as of 180 │ all changes from 180
//! ```
//! Invariant: each key's records follow its history. No change is left out, and no row is older than a change before it.

use std::collections::HashSet;

use braid_client::{ConsumerOptions, Position};
use braid_env::time::{from_unix_ms, wall_ms};
use braid_pipeline::{Counts, SourceProgress};
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::capture::Capture;
use super::catalog::Table;
use super::connection::{Connection, Mode};
use super::event::{Event, Relation};
use super::output::CHUNK_RECORDS_MAX;
use super::pgoutput::{self, Cell};
use super::reading;
use super::synchronization::Point;
use super::tables::{UNBOUND, is_intact};
use super::transcoder::Transcoder;
use crate::change::Envelope;
use crate::runner::election::Candidate;
use crate::sinks::postgres::hash;
use crate::stall::Stall;

/// A longer key is not stored, so that the checkpoint fits into a commit.
const KEY_BYTES_MAX: usize = 3_000;
/// How far the worker's clock may be ahead of the cluster's.
const CLOCK_MARGIN_MS: u64 = 5_000;
/// The rows of an interrupted chunk are looked for among this many. Some may have been deleted.
const OVERLAP_ROWS_MAX: usize = 8 * CHUNK_RECORDS_MAX;

struct Snapshot<'a, 'c> {
    capture: &'a mut Capture<'c>,
    session: &'a mut Connection,
    /// What all its events share.
    event: Event<'static>,
    /// The partition keys of the rows after the stored key that the stream has already.
    sent: HashSet<String>,
}

/// Returns why a table must wait for the next synchronization point, if one must.
pub async fn read_all(
    capture: &mut Capture<'_>,
    Point { session, lsn, catalog }: &mut Point,
    sent: HashSet<String>,
) -> Result<Option<Stall>, Stall> {
    if capture.output.front.snapshots_left() == 0 {
        return Ok(None);
    }
    let watcher = capture.runner.connect(Mode::Sql).await?;
    let pid = reading::backend_pid(session).await?;
    let mut snapshot = Snapshot { capture, session, event: Event::outside_of_wal(b'r', 0, *lsn), sent };
    let mut skipped = None;
    let read = async {
        for index in 0..snapshot.capture.output.front.tables.len() {
            skipped = snapshot.read_if_due(index, catalog).await?.err().or(skipped.take());
        }
        Ok(())
    };
    reading::giving_way(watcher, pid, read).await?;
    snapshot.capture.output.front.snapshot_ms = 0;
    Ok(skipped)
}

/// Reads back what an interrupted attempt has stored of its last chunk. If this misses a row, the stream has it twice, each time right.
pub async fn read_sent(
    Candidate { client, resource, context, .. }: &Candidate,
    checkpoint: &SourceProgress,
) -> Result<HashSet<String>, Stall> {
    let mut sent = HashSet::new();
    if checkpoint.snapshot_ms == 0 {
        return Ok(sent);
    }
    let is_sent = |Envelope { op, source }: Envelope| {
        op == "r"
            && source.number > Some(checkpoint.snapshot_number)
            && source.name.is_some_and(|name| name.0 == context.name)
    };
    let start = Position::AtTimestamp(from_unix_ms(checkpoint.snapshot_ms - CLOCK_MARGIN_MS));
    let options = ConsumerOptions::default().name("").until_tip(true).max_buffered(1).start(start);
    let mut consumer = client.stream(&resource.source).consumer(options).await?;
    while let Some(read) = consumer.next().await {
        let rows = read?.records.into_iter().filter(|record| serde_json::from_slice(&record.data).is_ok_and(is_sent));
        sent.extend(rows.map(|record| record.partition_key).take(OVERLAP_ROWS_MAX - sent.len()));
    }
    Ok(sent)
}

impl Snapshot<'_, '_> {
    /// The inner error says why the table must wait.
    async fn read_if_due(&mut self, index: usize, catalog: &[Table]) -> Result<Result<(), Stall>, Stall> {
        let entry = &self.capture.output.front.tables[index];
        let Some(name) = self.capture.name(entry).filter(|_| entry.needs_snapshot && entry.oid != UNBOUND) else {
            return Ok(Ok(()));
        };
        let is_readable = |table: &&Table| table.is_named(&name) && is_intact(entry, table) && !table.key.is_empty();
        let Some(table) = catalog.iter().find(is_readable) else {
            return Ok(Err(Stall(format!("{name} or its key was dropped before it was read"))));
        };
        if let Err(stall) = reading::lock(self.session, &name).await? {
            return Ok(Err(stall));
        }
        self.read(index, table).await?;
        reading::unlock(self.session).await.map(Ok)
    }

    async fn read(&mut self, index: usize, table: &Table) -> Result<(), Stall> {
        self.capture.output.follow_clock().await?;
        if self.capture.output.front.tables[index].needs_truncation {
            self.truncate(index, table)?;
        }
        let relation = self.relation(index, table);
        let key = Vec::from_iter(
            table.key.iter().filter_map(|name| relation.columns.iter().position(|column| column.name == *name)),
        );
        // With another key, the stored one says nothing about what was read.
        let definition = hash(
            &key.iter()
                .map(|nth| format!("{} {},", relation.columns[*nth].name, relation.columns[*nth].type_oid))
                .collect::<String>(),
        );
        let progress = &mut self.capture.output.front.tables[index];
        if std::mem::replace(&mut progress.key_definition, definition) != definition {
            progress.snapshot_key.clear();
        }
        let select = select(table, &relation, &progress.snapshot_key);
        let select = if self.capture.transcoder.is_some() { Transcoder::raw(&select) } else { select };
        self.session.start(&select).await?;
        self.mark();
        self.capture.output.drain().await?;
        self.push_rows(index, &relation, &key).await?;
        self.sent.clear();
        self.finish(index, table).await
    }

    /// Begins a generation. If the worker dies before that is stored, the next one begins another, with a higher number.
    fn truncate(&mut self, index: usize, table: &Table) -> Result<(), Stall> {
        let event = self.next_event(b't');
        let spec = &self.capture.runner.spec;
        let entry = &mut self.capture.output.front.tables[index];
        entry.needs_truncation = false;
        if let Some(tracked) = &mut entry.tracked {
            tracked.generation = event.number;
            tracked.is_truncated = false;
            tracked.reload_version = spec.reload_version(&tracked.name);
        }
        self.sent.clear();
        self.capture.output.push(&self.relation(index, table), event)
    }

    /// `key` has the positions of the key's columns.
    async fn push_rows(&mut self, index: usize, relation: &Relation, key: &[usize]) -> Result<(), Stall> {
        let mut rows = 0;
        while let Some(row) = self.session.next_row().await? {
            let converted;
            let mut after = pgoutput::data_row(&row)?;
            if let Some(transcoder) = &mut self.capture.transcoder {
                converted = transcoder.row(&mut self.capture.sql, &after).await?;
                after = converted.cells();
            }
            rows += 1;
            if !self.sent.is_empty() && self.sent.remove(&relation.partition_key(&after)) {
                self.capture.output.count(Counts { delivered: 1, ..Counts::default() });
                continue;
            }
            let event = Event { after: &after, ..self.next_event(b'r') };
            self.capture.output.push(relation, event)?;
            if self.capture.output.is_full() {
                self.sent.retain(|_| rows < OVERLAP_ROWS_MAX);
                let last = Vec::from_iter(key.iter().map(|nth| after[*nth].text()));
                if last.concat().len() <= KEY_BYTES_MAX && !after.contains(&Cell::Undecodable) {
                    self.capture.output.front.tables[index].snapshot_key = last;
                    self.mark();
                }
                self.capture.flush().await?;
                self.capture.output.follow_clock().await?;
                self.event.read_ms = wall_ms();
            }
        }
        Ok(())
    }

    /// The announcement of a snapshot's end comes in a chunk after its rows, so the stream has those first.
    async fn finish(&mut self, index: usize, table: &Table) -> Result<(), Stall> {
        let is_tracked = self.capture.output.front.tables[index].tracked.is_some();
        if is_tracked {
            self.capture.flush().await?;
        }
        let progress = &mut self.capture.output.front.tables[index];
        (progress.needs_snapshot, progress.snapshot_key, progress.key_definition) = (false, Vec::new(), 0);
        if is_tracked {
            let event = Event { ends_snapshot: true, ..self.next_event(b'm') };
            self.capture.output.push(&self.relation(index, table), event)?;
        }
        Ok(())
    }

    fn relation(&self, index: usize, table: &Table) -> Relation {
        Relation::of_table(self.capture, &self.capture.output.front.tables[index], table)
    }

    /// Notes that only records from now on can have rows after the stored key.
    fn mark(&mut self) {
        let front = &mut self.capture.output.front;
        if self.sent.is_empty() {
            (front.snapshot_ms, front.snapshot_number) = (wall_ms(), front.number);
        }
    }

    fn next_event(&mut self, op: u8) -> Event<'static> {
        Event { op, number: self.capture.output.next_number(), ..self.event }
    }
}

/// The index gives the order. A sort would need disk space, and send nothing for a long time.
fn select(table: &Table, relation: &Relation, after: &[String]) -> String {
    let names = Vec::from_iter(relation.columns.iter().map(|column| escape_identifier(&column.name))).join(", ");
    let key = Vec::from_iter(table.key.iter().map(|name| escape_identifier(name))).join(", ");
    let values = Vec::from_iter(after.iter().map(|value| escape_literal(value))).join(", ");
    let filter = if after.is_empty() { String::new() } else { format!("WHERE ({key}) > ({values})") };
    format!("SET LOCAL enable_sort = off; SELECT {names} FROM {} {filter} ORDER BY {key}", table.without_heirs())
}
