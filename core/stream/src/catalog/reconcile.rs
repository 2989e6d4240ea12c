//! Makes a salvaged catalog and its groups agree. Their logs end at different moments, so each may be ahead of the others.
//!
//! The catalog first learns all streams and shards that any group knows. Then each group gets the commands that it has missed.
//! Invariant: the result names all records that it gives up, and no known id is used again.

mod homes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Catalog, Change, ChangeResource, ResourceChange, Stream, StreamMode, StreamShard, StreamStatus};
use crate::command::{DropStream, ForgetShards, GroupCommand, SealShard, SetLevel};
use crate::extent::ExtentCommand;
use crate::group::{Applied, Group, Sealed};
use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, Offset, ShardId, StreamId};
use crate::limits::LimitOverrides;
use crate::name::StreamName;
use crate::producer::Inherited;
use crate::shard::{Shard, ShardState};
pub use homes::SalvagedExtent;

/// Too much of a stream's history is lost.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the catalog and the Raft groups contradict each other: {0}")]
pub struct ReconcileError(String);

impl ReconcileError {
    fn new(cause: impl fmt::Display) -> ReconcileError {
        ReconcileError(cause.to_string())
    }
}

#[derive(Debug, Default)]
pub struct Reconciled {
    /// What to append to each group's log.
    pub commands: BTreeMap<GroupId, Vec<GroupCommand>>,
    pub originals: BTreeMap<ShardId, OriginalShard>,
    /// The streams that were deleted because their shards don't fit together.
    pub left_out: Vec<StreamName>,
    /// Whether some keyed state is lost, or older than the catalog.
    pub lacks_slots: bool,
    /// The changes that an operator must know of.
    pub notes: Vec<String>,
}

/// What is known of a shard in the old cluster.
#[derive(Debug, Default)]
pub struct OriginalShard {
    pub trimmed: Offset,
    /// It had at least the records below this offset.
    pub next: Offset,
    /// The groups that may have taken more, according to the catalog: none for a closed shard. `None`: the catalog lacks the shard.
    pub writers: Option<Vec<GroupId>>,
}

impl Catalog {
    /// Whether the stream existed, and its deletion has begun.
    pub fn has_deleted(&self, id: StreamId) -> bool {
        self.stream_by_id(id).map_or(id.0 < self.streams.next, |stream| stream.status == StreamStatus::Deleting)
    }

    /// `groups` must include all of this catalog's data groups, a lost one as a new one. `extents`: the records in their logs.
    /// `before_gaps`: which records of a moved shard to keep if some between them are lost. `at_ms` stamps the commands.
    pub fn reconcile(
        &mut self,
        groups: &mut BTreeMap<GroupId, Group>,
        extents: &BTreeMap<ShardId, Vec<SalvagedExtent>>,
        before_gaps: bool,
        at_ms: u64,
    ) -> Result<Reconciled, ReconcileError> {
        let mut reconciler =
            Reconciler { catalog: self, groups, extents, before_gaps, at_ms, result: Reconciled::default() };
        reconciler.adopt_groups()?;
        let revision = reconciler.catalog.revision();
        reconciler.adopt_slots();
        reconciler.adopt_streams()?;
        for mut stream in Vec::from_iter(reconciler.catalog.streams().cloned()) {
            reconciler.adopt_settings(&mut stream, revision);
            reconciler.end_changes(&mut stream);
            reconciler.adopt_shards(&mut stream);
            match reconciler.catch_up(&mut stream) {
                Ok(()) => drop(reconciler.catalog.streams.by_id.insert(stream.id, stream)),
                Err(error) => {
                    reconciler.delete(stream.id, &error.to_string())?;
                    reconciler.result.left_out.push(stream.name);
                }
            }
        }
        let result = reconciler.result;
        self.recount_quotas(|_| true);
        self.check().first().map_or(Ok(result), |violation| Err(ReconcileError::new(violation)))
    }
}

struct Reconciler<'a> {
    catalog: &'a mut Catalog,
    groups: &'a mut BTreeMap<GroupId, Group>,
    extents: &'a BTreeMap<ShardId, Vec<SalvagedExtent>>,
    before_gaps: bool,
    at_ms: u64,
    result: Reconciled,
}

impl Reconciler<'_> {
    fn adopt_groups(&mut self) -> Result<(), ReconcileError> {
        let level = self.groups.values().map(Group::level).fold(self.catalog.level(), Ord::max);
        self.catalog.set_level(level).map_err(ReconcileError::new)?;
        for id in Vec::from_iter(self.groups.keys().copied()) {
            // Any nodes will do: a restore places all groups anew.
            let replicas = &mut self.catalog.replicas;
            let nodes = replicas.groups.values().next().cloned().unwrap_or_default();
            replicas.groups.entry(id).or_insert(nodes);
            replicas.next_group = replicas.next_group.max(id.0 + 1);
            if self.groups[&id].level() < level {
                self.apply(id, GroupCommand::SetLevel(SetLevel { level }));
            }
            if self.groups[&id].has_staged_producers() {
                self.apply(id, GroupCommand::Extents(ExtentCommand::DiscardStaged));
            }
        }
        Ok(())
    }

    /// Before streams are adopted, so that frozen consumer groups count.
    fn adopt_slots(&mut self) {
        for home in self.catalog.keyed_groups() {
            let lacking = self.catalog.lost_slots(home, self.groups);
            if !lacking.is_empty() {
                self.result.lacks_slots = true;
                self.result.notes.push(format!(
                    "Raft group {home} lacks {} of its slots: their consumer groups, tables and device state are lost, or older",
                    lacking.len()
                ));
            }
        }
        for (group, reset) in self.catalog.settle_slots(self.groups) {
            self.result.commands.entry(group).or_default().extend(reset);
        }
    }

    /// Spreads the creations and deletions of streams.
    fn adopt_streams(&mut self) -> Result<(), ReconcileError> {
        let dropped: BTreeSet<StreamId> = self.groups.values().flat_map(Group::dropped_streams).collect();
        let held = self.groups.values().flat_map(Group::stored_shards).map(|shard| shard.id.stream);
        let known: BTreeSet<StreamId> = held.chain(self.catalog.streams().map(|stream| stream.id)).collect();
        for &stream in &known {
            if dropped.contains(&stream) || self.catalog.has_deleted(stream) {
                self.delete(stream, "it was being deleted")?;
            } else if self.catalog.stream_by_id(stream).is_none() {
                self.create(stream);
            }
        }
        let consumed = self.groups.values().flat_map(|group| group.consumers().all()).map(|(stream, ..)| stream);
        let ids = known
            .into_iter()
            .chain(dropped)
            .chain(consumed)
            .chain(self.groups.values().flat_map(Group::fenced_streams));
        self.catalog.streams.next = ids.map(|id| id.0 + 1).fold(self.catalog.streams.next, u32::max);
        Ok(())
    }

    fn create(&mut self, id: StreamId) {
        let mut names = (id.0..).map(|number| StreamName::parse(&format!("salvaged-{number}")).expect("a valid name"));
        let name = names.find(|name| self.catalog.stream(name).is_none()).expect("there are more names than streams");
        self.result
            .notes
            .push(format!("stream {name} is newer than the catalog: its name, account and settings are lost"));
        let stream = Stream {
            id,
            name: name.clone(),
            status: StreamStatus::Active,
            mode: StreamMode::Provisioned,
            created_ms: self.catalog.head.last_time_ms,
            retention_ms: self.held(id).map(|(_, shard)| shard.retention_ms).max().expect("a group has a shard"),
            limits: LimitOverrides::default(),
            next_shard: 0,
            shards: BTreeMap::new(),
        };
        self.catalog.streams.by_name.insert(name, id);
        self.catalog.streams.by_id.insert(id, stream);
    }

    fn delete(&mut self, id: StreamId, why: &str) -> Result<(), ReconcileError> {
        for group in BTreeSet::from_iter(self.held(id).map(|(group, _)| group)) {
            self.apply(group, GroupCommand::DropStream(DropStream { at_ms: self.at_ms, stream: id }));
        }
        let Some(name) = self.catalog.stream_by_id(id).map(|stream| stream.name.clone()) else { return Ok(()) };
        self.result.notes.push(format!("stream {name} is left out: {why}"));
        // Its records are lost already, so the protection could only keep the other streams from being salvaged.
        self.catalog.safeguards.protected.remove(&id);
        let users =
            self.catalog.resources().iter().filter(|(_, resource)| resource.streams().any(|used| used.id == id));
        for key in Vec::from_iter(users.map(|(key, _)| key.clone())) {
            self.result.notes.push(format!("{key} is left out: it used stream {name}"));
            self.catalog.release_protected_streams(&key);
            let delete = ChangeResource { at_ms: self.at_ms, key, change: ResourceChange::Delete };
            self.catalog.change_resource(&delete).map_err(ReconcileError::new)?;
        }
        self.catalog
            .delete_stream(&name)
            .and_then(|_| self.catalog.stream_dropped(id))
            .map(drop)
            .map_err(ReconcileError::new)
    }

    /// A restore sends the catalog's settings to the groups. They must be the newest, and must not shorten a retention.
    fn adopt_settings(&mut self, stream: &mut Stream, catalog_revision: u64) {
        let newest = self.groups.values().filter_map(|group| group.settings_revision(stream.id)).max();
        if let Some(revision) = newest.filter(|revision| *revision > catalog_revision) {
            self.catalog.head.revision = self.catalog.head.revision.max(revision);
            stream.retention_ms =
                self.held(stream.id).map(|(_, shard)| shard.retention_ms).fold(stream.retention_ms, u64::max);
            self.result
                .notes
                .push(format!("stream {} may have lost a change of its settings: check them", stream.name));
        }
    }

    /// Takes over the stream's change and moves in progress, and notes what the catalog knew of each shard.
    fn end_changes(&mut self, stream: &mut Stream) {
        stream.status = StreamStatus::Active;
        self.catalog.mirrors.forget_steps(stream.id);
        if let Some(Change::Reshard(steps)) = self.catalog.changes.under_way.remove(&stream.id) {
            stream.shards.extend(steps.into_iter().flat_map(|step| step.children));
        }
        if self.catalog.changes.scalings.remove(&stream.id).is_some() {
            self.result.notes.push(format!("stream {} was being scaled: scale it again", stream.name));
        }
        let hops = self.catalog.shard_moves.remove(&stream.id).map(|moves| moves.hops).unwrap_or_default();
        for (&index, shard) in &stream.shards {
            let targets = hops.iter().filter(|(_, shards)| shards.contains(&index)).map(|(hop, _)| hop.to);
            let (last, writers) = match shard.state {
                ShardState::Open => (None, targets.chain([shard.group]).collect()),
                ShardState::Closed { last, .. } => (last, Vec::new()),
            };
            let original = self.result.originals.entry(stream.shard_id(index)).or_default();
            (original.next, original.writers) = (last.map_or(Offset::ZERO, |last| last.advance(1)), Some(writers));
        }
    }

    /// Adds the shards and seals that only groups know, and removes the shards that any group has forgotten.
    fn adopt_shards(&self, stream: &mut Stream) {
        for (group, shard) in self.held(stream.id) {
            let Shard { id, range, created_s, parents, state, .. } = shard.clone();
            if stream.shards.get(&id.index).map_or(id.index >= stream.next_shard, StreamShard::is_open) {
                let group = stream.shards.get(&id.index).map_or(group, |known| known.group);
                stream.shards.insert(id.index, StreamShard { range, group, created_s, parents, state });
            }
        }
        close_parents(stream, self.at_ms);
        add_lost_children(stream);
        let forgotten: Vec<u32> = self.groups.values().flat_map(|group| group.forgotten_shards(stream.id)).collect();
        // A consumer group that has finished a lost shard would skip a new one with the same index.
        let consumers = self.groups.values().flat_map(|group| group.consumers().of(stream.id));
        let used =
            consumers.flat_map(|(_, consumer)| consumer.leases.keys()).chain(stream.shards.keys()).chain(&forgotten);
        stream.next_shard = used.map(|index| index + 1).fold(stream.next_shard, u32::max);
        let mut expired = forgotten;
        while let Some(index) = expired.pop() {
            expired.extend(stream.shards.remove(&index).into_iter().flat_map(|shard| shard.parents).flatten());
        }
        add_lost_ranges(stream, self.at_ms / 1000);
    }

    /// Forgets, opens and seals shards in their groups, parents first. A closed shard ends where its salvaged records do.
    fn catch_up(&mut self, stream: &mut Stream) -> Result<(), ReconcileError> {
        stream.shard_map().map_err(|_| ReconcileError::new("several consecutive reshardings are lost"))?;
        let at_ms = self.at_ms;
        let forgotten = self.held(stream.id).filter(|(group, shard)| {
            !stream.shards.contains_key(&shard.id.index) && !self.groups[group].has_left(shard.id)
        });
        for (group, id, is_open) in Vec::from_iter(forgotten.map(|(group, shard)| (group, shard.id, shard.is_open()))) {
            if is_open {
                self.seal(group, id, vec![id.index + 1])?;
            }
            self.apply(group, GroupCommand::ForgetShards(ForgetShards { at_ms, shards: vec![id] }));
        }
        let mut legacies: BTreeMap<u32, Vec<Inherited>> = BTreeMap::new();
        for (index, mut shard) in stream.shards.clone() {
            let id = stream.shard_id(index);
            let inherited = shard.parents.iter().flatten().filter_map(|parent| legacies.get(parent));
            shard.group = self.settle(stream, index, inherited.flatten().cloned().collect())?;
            if let ShardState::Closed { last, children, .. } = &mut shard.state {
                let sealed = self.seal(shard.group, id, children.clone())?;
                *last = sealed.last;
                legacies.insert(index, sealed.producers);
            }
            stream.shards.insert(index, shard);
        }
        Ok(())
    }

    fn held(&self, stream: StreamId) -> impl Iterator<Item = (GroupId, &Shard)> {
        self.groups.values().flat_map(move |group| group.stored_shards_of(stream).map(|shard| (group.id(), shard)))
    }

    fn seal(&mut self, group: GroupId, shard: ShardId, children: Vec<u32>) -> Result<Sealed, ReconcileError> {
        match self.apply(group, GroupCommand::SealShard(SealShard { at_ms: self.at_ms, shard, children })) {
            Applied::Sealed(sealed) => sealed.map_err(ReconcileError::new),
            other => unreachable!("a seal was answered with {other:?}"),
        }
    }

    fn apply(&mut self, id: GroupId, command: GroupCommand) -> Applied {
        let group = self.groups.get_mut(&id).expect("all groups are given");
        let applied = group.apply_next(&command);
        self.result.commands.entry(id).or_default().push(command);
        applied
    }
}

/// Closes the open shards that have a child. The children of a split have consecutive indexes, in the order of their ranges.
fn close_parents(stream: &mut Stream, at_ms: u64) {
    for (index, child) in stream.shards.clone() {
        for parent in child.parents.iter().flatten() {
            let Some(parent) = stream.shards.get_mut(parent).filter(|parent| parent.is_open()) else { continue };
            let children = match child.parents {
                [_, Some(_)] => vec![index],
                _ if child.range.start() == parent.range.start() => vec![index, index + 1],
                _ => vec![index - 1, index],
            };
            parent.state = ShardState::Closed { last: None, at_ms, children };
        }
    }
}

/// Adds an empty shard for each child that is known only by its parents' seals.
fn add_lost_children(stream: &mut Stream) {
    let mut lost: BTreeMap<u32, StreamShard> = BTreeMap::new();
    for (&index, parent) in &stream.shards {
        let ShardState::Closed { children, .. } = &parent.state else { continue };
        let (start, end) = (parent.range.start().0, parent.range.end().0);
        let known = |child: u32| stream.shards.get(&child).map(|child| child.range);
        let ranges = match children[..] {
            [lower, upper] => {
                let border = known(lower).map(|range| range.end().0 + 1).or(known(upper).map(|range| range.start().0));
                let border = border.unwrap_or(parent.range.middle().0);
                vec![hash_range(start, border - 1), hash_range(border, end)]
            }
            _ => vec![parent.range],
        };
        for (&child, range) in children.iter().zip(ranges).filter(|(child, _)| known(**child).is_none()) {
            let (group, created_s, parents) = (parent.group, parent.created_s + 1, [Some(index), None]);
            let merge = |merged: &mut StreamShard| {
                merged.range = hash_range(start.min(merged.range.start().0), end.max(merged.range.end().0));
                (merged.parents[1], merged.created_s) = (Some(index), created_s.max(merged.created_s));
            };
            lost.entry(child).and_modify(merge).or_insert(StreamShard {
                range,
                group,
                created_s,
                parents,
                state: ShardState::Open,
            });
        }
    }
    stream.shards.extend(lost);
}

/// Adds an empty shard for each range of hash keys that has no open one.
fn add_lost_ranges(stream: &mut Stream, created_s: u64) {
    let open: BTreeSet<HashRange> =
        stream.shards.values().filter(|shard| shard.is_open()).map(|shard| shard.range).collect();
    let starts = [Some(0)].into_iter().chain(open.iter().map(|range| range.end().0.checked_add(1)));
    let ends = open.iter().map(|range| range.start().0.checked_sub(1)).chain([Some(u128::MAX)]);
    for range in starts.zip(ends).filter_map(|(start, end)| HashRange::new(HashKey(start?), HashKey(end?)).ok()) {
        let shard =
            StreamShard { range, group: GroupId::PLACES, created_s, parents: [None; 2], state: ShardState::Open };
        stream.shards.insert(stream.next_shard, shard);
        stream.next_shard += 1;
    }
}

fn hash_range(start: u128, end: u128) -> HashRange {
    HashRange::new(HashKey(start), HashKey(end)).expect("a split leaves no child empty")
}
