//! Gives each salvaged shard one home. After moves, several groups may claim a shard, or none, and any extent may be incomplete.
//!
//! Invariant: the salvaged logs have every record from the shard's trim horizon to its end. Offsets are dense, so of the records
//! before and after a gap, only one side can stay.

use std::cmp::Reverse;
use std::ops::Range;

use super::{ReconcileError, Reconciler};
use crate::catalog::Stream;
use crate::command::{ForgetShards, GroupCommand, OpenShards, ShardTrim, Trim};
use crate::extent::{ExtentCommand, ExtentsChanged, HandOver, OpenExtents, SealExtents, SealedExtent};
use crate::group::{Applied, Group};
use crate::ids::{GroupId, Offset, ShardId};
use crate::producer::Inherited;
use crate::shard::Shard;

/// Consecutive records of a shard that a salvaged log has.
#[derive(Clone, Debug)]
pub struct SalvagedExtent {
    pub group: GroupId,
    pub offsets: Range<Offset>,
    pub last_time_ms: u64,
}

/// One group's version of a shard.
struct Version {
    group: GroupId,
    shard: Shard,
    has_left: bool,
    /// The offset from which its last records are in this group.
    arrived: Offset,
    /// The offset from which it has no gap, and where these records are.
    first: Offset,
    chain: Vec<SealedExtent>,
}

impl Reconciler<'_> {
    /// Returns the shard's home. If no group has the shard, it is opened with `producers`.
    pub(super) fn settle(
        &mut self,
        stream: &Stream,
        index: u32,
        producers: Vec<Inherited>,
    ) -> Result<GroupId, ReconcileError> {
        let (id, listed, at_ms) = (stream.shard_id(index), &stream.shards[&index], self.at_ms);
        let horizon = self.horizon(id);
        let mut versions: Vec<Version> =
            self.groups.values().filter_map(|group| self.version(group, id, horizon)).collect();
        // Not by the end alone: a former home that missed its seal may have appends that were never committed.
        versions.sort_by_key(|Version { shard, arrived, has_left, group, .. }| {
            (!shard.is_open(), *arrived, shard.last_time_ms, shard.next, !has_left, *group == listed.group)
        });
        let end = versions.last().map_or(Offset::ZERO, |newest| newest.shard.next);
        let original = self.result.originals.entry(id).or_default();
        (original.trimmed, original.next) = (horizon, original.next.max(end));
        if self.before_gaps {
            versions.sort_by_key(|version| (version.first < version.shard.next).then_some(Reverse(version.first)));
        }
        let Some(Version { mut group, shard, has_left, first, chain, .. }) = versions.pop() else {
            let only_producer = self.catalog.admitted_producer(stream.id);
            let open = OpenShards { at_ms, shards: vec![stream.spec(index, listed)], producers, only_producer };
            return self.open(listed.group, id, &GroupCommand::OpenShards(open));
        };
        for other in versions {
            if other.shard.is_open() {
                self.evict(other.group, id);
            } else {
                self.apply(other.group, GroupCommand::ForgetShards(ForgetShards { at_ms, shards: vec![id] }));
            }
        }
        if has_left {
            let (mut hand_over, settings) =
                (self.evict(group, id), self.catalog.settings_of(stream, self.catalog.revision()));
            (hand_over.shards[0].shard.trimmed, hand_over.shards[0].extents) = (first, chain);
            let open = ExtentCommand::Open(OpenExtents { at_ms, settings, hand_over });
            group = self.open(listed.group, id, &GroupCommand::Extents(open))?;
        } else if shard.trimmed < first {
            let shards = vec![ShardTrim { shard: id, below: first }];
            self.apply(group, GroupCommand::Trim(Trim { at_ms: 0, through: None, shards }));
        }
        Ok(group)
    }

    /// The furthest trim that any group knows of. A former home forgets a shard once its records there are trimmed.
    fn horizon(&self, id: ShardId) -> Offset {
        let extents = self.extents.get(&id).into_iter().flatten();
        let expired = extents.filter(|extent| self.groups[&extent.group].stored_shard(id).is_none());
        let trimmed = self.groups.values().filter_map(|group| Some(group.stored_shard(id)?.trimmed));
        trimmed.chain(expired.map(|extent| extent.offsets.end)).max().unwrap_or(Offset::ZERO)
    }

    /// Follows the shard's records back from its end in `group`.
    fn version(&self, group: &Group, id: ShardId, horizon: Offset) -> Option<Version> {
        let (shard, has_left) = (group.stored_shard(id)?.clone(), group.has_left(id));
        let ending_at = |end: Offset| {
            // A departed shard's own chain may be gone.
            let named = group
                .sealed_extents(id)
                .iter()
                .find(|extent| extent.end >= end)
                .map_or(group.id(), |extent| extent.group);
            // Another group that has closed the shard would have to forget it.
            let serves =
                |other: GroupId| other == group.id() || self.groups[&other].shard(id).is_none_or(Shard::is_open);
            let extents = self
                .extents
                .get(&id)?
                .iter()
                .filter(|extent| (has_left || extent.group == named) && serves(extent.group));
            extents
                .filter(|extent| extent.offsets.start < end && end <= extent.offsets.end)
                .max_by_key(|extent| (extent.offsets.start, extent.last_time_ms))
        };
        let own = ending_at(shard.next).filter(|extent| extent.group == group.id());
        let arrived = own.map_or(shard.next, |extent| extent.offsets.start);
        let (mut first, mut last_time_ms, mut chain) = (shard.next, shard.last_time_ms, Vec::new());
        while let Some(extent) = ending_at(first).filter(|_| first > horizon) {
            last_time_ms = last_time_ms.min(extent.last_time_ms);
            chain.insert(0, SealedExtent { group: extent.group, end: first, last_time_ms });
            first = extent.offsets.start.max(horizon);
        }
        Some(Version { group: group.id(), shard, has_left, arrived, first, chain })
    }

    /// Makes the group a former home of an open shard.
    fn evict(&mut self, group: GroupId, id: ShardId) -> HandOver {
        let seal = SealExtents {
            at_ms: self.at_ms,
            stream: id.stream,
            revision: self.catalog.revision(),
            shards: vec![id.index],
        };
        match self.apply(group, GroupCommand::Extents(ExtentCommand::Seal(seal))) {
            Applied::Extents(Ok(ExtentsChanged::Sealed { hand_over, .. })) => hand_over,
            other => unreachable!("a seal with the newest revision was answered with {other:?}"),
        }
    }

    /// Opens the shard in the first group that accepts it. One that has the shard's child does not.
    fn open(&mut self, preferred: GroupId, id: ShardId, command: &GroupCommand) -> Result<GroupId, ReconcileError> {
        for group in Vec::from_iter([preferred].into_iter().chain(self.groups.keys().copied())) {
            self.apply(group, command.clone());
            if self.groups[&group].shard(id).is_some() {
                return Ok(group);
            }
        }
        Err(ReconcileError(format!("no Raft group can open {}", id.name())))
    }
}
