//! Migration: how slots of keyed state move to another group while they are in use.
//!
//! ```text
//!  catalog: begin ─▶ source: freeze ─▶ target: import, piece by piece ─▶ catalog: commit ─▶ source: release ─▶ catalog: end
//!                    └───────────────── calls for these slots wait ───────────────────┘
//! ```
//! Invariant: at most one group serves a slot, and at least one has all of its state. A group takes part in one migration at a
//! time, in the order of their ids. So one number fences the delayed commands of all earlier ones.
//!
//! Not here: what the commands do (`group/slots.rs`), and the queue of migrations (`catalog/homes.rs`).

use braid_probe::{Limit, limit};
use serde::{Deserialize, Serialize};

use crate::device_store::{Row, RowKey};
use crate::slot::{Slot, SlotSet};
use crate::versioned::as_bytes;

/// A piece shares its target's log with records, and must not hold them up for long.
pub const PIECE_BYTES: usize = 512 << 10;

pub(crate) fn piece_bytes() -> usize {
    limit(Limit::PieceBytes, PIECE_BYTES)
}

/// The catalog's revision that began a migration.
pub type MigrationId = u64;

/// A data group's part in a migration. It may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationCommand {
    pub id: MigrationId,
    pub slots: SlotSet,
    pub step: MigrationStep,
}

/// The order of the variants is the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationStep {
    /// The source stops serving the slots.
    Freeze,
    /// The target stores a piece, if it is the next one. After the last one, it serves the slots.
    Import(Piece),
    /// The source deletes its copy.
    Release,
    /// For a restore: the group gives up its migration, and serves exactly these slots, with what it has of them.
    Reset,
}

/// How much of a migration its target has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// Of the snapshot.
    pub bytes: u64,
    pub rows: u64,
    pub last_row: Option<(Slot, RowKey)>,
}

/// A part of the frozen slots: of their snapshot, which has all state that is held in memory, and of the device store's rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    pub from: Cursor,
    #[serde(with = "as_bytes")]
    pub snapshot: Vec<u8>,
    /// In ascending order.
    pub rows: Vec<(Slot, RowKey, Row)>,
    pub is_last: bool,
}

/// What the source's state contributes to a piece. Its index has the rest.
#[derive(Clone, Debug)]
pub struct Export {
    pub(crate) from: Cursor,
    /// At most [`PIECE_BYTES`].
    pub(crate) snapshot: Vec<u8>,
    /// The frozen ones in ascending order, each with its number of rows.
    pub(crate) partitions: Vec<(Slot, u64)>,
}

impl Piece {
    /// Where the next piece begins.
    pub fn end(&self) -> Cursor {
        Cursor {
            bytes: self.from.bytes + self.snapshot.len() as u64,
            rows: self.from.rows + self.rows.len() as u64,
            last_row: self
                .rows
                .last()
                .map(|(slot, key, _)| (*slot, key.clone()))
                .or_else(|| self.from.last_row.clone()),
        }
    }
}

/// What a [`MigrationCommand`] did to the device store's rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Migrated {
    NoRows,
    /// Those of the piece were added.
    Imported,
    /// Those of these slots were deleted.
    Deleted(Vec<Slot>),
}

/// Why a [`MigrationCommand`] changed nothing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MigrationRefused {
    #[error("migration {id} is over: the Raft group knows migration {known}")]
    Stale { id: MigrationId, known: MigrationId },
    #[error("migration {0} does not fit the Raft group's slots")]
    Unfit(MigrationId),
    #[error("the snapshot of migration {0} can't be decoded")]
    Malformed(MigrationId),
}
