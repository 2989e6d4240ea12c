//! The streams and shards that a data group has removed: a section of its state.
//!
//! Invariant: a delayed `OpenShards` cannot bring back a dropped stream or a forgotten shard. Entries do not stay
//! forever: a trim removes those that are older than any command that could still arrive.

use std::collections::BTreeMap;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::shards::Shards;
use super::{Group, OpenRefused, Violation};
use crate::ids::{ShardId, StreamId};
use crate::limits::DROPPED_MS;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Gone {
    /// Dropped streams, with the time in group time.
    pub(super) streams: BTreeMap<StreamId, u64>,
    /// Forgotten shards, with the time in group time.
    pub(super) shards: BTreeMap<ShardId, u64>,
}

impl Group {
    /// The streams that the group has dropped within the last day.
    pub(crate) fn dropped_streams(&self) -> impl Iterator<Item = StreamId> {
        self.gone.streams.keys().copied()
    }

    /// The indexes of the stream's shards that the group has forgotten within the last day.
    pub(crate) fn forgotten_shards(&self, stream: StreamId) -> impl Iterator<Item = u32> {
        self.gone.shards.keys().filter(move |id| id.stream == stream).map(|id| id.index)
    }
}

impl Gone {
    pub(super) fn may_open(&self, shard: ShardId) -> Result<(), OpenRefused> {
        if self.streams.contains_key(&shard.stream) {
            return Err(OpenRefused::StreamDropped { shard });
        }
        if self.shards.contains_key(&shard) && !planted(Bug::LateOpenRevives) {
            return Err(OpenRefused::Forgotten { shard });
        }
        Ok(())
    }
    pub(super) fn expire(&mut self, now_ms: u64) {
        let is_recent = |gone_ms: &u64| now_ms.saturating_sub(*gone_ms) < DROPPED_MS;
        self.streams.retain(|_, dropped_ms| is_recent(dropped_ms));
        self.shards.retain(|_, forgotten_ms| is_recent(forgotten_ms));
    }

    pub(super) fn check(&self, shards: &Shards, found: &mut Vec<Violation>) {
        for &stream in self.streams.keys() {
            if shards.of(stream).next().is_some() {
                found.push(Violation::DroppedStreamHasShards { stream });
            }
        }
    }
}
