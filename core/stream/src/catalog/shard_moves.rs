//! The moves of shards between groups that are in progress: a section of the catalog. See [`crate::extent`].
//!
//! ```text
//!  BeginShardMoves ─▶ for each hop: the source seals ─▶ the target opens ─▶ EndShardMoves
//! ```
//! Invariant: a move that has begun is always completed. It begins only while its stream is ACTIVE, and leaves it so. A change of
//! the stream that is decided meanwhile reaches the groups after the move.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, ReshardError, StreamError, StreamStatus, TopologyError, Violation};
use crate::command::SetSettings;
use crate::extent::SealExtents;
use crate::ids::{GroupId, StreamId};

/// The source and the target of a move.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Hop {
    pub from: GroupId,
    pub to: GroupId,
}

/// Shards of one stream, by the way that they take.
pub type Hops = BTreeMap<Hop, BTreeSet<u32>>;

/// One stream's moves.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardMoves {
    /// The revision that began them.
    pub revision: u64,
    /// Those that are not committed yet.
    pub hops: Hops,
}

/// What the groups of one hop are told.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HopOrders {
    pub hop: Hop,
    pub seal: SealExtents,
    pub settings: SetSettings,
}

/// A copy of all that the catalog knows about one stream's moves.
#[derive(Clone, Debug)]
pub struct PendingMoves {
    stream: StreamId,
    moves: ShardMoves,
    settings: SetSettings,
}

impl PendingMoves {
    /// The orders for each hop.
    pub fn orders(&self, at_ms: u64) -> Vec<HopOrders> {
        let revision = self.moves.revision;
        let orders = self.moves.hops.iter().map(|(&hop, shards)| HopOrders {
            hop,
            seal: SealExtents { at_ms, stream: self.stream, revision, shards: shards.iter().copied().collect() },
            settings: self.settings.clone(),
        });
        orders.collect()
    }
}

impl Catalog {
    /// The moves in progress.
    pub fn shard_moves(&self) -> &BTreeMap<StreamId, ShardMoves> {
        &self.shard_moves
    }

    /// Whether this hop of the moves that began with `revision` is not committed yet.
    pub fn is_hopping(&self, stream: StreamId, revision: u64, hop: Hop) -> bool {
        self.shard_moves.get(&stream).is_some_and(|moves| moves.revision == revision && moves.hops.contains_key(&hop))
    }

    /// What is left to do of a stream's moves.
    pub fn hop_orders(&self, id: StreamId, at_ms: u64) -> Vec<HopOrders> {
        self.pending_moves(id).map(|pending| pending.orders(at_ms)).unwrap_or_default()
    }

    /// The stream's moves that are not committed yet, if it has any.
    pub fn pending_moves(&self, id: StreamId) -> Option<PendingMoves> {
        let moves = self.shard_moves.get(&id)?.clone();
        let settings = self.settings_of(self.stream_by_id(id)?, moves.revision);
        Some(PendingMoves { stream: id, moves, settings })
    }

    pub(super) fn begin_shard_moves(&mut self, id: StreamId, hops: &Hops) -> Result<(), CatalogError> {
        let stream = self.stream_by_id(id).ok_or(StreamError::NoSuchStream { stream: id })?;
        if stream.status != StreamStatus::Active {
            return Err(StreamError::Status { stream: id, status: stream.status }.into());
        }
        if self.shard_moves.contains_key(&id) {
            return Err(TopologyError::ShardsMoving.into());
        }
        let mut named = BTreeSet::new();
        for (hop, shards) in hops {
            self.check_takes_shards(hop.to)?;
            for &index in shards {
                let shard = stream.shard_id(index);
                let known = stream.shards.get(&index).ok_or(StreamError::from(ReshardError::NoSuchShard { shard }))?;
                if !known.is_open() {
                    return Err(StreamError::from(ReshardError::Closed { shard }).into());
                }
                if known.group != hop.from || hop.from == hop.to || !named.insert(index) {
                    return Err(TopologyError::ShardElsewhere { shard: index, group: known.group }.into());
                }
            }
        }
        if !named.is_empty() {
            let hops = hops.clone().into_iter().filter(|(_, shards)| !shards.is_empty()).collect();
            self.shard_moves.insert(id, ShardMoves { revision: self.head.revision + 1, hops });
        }
        Ok(())
    }

    /// Idempotent.
    pub(super) fn end_shard_moves(&mut self, id: StreamId, revision: u64, hop: Hop) {
        let Some(moves) = self.shard_moves.get_mut(&id).filter(|moves| moves.revision == revision) else { return };
        let stream = self.streams.by_id.get_mut(&id).expect("a stream outlives its moves");
        for index in moves.hops.remove(&hop).into_iter().flatten() {
            stream.shards.entry(index).and_modify(|shard| shard.group = hop.to);
        }
        if moves.hops.is_empty() {
            self.shard_moves.remove(&id);
        }
    }

    pub(super) fn check_shard_moves(&self, found: &mut Vec<Violation>) {
        for (&stream, moves) in &self.shard_moves {
            let is_sound = |(hop, shards): (&Hop, &BTreeSet<u32>)| {
                let shard = |index| self.stream_by_id(stream)?.shards.get(index);
                self.groups().contains_key(&hop.to)
                    && shards
                        .iter()
                        .all(|index| shard(index).is_some_and(|shard| shard.is_open() && shard.group == hop.from))
            };
            if moves.hops.is_empty() || !moves.hops.iter().all(is_sound) {
                found.push(Violation::WrongShardMoves { stream });
            }
        }
    }
}
