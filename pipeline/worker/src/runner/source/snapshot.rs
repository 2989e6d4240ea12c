//! Reads the rows that tables already have, in the order of their keys.
//!
//! A temporary slot gives a snapshot together with its exact LSN. The changes before that LSN go to the stream first, and those after
//! it last. A snapshot dies with its session, so the next attempt takes a new one, and continues after the stored key:
//!
//! ```text
//! rows a..k as of LSN 100 │ crash │ all changes from 100 to 180 │ rows l..z as of 180 │ all changes from 180
//! ```
//! Invariant: each key's records follow its history. No change is left out, and no row is older than a change before it.

use std::collections::HashSet;

use braid_client::{ConsumerOptions, Position};
use braid_env::time::{from_unix_ms, wall_ms};
use braid_pipeline::{Counts, SourceProgress};
use futures_util::FutureExt;
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::capture::Capture;
use super::catalog::Table;
use super::changes;
use super::connection::{Connection, Mode};
use super::event::Event;
use super::output::CHUNK_RECORDS_MAX;
use super::pgoutput::{self, Malformed};
use super::slot::{Slot, lost, not_created, parse_lsn};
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
    session: Connection,
    /// What all its events share.
    event: Event<'static>,
    /// The partition keys of the rows after the stored key that the stream has already.
    sent: HashSet<String>,
}

pub async fn run(capture: &mut Capture<'_>, is_new_slot: bool) -> Result<(), Stall> {
    let (runner, known) = (capture.runner, capture.output.front.tables.clone());
    let sent = read_sent(runner.candidate, &capture.output.front).await?;
    let mut session = runner.connect(Mode::Replication).await?;
    Slot::verify(&mut session, &runner.slot, &mut capture.output.front).await?;
    session.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
    let create = format!("CREATE_REPLICATION_SLOT {}_snapshot TEMPORARY LOGICAL pgoutput USE_SNAPSHOT", runner.slot);
    let lsn = parse_lsn(session.query(&create).await.map_err(not_created)?.concat().get(1).ok_or(Malformed)?)?;
    let event = Event { lsn, commit_ms: wall_ms(), read_ms: wall_ms(), ..Event::default() };

    let oids = Vec::from_iter(known.iter().map(|table| table.oid));
    let (tables, mut due) = (Table::read(&mut session, runner.publication(), &capture.names, &oids).await?, Vec::new());
    for index in 0..known.len() {
        if known[index].needs_snapshot {
            let table = tables.iter().find(|table| table.oid == oids[index] && !table.key.is_empty());
            due.push((index, table.ok_or_else(|| lost(format!("{} or its key was dropped", capture.names[index])))?));
        }
    }
    for (_, table) in &due {
        lock(&mut session, table).await?;
    }
    if is_new_slot && known.iter().all(|table| table.needs_snapshot && table.snapshot_key.is_empty()) && sent.is_empty()
    {
        capture.output.front.lsn = lsn;
    } else {
        changes::follow(capture, lsn).boxed().await?;
    }
    let mut snapshot = Snapshot { capture, session, event, sent };
    for (index, table) in due {
        snapshot.read(index, table).await?;
    }
    snapshot.capture.output.front.snapshot_ms = 0;
    snapshot.capture.output.drain().await
}

/// To an older snapshot, a table that was rewritten looks empty.
async fn lock(session: &mut Connection, table: &Table) -> Result<(), Stall> {
    let (name, oid) = (&table.sql_name, table.oid);
    let check = format!(
        "LOCK TABLE {} IN ACCESS SHARE MODE;
         SELECT 1 FROM pg_class WHERE oid = ANY ({oid}::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree({oid}::oid)))
            AND (relfilenode <> pg_relation_filenode(oid) OR {}::regclass::oid <> {oid})",
        table.without_heirs(),
        escape_literal(name)
    );
    if session.query(&check).await?.is_empty() {
        Ok(())
    } else {
        Err(Stall(format!("{name} was rewritten while the snapshot began")))
    }
}

/// Reads back what an interrupted attempt has stored of its last chunk. If this misses a row, the stream has it twice, each time right.
async fn read_sent(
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
    async fn read(&mut self, index: usize, table: &Table) -> Result<(), Stall> {
        let relation = self.capture.relation(index, table.columns());
        let key = Vec::from_iter(
            table.key.iter().filter_map(|name| relation.columns.iter().position(|column| column.name == *name)),
        );
        self.capture.output.drain().await?;
        if std::mem::take(&mut self.capture.output.front.tables[index].needs_truncation) {
            let event = self.next_event(b't');
            self.capture.output.push(&relation, event)?;
        }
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
        self.session.start(&select(table, &progress.snapshot_key)).await?;
        self.mark();
        self.capture.output.drain().await?;

        let mut rows = 0;
        while let Some(row) = self.session.next_row().await? {
            let after = &pgoutput::data_row(&row)?;
            rows += 1;
            if !self.sent.is_empty() && self.sent.remove(&relation.partition_key(after)) {
                self.capture.output.count(Counts { delivered: 1, ..Counts::default() });
                continue;
            }
            let event = Event { after, ..self.next_event(b'r') };
            self.capture.output.push(&relation, event)?;
            if self.capture.output.is_full() {
                self.sent.retain(|_| rows < OVERLAP_ROWS_MAX);
                let last = Vec::from_iter(key.iter().map(|nth| after[*nth].text()));
                if last.concat().len() <= KEY_BYTES_MAX {
                    self.capture.output.front.tables[index].snapshot_key = last;
                    self.mark();
                }
                self.capture.flush().await?;
                self.event.read_ms = wall_ms();
            }
        }
        let progress = &mut self.capture.output.front.tables[index];
        (progress.needs_snapshot, progress.snapshot_key, progress.key_definition) = (false, Vec::new(), 0);
        self.sent.clear();
        Ok(())
    }

    /// Notes that only records from now on can have rows after the stored key.
    fn mark(&mut self) {
        let front = &mut self.capture.output.front;
        if self.sent.is_empty() {
            (front.snapshot_ms, front.snapshot_number) = (wall_ms(), front.number);
        }
    }

    fn next_event(&mut self, op: u8) -> Event<'static> {
        self.capture.output.front.number += 1;
        Event { op, number: self.capture.output.front.number, ..self.event }
    }
}

/// The index gives the order. A sort would need disk space, and send nothing for a long time.
fn select(table: &Table, after: &[String]) -> String {
    let names = Vec::from_iter(table.columns().iter().map(|column| escape_identifier(&column.name))).join(", ");
    let key = Vec::from_iter(table.key.iter().map(|name| escape_identifier(name))).join(", ");
    let values = Vec::from_iter(after.iter().map(|value| escape_literal(value))).join(", ");
    let filter = if after.is_empty() { String::new() } else { format!("WHERE ({key}) > ({values})") };
    format!("SET LOCAL enable_sort = off; SELECT {names} FROM {} {filter} ORDER BY {key}", table.without_heirs())
}
