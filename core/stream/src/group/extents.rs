//! The shards that have moved into or out of a data group: a section of its state. See [`crate::extent`].
//!
//! Invariant: a shard that has left is not among the group's shards, so no rule for appends, reads or retention sees it. A delayed
//! command can neither bring it back nor seal it after its return: the stream's revision fences both.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, Mark, planted, sometimes};
use serde::{Deserialize, Serialize};

use super::areas::Keys;
use super::inheritance::{Origin, Staged};
use super::{Group, Violation};
use crate::command::ShardTrim;
use crate::extent::{
    ExtentCommand, ExtentRefused, ExtentsChanged, HandOver, MovedShard, OpenExtents, SealExtents, SealedExtent,
};
use crate::ids::{Offset, ShardId, StreamId};
use crate::level::Level;
use crate::limits::DROPPED_MS;
use crate::producer::Inherited;
use crate::shard::Shard;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Extents {
    /// The sealed extents of this group's shards, oldest first. Each has a readable record.
    pub(super) chains: BTreeMap<ShardId, Vec<SealedExtent>>,
    /// Shards that have left, and still have records here or are not known to have arrived.
    pub(super) departed: BTreeMap<ShardId, MovedShard>,
    /// Shards that have left and have no records here any more, with the group time. A delayed `OpenShards` must not create them anew.
    pub(super) tombstones: BTreeMap<ShardId, u64>,
}

impl Extents {
    pub(super) fn has_left(&self, shard: ShardId) -> bool {
        self.departed.contains_key(&shard) || self.tombstones.contains_key(&shard)
    }

    /// Forgets the extents that a trim has emptied, and old tombstones.
    pub(super) fn expire(&mut self, trims: &[ShardTrim], now_ms: u64) {
        for trim in trims {
            self.chains.entry(trim.shard).and_modify(|chain| chain.retain(|extent| extent.end > trim.below));
        }
        self.chains.retain(|_, chain| !chain.is_empty());
        self.tombstones.retain(|_, since_ms| now_ms.saturating_sub(*since_ms) < DROPPED_MS);
    }

    pub(super) fn remove_shards(&mut self, shards: &[ShardId]) {
        for shard in shards {
            self.chains.remove(shard);
        }
    }

    /// Returns the stream's departed shards.
    pub(super) fn remove_stream(&mut self, stream: StreamId) -> Vec<ShardId> {
        let departed = self.departed.keys().copied().filter(|shard| shard.stream == stream).collect();
        self.departed.retain(|shard, _| shard.stream != stream);
        self.chains.retain(|shard, _| shard.stream != stream);
        self.tombstones.retain(|shard, _| shard.stream != stream);
        departed
    }
}

impl Group {
    /// The sealed extents of one of this group's shards, oldest first. The records after them are in this group's log.
    pub fn sealed_extents(&self, shard: ShardId) -> &[SealedExtent] {
        self.extents.chains.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// This group's shards that have sealed extents, with these.
    pub fn moved_in(&self) -> impl Iterator<Item = (&Shard, &[SealedExtent])> {
        self.extents.chains.iter().filter_map(|(id, chain)| Some((self.shard(*id)?, chain.as_slice())))
    }

    /// Whether the shard has moved to another group. The group forgets that a day after the shard's last record here is gone.
    pub fn has_left(&self, shard: ShardId) -> bool {
        self.extents.has_left(shard)
    }

    /// The shards that have left and may have records here. Each ends where it was sealed.
    pub fn departed(&self) -> impl Iterator<Item = &MovedShard> {
        self.extents.departed.values()
    }

    /// The shards that may have records in this group's log: its own, and the departed ones.
    pub fn stored_shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards().chain(self.departed().map(|moved| &moved.shard))
    }

    /// The [stored shards](Group::stored_shards) of one stream.
    pub fn stored_shards_of(&self, stream: StreamId) -> impl Iterator<Item = &Shard> {
        let departed = self.extents.departed.range(ShardId { stream, index: 0 }..=ShardId { stream, index: u32::MAX });
        self.shards_of(stream).chain(departed.map(|(_, moved)| &moved.shard))
    }

    /// One of the [stored shards](Group::stored_shards).
    pub fn stored_shard(&self, id: ShardId) -> Option<&Shard> {
        self.shard(id).or_else(|| self.extents.departed.get(&id).map(|moved| &moved.shard))
    }

    /// The size of the records that this group has appended to `shard` since it was `before`.
    /// It is an estimate if the shard has arrived meanwhile, because a shard's size includes what its former homes have appended.
    pub fn appended_bytes(&self, shard: &Shard, before: &Group) -> u64 {
        let earlier = before.stored_shard(shard.id);
        let earlier_next = earlier.map_or(Offset::ZERO, |earlier| earlier.next);
        match self.sealed_extents(shard.id).last() {
            Some(extent) if extent.end > earlier_next => shard.estimate_bytes(shard.next.0 - extent.end.0),
            _ => shard.bytes.saturating_sub(earlier.map_or(0, |earlier| earlier.bytes)),
        }
    }

    /// The streams whose revision the group remembers. They include all with a shard that has moved in or out.
    pub fn fenced_streams(&self) -> impl Iterator<Item = StreamId> {
        self.settings.revisions.keys().copied()
    }

    pub(super) fn change_extents(&mut self, command: &ExtentCommand) -> Result<ExtentsChanged, ExtentRefused> {
        match command {
            ExtentCommand::Seal(seal) => self.seal_extents(seal),
            ExtentCommand::Open(open) => self.open_extents(open),
            ExtentCommand::ExportProducers(export) => self.export_producers(export).map(ExtentsChanged::Exported),
            ExtentCommand::StageProducers(stage) => self.stage_producers(stage).map(|()| ExtentsChanged::Staged),
            ExtentCommand::DiscardStaged => {
                self.staged = Staged::default();
                Ok(ExtentsChanged::Staged)
            }
            ExtentCommand::Trim { revision, horizons } => {
                for stream in BTreeSet::from_iter(horizons.iter().map(|horizon| horizon.shard.stream)) {
                    if self.level() >= Level::PROOFS && self.check_fence(stream, *revision).is_ok() {
                        self.prune_departed_numbers(stream);
                    }
                }
                let trims = horizons.iter().filter_map(|horizon| self.trim_departed(*revision, horizon));
                Ok(ExtentsChanged::Trimmed(trims.collect()))
            }
        }
    }

    pub(super) fn check_fence(&self, stream: StreamId, revision: u64) -> Result<(), ExtentRefused> {
        match self.settings_revision(stream) {
            Some(known) if known > revision => Err(ExtentRefused::Stale { revision, known }),
            _ => Ok(()),
        }
    }

    fn seal_extents(&mut self, command: &SealExtents) -> Result<ExtentsChanged, ExtentRefused> {
        let &SealExtents { at_ms, stream, revision, .. } = command;
        self.head.advance_time(at_ms);
        self.check_fence(stream, revision)?;
        let ids: Vec<ShardId> = command.shards.iter().map(|&index| ShardId { stream, index }).collect();
        if let Some(&shard) = ids.iter().find(|id| !self.stored_shard(**id).is_some_and(Shard::is_open)) {
            return Err(ExtentRefused::NotOpen { shard });
        }
        let leaving: Vec<Shard> = ids.iter().filter_map(|id| self.shard(*id)).cloned().collect();
        let is_new = !leaving.is_empty();
        sometimes!(!is_new, Mark::ExtentsSealedAgain);
        for shard in leaving {
            let moved = self.moved(shard);
            self.extents.departed.insert(moved.shard.id, moved);
            self.settings.renew(stream, revision);
        }
        self.extents.remove_shards(&ids);
        if self.level() < Level::PROOFS {
            self.producers.remove_shards(&ids);
        }
        if !planted(Bug::TwoOpenExtents) {
            self.shards.by_id.remove_all(&ids);
        }
        if self.shards.of(stream).next().is_none() {
            self.only_producers.set(stream, None); // this group hears of no more changes
        }
        Ok(ExtentsChanged::Sealed { hand_over: self.hand_over(stream, &command.shards), is_new })
    }

    /// What a seal of these shards has handed over, or would hand over now.
    pub fn hand_over(&self, stream: StreamId, shards: &[u32]) -> HandOver {
        let moved = |&index| {
            let id = ShardId { stream, index };
            self.extents.departed.get(&id).cloned().or_else(|| Some(self.moved(self.shard(id)?.clone())))
        };
        let shards: Vec<MovedShard> = shards.iter().filter_map(moved).collect();
        let keys: Keys = shards.iter().map(|moved| moved.shard.range).collect();
        HandOver { shards, producers: self.producers.export(stream, &keys, None, usize::MAX).producers }
    }

    fn moved(&self, shard: Shard) -> MovedShard {
        MovedShard { extents: self.chain_of(&shard), producers: self.producers.of_shard(self.level(), &shard), shard }
    }

    /// The shard's extents once the one in this group is sealed.
    fn chain_of(&self, shard: &Shard) -> Vec<SealedExtent> {
        let mut chain = self.sealed_extents(shard.id).to_vec();
        if shard.next > chain.last().map_or(shard.trimmed, |last| last.end) {
            chain.pop_if(|last| last.group == self.id());
            chain.push(SealedExtent { group: self.id(), end: shard.next, last_time_ms: shard.last_time_ms });
        }
        assert!(chain.is_sorted_by(|a, b| a.end < b.end), "the extents of shard {} overlap", shard.id);
        chain
    }

    fn open_extents(&mut self, command: &OpenExtents) -> Result<ExtentsChanged, ExtentRefused> {
        let OpenExtents { at_ms, settings, hand_over } = command;
        let shards = &hand_over.shards;
        // The source's clock may have been ahead, and time within a shard never goes back.
        let now_ms = self.head.advance_time(shards.iter().map(|moved| moved.shard.last_time_ms).fold(*at_ms, u64::max));
        self.check_fence(settings.stream, settings.revision)?;
        let specs: Vec<_> = shards.iter().map(|moved| moved.shard.spec()).collect();
        let new = self.shards.open(&specs, now_ms, &self.gone)?;
        let mut arrived = Vec::new();
        for moved in shards.iter().filter(|moved| new.binary_search(&moved.shard.id).is_ok()) {
            let id = moved.shard.id;
            let shard = self.shards.by_id.get_mut(&id).expect("it was just opened");
            *shard = Shard { retention_ms: settings.retention_ms, limits: settings.limits, ..moved.shard.clone() };
            if planted(Bug::BorderSkipsOffset) {
                shard.next = shard.next.advance(1);
            } else if planted(Bug::BorderRepeatsOffset) {
                shard.next = shard.last().unwrap_or(shard.next);
            }
            if arrived.is_empty() {
                self.only_producers.set(id.stream, settings.only_producer.clone());
                self.settings.renew(id.stream, settings.revision);
            }
            if !moved.extents.is_empty() {
                self.extents.chains.insert(id, moved.extents.clone());
            }
            self.extents.tombstones.remove(&id);
            let former = self.extents.departed.remove(&id);
            sometimes!(former.is_some(), Mark::ShardReturned);
            arrived.push((id, former.map_or(Offset::ZERO, |former| former.shard.next)));
        }
        let mut carried: Vec<&Inherited> = hand_over.all_producers().collect();
        if planted(Bug::MoveLosesNumbers) {
            carried.retain(|producer| producer.areas.is_empty());
        } else if planted(Bug::MoveLosesEpochs) {
            carried.retain(|producer| !producer.areas.is_empty());
        }
        self.inherit_producers(&new, Origin::Moved, &carried);
        Ok(ExtentsChanged::Opened(arrived))
    }

    /// `None` if the shard has returned since `revision`, or may have left again: that seal may have to be repeated.
    fn trim_departed(&mut self, revision: u64, horizon: &ShardTrim) -> Option<ShardTrim> {
        self.check_fence(horizon.shard.stream, revision).ok()?;
        let MovedShard { shard, extents, producers } = self.extents.departed.get_mut(&horizon.shard)?;
        (*extents, *producers) = Default::default();
        shard.trimmed = horizon.below.clamp(shard.trimmed, shard.next);
        let trim = ShardTrim { shard: shard.id, below: shard.trimmed };
        if shard.trimmed == shard.next {
            self.extents.departed.remove(&trim.shard);
            self.extents.tombstones.insert(trim.shard, self.head.last_time_ms);
        }
        Some(trim)
    }

    pub(super) fn check_extents(&self, found: &mut Vec<Violation>) {
        let Extents { chains, departed, tombstones } = &self.extents;
        let is_sound = |shard: &Shard, chain: &[SealedExtent]| {
            chain.is_sorted_by(|a, b| a.end < b.end && a.last_time_ms <= b.last_time_ms)
                && chain.first().is_some_and(|first| first.end > shard.trimmed)
                && chain.last().is_some_and(|last| last.end <= shard.next)
        };
        let broken = chains.iter().filter(|(id, chain)| !self.shard(**id).is_some_and(|shard| is_sound(shard, chain)));
        found.extend(broken.map(|(&shard, _)| Violation::BrokenChain { shard }));
        let stayed = departed.keys().chain(tombstones.keys()).filter(|id| self.shard(**id).is_some());
        found.extend(stayed.map(|&shard| Violation::LeftAndStayed { shard }));
    }
}
