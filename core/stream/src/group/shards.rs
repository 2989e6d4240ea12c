//! A data group's shards: a section of its state.
//!
//! Invariant: offsets are dense per shard, a closed shard's end never changes, and no two open shards of a stream cover
//! the same hash key.
//!
//! Not here: how shards are opened (`opening.rs`).

use braid_probe::{Bug, Mark, planted, sometimes};
use serde::{Deserialize, Serialize};

use super::producers::Producers;
use super::shard_table::ShardTable;
use super::{Placed, Refused, SealRefused, SliceResult, TrimRefused, Violation, mirroring};
use crate::batch::{BatchView, Slice, Terms};
use crate::command::{SealShard, SetSettings, ShardTrim};
use crate::ids::{Offset, ShardId, StreamId};
use crate::level::Level;
use crate::producer::OnlyProducers;
use crate::sequence::SECOND_MAX;
use crate::shard::{Shard, ShardState};

/// The section's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Shards {
    pub(super) by_id: ShardTable,
}

impl Shards {
    pub(super) fn of(&self, stream: StreamId) -> impl Iterator<Item = &Shard> {
        self.by_id.of_stream(stream).iter()
    }

    /// Returns one result per slice, in the payload's order.
    pub(super) fn append(
        &mut self,
        batch: &BatchView,
        level: Level,
        time_ms: u64,
        producers: &mut Producers,
        only: &OnlyProducers,
    ) -> Vec<SliceResult> {
        let headers = Vec::from_iter(batch.slices());
        let positions = self.by_id.locate(headers.iter().map(|slice| slice.shard));
        let mut append = |(slice, position): (&Slice, &Option<usize>)| {
            let outcome = match *position {
                Some(at) => {
                    Shards::append_slice(self.by_id.at(at), slice, batch.terms(slice), level, time_ms, producers, only)
                }
                None => Err(Refused::NoSuchShard { shard: slice.shard }),
            };
            SliceResult { shard: slice.shard, pos: slice.pos, outcome }
        };
        let mut slices = Vec::from_iter(headers.iter().zip(&positions).map(&mut append));
        if planted(Bug::SliceAppliedTwice) && slices.len() > 2 {
            slices.push(append((&headers[0], &positions[0])));
        }
        sometimes!(slices.len() > 1, Mark::BatchOfManyShards);
        sometimes!(slices.iter().any(|slice| slice.outcome.is_err()), Mark::SliceRefused);
        slices
    }

    fn append_slice(
        shard: &mut Shard,
        slice: &Slice,
        terms: Option<Terms>,
        level: Level,
        time_ms: u64,
        producers: &mut Producers,
        only: &OnlyProducers,
    ) -> Result<Placed, Refused> {
        shard.takes_appends()?;
        let first = shard.next;
        let terms = terms.unwrap_or_default();
        if terms.arrival_ms.is_some() {
            return mirroring::append(shard, slice, terms, level, time_ms, producers, only);
        }
        let Terms { next, numbered, .. } = terms;
        // Before the place: if an earlier attempt has appended the records, it has moved the shard's end.
        if let Some(numbered) = &numbered {
            shard.covers(&numbered.range)?;
            producers.admit(level, slice.shard, numbered, time_ms).map_err(Refused::Producer)?;
        }
        if !planted(Bug::OnlyProducerBeforeLog) {
            let producer = numbered.as_ref().map(|it| &it.producer);
            only.admit(slice.shard.stream, producer).map_err(Refused::Producer)?;
        }
        if next.is_some_and(|next| next != first && !(planted(Bug::ConditionOffByOne) && next.advance(1) == first)) {
            return Err(Refused::NotNext { shard: slice.shard, last: shard.last_number() });
        }
        let gap = planted(Bug::GapAfterLargeSlice) && slice.count > 20;
        if !(planted(Bug::LateSliceLost) && slice.pos > 16 << 10) {
            shard.next = first.advance(u64::from(slice.count) + u64::from(gap));
        }
        shard.last_time_ms = time_ms;
        shard.bytes += u64::from(slice.record_bytes);
        let placed = Placed { first, count: slice.count, time_ms };
        if let Some(numbered) = numbered {
            producers.appended(level, shard, numbered, placed);
        }
        Ok(placed)
    }

    /// Returns the last record's offset and the time of closing.
    pub(super) fn seal(&mut self, command: &SealShard, at_ms: u64) -> Result<(Option<Offset>, u64), SealRefused> {
        let id = command.shard;
        let Some(shard) = self.by_id.get_mut(&id) else {
            return Err(SealRefused::NoSuchShard { shard: id });
        };
        let sound =
            matches!(command.children[..], [a] | [a, _] if a > id.index) && command.children.is_sorted_by(|a, b| a < b);
        if !sound {
            return Err(SealRefused::Children { shard: id, children: command.children.clone() });
        }
        match &shard.state {
            ShardState::Open => {
                let last = shard.last();
                shard.state = ShardState::Closed { last, at_ms, children: command.children.clone() };
                Ok((last, at_ms))
            }
            ShardState::Closed { last, at_ms, children } if *children == command.children => Ok((*last, *at_ms)),
            ShardState::Closed { children, .. } => {
                Err(SealRefused::AlreadySealed { shard: id, children: children.clone() })
            }
        }
    }

    /// Whether the shards have had all the records that `trims` would remove.
    pub(super) fn may_trim(&self, trims: &[ShardTrim]) -> Result<(), TrimRefused> {
        for &ShardTrim { shard, below } in trims {
            if let Some(it) = self.by_id.get(&shard)
                && below > it.next
            {
                return Err(TrimRefused::BeyondNext { shard, below, next: it.next });
            }
        }
        Ok(())
    }

    /// Returns the trims that changed a shard's first readable offset.
    pub(super) fn trim(&mut self, trims: &[ShardTrim]) -> Vec<ShardTrim> {
        let mut moved = Vec::new();
        for trim in trims {
            // If the shard was dropped after the command was proposed, there is nothing to trim.
            if let Some(shard) = self.by_id.get_mut(&trim.shard)
                && shard.trimmed < trim.below
            {
                shard.trimmed = trim.below;
                if planted(Bug::TrimOneTooMany) && trim.below < shard.next {
                    shard.trimmed = trim.below.advance(1);
                }
                assert!(shard.trimmed <= shard.next, "shard {} is trimmed beyond its end", shard.id);
                moved.push(*trim);
            }
        }
        moved
    }

    /// Returns the number of shards whose settings changed.
    pub(super) fn set(&mut self, command: &SetSettings) -> usize {
        let shards = self.by_id.of_stream_mut(command.stream).iter_mut();
        shards.map(|shard| (shard.retention_ms, shard.limits) = (command.retention_ms, command.limits)).count()
    }

    /// Removes the shards of a dropped stream and returns their ids.
    pub(super) fn remove_stream(&mut self, stream: StreamId) -> Vec<ShardId> {
        let mut gone: Vec<ShardId> = self.of(stream).map(|shard| shard.id).collect();
        if planted(Bug::DropLeavesShard) && gone.len() > 1 {
            gone.pop();
        }
        self.by_id.remove_all(&gone);
        gone
    }

    /// Removes those of `shards` that are closed and returns their ids.
    pub(super) fn remove_closed(&mut self, shards: &[ShardId]) -> Vec<ShardId> {
        let is_closed = |id: &ShardId| self.by_id.get(id).is_some_and(|shard| !shard.is_open());
        let gone: Vec<ShardId> = shards.iter().copied().filter(is_closed).collect();
        self.by_id.remove_all(&gone);
        gone
    }

    pub(super) fn check(&self, group_time_ms: u64, found: &mut Vec<Violation>) {
        for (&key, shard) in self.by_id.iter() {
            if key != shard.id {
                found.push(Violation::WrongKey { key, id: shard.id });
            }
            if shard.last_time_ms > group_time_ms {
                let (time_ms, most_ms) = (shard.last_time_ms, group_time_ms);
                found.push(Violation::TimeAhead { shard: Some(shard.id), time_ms, most_ms });
            }
            check_shard(shard, found);
            self.check_parents(shard, found);
        }
        self.check_overlaps(found);
    }

    fn check_parents(&self, shard: &Shard, found: &mut Vec<Violation>) {
        for index in shard.parents.into_iter().flatten() {
            let parent = ShardId { stream: shard.id.stream, index };
            let Some(it) = self.by_id.get(&parent) else {
                continue;
            };
            if it.is_open() {
                found.push(Violation::ParentOpen { shard: shard.id, parent });
            }
            if it.created_s >= shard.created_s || index >= shard.id.index {
                found.push(Violation::NotAfterParent { shard: shard.id, parent });
            }
        }
    }

    fn check_overlaps(&self, found: &mut Vec<Violation>) {
        let mut open: Vec<&Shard> = self.by_id.all().iter().filter(|shard| shard.is_open()).collect();
        open.sort_by_key(|shard| (shard.id.stream, shard.range));
        for pair in open.windows(2) {
            let [a, b] = pair else { continue };
            if a.id.stream == b.id.stream && a.range.overlaps(&b.range) {
                found.push(Violation::Overlap { shard: a.id, other: b.id });
            }
        }
    }
}

fn check_shard(shard: &Shard, found: &mut Vec<Violation>) {
    let id = shard.id;
    if shard.trimmed > shard.next {
        found.push(Violation::TrimmedBeyondNext { shard: id, trimmed: shard.trimmed, next: shard.next });
    }
    if shard.created_s > SECOND_MAX {
        found.push(Violation::CreatedBeyondMax { shard: id, created_s: shard.created_s });
    }
    if let ShardState::Closed { last, children, .. } = &shard.state {
        if *last != shard.last() {
            found.push(Violation::ClosedMoved { shard: id, last: *last, next: shard.next });
        }
        let counted = (1..=2).contains(&children.len());
        if !counted || children.iter().any(|&child| child <= id.index) {
            found.push(Violation::WrongChildren { shard: id, children: children.clone() });
        }
    }
}
