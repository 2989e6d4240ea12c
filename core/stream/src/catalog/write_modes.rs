//! How streams take records: which compress them, and which ignore their keys to choose a shard. A section of the catalog.
//!
//! Invariant: only existing streams are listed, and none before feature level 21.
//!
//! Not here: the commands. Both modes change as attributes (`attributes.rs`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Catalog, Violation};
use crate::ids::StreamId;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct WriteModes {
    compressed: BTreeSet<StreamId>,
    distributed: BTreeSet<StreamId>,
}

impl Catalog {
    /// Whether the stream's new records are compressed. Those of an encrypted stream never are: their lengths would reveal
    /// something of their content.
    pub fn is_compressed(&self, stream: StreamId) -> bool {
        self.write_modes.compressed.contains(&stream) && !self.is_encrypted(stream)
    }

    /// Whether the stream spreads records evenly over its shards, whatever their keys are.
    pub fn distributes_evenly(&self, stream: StreamId) -> bool {
        self.write_modes.distributed.contains(&stream)
    }

    pub(super) fn check_write_modes(&self, found: &mut Vec<Violation>) {
        let WriteModes { compressed, distributed } = &self.write_modes;
        let gone = compressed.union(distributed).filter(|stream| self.stream_by_id(**stream).is_none());
        found.extend(gone.map(|&stream| Violation::WrongAttributes { stream }));
    }
}

impl WriteModes {
    pub(super) fn set_compressed(&mut self, stream: StreamId, is_on: bool) {
        set(&mut self.compressed, stream, is_on);
    }

    pub(super) fn set_distributed(&mut self, stream: StreamId, is_on: bool) {
        set(&mut self.distributed, stream, is_on);
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.compressed.remove(&stream);
        self.distributed.remove(&stream);
    }
}

fn set(streams: &mut BTreeSet<StreamId>, stream: StreamId, is_on: bool) {
    if is_on {
        streams.insert(stream);
    } else {
        streams.remove(&stream);
    }
}
