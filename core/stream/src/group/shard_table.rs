//! A group's shards in two sorted arrays.
//!
//! A batch for thousands of shards looks each of them up on every replica. The ids lie side by side, so that search stays in the
//! CPU's cache; a B-tree has them between its large values. Shards are added rarely, and mostly at the end.
//!
//! Invariant: it is encoded like a `BTreeMap<ShardId, Shard>`, which is what released checkpoints contain.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize, Serializer};

use crate::ids::{ShardId, StreamId};
use crate::prefetch::prefetch;
use crate::shard::Shard;

#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<ShardId, Shard>")]
pub(super) struct ShardTable {
    ids: Vec<ShardId>,
    shards: Vec<Shard>,
}

impl ShardTable {
    pub fn get(&self, id: &ShardId) -> Option<&Shard> {
        self.position(id).map(|at| &self.shards[at])
    }

    pub fn get_mut(&mut self, id: &ShardId) -> Option<&mut Shard> {
        self.position(id).map(|at| &mut self.shards[at])
    }

    /// The position of each of these shards, for [`ShardTable::at`], until one is added or removed. Also prefetches them.
    pub fn locate(&self, ids: impl Iterator<Item = ShardId>) -> Vec<Option<usize>> {
        ids.map(|id| self.position(&id).inspect(|at| prefetch(&self.shards[*at]))).collect()
    }

    pub fn at(&mut self, position: usize) -> &mut Shard {
        &mut self.shards[position]
    }

    /// In the order of their ids.
    pub fn all(&self) -> &[Shard] {
        &self.shards
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ShardId, &Shard)> {
        self.ids.iter().zip(&self.shards)
    }

    pub fn of_stream(&self, stream: StreamId) -> &[Shard] {
        &self.shards[self.positions(stream)]
    }

    pub fn of_stream_mut(&mut self, stream: StreamId) -> &mut [Shard] {
        let positions = self.positions(stream);
        &mut self.shards[positions]
    }

    /// Adds shards that it does not have yet. Only those with higher ids move, and each of them once.
    pub fn extend(&mut self, mut new: BTreeMap<ShardId, Shard>) {
        let Some(first) = new.keys().next() else { return };
        let at = self.ids.partition_point(|id| id < first);
        new.extend(self.ids.drain(at..).zip(self.shards.drain(at..)));
        self.ids.extend(new.keys());
        self.shards.extend(new.into_values());
    }

    /// Removes these shards in one pass.
    pub fn remove_all(&mut self, ids: &[ShardId]) {
        let mut gone = ids.to_vec();
        gone.sort_unstable();
        let entries = self.ids.drain(..).zip(self.shards.drain(..));
        (self.ids, self.shards) = entries.filter(|(id, _)| gone.binary_search(id).is_err()).unzip();
    }

    fn position(&self, id: &ShardId) -> Option<usize> {
        // As one number, so that the search has no branch to mispredict.
        let key = |id: &ShardId| u64::from(id.stream.0) << u32::BITS | u64::from(id.index);
        self.ids.binary_search_by_key(&key(id), key).ok()
    }

    fn positions(&self, stream: StreamId) -> Range<usize> {
        self.ids.partition_point(|id| id.stream < stream)..self.ids.partition_point(|id| id.stream <= stream)
    }
}

impl From<BTreeMap<ShardId, Shard>> for ShardTable {
    fn from(map: BTreeMap<ShardId, Shard>) -> ShardTable {
        let (ids, shards) = map.into_iter().unzip();
        ShardTable { ids, shards }
    }
}

impl Serialize for ShardTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}
