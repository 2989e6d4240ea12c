//! How producers follow their shards through splits, merges and moves. The staged pieces are a section of a data group's state.
//!
//! Invariant: a group keeps the numbers for a sealed shard's keys until its successors are open, and a successor starts with them.
//! Staged pieces have no effect before that, and don't expire.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use braid_probe::{Bug, Mark, planted, reachable};
use serde::{Deserialize, Serialize};

use super::Group;
use super::areas::{self, Keys};
use crate::extent::ExtentRefused;
use crate::hash::HashRange;
use crate::ids::{ShardId, StreamId};
use crate::level::Level;
use crate::name::ProducerName;
use crate::producer::Inherited;
use crate::producer::pieces::{ExportProducers, ProducerPiece, StageProducers, Successor, piece_entries};
use crate::shard::Shard;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Staged(BTreeMap<Successor, BTreeMap<ProducerName, Inherited>>);

impl Staged {
    pub(super) fn remove_stream(&mut self, stream: StreamId) {
        self.0.retain(|successor, _| successor.shard.stream != stream);
    }
}

/// Why shards were opened.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    Created,
    Moved,
}

impl Group {
    pub(crate) fn has_staged_producers(&self) -> bool {
        !self.staged.0.is_empty()
    }

    pub(super) fn export_producers(&self, command: &ExportProducers) -> Result<ProducerPiece, ExtentRefused> {
        let range = |&index| {
            let shard = ShardId { stream: command.stream, index };
            match self.stored_shard(shard) {
                Some(stored) if !stored.is_open() || self.has_left(shard) => Ok(stored.range),
                _ => Err(ExtentRefused::NotSealed { shard }),
            }
        };
        let keys = command.shards.iter().map(range).collect::<Result<Keys, _>>()?;
        Ok(self.producers.export(command.stream, &keys, command.from.as_ref(), piece_entries()))
    }

    pub(super) fn stage_producers(&mut self, command: &StageProducers) -> Result<(), ExtentRefused> {
        let shard = command.successor.shard;
        self.gone.may_open(shard)?;
        match command.revision {
            Some(revision) => self.check_fence(shard.stream, revision)?,
            None if self.has_left(shard) => return Err(super::OpenRefused::Moved { shard }.into()),
            None => {}
        }
        if self.shard(shard).is_some() {
            return Ok(()); // an earlier attempt has opened it
        }
        reachable!(Mark::ProducersStaged);
        let staged = self.staged.0.entry(command.successor).or_default();
        for inherited in &command.producers {
            let known = staged.entry(inherited.producer.clone()).or_insert_with(|| inherited.clone());
            known.epoch = known.epoch.max(inherited.epoch);
            known.last_ms = known.last_ms.max(inherited.last_ms);
            for &area in &inherited.areas {
                areas::overwrite(&mut known.areas, area);
            }
        }
        Ok(())
    }

    /// Gives the shards that a command has just opened their staged producers, and those of the command. `opened` is sorted.
    pub(super) fn inherit_producers(&mut self, opened: &[ShardId], origin: Origin, carried: &[&Inherited]) {
        for ids in opened.chunk_by(|a, b| a.stream == b.stream) {
            let stream = ids[0].stream;
            let mut shards: Vec<&Shard> = ids.iter().filter_map(|id| self.shards.by_id.get(id)).collect();
            shards.sort_unstable_by_key(|shard| shard.range);
            if self.head.level < Level::PROOFS {
                self.producers.inherit_by_shard(stream, &shards, carried);
                continue;
            }
            let successors = shards.iter().map(|shard| Successor { shard: shard.id, created_s: shard.created_s });
            let staged: Vec<_> = successors.filter_map(|successor| self.staged.0.remove(&successor)).collect();
            let mut legacy: Vec<&Inherited> = staged.iter().flat_map(BTreeMap::values).collect();
            if planted(Bug::StagedProducerLost) {
                legacy.pop();
            }
            legacy.extend(carried);

            // The numbers of a parent in this group are current. For any other key, the group can only have outdated ones.
            let mut outdated: Keys = shards.iter().map(|shard| shard.range).collect();
            if origin == Origin::Created {
                let parents = shards.iter().flat_map(|shard| shard.parents).flatten();
                for parent in parents.filter_map(|index| self.shards.by_id.get(&ShardId { stream, index })) {
                    outdated.take(parent.range);
                }
            }
            self.producers.inherit(stream, &shards, &outdated, &legacy);
        }
    }

    /// The group has reached level 15: joins each producer's lists, including those of shards that are on their way to another group.
    pub(super) fn join_producers_lists(&mut self) {
        for moved in self.extents.departed.values_mut() {
            let producers = std::mem::take(&mut moved.producers);
            if !producers.is_empty() {
                self.producers.inherit_by_shard(moved.shard.id.stream, &[&moved.shard], &Vec::from_iter(&producers));
            }
        }
        for stream in Vec::from_iter(self.producers.streams()) {
            self.producers.join_lists(stream, &self.newest_keys(stream));
        }
    }

    /// Frees the numbers that only forgotten shards needed.
    pub(super) fn prune_forgotten_numbers(&mut self, stream: StreamId) {
        let needed = self.stored_shards_of(stream).map(|shard| shard.range).collect();
        self.producers.prune(stream, &needed);
    }

    /// Frees the numbers of the stream's departed shards. All of them must be known to have arrived.
    pub(super) fn prune_departed_numbers(&mut self, stream: StreamId) {
        let newest = self.newest_keys(stream);
        let needed = self.shards_of(stream).flat_map(|shard| newest[&shard.id.index].ranges()).copied().collect();
        self.producers.prune(stream, &needed);
    }

    /// By shard index, the keys for which the group stores no later shard.
    fn newest_keys(&self, stream: StreamId) -> BTreeMap<u32, Keys> {
        let mut shards: Vec<&Shard> = self.stored_shards_of(stream).collect();
        shards.sort_unstable_by_key(|shard| Reverse(shard.id.index));
        let mut rest = Keys::from_iter([HashRange::FULL]);
        shards.into_iter().map(|shard| (shard.id.index, rest.take(shard.range))).collect()
    }

    /// By stream with producers, the longest retention of its shards.
    pub(super) fn producers_retentions(&self) -> BTreeMap<StreamId, u64> {
        let retention_ms = |stream| match self.shards_of(stream).map(|shard| shard.retention_ms).max() {
            // All shards have left, and their numbers wait here until they have arrived.
            None if self.level() >= Level::PROOFS => {
                self.stored_shards_of(stream).map(|shard| shard.retention_ms).max()
            }
            own => own,
        };
        self.producers.streams().map(|stream| (stream, retention_ms(stream).unwrap_or(0))).collect()
    }
}
