//! Rollover: a restore closes every open shard, and continues its hash range in a new one.
//!
//! The old cluster gave out offsets beyond the backup. If a restored shard gave them out again, a consumer whose checkpoint is
//! ahead of the backup would skip new records, and a transform would take their results for stored.
//!
//! ```text
//!  shard 0, closed at the backup's end ─┬─▶ shard 1, empty ─┬─▶ shard 3, open, with the range of shard 0
//!                                       └─▶ shard 2, empty ─┘
//! ```
//! It takes a split and a merge, because KCL fails at a shard whose only child has no second parent (`ShutdownTask`). The
//! commands are those of any resharding, so this works at every feature level.
//!
//! The old cluster may also have opened shards after the backup. From [`Level::OPERATIONS`] on, the new shards skip their ids. Below
//! it they don't, because an earlier release may restore another node of the same cluster.
//!
//! Invariant: a pure function of its arguments. Each node restores itself, and all must get the same catalog and commands.

use std::collections::BTreeMap;
use std::fmt;

use super::{Catalog, Change, HopOrders, Step, Stream, StreamShard, StreamStatus};
use crate::catalog_command::{CommitReshard, SealedParent};
use crate::command::{GroupCommand, OpenShards, SealShard, ShardTrim, Trim};
use crate::extent::{ExtentCommand, ExtentsChanged, OpenExtents};
use crate::group::{Applied, Group, Sealed};
use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, ShardId, StreamId};
use crate::level::Level;
use crate::producer::Inherited;
use crate::shard::{ShardSpec, ShardState};

/// A restore skips this many shard ids, and one more for each second of the backup's age. So a later restore of the same backup also
/// skips the ids of an earlier one.
const SKIPPED_IDS_MIN: u32 = 1_000_000;

/// No restore skips ids beyond this one. Queries mark the shards of a joined stream with the bit 2^30.
const SKIPPED_ID_MAX: u32 = 1 << 29;

/// The catalog and the groups of a backup don't fit together.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the backup's shards can't be continued: {}", self.0)]
pub struct RolloverError(String);

impl RolloverError {
    fn new(cause: impl fmt::Display) -> RolloverError {
        RolloverError(cause.to_string())
    }
}

impl Catalog {
    /// Rolls all open shards over, here and in `groups`, which are the data groups at the backup's end. Moves, splits and merges in
    /// progress are completed first. Returns the commands to append to each group's log.
    ///
    /// Both times are in milliseconds since the Unix epoch. Shards close at the earlier one: group time never goes back, so one
    /// wrong clock must not advance it.
    pub fn roll_over(
        &mut self,
        groups: &mut BTreeMap<GroupId, Group>,
        backup_ms: u64,
        restore_ms: u64,
    ) -> Result<BTreeMap<GroupId, Vec<GroupCommand>>, RolloverError> {
        let streams: Vec<StreamId> = self.streams().map(|stream| stream.id).collect();
        let mut commands = self.settle_slots(groups);
        for (id, group) in groups.iter_mut().filter(|(_, group)| group.has_staged_producers()) {
            let discard = GroupCommand::Extents(ExtentCommand::DiscardStaged);
            group.apply_next(&discard);
            commands.entry(*id).or_default().push(discard);
        }
        for id in streams {
            let (at_ms, created_s) = (backup_ms.min(restore_ms), restore_ms / 1000);
            let mut rollover = Rollover { catalog: self, groups, commands: &mut commands, id, at_ms, created_s };
            rollover.settle_moves()?;
            if rollover.stream().status == StreamStatus::Deleting {
                continue;
            }
            rollover.align_horizons()?;
            rollover.complete_change()?;
            if rollover.catalog.level() >= Level::OPERATIONS {
                rollover.stream_mut().skip_shard_ids(restore_ms.saturating_sub(backup_ms));
            }
            let open = rollover.stream().shards.iter().filter(|(_, shard)| shard.is_open());
            for index in open.map(|(index, _)| *index).collect::<Vec<_>>() {
                rollover.replace(index)?;
            }
        }
        Ok(commands)
    }
}

impl Stream {
    /// Whether a restore has skipped this shard id. A client that names it knows a shard that the backup lacks.
    ///
    /// This needs no state. The shard before a child outlasts the child's parent, because it was still open when the parent closed. So
    /// only a restore leaves a long gap before a child whose parent is known. Once that is forgotten, the skipped ids count as
    /// forgotten too.
    pub fn has_skipped(&self, index: u32) -> bool {
        let Some((&before, _)) = self.shards.range(..=index).next_back() else { return false };
        let Some((&after, child)) = self.shards.range(index..).next() else { return false };
        let has_parent = child.parents.iter().flatten().any(|parent| self.shards.contains_key(parent));
        has_parent && after - before > SKIPPED_IDS_MIN
    }

    pub(super) fn skip_shard_ids(&mut self, backup_age_ms: u64) {
        let wanted = u64::from(self.next_shard) + u64::from(SKIPPED_IDS_MIN) + backup_age_ms / 1000;
        let allowed = wanted.min(SKIPPED_ID_MAX.into()) as u32;
        self.next_shard = self.next_shard.max(allowed);
    }
}

/// The rollover of one stream.
struct Rollover<'a> {
    catalog: &'a mut Catalog,
    groups: &'a mut BTreeMap<GroupId, Group>,
    commands: &'a mut BTreeMap<GroupId, Vec<GroupCommand>>,
    id: StreamId,
    at_ms: u64,
    /// The least creation second of a new shard. It tells the shard from one of the same index that the old cluster opened after
    /// the backup.
    created_s: u64,
}

impl Rollover<'_> {
    /// The groups' logs end at slightly different moments. A move whose seal is in the backup is completed. Any other is undone: its
    /// target may begin after records that the source's log lacks.
    fn settle_moves(&mut self) -> Result<(), RolloverError> {
        for HopOrders { hop, seal, settings } in self.catalog.hop_orders(self.id, self.at_ms) {
            let (shard, revision) = (self.stream().shard_id(seal.shards[0]), seal.revision);
            if self.group(hop.from)?.has_left(shard) {
                if let ExtentsChanged::Sealed { hand_over, .. } =
                    self.change_extents(hop.from, ExtentCommand::Seal(seal))?
                {
                    self.change_extents(
                        hop.to,
                        ExtentCommand::Open(OpenExtents { at_ms: self.at_ms, settings, hand_over }),
                    )?;
                    self.catalog.end_shard_moves(self.id, revision, hop);
                }
            } else if self.group(hop.to)?.shard(shard).is_some() {
                self.change_extents(hop.to, ExtentCommand::Seal(seal))?;
            }
        }
        self.catalog.shard_moves.remove(&self.id);
        Ok(())
    }

    /// A former home may have followed a trim that came after the end of the home's log.
    fn align_horizons(&mut self) -> Result<(), RolloverError> {
        for home in self.stream().groups() {
            let mut shards = Vec::new();
            for shard in self.group(home)?.shards_of(self.id) {
                shards.extend(self.horizon(home, shard.id)?.filter(|trim| trim.below > shard.trimmed));
            }
            if !shards.is_empty() {
                self.apply(home, GroupCommand::Trim(Trim { at_ms: 0, through: None, shards }))?;
            }
        }
        Ok(())
    }

    /// How far the shard's former homes have trimmed it.
    fn horizon(&self, home: GroupId, shard: ShardId) -> Result<Option<ShardTrim>, RolloverError> {
        let mut horizon = None;
        for extent in self.group(home)?.sealed_extents(shard) {
            let former = self.group(extent.group)?;
            horizon = horizon.max(match former.stored_shard(shard) {
                Some(stored) if stored.next >= extent.end => Some(stored.trimmed.min(extent.end)),
                None if former.has_left(shard) => Some(extent.end),
                _ => return Err(RolloverError(format!("Raft group {} lacks records of shard {shard}", extent.group))),
            });
        }
        Ok(horizon.map(|below| ShardTrim { shard, below }))
    }

    fn change_extents(&mut self, group: GroupId, command: ExtentCommand) -> Result<ExtentsChanged, RolloverError> {
        match self.apply(group, GroupCommand::Extents(command))? {
            Applied::Extents(changed) => changed.map_err(RolloverError::new),
            other => unreachable!("a command for extents was answered with {other:?}"),
        }
    }

    fn group(&self, id: GroupId) -> Result<&Group, RolloverError> {
        self.groups.get(&id).ok_or_else(|| RolloverError(format!("Raft group {id} is missing")))
    }

    /// Does what the catalog's leader had left to do: the old cluster went on to write to these shards, too.
    fn complete_change(&mut self) -> Result<(), RolloverError> {
        if self.stream().status == StreamStatus::Creating {
            for group in self.stream().groups() {
                self.open(group, self.stream().specs_in(group), Vec::new())?;
            }
            self.catalog.stream_opened(self.id).map_err(RolloverError::new)?;
        }
        while let Some(Change::Reshard(steps)) = self.catalog.change(self.id).cloned() {
            steps.iter().try_for_each(|step| self.complete_step(step))?;
        }
        Ok(())
    }

    fn complete_step(&mut self, step: &Step) -> Result<(), RolloverError> {
        let (mut sealed, mut inherited) = (Vec::new(), Vec::new());
        for &shard in &step.parents {
            let Sealed { last, at_ms, producers } = self.seal(shard, step.child_indexes())?;
            sealed.push(SealedParent { shard, last, at_ms });
            inherited.extend(producers);
        }
        for (group, specs) in self.catalog.specs_of_step(self.stream(), step) {
            self.open(group, specs, inherited.clone())?;
        }
        self.catalog.commit_reshard(&CommitReshard { stream: self.id, sealed }).map(drop).map_err(RolloverError::new)
    }

    /// Replaces an open shard with a new one in the same group.
    fn replace(&mut self, index: u32) -> Result<(), RolloverError> {
        let (range, next) = (self.stream().shards[&index].range, self.stream().next_shard);
        if next.checked_add(3).is_none() {
            return Err(RolloverError(format!("stream {} has no shard ids left", self.stream().name)));
        }
        if range.start() == range.end() {
            // One hash key can't be split.
            let producers = self.close(index, vec![next])?;
            return self.add(range, (index, None), producers);
        }
        let (lower, upper, merged) = (next, next + 1, next + 2);
        let producers = self.close(index, vec![lower, upper])?;
        for (start, end) in [(range.start(), HashKey(range.middle().0 - 1)), (range.middle(), range.end())] {
            self.add(HashRange::new(start, end).expect("the middle is after the start"), (index, None), Vec::new())?;
        }
        self.close(lower, vec![merged])?;
        self.close(upper, vec![merged])?;
        self.add(range, (lower, Some(upper)), producers)
    }

    /// Closes a shard in its group and in the catalog. Returns what its successor has to know about producers.
    fn close(&mut self, index: u32, children: Vec<u32>) -> Result<Vec<Inherited>, RolloverError> {
        let Sealed { last, at_ms, producers } = self.seal(index, children.clone())?;
        self.stream_mut().shards.get_mut(&index).expect("it was sealed").state =
            ShardState::Closed { last, at_ms, children };
        Ok(producers)
    }

    /// Opens the stream's next shard in its parent's group and in the catalog.
    fn add(
        &mut self,
        range: HashRange,
        (parent, adjacent): (u32, Option<u32>),
        producers: Vec<Inherited>,
    ) -> Result<(), RolloverError> {
        let StreamShard { group, created_s, .. } = self.stream().shards[&parent];
        let created_s = self.created_s.max(created_s + 1);
        let shard = StreamShard { range, group, created_s, parents: [Some(parent), adjacent], state: ShardState::Open };
        let stream = self.stream_mut();
        let spec = stream.spec(stream.next_shard, &shard);
        stream.shards.insert(stream.next_shard, shard);
        stream.next_shard += 1;
        self.open(group, vec![spec], producers)
    }

    fn seal(&mut self, index: u32, children: Vec<u32>) -> Result<Sealed, RolloverError> {
        let command = SealShard { at_ms: self.at_ms, shard: self.stream().shard_id(index), children };
        match self.apply(self.stream().shards[&index].group, GroupCommand::SealShard(command))? {
            Applied::Sealed(sealed) => sealed.map_err(RolloverError::new),
            other => unreachable!("a seal was answered with {other:?}"),
        }
    }

    fn open(&mut self, group: GroupId, shards: Vec<ShardSpec>, producers: Vec<Inherited>) -> Result<(), RolloverError> {
        let only_producer = self.catalog.admitted_producer(self.id);
        let command = OpenShards { at_ms: self.at_ms, shards, producers, only_producer };
        match self.apply(group, GroupCommand::OpenShards(command))? {
            Applied::Opened(opened) => opened.map(drop).map_err(RolloverError::new),
            other => unreachable!("an opening was answered with {other:?}"),
        }
    }

    fn apply(&mut self, id: GroupId, command: GroupCommand) -> Result<Applied, RolloverError> {
        let group = self.groups.get_mut(&id).ok_or_else(|| RolloverError(format!("Raft group {id} is missing")))?;
        let applied = group.apply_next(&command);
        self.commands.entry(id).or_default().push(command);
        Ok(applied)
    }

    fn stream(&self) -> &Stream {
        &self.catalog.streams.by_id[&self.id]
    }

    fn stream_mut(&mut self) -> &mut Stream {
        self.catalog.streams.by_id.get_mut(&self.id).expect("a rollover removes no stream")
    }
}
