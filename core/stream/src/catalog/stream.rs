//! A stream in the catalog: name, status, settings, and the hash range and group of each shard.
//!
//! Invariant (checked by `Catalog::check`): the open shards tile the hash space. Shard indexes are assigned without
//! gaps and never reused. A child's creation second is greater than its parents'.
//!
//! Not here: the state of the shards' records (offsets, trimming). Only their groups know it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::catalog_command::CreateStream;
use crate::hash::HashRange;
use crate::ids::{GroupId, ShardId, StreamId};
use crate::limits::LimitOverrides;
use crate::name::StreamName;
use crate::shard::{ShardSpec, ShardState};
use crate::shard_map::{NotTiled, Route, ShardMap};

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamStatus {
    /// The stream has an id and its shards have groups, but some groups may not have opened the shards yet.
    Creating,
    Active,
    /// Shards are being split or merged, or settings changed. Reads and writes are served.
    Updating,
    /// Some groups may still have its shards. Its name is still reserved.
    Deleting,
}

/// Who sets the number of shards.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamMode {
    Provisioned,
    OnDemand,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stream {
    pub id: StreamId,
    pub name: StreamName,
    pub status: StreamStatus,
    pub mode: StreamMode,
    pub created_ms: u64,
    pub retention_ms: u64,
    pub limits: LimitOverrides,
    /// The index of the next new shard.
    pub next_shard: u32,
    /// All open and closed shards, by index.
    pub shards: BTreeMap<u32, StreamShard>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamShard {
    pub range: HashRange,
    /// Its home. Only an open shard moves.
    pub group: GroupId,
    pub created_s: u64,
    pub parents: [Option<u32>; 2],
    pub state: ShardState,
}

impl StreamShard {
    pub fn is_open(&self) -> bool {
        matches!(self.state, ShardState::Open)
    }
}

impl Stream {
    /// `places` has the group of each shard. `created_s` is the creation second of all shards.
    pub(super) fn create(
        id: StreamId,
        command: &CreateStream,
        created_ms: u64,
        created_s: u64,
        places: Vec<GroupId>,
    ) -> Stream {
        let ranges = HashRange::split_even(command.shards);
        assert_eq!(ranges.len(), places.len(), "every shard has a place");
        let shards = ranges.into_iter().zip(places).map(|(range, group)| StreamShard {
            range,
            group,
            created_s,
            parents: [None, None],
            state: ShardState::Open,
        });
        Stream {
            id,
            name: command.name.clone(),
            status: StreamStatus::Creating,
            mode: command.mode,
            created_ms,
            retention_ms: command.retention_ms,
            limits: command.limits,
            next_shard: command.shards,
            shards: (0..).zip(shards).collect(),
        }
    }

    pub fn shard_id(&self, index: u32) -> ShardId {
        ShardId { stream: self.id, index }
    }

    /// The groups that hold the stream's shards, open or closed.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.shards.values().map(|shard| shard.group).collect()
    }

    /// The shards of this stream that `group` must have open.
    pub fn specs_in(&self, group: GroupId) -> Vec<ShardSpec> {
        let open = |shard: &StreamShard| shard.group == group && shard.is_open();
        let shards = self.shards.iter().filter(|(_, shard)| open(shard));
        shards.map(|(&index, shard)| self.spec(index, shard)).collect()
    }

    /// The specification with which a group opens a shard of this stream.
    pub(super) fn spec(&self, index: u32, shard: &StreamShard) -> ShardSpec {
        ShardSpec {
            id: self.shard_id(index),
            range: shard.range,
            created_s: shard.created_s,
            parents: shard.parents,
            retention_ms: self.retention_ms,
            limits: self.limits.resolve(),
        }
    }

    /// The map from hash keys to open shards. An error means that an invariant is broken.
    pub fn shard_map(&self) -> Result<ShardMap, NotTiled> {
        let open = self.shards.iter().filter(|(_, shard)| shard.is_open());
        let routes = open.map(|(&index, &StreamShard { range, group, created_s, .. })| Route {
            range,
            shard: self.shard_id(index),
            group,
            created_s,
        });
        ShardMap::new(routes.collect())
    }
}
