//! The device store's rows in a replica's index, which is an ordered map of bytes.
//!
//! ```text
//!  slot │ 0 │ row key                 ─▶ the log index of its last write, and the row
//!  slot │ 1 │ expiry time │ row key   ─▶ nothing
//! ```
//! Invariant: an update follows from its log entry alone, and overwrites without reading. So after a restart, the log can be
//! applied again to an index that is ahead of the checkpoint.

use std::ops::{ControlFlow, Range};

use serde::{Deserialize, Serialize};

use super::{Purpose, Replaced, Row, RowChange, RowKey, StoreWrite};
use crate::command::GroupCommand;
use crate::group::Applied;
use crate::migration::{Export, Migrated, MigrationCommand, MigrationStep, Piece, piece_bytes};
use crate::slot::Slot;
use crate::versioned;

const ROWS: u8 = 0;
const EXPIRIES: u8 = 1;
const PREFIX_LEN: usize = 3;

/// Rows that one write expires.
const EXPIRED_MAX: usize = 500;

/// Gets a key and its value, and decides whether a scan goes on.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// One group's part of an index.
pub trait OrderedBytes {
    /// Visits the entries of a range that is not empty, as of one moment.
    fn scan(&self, range: Range<&[u8]>, backwards: bool, visit: Visit<'_>) -> Result<(), RowsError>;
}

/// The index has failed, or contradicts the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the device store can't be read: {0}")]
pub struct RowsError(pub String);

/// What one log entry changes in the index, atomically and in this order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IndexUpdate {
    pub cleared: Vec<Range<Vec<u8>>>,
    /// `None` deletes a key.
    pub entries: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredRow {
    written: u64,
    pub row: Row,
}

impl IndexUpdate {
    /// `None` for a command that has changed no row.
    pub fn new(log_index: u64, command: &GroupCommand, applied: &Applied) -> Option<IndexUpdate> {
        let mut update = IndexUpdate::default();
        match (command, applied) {
            (GroupCommand::DeviceStore(StoreWrite { slot, changes, .. }), Applied::DeviceStore(Ok(()))) => {
                for RowChange { key, old, new } in changes {
                    let old_expiry = old.and_then(|old| old.expires_s);
                    update.entries.extend(old_expiry.map(|expires_s| (expiry_key(*slot, expires_s, &key.0), None)));
                    update.set(log_index, *slot, key, new.as_ref());
                }
            }
            (
                GroupCommand::Migration(MigrationCommand { step: MigrationStep::Import(piece), .. }),
                Applied::Migration(Ok(Migrated::Imported)),
            ) => piece.rows.iter().for_each(|(slot, key, row)| update.set(log_index, *slot, key, Some(row))),
            (_, Applied::Migration(Ok(Migrated::Deleted(slots)))) => {
                update
                    .cleared
                    .extend(slots.iter().map(|slot| index_key(*slot, ROWS, &[])..index_key(*slot, EXPIRIES + 1, &[])));
            }
            _ => return None,
        }
        Some(update)
    }

    fn set(&mut self, written: u64, slot: Slot, key: &RowKey, row: Option<&Row>) {
        self.entries.push((index_key(slot, ROWS, &key.0), row.map(|row| versioned::encode(&[], &(written, row)))));
        let expiry = row.and_then(|row| row.expires_s);
        self.entries.extend(expiry.map(|expires_s| (expiry_key(slot, expires_s, &key.0), Some(Vec::new()))));
    }
}

/// Reads the rows in a leader's index, and prepares writes from them.
pub struct Rows<'a> {
    pub index: &'a dyn OrderedBytes,
    /// The index has all log entries up to this one, and perhaps later ones.
    pub applied: u64,
}

impl Rows<'_> {
    /// Deletes some of the rows that have expired, of which none did so before `from_s`.
    pub fn expire(&self, slot: Slot, from_s: u64, now_s: u64) -> Result<StoreWrite, RowsError> {
        let (mut expired, mut next_expiry_s) = (Vec::new(), None);
        let (first, end) = (expiry_key(slot, from_s, &[]), index_key(slot, EXPIRIES + 1, &[]));
        self.index.scan(&first[..]..&end[..], false, &mut |key, _| {
            let (time, key) = key[PREFIX_LEN..].split_first_chunk().expect("the index checks its checksums");
            let expires_s = u64::from_be_bytes(*time);
            if expires_s >= now_s || expired.len() == EXPIRED_MAX {
                next_expiry_s = Some(expires_s);
                return ControlFlow::Break(());
            }
            expired.push(RowKey(key.to_vec()));
            ControlFlow::Continue(())
        })?;
        let changes = expired.into_iter().map(|key| Ok(RowChange::new(self.get(slot, &key)?.as_ref(), key, None)));
        Ok(self.write(slot, changes.collect::<Result<_, _>>()?, Purpose::Expire { next_expiry_s }))
    }

    /// Writes the next rows again; without `after`, it begins a compaction. Also returns where to go on, if rows may follow.
    pub fn compact(&self, slot: Slot, after: Option<&RowKey>) -> Result<(StoreWrite, Option<RowKey>), RowsError> {
        let mut room = piece_bytes();
        let rows = self.take(slot, after, &mut room)?;
        let next = rows.last().filter(|_| room == 0).map(|(key, _)| key.clone());
        let changes = rows.into_iter().map(|(key, old)| RowChange::new(Some(&old), key, Some(old.row.clone())));
        Ok((
            self.write(
                slot,
                changes.collect(),
                if after.is_none() { Purpose::BeginCompaction } else { Purpose::Write },
            ),
            next,
        ))
    }

    /// Completes a migration's piece.
    pub fn export(&self, Export { from, snapshot, partitions }: Export) -> Result<Piece, RowsError> {
        let (mut rows, mut room) = (Vec::new(), piece_bytes() - snapshot.len());
        let last = from.last_row.as_ref();
        for &(slot, _) in partitions.iter().filter(|(slot, _)| last.is_none_or(|(last, _)| last <= slot)) {
            let after = last.filter(|(last, _)| *last == slot).map(|(_, key)| key);
            rows.extend(self.take(slot, after, &mut room)?.into_iter().map(|(key, stored)| (slot, key, stored.row)));
        }
        let piece = Piece { from, snapshot, rows, is_last: room > 0 };
        let (found, counted) = (piece.end().rows, partitions.iter().map(|(_, rows)| rows).sum());
        if piece.is_last && found != counted {
            return Err(RowsError(format!("the index has {found} rows of the migrating slots, and the log {counted}")));
        }
        Ok(piece)
    }

    /// The partition's number of rows, and the oldest of their last writes.
    pub fn census(&self, slot: Slot) -> Result<(u64, Option<u64>), RowsError> {
        let (mut rows, mut oldest) = (0, None);
        self.scan(slot, &(Vec::new()..vec![u8::MAX]), false, |_, stored| {
            (rows, oldest) = (rows + 1, Some(stored.written.min(oldest.unwrap_or(u64::MAX))));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((rows, oldest))
    }

    /// The next rows, until they have used up `room` bytes.
    fn take(
        &self,
        slot: Slot,
        after: Option<&RowKey>,
        room: &mut usize,
    ) -> Result<Vec<(RowKey, StoredRow)>, RowsError> {
        let mut rows = Vec::new();
        if *room > 0 {
            self.scan(
                slot,
                &(after.map(RowKey::successor).unwrap_or_default()..vec![u8::MAX]),
                false,
                |key, stored| {
                    *room = room.saturating_sub(stored.row.bytes(&key) as usize);
                    rows.push((key, stored));
                    Ok(if *room > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
                },
            )?;
        }
        Ok(rows)
    }

    pub(super) fn get(&self, slot: Slot, key: &RowKey) -> Result<Option<StoredRow>, RowsError> {
        let mut found = None;
        self.scan(slot, &(key.0.clone()..key.successor()), false, |_, stored| {
            found = Some(stored);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(found)
    }

    pub(super) fn scan(
        &self,
        slot: Slot,
        keys: &Range<Vec<u8>>,
        backwards: bool,
        mut visit: impl FnMut(RowKey, StoredRow) -> Result<ControlFlow<()>, RowsError>,
    ) -> Result<(), RowsError> {
        if keys.is_empty() {
            return Ok(());
        }
        let ([first, end], mut failure) = ([&keys.start, &keys.end].map(|key| index_key(slot, ROWS, key)), None);
        self.index.scan(&first[..]..&end[..], backwards, &mut |key, value| {
            let stored = versioned::decode_body(value).map_err(|error| RowsError(error.to_string()));
            stored.and_then(|stored| visit(RowKey(key[PREFIX_LEN..].to_vec()), stored)).unwrap_or_else(|error| {
                failure = Some(error);
                ControlFlow::Break(())
            })
        })?;
        failure.map_or(Ok(()), Err)
    }

    pub(super) fn write(&self, slot: Slot, changes: Vec<RowChange>, purpose: Purpose) -> StoreWrite {
        StoreWrite { slot, read_at: self.applied, changes, purpose }
    }
}

impl RowChange {
    pub(super) fn new(old: Option<&StoredRow>, key: RowKey, new: Option<Row>) -> RowChange {
        let old =
            old.map(|old| Replaced { written: old.written, bytes: old.row.bytes(&key), expires_s: old.row.expires_s });
        RowChange { key, old, new }
    }
}

impl RowKey {
    /// The least bytes that are greater.
    pub(super) fn successor(&self) -> Vec<u8> {
        [&self.0[..], &[0]].concat()
    }
}

fn index_key(slot: Slot, space: u8, rest: &[u8]) -> Vec<u8> {
    [&slot.0.to_be_bytes()[..], &[space], rest].concat()
}

fn expiry_key(slot: Slot, expires_s: u64, key: &[u8]) -> Vec<u8> {
    index_key(slot, EXPIRIES, &[&expires_s.to_be_bytes(), key].concat())
}
