//! Follows the replication stream, and pushes an event for each change.
//!
//! Invariant: a record's number depends only on the stored checkpoint and the messages after it, not on the spec or the catalog, which may differ in the next
//! attempt. An LSN would not do: the rows of a COPY share one, and those of concurrent transactions are not in commit order.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use braid_env::time::wall_ms;
use braid_pipeline::change::Phase;
use braid_pipeline::{Lsn, SourceProgress};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::time::{Instant, sleep_until, timeout};

use super::capture::Capture;
use super::catalog::Table;
use super::connection::{Connection, Mode};
use super::event::{Event, Relation};
use super::feedback::Feedback;
use super::pgoutput::{self, Cell, Column, Malformed, Message, RowChange, Transaction};
use super::relation::{self, Described, wait_until_visible};
use super::slot::{Slot, VerifyError};
use super::transcoder::{Converted, RAW, Transcoder};
use crate::stall::Stall;

/// How long a record waits for others, since each chunk costs a commit.
const LINGER: Duration = Duration::from_millis(20);
/// How often the position of idle tables is confirmed.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const NO_END: u64 = u64::MAX;

struct Follower<'a, 'c> {
    capture: &'a mut Capture<'c>,
    /// By oid. Only the spec's tables.
    relations: BTreeMap<u32, Described>,
    /// The table that the previous message has described, if it did.
    just_described: Option<u32>,
    transaction: Option<Transaction>,
    /// Other sessions are known to see the transaction.
    is_visible: bool,
    /// By oid: the tables as they are since then. `None` if one is dropped.
    current: BTreeMap<u32, Option<Table>>,
    number: u64,
    read_ms: u64,
}

/// Returns when the stream has all transactions that committed before `until`, and no later one.
pub async fn follow(capture: &mut Capture<'_>, until: u64) -> Result<(), Stall> {
    loop {
        follow_connection(capture, until).await?;
        if capture.output.front.lsn >= until {
            return Ok(());
        }
    }
}

/// Returns, between two transactions, once the capture has other work.
pub async fn follow_until_due(capture: &mut Capture<'_>) -> Result<(), Stall> {
    while !capture.is_due {
        follow_connection(capture, NO_END).await?;
    }
    Ok(())
}

/// Also returns, between two transactions, if only a new connection can advance the slot.
async fn follow_connection(capture: &mut Capture<'_>, until: u64) -> Result<(), Stall> {
    let (runner, number) = (capture.runner, capture.output.front.number);
    let mut replication = runner.connect(Mode::Replication).await?;
    Slot::evict(&mut capture.sql, &runner.slot).await?;
    Slot::verify(&mut replication, &runner.slot, &mut capture.output.front).await?;
    let read_lsn = capture.output.front.lsn;
    let command = start_command(capture, &mut replication, read_lsn).await?;
    replication.start_replication(&command, capture.output.stored.lsn).await?;
    let mut feedback = Feedback::new(capture.output.stored.lsn);
    let mut follower = Follower {
        capture,
        relations: BTreeMap::new(),
        just_described: None,
        transaction: None,
        is_visible: false,
        current: BTreeMap::new(),
        number,
        read_ms: wall_ms(),
    };
    let mut due = Instant::now() + IDLE_INTERVAL;
    while follower.capture.output.front.lsn < until {
        let is_due = if let Some(data) = replication.buffered_copy_data()? {
            follower.handle(Message::decode(&data)?, until).await?;
            follower.capture.output.is_full()
        } else {
            if !follower.capture.output.is_empty() {
                due = due.min(Instant::now() + LINGER);
            }
            tokio::select! {
                biased;
                () = sleep_until(due) => true,
                received = replication.receive() => received.map(|()| follower.read_ms = wall_ms()).map(|()| false)?,
            }
        };
        if is_due {
            follower.capture.flush().await?;
            let stored_lsn = follower.capture.output.stored.lsn;
            feedback.report(&mut follower.capture.sql, &mut replication, stored_lsn).await?;
            due = Instant::now() + IDLE_INTERVAL;
        }
        let has_other_work = until == NO_END && follower.capture.is_due;
        if follower.transaction.is_none() && (has_other_work || feedback.needs_new_connection()) {
            break;
        }
    }
    follower.capture.output.drain().await
}

/// A slot goes back in every crash, and also when the whole disk is restored. Then the LSNs that were read are used again, for other
/// changes. So if the slot can repeat the last transaction, it has to.
pub async fn verify_last_commit(
    capture: &mut Capture<'_>,
    mut replication: Connection,
    slot: &Slot,
) -> Result<(), VerifyError> {
    let SourceProgress { lsn: read_lsn, commit_lsn, commit_time_us, .. } = capture.output.front;
    if commit_lsn == 0 || slot.confirmed_lsn >= read_lsn {
        return Ok(());
    }
    let repeats = slot.confirmed_lsn <= commit_lsn;
    let command = start_command(capture, &mut replication, slot.confirmed_lsn.max(commit_lsn)).await?;
    replication.start(&command).await?;
    let is_same = loop {
        match replication.buffered_copy_data()?.as_deref().map(Message::decode).transpose().map_err(Stall::from)? {
            Some(Message::Begin(first)) if repeats => {
                break (first.commit_lsn, first.commit_time_us) == (commit_lsn, commit_time_us);
            }
            Some(Message::Begin(first)) => break first.commit_lsn >= read_lsn,
            Some(Message::Keepalive(lsn)) if lsn >= read_lsn => break !repeats,
            Some(_) => {}
            None => match timeout(LINGER, replication.receive()).await {
                Ok(received) => received?,
                Err(_) => replication.report(0, 0).await?,
            },
        }
    };
    if is_same {
        Ok(())
    } else {
        let reason = format!("the database has other transactions before {} than were read", Lsn(read_lsn));
        Err(VerifyError::ChangesLost(reason))
    }
}

/// Also prepares the connection for it.
async fn start_command(capture: &mut Capture<'_>, replication: &mut Connection, lsn: u64) -> Result<String, Stall> {
    if capture.transcoder.is_some() {
        replication.query(RAW).await?;
    }
    let (slot, publication) =
        (&capture.runner.slot, escape_identifier(capture.runner.publication()).replace('\'', "''"));
    Ok(format!(
        "START_REPLICATION SLOT {slot} LOGICAL {} (proto_version '1', publication_names '{publication}')",
        Lsn(lsn)
    ))
}

impl Follower<'_, '_> {
    async fn handle(&mut self, message: Message<'_>, until: u64) -> Result<(), Stall> {
        let front = &mut self.capture.output.front;
        if matches!(message, Message::Change(_) | Message::Truncate { .. }) {
            self.just_described = None;
        }
        match message {
            Message::Keepalive(lsn) if self.transaction.is_none() => front.lsn = front.lsn.max(lsn),
            Message::Keepalive(_) | Message::Other => {}
            Message::Begin(transaction) if transaction.commit_lsn >= until => front.lsn = until,
            Message::Begin(transaction) => {
                self.capture.output.follow_clock().await?;
                let front = &mut self.capture.output.front;
                self.number = front.number;
                front.reserved_lsn = front.reserved_lsn.max(transaction.commit_lsn + 1);
                (self.transaction, self.is_visible) = (Some(transaction), false);
            }
            Message::Commit(end) => {
                let Transaction { commit_lsn, commit_time_us, .. } = self.transaction.take().ok_or(Malformed)?;
                (front.lsn, front.number, front.commit_lsn, front.commit_time_us) =
                    (end, self.number, commit_lsn, commit_time_us);
            }
            Message::Relation(message) => {
                let oid = message.oid;
                let xid = self.transaction.ok_or(Malformed)?.xid;
                self.relations.remove(&oid);
                let described = Box::pin(relation::describe(self.capture, message, xid)).await?;
                if let Some(root) = self.just_described.replace(oid).filter(|_| described.is_none()) {
                    self.check_partition(root, oid);
                }
                self.relations.extend(described.map(|described| (oid, described)));
            }
            Message::Change(change) => self.change(change).await?,
            Message::Truncate { lsn, oids } => oids.into_iter().try_for_each(|oid| self.truncate(lsn, oid))?,
        }
        Ok(())
    }

    /// The description of a partition follows that of its table. One that has come and gone leaves no other trace.
    fn check_partition(&mut self, root: u32, partition: u32) {
        let Some(Described { index, partitions: Some(partitions), .. }) = self.relations.get(&root) else { return };
        let entry = &mut self.capture.output.front.tables[*index];
        if let Some(tracked) = &mut entry.tracked {
            tracked.lacks_changes |= !partitions.contains(&partition) && !entry.needs_truncation;
        }
    }

    /// The new generation is the event's number, so every attempt gives the later events the same one.
    fn truncate(&mut self, lsn: u64, oid: u32) -> Result<(), Stall> {
        let event = Event { op: b't', ..self.next_event(lsn)? };
        let output = &mut self.capture.output;
        let Some(Described { index, relation, .. }) = self.relations.get_mut(&oid) else { return Ok(()) };
        let entry = &mut output.front.tables[*index];
        if let Some(tracked) = entry.tracked.as_mut().filter(|tracked| event.number > tracked.generation) {
            tracked.generation = event.number;
            tracked.is_truncated = true;
            tracked.lacks_changes = false;
            relation.set_generation(entry, Phase::Truncated);
        }
        output.push(relation, event)
    }

    async fn change(&mut self, mut change: RowChange<'_>) -> Result<(), Stall> {
        let first = self.next_event(change.lsn)?;
        let last = if change.old.is_empty() || change.new.is_empty() { first } else { self.next_event(change.lsn)? };
        let is_new = last.number > self.capture.output.front.acknowledged_number;
        let Some(described) = self.relations.get(&change.oid).filter(|_| is_new) else { return Ok(()) };
        for row in [&mut change.old, &mut change.new] {
            let mut verdicts = described.is_included.iter();
            row.retain(|_| *verdicts.next().unwrap_or(&true));
        }
        change.is_old_whole &= described.has_whole_old_rows;
        let Some(transcoder) = &mut self.capture.transcoder else { return self.push(change, first, last).await };
        let old = transcoder.row(&mut self.capture.sql, &change.old).await?;
        let new = transcoder.row(&mut self.capture.sql, &change.new).await?;
        let is_old_whole = change.is_old_whole && !old.cells().contains(&Cell::Undecodable);
        self.push(RowChange { old: old.cells(), new: new.cells(), is_old_whole, ..change }, first, last).await
    }

    /// A changed key gives a delete and a create, because the two keys may be in different shards.
    async fn push(&mut self, change: RowChange<'_>, first: Event<'static>, last: Event<'static>) -> Result<(), Stall> {
        let selected;
        let RowChange { oid, is_insert, old, is_old_whole, new, .. } = change;
        let mut new: Vec<Cell> = new;
        let Described { index, relation, .. } = &self.relations[&oid];
        for (cell, before) in
            new.iter_mut().zip(&old).filter(|(cell, before)| **cell == Cell::Unchanged && **before != Cell::Null)
        {
            *cell = *before;
        }
        let changes_key = relation.key(&old).zip(relation.key(&new)).any(|((_, before), (_, after))| before != after);
        // Readers of the stream have no earlier record of this key to take the values from.
        let is_unknown = changes_key || is_insert || self.capture.output.front.tables[*index].needs_snapshot;
        let needs_all = is_unknown || self.capture.runner.spec.tracking.is_some_and(|tracking| tracking.whole_rows);
        if needs_all && new.contains(&Cell::Unchanged) {
            if let Some(xid) = first.xid.filter(|_| !std::mem::replace(&mut self.is_visible, true)) {
                wait_until_visible(&mut self.capture.sql, xid).await?;
                self.current.clear();
            }
            if let Entry::Vacant(entry) = self.current.entry(oid) {
                entry.insert(self.capture.read_table(oid).await?);
            }
            selected = match &self.current[&oid] {
                Some(table) => Box::pin(select_unchanged(self.capture, table, relation, &new)).await?,
                None => Vec::new(),
            };
            for (position, value) in &selected {
                new[*position] = value.cells()[0];
            }
        }
        let output = &mut self.capture.output;
        if new.is_empty() || changes_key {
            output.push(relation, Event { op: b'd', before: &old, is_before_whole: is_old_whole, ..first })?;
        }
        match &new[..] {
            [] => Ok(()),
            after if is_insert || changes_key => output.push(relation, Event { op: b'c', after, ..last }),
            after if is_old_whole => {
                output.push(relation, Event { op: b'u', before: &old, is_before_whole: true, after, ..last })
            }
            after => output.push(relation, Event { op: b'u', after, ..last }),
        }
    }

    fn next_event(&mut self, lsn: u64) -> Result<Event<'static>, Malformed> {
        let Transaction { commit_time_us, xid, .. } = self.transaction.ok_or(Malformed)?;
        self.number += 1;
        let commit_ms = commit_time_us.cast_unsigned() / 1000;
        Ok(Event { number: self.number, lsn, xid: Some(xid), commit_ms, read_ms: self.read_ms, ..Event::default() })
    }
}

/// The current values of a row's unchanged cells, each with its position. If they are newer than the change, a later change has them
/// too. A value is missing if its row or its column is gone.
async fn select_unchanged(
    capture: &mut Capture<'_>,
    table: &Table,
    relation: &Relation,
    row: &[Cell<'_>],
) -> Result<Vec<(usize, Converted)>, Stall> {
    let current_name = |column: &Column| {
        let by_name =
            || table.attributes.iter().find(|today| (&today.name, today.type_oid) == (&column.name, column.type_oid));
        let attribute = if column.id == 0 { by_name() } else { table.attribute(column.id) };
        attribute.map(|attribute| escape_identifier(&attribute.name))
    };
    let unchanged = relation.columns.iter().enumerate().filter(|(position, _)| row[*position] == Cell::Unchanged);
    let (positions, names): (Vec<usize>, Vec<String>) =
        unchanged.filter_map(|(position, column)| Some((position, current_name(column)?))).unzip();
    let condition = |(column, cell): (&Column, &Cell)| match cell {
        Cell::Text(_) => Some(format!("{} = {}", current_name(column)?, escape_literal(&cell.text()))),
        _ => None,
    };
    let conditions: Vec<String> = relation.key(row).map(condition).collect::<Option<_>>().unwrap_or_default();
    let mut values = Vec::new();
    if conditions.is_empty() || names.is_empty() {
        return Ok(values);
    }
    let select =
        format!("SELECT {} FROM {} WHERE {}", names.join(", "), table.without_heirs(), conditions.join(" AND "));
    capture.sql.start(&if capture.transcoder.is_some() { Transcoder::raw(&select) } else { select }).await?;
    let mut found = None;
    loop {
        match capture.sql.try_next_row().await? {
            Ok(Some(row)) => found = Some(row),
            Ok(None) => break,
            // The key has got a type that can't hold its former value.
            Err(refusal) if refusal.is_about_data() => break,
            Err(refusal) => return Err(refusal.stall),
        }
    }
    for (position, cell) in
        positions.into_iter().zip(found.as_deref().map(pgoutput::data_row).transpose()?.unwrap_or_default())
    {
        let value = match &mut capture.transcoder {
            Some(transcoder) => transcoder.row(&mut capture.sql, &[cell]).await?,
            None => Converted::copy_of(&[cell]),
        };
        values.push((position, value));
    }
    Ok(values)
}
