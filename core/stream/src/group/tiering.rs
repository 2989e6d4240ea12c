//! Applies the commands of [tiered storage](crate::tier).
//!
//! Invariant: a stream's objects continue each shard without a gap or an overlap, whichever leaders propose them in whichever order.

use std::mem;
use std::ops::RangeInclusive;

use braid_probe::{Bug, Mark, planted, reachable};

use super::{Group, Violation};
use crate::command::ShardTrim;
use crate::ids::{Offset, ShardId, StreamId};
use crate::iterator::Position;
use crate::shard::Shard;
use crate::tier::loss::{LOSSES_MAX, Loss};
use crate::tier::{Object, ObjectId, Tier, TierChanged, TierCommand, TierRefused, Watermarks};

impl Group {
    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    /// No reader needs this group's log for the shard's records below this offset.
    pub fn first_local(&self, shard: &Shard) -> Offset {
        shard.trimmed.max(self.tier.evicted(shard.id))
    }

    /// Whether the shard's first readable record at or after `position` may be only in an object.
    pub fn may_have_evicted(&self, shard: ShardId, position: Position) -> bool {
        let evicted = self.tier.evicted(shard);
        self.stored_shard(shard).filter(|shard| shard.trimmed < evicted).is_some_and(|shard| match position {
            Position::Offset(offset) => offset < evicted,
            Position::Time(ms) => ms <= shard.last_time_ms && Some(ms) <= self.tier.evicted_ms(shard.id.stream),
        })
    }

    /// Whether none of the stream's records below `ends` is readable.
    pub fn has_trimmed(&self, stream: StreamId, ends: &Watermarks) -> bool {
        self.stored_shards_of(stream).all(|shard| shard.trimmed >= ends.of(shard.id.index))
    }

    pub(super) fn change_tier(&mut self, log_index: u64, command: &TierCommand) -> Result<TierChanged, TierRefused> {
        match *command {
            TierCommand::Prepare => return Ok(TierChanged::Prepared(self.prepare_object(log_index))),
            TierCommand::Abandon => self.tier.garbage.append(&mut self.tier.prepared),
            TierCommand::Commit { stream, object, ref starts, ref ends } => {
                self.commit_object(stream, object, starts, ends)?
            }
            TierCommand::Evict { stream, object, ref ends } => {
                let evicted = self.evict_object(stream, object, ends)?;
                self.tier.last_eviction = Some(log_index);
                return Ok(TierChanged::Evicted(evicted));
            }
            TierCommand::Revert(stream) => {
                let tier = self.tier.streams.get_mut(&stream).ok_or(TierRefused::Stale)?;
                tier.uploaded = tier.evicted.clone();
                let last_evicted = tier.last_evicted;
                self.release_objects(stream, |id| id > last_evicted);
            }
            TierCommand::Expire { stream, object, ref ends } => {
                if !self.tier.stream(stream).objects.iter().any(|known| known.id == object) {
                    return Err(TierRefused::Stale);
                }
                if !self.has_trimmed(stream, ends) && !planted(Bug::ObjectDeletedEarly) {
                    return Err(TierRefused::Readable);
                }
                reachable!(Mark::ObjectExpired);
                self.release_objects(stream, |id| id <= object);
            }
            TierCommand::Forget(ref deleted) => self.tier.garbage.retain(|id| !deleted.contains(id)),
            TierCommand::Discard(ref lost) => {
                for stream in Vec::from_iter(self.tier.streams.keys().copied()) {
                    self.release_objects(stream, |id| lost.contains(&id));
                }
            }
            TierCommand::Fold { stream, manifest } => self.fold(stream, manifest)?,
            TierCommand::Unfold { stream, manifest, ref listing } => self.unfold(stream, manifest, listing)?,
            TierCommand::UnfoldReleased { manifest, ref listing } => {
                self.unfold_released(manifest, listing.as_ref())?
            }
            TierCommand::SetLosses { stream, first, last, ref losses } => {
                self.set_losses(stream, first..=last, losses)?
            }
        }
        Ok(TierChanged::Done)
    }

    fn prepare_object(&mut self, log_index: u64) -> ObjectId {
        let reused = self.tier.garbage.last().copied().filter(|_| planted(Bug::ObjectNameReused));
        let id = reused.unwrap_or(ObjectId(log_index));
        self.tier.prepared.insert(id);
        id
    }

    fn commit_object(
        &mut self,
        stream: StreamId,
        object: Object,
        starts: &Watermarks,
        ends: &Watermarks,
    ) -> Result<(), TierRefused> {
        let tier = self.tier.stream(stream);
        let continues = |shard: &Shard| {
            let [uploaded, start, end] =
                [&tier.uploaded, starts, ends].map(|marks| marks.of(shard.id.index).max(shard.trimmed));
            start == uploaded && (start..=shard.next).contains(&end)
        };
        let is_next = object.id > tier.objects.last().map_or(tier.last_evicted, |last| last.id)
            && self.stored_shards_of(stream).next().is_some()
            && self.stored_shards_of(stream).all(continues);
        if !is_next || !self.tier.prepared.remove(&object.id) {
            return Err(TierRefused::Stale);
        }
        reachable!(Mark::ObjectCommitted);
        let tier = self.tier.streams.entry(stream).or_default();
        // Lookups bisect the objects by this time. A mirror's shards lag by different times, so its objects' own don't ascend.
        let last_ms = tier.objects.last().map_or(object.last_ms, |before| before.last_ms.max(object.last_ms));
        tier.objects.push(Object { last_ms, ..object });
        tier.uploaded = ends.clone();
        self.assert_watermarks(stream);
        for shard in self.stored_shards_of(stream) {
            assert!(ends.of(shard.id.index) <= shard.next, "shard {} is uploaded beyond its end", shard.id);
        }
        Ok(())
    }

    fn evict_object(
        &mut self,
        stream: StreamId,
        object: ObjectId,
        ends: &Watermarks,
    ) -> Result<Vec<ShardTrim>, TierRefused> {
        let tier = self.tier.stream(stream);
        let is_next = tier.local_objects().first().is_some_and(|oldest| oldest.id == object);
        if !is_next || !self.stored_shards_of(stream).all(|shard| ascend(shard, [&tier.evicted, ends, &tier.uploaded]))
        {
            return Err(TierRefused::Stale);
        }
        reachable!(Mark::ObjectEvicted);
        let tier = self.tier.streams.get_mut(&stream).expect("it has the object");
        tier.last_evicted = object;
        let before = mem::replace(&mut tier.evicted, ends.clone());
        self.assert_watermarks(stream);
        let moved = ends.0.iter().filter(|(index, end)| before.of(**index) < **end);
        Ok(moved.map(|(&index, &below)| ShardTrim { shard: ShardId { stream, index }, below }).collect())
    }

    fn set_losses(&mut self, stream: StreamId, ids: RangeInclusive<ObjectId>, new: &[Loss]) -> Result<(), TierRefused> {
        let tier = self.tier.streams.get(&stream).ok_or(TierRefused::Stale)?;
        if *ids.end() > tier.last_evicted {
            return Err(TierRefused::Stale);
        }
        let losses = self.tier.losses(stream).replaced(ids, new).ok_or(TierRefused::Stale)?;
        let others = self.tier.losses.iter().filter(|(other, _)| **other != stream);
        let count = others.map(|(_, losses)| losses.as_slice().len()).sum::<usize>() + losses.as_slice().len();
        if count > LOSSES_MAX {
            return Err(TierRefused::TooManyLosses);
        }
        if losses.as_slice().is_empty() {
            self.tier.losses.remove(&stream);
        } else {
            self.tier.losses.insert(stream, losses);
        }
        Ok(())
    }

    fn assert_watermarks(&self, stream: StreamId) {
        let tier = self.tier.stream(stream);
        for shard in self.stored_shards_of(stream) {
            assert!(ascend(shard, [&tier.evicted, &tier.uploaded]), "shard {} is evicted beyond its uploads", shard.id);
        }
    }

    /// Turns some of the stream's objects into garbage.
    pub(super) fn release_objects(&mut self, stream: StreamId, is_released: impl Fn(ObjectId) -> bool) {
        self.release_manifests(stream, &is_released);
        let Some(tier) = self.tier.streams.get_mut(&stream) else { return };
        self.tier.garbage.extend(tier.objects.extract_if(.., |object| is_released(object.id)).map(|object| object.id));
        if tier.objects.is_empty() && !self.tier.manifests.live.contains_key(&stream) {
            self.tier.streams.remove(&stream);
            self.release_manifests(stream, |_| true);
            self.tier.losses.remove(&stream);
        }
        if let Some(losses) = self.tier.losses.get_mut(&stream) {
            losses.release(is_released);
            self.tier.losses.retain(|_, losses| !losses.as_slice().is_empty());
        }
    }

    pub(super) fn check_tier(&self, found: &mut Vec<Violation>) {
        for (&stream, tier) in &self.tier.streams {
            let is_sound = tier.objects.is_sorted_by(|a, b| a.id < b.id)
                && tier.objects.iter().all(|object| !self.tier.garbage.contains(&object.id))
                && self.has_sound_manifests(stream)
                && self.stored_shards_of(stream).all(|shard| ascend(shard, [&tier.evicted, &tier.uploaded]));
            found.extend((!is_sound).then_some(Violation::BrokenTier { stream }));
        }
        for (&stream, losses) in &self.tier.losses {
            if !losses.is_sound(self.tier.stream(stream).last_evicted) {
                found.push(Violation::BrokenTier { stream });
            }
        }
    }
}

/// Watermarks below the shard's trim horizon mean nothing.
fn ascend<const N: usize>(shard: &Shard, watermarks: [&Watermarks; N]) -> bool {
    watermarks.map(|marks| marks.of(shard.id.index).max(shard.trimmed)).is_sorted()
}
