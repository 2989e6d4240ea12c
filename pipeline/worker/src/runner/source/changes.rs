//! Follows the replication stream, and pushes an event for each change.
//!
//! Invariant: a record's number depends only on the messages before it, not on the spec or the catalog, which may differ in the next
//! attempt. An LSN would not do: the rows of a COPY share one, and those of concurrent transactions are not in commit order.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::wall_ms;
use braid_pipeline::{Lsn, SourceProgress};
use bytes::Bytes;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::SourceRunner;
use super::capture::Capture;
use super::connection::{Connection, Mode};
use super::event::{Event, Relation};
use super::feedback::Feedback;
use super::pgoutput::{self, Cell, Column, Malformed, Message, RowChange, Transaction};
use super::slot::{Slot, VerifyError};
use crate::stall::Stall;

/// How long a record waits for others, since each chunk costs a commit.
const LINGER: Duration = Duration::from_millis(20);
/// How often the position of idle tables is confirmed.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const VISIBILITY_POLLS_MAX: usize = 1_500;

struct Follower<'a, 'c> {
    capture: &'a mut Capture<'c>,
    /// By oid. Only the spec's tables.
    relations: BTreeMap<u32, Relation>,
    transaction: Option<Transaction>,
    /// Other sessions are known to see the transaction.
    is_visible: bool,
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

/// Also returns, between two transactions, if only a new connection can advance the slot.
async fn follow_connection(capture: &mut Capture<'_>, until: u64) -> Result<(), Stall> {
    let (runner, number) = (capture.runner, capture.output.front.number);
    let mut replication = runner.connect(Mode::Replication).await?;
    Slot::evict(&mut capture.sql, &runner.slot).await?;
    Slot::verify(&mut replication, &runner.slot, &mut capture.output.front).await?;
    let command = start_command(runner, capture.output.front.lsn);
    replication.start_replication(&command, capture.output.stored.lsn).await?;
    let mut feedback = Feedback::new(capture.output.stored.lsn);
    let mut follower = Follower {
        capture,
        relations: BTreeMap::new(),
        transaction: None,
        is_visible: false,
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
        if follower.transaction.is_none() && feedback.needs_new_connection() {
            break;
        }
    }
    follower.capture.output.drain().await
}

/// A slot goes back in every crash, and also when the whole disk is restored. Then the LSNs that were read are used again, for other
/// changes. So if the slot can repeat the last transaction, it has to.
pub async fn verify_last_commit(
    runner: &SourceRunner<'_>,
    mut replication: Connection,
    slot: &Slot,
    checkpoint: &SourceProgress,
) -> Result<(), VerifyError> {
    let SourceProgress { commit_lsn, commit_time_us, .. } = *checkpoint;
    if commit_lsn == 0 || slot.confirmed_lsn >= checkpoint.lsn {
        return Ok(());
    }
    let repeats = slot.confirmed_lsn <= commit_lsn;
    replication.start(&start_command(runner, slot.confirmed_lsn.max(commit_lsn))).await?;
    let is_same = loop {
        match replication.buffered_copy_data()?.as_deref().map(Message::decode).transpose().map_err(Stall::from)? {
            Some(Message::Begin(first)) if repeats => {
                break (first.commit_lsn, first.commit_time_us) == (commit_lsn, commit_time_us);
            }
            Some(Message::Begin(first)) => break first.commit_lsn >= checkpoint.lsn,
            Some(Message::Keepalive(lsn)) if lsn >= checkpoint.lsn => break !repeats,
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
        let reason = format!("the database has other transactions before {} than were read", Lsn(checkpoint.lsn));
        Err(VerifyError::ChangesLost(reason))
    }
}

fn start_command(runner: &SourceRunner<'_>, lsn: u64) -> String {
    let (slot, publication) = (&runner.slot, escape_identifier(runner.publication()).replace('\'', "''"));
    format!("START_REPLICATION SLOT {slot} LOGICAL {} (proto_version '1', publication_names '{publication}')", Lsn(lsn))
}

impl Follower<'_, '_> {
    async fn handle(&mut self, message: Message<'_>, until: u64) -> Result<(), Stall> {
        let front = &mut self.capture.output.front;
        match message {
            Message::Keepalive(lsn) if self.transaction.is_none() => front.lsn = front.lsn.max(lsn),
            Message::Keepalive(_) | Message::Other => {}
            Message::Begin(transaction) if transaction.commit_lsn >= until => front.lsn = until,
            Message::Begin(transaction) => {
                front.reserved_lsn = front.reserved_lsn.max(transaction.commit_lsn + 1);
                (self.transaction, self.is_visible) = (Some(transaction), false);
            }
            Message::Commit(end) => {
                let Transaction { commit_lsn, commit_time_us, .. } = self.transaction.take().ok_or(Malformed)?;
                (front.lsn, front.number, front.commit_lsn, front.commit_time_us) =
                    (end, self.number, commit_lsn, commit_time_us);
            }
            Message::Relation { oid, has_full_identity, columns } => {
                Box::pin(self.describe(oid, has_full_identity, columns)).await?
            }
            Message::Change(change) => self.change(change).await?,
            Message::Truncate { lsn, oids } => {
                for oid in oids {
                    let event = Event { op: b't', ..self.next_event(lsn)? };
                    self.relations.get(&oid).map(|relation| self.capture.output.push(relation, event)).transpose()?;
                }
            }
        }
        Ok(())
    }

    async fn describe(&mut self, oid: u32, has_full_identity: bool, mut columns: Vec<Column>) -> Result<(), Stall> {
        let Some(index) = self.capture.output.front.tables.iter().position(|table| table.oid == oid) else {
            return Ok(());
        };
        // With REPLICA IDENTITY FULL, the message calls every column a key. The catalog has today's key, which may have been renamed.
        if has_full_identity {
            self.capture.read_tables().await?;
            let current = self.capture.table(oid).map(|table| table.columns()).unwrap_or_default();
            let position =
                |(nth, key): (usize, &Column)| columns.iter().position(|column| column.name == key.name).unwrap_or(nth);
            let key = Vec::from_iter(current.iter().enumerate().filter(|(_, column)| column.is_key).map(position));
            columns.iter_mut().enumerate().for_each(|(nth, column)| column.is_key = key.contains(&nth));
        }
        self.relations.insert(oid, self.capture.relation(index, columns));
        Ok(())
    }

    /// A changed key gives a delete and a create, because the two keys may be in different shards.
    async fn change(&mut self, change: RowChange<'_>) -> Result<(), Stall> {
        let selected;
        let RowChange { lsn, oid, is_insert, old, is_old_whole, new } = change;
        let mut new: Vec<Cell> = new;
        let first = self.next_event(lsn)?;
        let last = if old.is_empty() || new.is_empty() { first } else { self.next_event(lsn)? };
        let Some(relation) =
            self.relations.get(&oid).filter(|_| last.number > self.capture.output.front.acknowledged_number)
        else {
            return Ok(());
        };
        for (cell, before) in
            new.iter_mut().zip(&old).filter(|(cell, before)| **cell == Cell::Unchanged && **before != Cell::Null)
        {
            *cell = *before;
        }
        let changes_key = relation.key(&old).zip(relation.key(&new)).any(|((_, before), (_, after))| before != after);
        // Readers of the stream have no earlier record of this key to take the values from.
        let is_unread = |capture: &Capture| {
            capture.output.front.tables.iter().any(|table| table.oid == oid && table.needs_snapshot)
        };
        if new.contains(&Cell::Unchanged) && (changes_key || is_insert || is_unread(self.capture)) {
            let xid = first.xid.filter(|_| !std::mem::replace(&mut self.is_visible, true));
            selected = Box::pin(select_unchanged(self.capture, oid, relation, &new, xid)).await?;
            let values = selected.as_deref().map(pgoutput::data_row).transpose()?.unwrap_or_default();
            new.iter_mut().filter(|cell| **cell == Cell::Unchanged).zip(values).for_each(|(cell, value)| *cell = value);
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

/// The current values of a row's unchanged cells. If they are newer than the change, a later change has them too. `None` if the row
/// or a column is gone.
async fn select_unchanged(
    capture: &mut Capture<'_>,
    oid: u32,
    relation: &Relation,
    row: &[Cell<'_>],
    xid: Option<u32>,
) -> Result<Option<Bytes>, Stall> {
    if let Some(xid) = xid {
        wait_until_visible(&mut capture.sql, xid).await?;
        capture.read_tables().await?;
    }
    let Some(table) = capture.table(oid) else { return Ok(None) };
    let wanted = Vec::from_iter(relation.columns.iter().zip(row).filter(|(_, cell)| **cell == Cell::Unchanged));
    let (key, current) = (Vec::from_iter(relation.key(row)), table.columns());
    let exists = |(column, _): &(&Column, &Cell)| {
        current.iter().any(|other| (&other.name, other.type_oid) == (&column.name, column.type_oid))
    };
    if key.is_empty() || !wanted.iter().chain(&key).all(exists) {
        return Ok(None);
    }
    let names = Vec::from_iter(wanted.iter().map(|(column, _)| escape_identifier(&column.name)));
    let matches = Vec::from_iter(
        key.iter()
            .map(|(column, cell)| format!("{} = {}", escape_identifier(&column.name), escape_literal(&cell.text()))),
    );
    let select = format!("SELECT {} FROM {} WHERE {}", names.join(", "), table.without_heirs(), matches.join(" AND "));
    capture.sql.start(&select).await?;
    let mut found = None;
    while let Some(row) = capture.sql.next_row().await? {
        found = Some(row);
    }
    Ok(found)
}

/// The WAL has a commit before other sessions see it: much earlier, if it waits for a synchronous standby.
async fn wait_until_visible(sql: &mut Connection, xid: u32) -> Result<(), Stall> {
    for _ in 0..VISIBILITY_POLLS_MAX {
        if sql
            .query(&format!("SELECT 1 FROM pg_locks WHERE transactionid = '{xid}' AND mode = 'ExclusiveLock'"))
            .await?
            .is_empty()
        {
            return Ok(());
        }
        sleep(LINGER).await;
    }
    Err(Stall(format!("transaction {xid} waits for a synchronous standby")))
}
