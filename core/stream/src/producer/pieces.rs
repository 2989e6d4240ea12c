//! How a sealed shard's producers reach its successor if they are too many for one message. Needs feature level 15.
//!
//! ```text
//!  source: seal ─▶ source: export a piece ─▶ target: stage it ─▶ … ─▶ target: open, with all that is staged
//! ```
//! Invariant: the numbers for a sealed shard's keys don't change until its successor is open. So any piece may be repeated.

use braid_probe::{Bug, Limit, limit, planted};
use serde::{Deserialize, Serialize};

use super::Inherited;
use crate::hash::HashKey;
use crate::ids::{ShardId, StreamId};
use crate::name::ProducerName;

/// The producers plus their areas in one piece: less than a megabyte, because a piece shares its target's log with records.
pub const PIECE_ENTRIES: usize = 4_096;

/// Reads a piece of what the successors of sealed shards have to know. It changes nothing: the log only orders it after the seal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExportProducers {
    pub stream: StreamId,
    pub shards: Vec<u32>,
    /// `None` for the first piece.
    pub from: Option<PieceStart>,
}

/// Where a piece begins. One producer may have more areas than a piece holds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PieceStart {
    pub producer: ProducerName,
    pub key: HashKey,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ProducerPiece {
    pub producers: Vec<Inherited>,
    /// `None` in the last piece.
    pub next: Option<PieceStart>,
}

/// Keeps a piece for the command that opens `successor`. All shards of that command inherit it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StageProducers {
    pub successor: Successor,
    /// The catalog's revision that began the move; `None` for a split or merge.
    pub revision: Option<u64>,
    pub producers: Vec<Inherited>,
}

/// A shard that is about to be opened.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Successor {
    pub shard: ShardId,
    /// After a restore, another shard may get the same id.
    pub created_s: u64,
}

/// Whether the producers may travel in the command that opens the successors.
pub fn fit_one_piece<'a>(producers: impl IntoIterator<Item = &'a Inherited>) -> bool {
    let entries: usize = producers.into_iter().map(|producer| 1 + producer.areas.len()).sum();
    entries <= piece_entries() || planted(Bug::HandOverInOneMessage)
}

pub(crate) fn piece_entries() -> usize {
    limit(Limit::PieceEntries, PIECE_ENTRIES)
}
