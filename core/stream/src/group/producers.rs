//! The producers that number their records, and their newest numbers: a section of a data group's state.
//!
//! ```text
//!  stream 7 ─ "billing" ─ epoch, last heard ─ [00 … 7f] newest 41, at offsets 900 to 904 of shard 1
//!                                           └ [80 … ff] newest 38, at offsets 17 to 19 of shard 3
//! ```
//! Invariant: whoever repeats a number finds it here, also after splits and merges. Numbers belong to hash keys, so a split adds
//! nothing. Below feature level 15, each shard has its own list of them, which its successors copy. A producer's epoch holds for all
//! shards of the stream in this group, so that an old run can't write to a shard where the new one has not written yet.
//!
//! The group forgets a producer that has not written here for a day, and for as long as its records are kept. It may be busy elsewhere.
//!
//! Not here: which numbers a shard inherits, and when a group may drop them (`inheritance.rs`).

use std::collections::BTreeMap;
use std::ops::Bound;

use braid_probe::{Bug, Limit, Mark, limit, planted, reachable, sometimes};
use serde::{Deserialize, Serialize, Serializer};

use super::areas::{self, Keys};
use super::shards::Shards;
use super::{Placed, Violation};
use crate::hash::{HashKey, HashRange};
use crate::ids::{ShardId, StreamId};
use crate::level::Level;
use crate::limits::{PRODUCER_MS, PRODUCERS_MAX};
use crate::name::ProducerName;
use crate::producer::pieces::{PieceStart, ProducerPiece};
use crate::producer::{Area, Epoch, Inherited, Numbered, ProducerRefused, Progress, Receipt};
use crate::shard::Shard;

/// From level 15 on, the key of a producer's only list of areas.
const ALL_SHARDS: u32 = u32::MAX;

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Producers {
    streams: BTreeMap<StreamId, StreamProducers>,
    /// The number of producers, plus the number of areas in all of them.
    entries: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<ProducerName, Producer>")]
struct StreamProducers {
    by_name: BTreeMap<ProducerName, Producer>,
    /// The stream's part of the group's entries. It is not encoded.
    entries: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Producer {
    epoch: Epoch,
    /// The group time of its last claim or append.
    last_ms: u64,
    /// By [`list_key`], in order of the hash keys. Areas don't overlap.
    shards: BTreeMap<u32, Vec<Area>>,
}

impl Producers {
    fn get(&self, stream: StreamId, producer: &ProducerName) -> Option<&Producer> {
        self.streams.get(&stream)?.by_name.get(producer)
    }

    /// The epoch that may write.
    pub(super) fn epoch(&self, stream: StreamId, producer: &ProducerName) -> Option<Epoch> {
        self.get(stream, producer).map(|it| it.epoch)
    }

    fn of_stream(&self, stream: StreamId) -> impl Iterator<Item = (&ProducerName, &Producer)> {
        self.streams.get(&stream).into_iter().flat_map(|producers| &producers.by_name)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.keys().copied()
    }

    pub(super) fn entries_of(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, |producers| producers.entries)
    }

    /// What the shard knows of the producer's records.
    pub(super) fn areas(&self, level: Level, shard: &Shard, producer: &ProducerName) -> Vec<Area> {
        self.get(shard.id.stream, producer).map(|known| known.areas(level, shard)).unwrap_or_default()
    }

    /// Whether the shard may append these records.
    pub(super) fn admit(
        &self,
        level: Level,
        shard: ShardId,
        it: &Numbered,
        now_ms: u64,
    ) -> Result<(), ProducerRefused> {
        if planted(Bug::FencedBeforeFound) {
            self.may_write(level, shard.stream, &it.producer, it.epoch, now_ms)?;
        }
        let list = self.get(shard.stream, &it.producer).map_or(&[][..], |known| known.list(list_key(level, shard)));
        let newest = areas::within(list, it.range).map(|area| area.newest.last).max();
        match newest {
            // Also if another run has begun since: an earlier attempt may have stored these records.
            Some(newest) if newest >= it.first && !planted(Bug::RetryStoredTwice) => {
                reachable!(Mark::NumberRepeated);
                Err(ProducerRefused::Repeated { producer: it.producer.clone(), number: it.first, newest })
            }
            _ => self.may_write(level, shard.stream, &it.producer, it.epoch, now_ms),
        }
    }

    /// Whether this run of the producer may write to the stream.
    pub(super) fn may_write(
        &self,
        level: Level,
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
            None => self.has_room(level, stream),
        }
    }

    /// Whether the group can remember this producer of a mirror. Its source has made all other checks.
    pub(super) fn admit_mirrored(
        &self,
        level: Level,
        stream: StreamId,
        producer: &ProducerName,
    ) -> Result<(), ProducerRefused> {
        if self.get(stream, producer).is_some() { Ok(()) } else { self.has_room(level, stream) }
    }

    /// Takes over the epochs of a mirror's source, and those numbers whose records the `open` shards or their ancestors have.
    pub(super) fn adopt(&mut self, stream: StreamId, open: &[&Shard], producers: &[Inherited]) {
        let position = |receipt: &Receipt| (receipt.shard, receipt.offset);
        for inherited in producers {
            let list = self.enter_heir(stream, inherited).shards.entry(ALL_SHARDS).or_default();
            for area in &inherited.areas {
                let Receipt { shard: index, offset, count, .. } = area.newest;
                let end = (index, offset.0.saturating_add(count.into()));
                let overlapping = &open[areas::overlapping(open, area.range, |shard| shard.range)];
                let copied = overlapping.iter().filter(|shard| end <= (shard.id.index, shard.next.0));
                for part in copied.filter_map(|shard| areas::clip(area, shard.range)) {
                    if areas::within(list, part.range).all(|known| position(&known.newest) < position(&part.newest)) {
                        areas::overwrite(list, part);
                    }
                }
            }
            areas::coalesce(list);
        }
        self.recount(stream);
    }

    /// Whether the stream may get another producer. In a full group, each stream can still use an equal share of the limit.
    fn has_room(&self, level: Level, stream: StreamId) -> Result<(), ProducerRefused> {
        let most = limit(Limit::ProducerEntries, PRODUCERS_MAX);
        if self.entries < most {
            return Ok(());
        }
        reachable!(Mark::ProducersFull);
        if level < Level::PROOFS || planted(Bug::StreamLocksOthersOut) {
            return Err(ProducerRefused::TooMany { most });
        }
        let entries = self.entries_of(stream);
        let share = most.div_ceil(self.streams.len());
        if entries < share { Ok(()) } else { Err(ProducerRefused::ShareUsed { entries, share, most }) }
    }

    /// Remembers records that the shard has just appended.
    pub(super) fn appended(&mut self, level: Level, shard: &Shard, it: Numbered, placed: Placed) {
        let Numbered { producer, epoch, first, last, range, digest, bookmark } = it;
        let Placed { first: offset, count, time_ms } = placed;
        let (index, created_s) = (shard.id.index, shard.created_s);
        let newest = Receipt { first, last, range, digest, shard: index, created_s, offset, count, time_ms, bookmark };
        let stream = shard.id.stream;
        let list = self.enter(stream, producer, epoch, time_ms).shards.entry(list_key(level, shard.id)).or_default();
        let before = list.len();
        areas::overwrite(list, Area { range, newest });
        let after = list.len();
        let producers = self.streams.get_mut(&stream).expect("the producer was just entered");
        producers.entries = producers.entries + after - before;
        self.entries = self.entries + after - before;
    }

    /// The producer's entry, with an epoch and a time that are at least these.
    fn enter(&mut self, stream: StreamId, producer: ProducerName, epoch: Epoch, time_ms: u64) -> &mut Producer {
        let producers = self.streams.entry(stream).or_default();
        if !producers.by_name.contains_key(&producer) {
            producers.entries += 1;
            self.entries += 1;
        }
        let known = producers.by_name.entry(producer).or_default();
        known.epoch = known.epoch.max(epoch);
        known.last_ms = known.last_ms.max(time_ms);
        known
    }

    /// Begins a new run of the producer. Its epoch must be higher than all before.
    pub(super) fn claim(
        &mut self,
        level: Level,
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
        self.may_write(level, stream, producer, epoch.max(Epoch(now_ms)), now_ms)?;
        if !planted(Bug::EpochNotStored) {
            self.enter(stream, producer.clone(), epoch, now_ms);
        }
        Ok(())
    }

    /// How far the producer's records are stored in an open shard.
    pub(super) fn progress(&self, level: Level, shard: &Shard, producer: &ProducerName) -> Progress {
        let areas = self.areas(level, shard, producer).into_iter();
        let (stored, receipts) = areas.map(|area| ((area.range, area.newest.last), area.newest)).unzip();
        Progress { shard: shard.id, range: shard.range, stored, receipts }
    }

    /// What the successors of a closed shard have to know.
    pub(super) fn legacy(&self, level: Level, shard: &Shard) -> Vec<Inherited> {
        self.of_stream(shard.id.stream).map(|(name, known)| known.handed_on(name, known.areas(level, shard))).collect()
    }

    /// The producers that have a list for this shard alone.
    pub(super) fn of_shard(&self, level: Level, shard: &Shard) -> Vec<Inherited> {
        if level >= Level::PROOFS {
            return Vec::new();
        }
        let producers = self.of_stream(shard.id.stream);
        producers
            .filter_map(|(name, known)| Some(known.handed_on(name, known.shards.get(&shard.id.index)?.clone())))
            .collect()
    }

    /// Up to `room` entries of the stream's producers. From level 15 on, they come with their numbers for `keys`.
    pub(super) fn export(
        &self,
        stream: StreamId,
        keys: &Keys,
        from: Option<&PieceStart>,
        mut room: usize,
    ) -> ProducerPiece {
        assert!(room >= 2, "a piece must hold a producer and an area");
        let mut piece = ProducerPiece::default();
        let Some(producers) = self.streams.get(&stream) else { return piece };
        let first = from.map_or(Bound::Unbounded, |from| Bound::Included(&from.producer));
        for (name, known) in producers.by_name.range::<ProducerName, _>((first, Bound::Unbounded)) {
            let key = from.filter(|from| from.producer == *name).map_or(HashKey::MIN, |from| from.key);
            if room == 0 {
                piece.next = Some(PieceStart { producer: name.clone(), key });
                break;
            }
            let rest =
                areas::within(known.list(ALL_SHARDS), HashRange::new(key, HashKey::MAX).expect("no key is higher"));
            let mut wanted = rest.filter_map(|area| areas::clip(&area, keys.hull(area.range)?));
            let taken: Vec<Area> = wanted.by_ref().take(room - 1).collect();
            room -= 1 + taken.len();
            piece.producers.push(known.handed_on(name, taken));
            if let Some(area) = wanted.next() {
                piece.next = Some(PieceStart { producer: name.clone(), key: area.range.start() });
                break;
            }
        }
        piece
    }

    /// Drops all numbers for the `outdated` keys, and takes over those of `legacy` for the keys of the new `shards`.
    pub(super) fn inherit(&mut self, stream: StreamId, shards: &[&Shard], outdated: &Keys, legacy: &[&Inherited]) {
        self.change_lists(stream, |list| outdated.ranges().iter().for_each(|range| areas::clear(list, *range)));
        for inherited in legacy {
            let list = self.enter_heir(stream, inherited).shards.entry(ALL_SHARDS).or_default();
            for (_, area) in parts_by_shard(inherited, shards) {
                areas::overwrite(list, area);
            }
            areas::coalesce(list);
        }
        self.recount(stream);
    }

    /// The rule below level 15: each new shard gets a list of its own.
    pub(super) fn inherit_by_shard(&mut self, stream: StreamId, shards: &[&Shard], legacy: &[&Inherited]) {
        for inherited in legacy {
            let known = self.enter_heir(stream, inherited);
            for (shard, area) in parts_by_shard(inherited, shards) {
                areas::overwrite(known.shards.entry(shard.index).or_default(), area);
            }
        }
        self.recount(stream);
    }

    fn enter_heir(&mut self, stream: StreamId, inherited: &Inherited) -> &mut Producer {
        sometimes!(inherited.areas.len() > 1, Mark::NumbersMerged);
        let epoch = if planted(Bug::SuccessorForgetsEpoch) { Epoch::default() } else { inherited.epoch };
        self.enter(stream, inherited.producer.clone(), epoch, inherited.last_ms)
    }

    /// Replaces the lists of each shard with one list. `newest` has, by shard index, the keys for which its list counts.
    pub(super) fn join_lists(&mut self, stream: StreamId, newest: &BTreeMap<u32, Keys>) {
        self.change_all(stream, |producer| {
            let mut joined = Vec::new();
            for (index, list) in std::mem::take(&mut producer.shards) {
                let ranges = newest.get(&index).into_iter().flat_map(Keys::ranges);
                joined.extend(ranges.flat_map(|range| areas::within(&list, *range)));
            }
            joined.sort_unstable_by_key(|area| area.range);
            areas::coalesce(&mut joined);
            producer.shards.insert(ALL_SHARDS, joined);
        });
    }

    /// Drops the areas that have none of the `needed` keys, and the epochs too if no key is needed.
    pub(super) fn prune(&mut self, stream: StreamId, needed: &Keys) {
        if needed.ranges().is_empty() {
            self.remove_stream(stream);
        } else {
            self.change_lists(stream, |list| list.retain(|area| needed.hull(area.range).is_some()));
        }
    }

    pub(super) fn remove_stream(&mut self, stream: StreamId) {
        self.entries -= self.streams.remove(&stream).map_or(0, |producers| producers.entries);
    }

    /// Removes the lists that these shards have below level 15.
    pub(super) fn remove_shards(&mut self, shards: &[ShardId]) {
        for shards in shards.chunk_by(|a, b| a.stream == b.stream) {
            self.change_all(shards[0].stream, |producer| {
                for shard in shards {
                    producer.shards.remove(&shard.index);
                }
            });
        }
    }

    fn change_lists(&mut self, stream: StreamId, change: impl Fn(&mut Vec<Area>)) {
        self.change_all(stream, |producer| producer.shards.values_mut().for_each(&change));
    }

    fn change_all(&mut self, stream: StreamId, change: impl Fn(&mut Producer)) {
        for producer in self.streams.get_mut(&stream).into_iter().flat_map(|producers| producers.by_name.values_mut()) {
            change(producer);
        }
        self.recount(stream);
    }

    /// Drops the stream's empty lists, and counts its entries again.
    fn recount(&mut self, stream: StreamId) {
        if let Some(producers) = self.streams.get_mut(&stream) {
            for producer in producers.by_name.values_mut() {
                producer.shards.retain(|_, list| !list.is_empty());
            }
            self.entries -= producers.entries;
            producers.entries = count(&producers.by_name);
            self.entries += producers.entries;
        }
    }

    /// Whether there are producers to forget.
    pub(super) fn has_expired(&self, now_ms: u64, retentions: &BTreeMap<StreamId, u64>) -> bool {
        retentions.iter().any(|(&stream, &retention_ms)| {
            self.of_stream(stream).any(|(_, producer)| !producer.is_kept(retention_ms, now_ms))
        })
    }

    /// Forgets producers that have been silent for long enough.
    pub(super) fn expire(&mut self, now_ms: u64, retentions: &BTreeMap<StreamId, u64>) {
        for (&stream, &retention_ms) in retentions {
            if let Some(producers) = self.streams.get_mut(&stream) {
                producers.by_name.retain(|_, producer| producer.is_kept(retention_ms, now_ms));
            }
            self.recount(stream);
        }
        self.streams.retain(|_, producers| !producers.by_name.is_empty());
    }

    pub(super) fn check(&self, level: Level, shards: &Shards, found: &mut Vec<Violation>) {
        let is_counted = self.streams.values().all(|producers| producers.entries == count(&producers.by_name));
        if !is_counted || self.streams.values().map(|producers| producers.entries).sum::<usize>() != self.entries {
            found.push(Violation::Producers("the number of entries is wrong".to_string()));
        }
        for stream in self.streams() {
            for (name, producer) in self.of_stream(stream) {
                for (&index, areas) in &producer.shards {
                    if let Some(why) = wrong(level, shards, ShardId { stream, index }, areas) {
                        found.push(Violation::Producers(format!("producer {name} of stream {stream}: {why}")));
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

impl From<BTreeMap<ProducerName, Producer>> for StreamProducers {
    fn from(by_name: BTreeMap<ProducerName, Producer>) -> StreamProducers {
        StreamProducers { entries: count(&by_name), by_name }
    }
}

impl Serialize for StreamProducers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(serializer)
    }
}

impl Producer {
    fn list(&self, key: u32) -> &[Area] {
        self.shards.get(&key).map_or(&[], Vec::as_slice)
    }

    fn areas(&self, level: Level, shard: &Shard) -> Vec<Area> {
        areas::within(self.list(list_key(level, shard.id)), shard.range).collect()
    }

    fn handed_on(&self, name: &ProducerName, areas: Vec<Area>) -> Inherited {
        Inherited { producer: name.clone(), epoch: self.epoch, last_ms: self.last_ms, areas }
    }

    fn is_kept(&self, retention_ms: u64, now_ms: u64) -> bool {
        let kept_ms = if planted(Bug::ProducerForgottenEarly) { 1_000 } else { PRODUCER_MS.max(retention_ms) };
        now_ms.saturating_sub(self.last_ms) < kept_ms
    }
}

/// Which of a producer's lists has the shard's areas.
fn list_key(level: Level, shard: ShardId) -> u32 {
    if level < Level::PROOFS { shard.index } else { ALL_SHARDS }
}

fn count(producers: &BTreeMap<ProducerName, Producer>) -> usize {
    producers.len() + producers.values().flat_map(|producer| producer.shards.values()).map(Vec::len).sum::<usize>()
}

/// Divides a producer's areas among shards, which are in the order of their keys.
fn parts_by_shard(inherited: &Inherited, shards: &[&Shard]) -> impl Iterator<Item = (ShardId, Area)> {
    let list = if planted(Bug::ChildForgetsNumbers) { &[][..] } else { &inherited.areas };
    list.iter().flat_map(move |area| {
        let heirs = &shards[areas::overlapping(shards, area.range, |shard| shard.range)];
        heirs.iter().filter_map(move |shard| Some((shard.id, areas::clip(area, shard.range)?)))
    })
}

/// Checks one list of areas. `list` has its stream and its key.
fn wrong(level: Level, shards: &Shards, list: ShardId, areas: &[Area]) -> Option<&'static str> {
    let range = match shards.by_id.get(&list) {
        Some(shard) if level < Level::PROOFS => shard.range,
        _ if level >= Level::PROOFS && list.index == ALL_SHARDS => HashRange::FULL,
        _ => return Some("a list belongs to no shard"),
    };
    let apart = areas.windows(2).all(|pair| pair[0].range.end() < pair[1].range.start());
    let within = areas.iter().all(|area| area.range.intersection(&range) == Some(area.range));
    let is_beyond_end = |area: &Area| {
        let Some(shard) = shards.by_id.get(&ShardId { index: area.newest.shard, ..list }) else { return false };
        let is_own = shard.is_open() && list_key(level, shard.id) == list.index && shard.range.overlaps(&area.range);
        is_own && area.newest.offset.advance(u64::from(area.newest.count)) > shard.next
    };
    match () {
        () if areas.is_empty() => Some("no areas"),
        () if !apart => Some("areas overlap"),
        () if !within => Some("an area is outside of the shard"),
        () if areas.iter().any(is_beyond_end) => Some("the newest records are beyond the shard's end"),
        () => None,
    }
}
