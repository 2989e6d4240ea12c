//! The revisions of the settings that a data group has received: a section of its state.
//!
//! Invariant: a stream's shards have the settings of the newest revision received, in whatever order the commands
//! arrive.
//!
//! Not here: the settings themselves. Each shard has its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Violation;
use super::gone::Gone;
use crate::ids::StreamId;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The catalog's revision of each stream whose settings changed.
    pub(super) revisions: BTreeMap<StreamId, u64>,
}

impl Settings {
    /// Stores `revision`. Returns false if it is not newer than the known one.
    pub(super) fn renew(&mut self, stream: StreamId, revision: u64) -> bool {
        let is_newer = self.revisions.get(&stream).is_none_or(|known| *known < revision);
        if is_newer {
            self.revisions.insert(stream, revision);
        }
        is_newer
    }

    pub(super) fn check(&self, gone: &Gone, found: &mut Vec<Violation>) {
        let dropped = self.revisions.keys().filter(|stream| gone.streams.contains_key(stream));
        found.extend(dropped.map(|&stream| Violation::DroppedStreamHasSettings { stream }));
    }
}
