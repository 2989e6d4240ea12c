//! Mirrors: a stream that is an exact, read-only copy of one in another cluster (ADR 50).
//!
//! ```text
//!  source   shard 0 ── records 0 … 899, closed ─┬─ shard 1 ── 0 … 41
//!                                               └─ shard 2 ── 0 … 17
//!  mirror   shard 0 ── records 0 … 512               its children open once it is complete
//! ```
//! Invariant: a mirror is a prefix of its source. It has the same shards, and each record has the same offset and arrival time. So a
//! sequence number names the same record at both sites. A forced promotion closes the mirror's shards, and continues in new ones.
//!
//! A data group knows a mirror by its only producer, the [`marker`]. That setting already reaches every group, child and new home.
//!
//! Not here: the catalog's part (`catalog/mirrors.rs`), and who carries the records (`pipeline/mirror/`).

pub mod calls;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, Offset, StreamId};
use crate::name::ProducerName;
use crate::producer::Inherited;

const MARKER: &str = "braid.mirror.read-only";

/// The only producer of every mirror. No client can write under this name.
pub fn marker() -> ProducerName {
    ProducerName::parse(MARKER).expect("it is a valid name")
}

pub fn is_marker(producer: &ProducerName) -> bool {
    producer.as_str() == MARKER
}

/// Names a stream among all clusters. A stream that is created again has another identity, and so has a restored one.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: ClusterId,
    pub stream: StreamId,
}

/// A data group's command for a mirror. The order of the variants is the format: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MirrorCommand {
    Skip(StreamId, Skip),
    /// Takes over what no copied slice says about the source's producers: new epochs, and the numbers of expired records.
    AdoptProducers(StreamId, Vec<Inherited>),
}

/// Continues a shard at a later offset. Offsets have no gaps, so its earlier records become unreadable.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Skip {
    pub shard: u32,
    /// The shard's next offset must be this one.
    pub from: Offset,
    pub to: Offset,
    /// About the size of all records below `to`. Estimates divide a shard's size by its next offset.
    pub bytes: u64,
}

/// Why a data group refuses a mirror's slice or command.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MirrorRefused {
    #[error("the stream is not a mirror any more")]
    Promoted,
    #[error("the source's clock is ahead of this cluster's: its records arrive {by_ms} ms in the future")]
    Ahead { by_ms: u64 },
    #[error("the source's offsets or times don't ascend")]
    OutOfOrder,
}
