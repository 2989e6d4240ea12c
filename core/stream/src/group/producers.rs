//! The producers that number their records, and their newest numbers: a section of a data group's state.
//!
//! ```text
//!  stream 7 ─ "billing" ─ epoch, last heard ─ shard 3 ─ [00 … 7f] newest 41, at offsets 900 to 904 of shard 1
//!                                                     └ [80 … ff] newest 38, at offsets 17 to 19 of shard 3
//! ```
//! Invariant: whoever repeats a number finds it here, also after splits and merges: a closed shard's successors begin
//! with what it knew. A producer's epoch holds for all shards of the stream in this group, so that an old run can't write
//! to a shard where the new one has not written yet.
//!
//! A producer is forgotten when nothing was heard of it for a day, and for as long as its records are kept.

use std::collections::BTreeMap;

use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use serde::{Deserialize, Serialize};

use super::shards::Shards;
use super::{Placed, Violation};
use crate::hash::{HashKey, HashRange};
use crate::ids::{ShardId, StreamId};
use crate::limits::{PRODUCER_MS, PRODUCERS_MAX};
use crate::name::ProducerName;
use crate::producer::{Area, Epoch, Inherited, Numbered, ProducerRefused, Progress, Receipt};
use crate::shard::Shard;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Producers {
    streams: BTreeMap<StreamId, BTreeMap<ProducerName, Producer>>,
    /// The number of producers, plus the number of areas in all of them.
    entries: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Producer {
    epoch: Epoch,
    /// The group time of its last claim or append.
    last_ms: u64,
    /// By shard index, in order of the hash keys. Areas don't overlap.
    shards: BTreeMap<u32, Vec<Area>>,
}

impl Producers {
    fn get(&self, stream: StreamId, producer: &ProducerName) -> Option<&Producer> {
        self.streams.get(&stream)?.get(producer)
    }

    /// The epoch that may write.
    pub(super) fn epoch(&self, stream: StreamId, producer: &ProducerName) -> Option<Epoch> {
        self.get(stream, producer).map(|it| it.epoch)
    }

    /// What the shard knows of the producer's records.
    pub(super) fn areas(&self, shard: ShardId, producer: &ProducerName) -> &[Area] {
        self.get(shard.stream, producer).and_then(|it| it.shards.get(&shard.index)).map_or(&[], Vec::as_slice)
    }

    /// Whether the shard may append these records.
    pub(super) fn admit(&self, shard: ShardId, it: &Numbered, now_ms: u64) -> Result<(), ProducerRefused> {
        if planted(Bug::FencedBeforeFound) {
            self.may_write(shard.stream, &it.producer, it.epoch, now_ms)?;
        }
        let areas = self.areas(shard, &it.producer).iter();
        let newest = areas.filter(|area| area.range.overlaps(&it.range)).map(|area| area.newest.last).max();
        match newest {
            // Also if another run has begun since: an earlier attempt may have stored these records.
            Some(newest) if newest >= it.first && !planted(Bug::RetryStoredTwice) => {
                reachable!(Mark::NumberRepeated);
                Err(ProducerRefused::Repeated { producer: it.producer.clone(), number: it.first, newest })
            }
            _ => self.may_write(shard.stream, &it.producer, it.epoch, now_ms),
        }
    }

    /// Whether this run of the producer may write to the stream.
    pub(super) fn may_write(
        &self,
        stream: StreamId,
        producer: &ProducerName,
        epoch: Epoch,
        now_ms: u64,
    ) -> Result<(), ProducerRefused> {
        match self.get(stream, producer) {
            Some(known) if epoch < known.epoch && !planted(Bug::EpochIgnored) => {
                reachable!(Mark::ProducerFenced);
                let (producer, current) = (producer.clone(), known.epoch);
                Err(ProducerRefused::Fenced { producer, epoch, current })
            }
            Some(_) => Ok(()),
            // A run that began that long ago may have stored records that nobody remembers.
            None if epoch.0.saturating_add(PRODUCER_MS) < now_ms => {
                Err(ProducerRefused::Forgotten { producer: producer.clone() })
            }
            None if self.entries >= PRODUCERS_MAX => Err(ProducerRefused::TooMany { most: PRODUCERS_MAX }),
            None => Ok(()),
        }
    }

    /// Remembers records that the shard has just appended.
    pub(super) fn appended(&mut self, shard: &Shard, it: Numbered, placed: Placed) {
        let Numbered { producer, epoch, first, last, range, digest, bookmark } = it;
        let Placed { first: offset, count, time_ms } = placed;
        let (index, created_s) = (shard.id.index, shard.created_s);
        let newest = Receipt { first, last, range, digest, shard: index, created_s, offset, count, time_ms, bookmark };
        let known = self.enter(shard.id.stream, producer, epoch, time_ms);
        let areas = known.shards.entry(index).or_default();
        let before = areas.len();
        cut(areas, range);
        let at = areas.partition_point(|area| area.range < range);
        areas.reserve_exact(1); // most shards have one area of a producer, and a vector would begin with room for four
        areas.insert(at, Area { range, newest });
        let after = areas.len();
        self.entries = self.entries + after - before;
    }

    /// The producer's entry, with an epoch and a time that are at least these.
    fn enter(&mut self, stream: StreamId, producer: ProducerName, epoch: Epoch, time_ms: u64) -> &mut Producer {
        let producers = self.streams.entry(stream).or_default();
        self.entries += usize::from(!producers.contains_key(&producer));
        let known = producers.entry(producer).or_default();
        known.epoch = known.epoch.max(epoch);
        known.last_ms = known.last_ms.max(time_ms);
        known
    }

    /// Begins a new run of the producer. Its epoch must be higher than all before.
    pub(super) fn claim(
        &mut self,
        stream: StreamId,
        producer: &ProducerName,
        epoch: Epoch,
        now_ms: u64,
    ) -> Result<(), ProducerRefused> {
        if let Some(known) = self.get(stream, producer)
            && epoch <= known.epoch
        {
            let (producer, current) = (producer.clone(), known.epoch);
            return Err(ProducerRefused::Fenced { producer, epoch, current });
        }
        self.may_write(stream, producer, epoch.max(Epoch(now_ms)), now_ms)?;
        if !planted(Bug::EpochNotStored) {
            self.enter(stream, producer.clone(), epoch, now_ms);
        }
        Ok(())
    }

    /// How far the producer's records are stored in an open shard.
    pub(super) fn progress(&self, shard: &Shard, producer: &ProducerName) -> Progress {
        let areas = self.areas(shard.id, producer).iter();
        let (stored, receipts) = areas.map(|area| ((area.range, area.newest.last), area.newest)).unzip();
        Progress { shard: shard.id, range: shard.range, stored, receipts }
    }

    /// What the successors of a closed shard have to know.
    pub(super) fn legacy(&self, shard: ShardId) -> Vec<Inherited> {
        let producers = self.streams.get(&shard.stream).into_iter().flatten();
        producers.map(|(name, known)| known.handed_on(name, self.areas(shard, name))).collect()
    }

    /// The producers that have numbers in the shard.
    pub(super) fn of_shard(&self, shard: ShardId) -> Vec<Inherited> {
        let producers = self.streams.get(&shard.stream).into_iter().flatten();
        producers.filter_map(|(name, known)| Some(known.handed_on(name, known.shards.get(&shard.index)?))).collect()
    }

    /// All producers of the stream, without their numbers.
    pub(super) fn epochs(&self, stream: StreamId) -> Vec<Inherited> {
        self.streams.get(&stream).into_iter().flatten().map(|(name, known)| known.handed_on(name, &[])).collect()
    }

    /// A shard was opened that continues others.
    pub(super) fn inherit(&mut self, shard: &Shard, legacy: &[Inherited]) {
        for it in legacy {
            let epoch = if planted(Bug::SuccessorForgetsEpoch) { Epoch::default() } else { it.epoch };
            let known = self.enter(shard.id.stream, it.producer.clone(), epoch, it.last_ms);
            let clipped = it.areas.iter().filter_map(|area| {
                let range = area.range.intersection(&shard.range)?;
                Some(Area { range, ..*area })
            });
            let clipped: Vec<Area> = clipped.collect();
            if clipped.is_empty() || planted(Bug::ChildForgetsNumbers) {
                continue;
            }
            sometimes!(clipped.len() > 1, Mark::NumbersMerged);
            let (areas, more) = (known.shards.entry(shard.id.index).or_default(), clipped.len());
            areas.extend(clipped);
            areas.sort_unstable_by_key(|area| area.range);
            self.entries += more;
        }
    }

    pub(super) fn remove_stream(&mut self, stream: StreamId) {
        let gone = self.streams.remove(&stream).unwrap_or_default();
        self.entries -= gone.values().map(Producer::entries).sum::<usize>();
    }

    pub(super) fn remove_shards(&mut self, shards: &[ShardId]) {
        for shard in shards {
            for producer in self.streams.get_mut(&shard.stream).into_iter().flat_map(BTreeMap::values_mut) {
                self.entries -= producer.shards.remove(&shard.index).map_or(0, |areas| areas.len());
            }
        }
    }

    /// Whether there are producers to forget.
    pub(super) fn has_expired(&self, now_ms: u64, shards: &Shards) -> bool {
        self.streams.iter().any(|(stream, producers)| {
            let kept_ms = kept_ms(*stream, shards);
            producers.values().any(|it| !it.is_kept(kept_ms, now_ms))
        })
    }

    /// Forgets producers that have been silent for long enough.
    pub(super) fn expire(&mut self, now_ms: u64, shards: &Shards) {
        for (stream, producers) in &mut self.streams {
            let kept_ms = kept_ms(*stream, shards);
            producers.retain(|_, it| {
                let is_kept = it.is_kept(kept_ms, now_ms);
                self.entries -= if is_kept { 0 } else { it.entries() };
                is_kept
            });
        }
        self.streams.retain(|_, producers| !producers.is_empty());
    }

    pub(super) fn check(&self, shards: &Shards, found: &mut Vec<Violation>) {
        let all = self.streams.values().flat_map(BTreeMap::values);
        if all.map(Producer::entries).sum::<usize>() != self.entries {
            found.push(Violation::Producers("the number of entries is wrong".to_string()));
        }
        for (stream, producers) in &self.streams {
            for (name, producer) in producers {
                for (&index, areas) in &producer.shards {
                    let id = ShardId { stream: *stream, index };
                    if let Some(why) = wrong(shards.by_id.get(&id), areas) {
                        found.push(Violation::Producers(format!("producer {name} in shard {id}: {why}")));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
impl Producers {
    /// A state that breaks a rule.
    pub(super) fn broken() -> Producers {
        Producers { entries: 1, ..Producers::default() }
    }
}

/// How long a stream's producers are remembered after their last sign of life.
fn kept_ms(stream: StreamId, shards: &Shards) -> u64 {
    let retention_ms = shards.of(stream).map(|it| it.retention_ms).max().unwrap_or(0);
    if planted(Bug::ProducerForgottenEarly) { 1_000 } else { PRODUCER_MS.max(retention_ms) }
}

impl Producer {
    fn handed_on(&self, name: &ProducerName, areas: &[Area]) -> Inherited {
        Inherited { producer: name.clone(), epoch: self.epoch, last_ms: self.last_ms, areas: areas.to_vec() }
    }

    fn is_kept(&self, kept_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) < kept_ms
    }

    fn entries(&self) -> usize {
        1 + self.shards.values().map(Vec::len).sum::<usize>()
    }
}

fn wrong(shard: Option<&Shard>, areas: &[Area]) -> Option<&'static str> {
    let Some(shard) = shard else { return Some("there is no such shard") };
    let apart = areas.windows(2).all(|pair| pair[0].range.end() < pair[1].range.start());
    let within = areas.iter().all(|area| area.range.intersection(&shard.range) == Some(area.range));
    let stored = areas.iter().filter(|area| area.newest.shard == shard.id.index);
    let ends = stored.map(|area| area.newest.offset.advance(u64::from(area.newest.count)));
    match () {
        () if areas.is_empty() => Some("no areas"),
        () if !apart => Some("areas overlap"),
        () if !within => Some("an area is outside of the shard"),
        () if ends.max() > Some(shard.next) => Some("the newest records are beyond the shard's end"),
        () => None,
    }
}

/// Removes `range` from the areas. Of an area that is only partly in it, the rest stays.
fn cut(areas: &mut Vec<Area>, range: HashRange) {
    let rest = |area: &Area| {
        let below =
            range.start().0.checked_sub(1).and_then(|end| HashRange::new(area.range.start(), HashKey(end)).ok());
        let above =
            range.end().0.checked_add(1).and_then(|start| HashRange::new(HashKey(start), area.range.end()).ok());
        let keep = |part: Option<HashRange>| part.and_then(|part| part.intersection(&area.range));
        [keep(below), keep(above)].into_iter().flatten().map(|range| Area { range, ..*area }).collect::<Vec<_>>()
    };
    *areas = areas.iter().flat_map(rest).collect();
}
