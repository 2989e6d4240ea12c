//! The change in progress of each stream, from the catalog's decision to its commit. A stream has at most one.
//!
//! ```text
//!  split, merge   children get ids and groups ─▶ parents sealed ─▶ children open ─▶ commit
//!  shard count    splits and merges, as many as possible at once; after their commits the next ones (`scaling.rs`)
//!  settings       decided ─▶ all groups have them ─▶ commit
//! ```
//!
//! Invariant: a child is added to the stream's shards in the same commit that closes its parents, so the open ranges
//! tile the hash space before and after. A change that has begun is always completed, because a sealed parent cannot be
//! opened again.
//!
//! Not here: sealing and opening shards, which the groups do (`group.rs`), and who asks them to.

use std::collections::{BTreeMap, BTreeSet};

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::stream::{Stream, StreamShard, StreamStatus};
use super::{Catalog, CatalogReply, ReshardError, Scaling, StreamError};
use crate::autoscale::Bounds;
use crate::catalog_command::{BeginReshard, CommitReshard, Reshape, SealedParent, SetSettings, SettingsTold};
use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, StreamId};
use crate::limits::{SHARDS_PER_STREAM_MAX, TIME_MS_MAX};
use crate::sequence::SECOND_MAX;
use crate::shard::{ShardSpec, ShardState};

/// Why a stream is UPDATING.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// The command with this revision set the retention or limits. Some groups may not have them yet.
    Settings { revision: u64 },
    /// Shards are being split or merged. Committed steps are removed from the list.
    Reshard(Vec<Step>),
}

/// A split (one parent, two children) or a merge (two parents, one child).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// Shard indexes. For a merge, in the order in which the command named them.
    pub parents: Vec<u32>,
    /// The children by index, which is also the order of their ranges. They are not among the stream's shards yet.
    pub children: BTreeMap<u32, StreamShard>,
}

/// All changes in progress: a section of the catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Changes {
    /// The changes of streams that are UPDATING, or were when they were deleted.
    pub(super) under_way: BTreeMap<StreamId, Change>,
    /// The streams that are being scaled. The steps in progress are in `under_way`.
    pub(super) scalings: BTreeMap<StreamId, Scaling>,
    /// The times of each stream's recent shard-count calls, in the catalog's time, ascending. No more are kept than the
    /// daily limit.
    pub(super) shard_count_calls: BTreeMap<StreamId, Vec<u64>>,
    /// Shards that the catalog has forgotten, but their groups may not have.
    pub(super) forgetting: BTreeMap<StreamId, BTreeMap<u32, GroupId>>,
    /// The autoscaling bounds that were set explicitly. Streams in on-demand mode scale without an entry too.
    pub(super) autoscale: BTreeMap<StreamId, Bounds>,
}

impl Step {
    /// The children's indexes, as the seal command names them.
    pub fn child_indexes(&self) -> Vec<u32> {
        self.children.keys().copied().collect()
    }
}

impl Catalog {
    /// The change in progress of a stream. `None` unless the stream is UPDATING, or was when it was deleted.
    pub fn change(&self, stream: StreamId) -> Option<&Change> {
        self.changes.under_way.get(&stream)
    }

    /// The groups that must drop the stream when it is deleted. Besides the groups of its shards, these are groups that
    /// may hold uncommitted children or shards that the catalog has forgotten.
    pub fn groups_of(&self, stream: &Stream) -> BTreeSet<GroupId> {
        let mut groups = stream.groups();
        if let Some(Change::Reshard(steps)) = self.change(stream.id) {
            groups.extend(steps.iter().flat_map(|step| step.children.values()).map(|child| child.group));
        }
        groups.extend(self.changes.forgetting.get(&stream.id).into_iter().flat_map(|shards| shards.values()));
        groups
    }

    /// The specifications with which each group opens a step's children.
    pub fn specs_of_step(&self, stream: &Stream, step: &Step) -> BTreeMap<GroupId, Vec<ShardSpec>> {
        let mut specs: BTreeMap<GroupId, Vec<ShardSpec>> = BTreeMap::new();
        for (&index, child) in &step.children {
            specs.entry(child.group).or_default().push(stream.spec(index, child));
        }
        specs
    }

    pub(super) fn begin_reshard(&mut self, command: &BeginReshard) -> Result<CatalogReply, StreamError> {
        self.check_not_mirror(command.stream)?;
        let stream = self.stream_mut(command.stream)?;
        if stream.status != StreamStatus::Active {
            return Err(StreamError::Status { stream: stream.id, status: stream.status });
        }
        self.check_growth(command.stream, &command.shapes)?;
        self.begin(command.stream, &command.shapes, command.at_ms)?;
        Ok(CatalogReply::StreamUpdating { stream: command.stream })
    }

    /// Checks that the account of an existing stream has room for the shards that these steps add.
    pub(super) fn check_growth(&self, id: StreamId, shapes: &[Reshape]) -> Result<(), StreamError> {
        let splits = shapes.iter().filter(|shape| matches!(shape, Reshape::Split { .. })).count();
        let more = splits.saturating_sub(shapes.len() - splits);
        self.check_more_shards(&self.streams.by_id[&id].name, more as u32)
    }

    /// Assigns ids and groups to the children. The stream must have no other change in progress.
    pub(super) fn begin(&mut self, id: StreamId, shapes: &[Reshape], at_ms: u64) -> Result<(), StreamError> {
        let now_ms = self.head.last_time_ms.max(at_ms.min(TIME_MS_MAX));
        let stream = self.stream_by_id(id).ok_or(StreamError::NoSuchStream { stream: id })?;
        let mut planned = Plan { stream, taken: BTreeSet::new(), steps: Vec::new() };
        for shape in shapes {
            planned.add(shape)?;
        }
        let steps = planned.place(now_ms / 1000, self)?;
        let stream = self.stream_mut(id)?;
        stream.next_shard += steps.iter().map(|step| step.children.len() as u32).sum::<u32>();
        stream.status = StreamStatus::Updating;
        self.head.last_time_ms = now_ms;
        self.changes.under_way.insert(id, Change::Reshard(steps));
        Ok(())
    }

    /// Commits a step, given the seals of its parents. Idempotent.
    pub(super) fn commit_reshard(&mut self, command: &CommitReshard) -> Result<CatalogReply, StreamError> {
        let id = command.stream;
        let stream = self.streams.by_id.get_mut(&id).ok_or(StreamError::NoSuchStream { stream: id })?;
        let parents: Vec<u32> = command.sealed.iter().map(|it| it.shard).collect();
        let mut none = Vec::new();
        let steps = match self.changes.under_way.get_mut(&id) {
            Some(Change::Reshard(steps)) => steps,
            _ => &mut none,
        };
        let Some(nth) = steps.iter().position(|step| step.parents == parents) else {
            let committed = |it: &SealedParent| match stream.shards.get(&it.shard).map(|shard| &shard.state) {
                // A mirror's shard has the time at which the source closed it.
                Some(ShardState::Closed { last, .. }) if self.mirrors.is_mirror(id) => *last == it.last,
                Some(ShardState::Closed { last, at_ms, .. }) => (*last, *at_ms) == (it.last, it.at_ms),
                _ => false,
            };
            return match !parents.is_empty() && command.sealed.iter().all(committed) {
                true => Ok(CatalogReply::ReshardCommitted { stream: id, left: steps.len() }),
                false => Err(ReshardError::NoSuchStep { stream: id, parents }.into()),
            };
        };
        let step = steps.remove(nth);
        let left = steps.len();
        let indexes = step.child_indexes();
        for &SealedParent { shard, last, at_ms } in &command.sealed {
            let parent = stream.shards.get_mut(&shard).expect("a step's parents are there");
            let at_ms = self.mirrors.take_closing_ms(id, shard).unwrap_or(at_ms);
            parent.state = ShardState::Closed { last, at_ms, children: indexes.clone() };
        }
        let mut children = step.children;
        if planted(Bug::ChildrenSwapped) && children.len() == 2 {
            let ranges: Vec<HashRange> = children.values().rev().map(|it| it.range).collect();
            children.values_mut().zip(ranges).for_each(|(child, range)| child.range = range);
        }
        stream.shards.extend(children);
        if left > 0 {
            return Ok(CatalogReply::ReshardCommitted { stream: id, left });
        }
        self.changes.under_way.remove(&id);
        if stream.status == StreamStatus::Updating {
            stream.status = StreamStatus::Active;
            let at_ms = command.sealed.iter().map(|it| it.at_ms).max().unwrap_or(0);
            self.scale_on(id, at_ms);
            if self.change(id).is_none() {
                self.continue_promotion(id, at_ms);
            }
        }
        let left = self.scaling(id).map_or(0, |it| it.left);
        Ok(CatalogReply::ReshardCommitted { stream: id, left })
    }

    /// All groups of a stream have its settings. Ignored if the settings were changed again since.
    pub(super) fn settings_told(&mut self, command: &SettingsTold) -> Result<CatalogReply, StreamError> {
        let SettingsTold { stream: id, revision: told } = *command;
        let change = self.changes.under_way.get(&id).cloned();
        let stream = self.stream_mut(id)?;
        match (stream.status, change) {
            (StreamStatus::Active, _) => {}
            (StreamStatus::Updating, Some(Change::Settings { revision })) if revision == told => {
                stream.status = StreamStatus::Active;
                self.changes.under_way.remove(&id);
            }
            (status, _) => return Err(StreamError::Status { stream: id, status }),
        }
        Ok(CatalogReply::StreamActive { stream: id })
    }

    /// Allowed for an ACTIVE stream, or while earlier settings are still being distributed. Then the newest settings
    /// count.
    pub(super) fn set_settings(&mut self, command: &SetSettings) -> Result<CatalogReply, StreamError> {
        let changes = |stream: &Stream| {
            command.retention_ms.is_some_and(|retention_ms| retention_ms != stream.retention_ms)
                || command.limits.is_some_and(|limits| limits != stream.limits)
        };
        if self.stream_by_id(command.stream).is_some_and(changes) {
            self.check_not_mirror(command.stream)?;
        }
        self.store_settings(command)
    }

    /// The same, also for a mirror.
    pub(super) fn store_settings(&mut self, command: &SetSettings) -> Result<CatalogReply, StreamError> {
        let SetSettings { stream: id, retention_ms, limits } = *command;
        // The revision that this command creates.
        let revision = self.head.revision + 1;
        if let Some(retention_ms) = retention_ms {
            self.check_retention(retention_ms)?;
        }
        limits.unwrap_or_default().check().map_err(StreamError::Limit)?;
        limits.map_or(Ok(()), |limits| self.check_new_limits(id, limits))?;
        let free = matches!(self.changes.under_way.get(&id), None | Some(Change::Settings { .. }));
        let stream = self.stream_mut(id)?;
        match stream.status {
            StreamStatus::Active | StreamStatus::Updating if free => {}
            status => return Err(StreamError::Status { stream: id, status }),
        }
        stream.retention_ms = retention_ms.unwrap_or(stream.retention_ms);
        stream.limits = limits.unwrap_or(stream.limits);
        stream.status = StreamStatus::Updating;
        self.changes.under_way.insert(id, Change::Settings { revision });
        Ok(CatalogReply::StreamUpdating { stream: id })
    }
}

/// A change of a stream's shards, while it is validated.
struct Plan<'a> {
    stream: &'a Stream,
    taken: BTreeSet<u32>,
    /// For each step: the parents, and the children's ranges in order.
    steps: Vec<(Vec<u32>, Vec<HashRange>)>,
}

impl Plan<'_> {
    /// The range of an open shard that no other step of the plan uses.
    fn take(&mut self, index: u32) -> Result<HashRange, ReshardError> {
        let shard = self.stream.shard_id(index);
        let known = self.stream.shards.get(&index).ok_or(ReshardError::NoSuchShard { shard })?;
        if !known.is_open() {
            return Err(ReshardError::Closed { shard });
        }
        match self.taken.insert(index) {
            true => Ok(known.range),
            false => Err(ReshardError::Twice { shard }),
        }
    }

    fn add(&mut self, shape: &Reshape) -> Result<(), ReshardError> {
        match *shape {
            Reshape::Split { shard, at } => {
                let range = self.take(shard)?;
                // As in Kinesis, the upper child begins at the given key, and neither child is empty.
                let inside = range.contains(at) && at != range.start();
                let halves = inside.then(|| {
                    let lower = HashRange::new(range.start(), HashKey(at.0 - 1));
                    [lower, HashRange::new(at, range.end())].map(|half| half.expect("`at` is inside"))
                });
                let halves = halves.ok_or(ReshardError::SplitKey { shard: self.stream.shard_id(shard), at, range })?;
                self.steps.push((vec![shard], halves.to_vec()));
            }
            Reshape::Merge { shard, adjacent } => {
                let (a, b) = (self.take(shard)?, self.take(adjacent)?);
                if !a.adjacent(&b) {
                    let [shard, other] = [shard, adjacent].map(|index| self.stream.shard_id(index));
                    return Err(ReshardError::NotAdjacent { shard, other });
                }
                let whole = HashRange::new(a.start().min(b.start()), a.end().max(b.end())).expect("start before end");
                self.steps.push((vec![shard, adjacent], vec![whole]));
            }
        }
        Ok(())
    }

    /// Assigns the children's indexes, creation seconds and groups.
    fn place(self, now_s: u64, catalog: &Catalog) -> Result<Vec<Step>, StreamError> {
        if self.steps.is_empty() {
            return Err(ReshardError::Nothing.into());
        }
        let children: usize = self.steps.iter().map(|(_, ranges)| ranges.len()).sum();
        let open = self.stream.shards.values().filter(|shard| shard.is_open()).count();
        let after = open - self.taken.len() + children;
        if after > SHARDS_PER_STREAM_MAX as usize {
            return Err(StreamError::Shards { shards: after as u32 });
        }
        let kept = self.stream.shards.iter().filter(|(index, shard)| shard.is_open() && !self.taken.contains(index));
        let closing = self.taken.iter().map(|index| self.stream.shards[index].group);
        let places = catalog.place(self.stream.limits, kept.map(|(_, shard)| shard.group), closing, children as u32);
        let mut places = places.ok_or(StreamError::NoGroups)?.into_iter();
        let mut index = self.stream.next_shard;
        let mut steps = Vec::with_capacity(self.steps.len());
        for (parents, ranges) in self.steps {
            let newest = parents.iter().map(|it| self.stream.shards[it].created_s).max().expect("a step has parents");
            // Sequence numbers sort by creation second first. So all of a child's numbers are greater than its
            // parents'.
            let created_s = if planted(Bug::ChildNotYounger) { newest } else { now_s.max(newest + 1) };
            if created_s > SECOND_MAX || index.checked_add(ranges.len() as u32).is_none() {
                return Err(ReshardError::Exhausted { stream: self.stream.id }.into());
            }
            let of_child = |range| StreamShard {
                range,
                group: places.next().expect("one for each child"),
                created_s,
                parents: [parents.first().copied(), parents.get(1).copied()],
                state: ShardState::Open,
            };
            let children: BTreeMap<u32, StreamShard> = (index..).zip(ranges.into_iter().map(of_child)).collect();
            index += children.len() as u32;
            steps.push(Step { parents, children });
        }
        Ok(steps)
    }
}
