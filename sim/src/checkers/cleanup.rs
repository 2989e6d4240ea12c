//! Once faults are over, the background jobs finish: they trim, evict, forget and delete all that is due.
//!
//! Runs at the end of a small world, whose clocks are right. No client notices a job that has stopped, until a disk is full.

mod nodes;
pub mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use braid_log::Log;
use braid_node::index::RecordIndex;
use braid_stream::catalog::{Stream, StreamStatus};
use braid_stream::command::Trim;
use braid_stream::limits::RETENTION_MS_CEILING;
use braid_stream::{Catalog, Group, GroupCommand, GroupId, NodeId, Offset, Shard, ShardId, ShardState, StreamId};

pub use self::nodes::Chores;
use super::Violation;
use crate::director::disks::dir_of;

pub const NAME: &str = "cleanup";
pub const PROMISE: &str =
    "after the faults, expired records and shards go, records are evicted, and disk space is freed";

/// The cluster at one moment.
pub struct ClusterFacts {
    pub catalog: Catalog,
    /// Each data group's state at its leader.
    pub groups: BTreeMap<GroupId, Group>,
    /// The nodes that are not dead for good.
    pub alive: BTreeSet<NodeId>,
    pub chores: Chores,
    /// The jobs must have done what was due at this time.
    pub due_ms: u64,
    pub forget_grace_ms: u64,
    /// Whether the nodes have an object store.
    pub has_object_store: bool,
    /// Whether the cluster began at a lower feature level.
    pub is_upgraded: bool,
}

impl ClusterFacts {
    /// Reports what the leaders' jobs have left undone.
    pub fn undone(&self) -> Vec<Violation> {
        let mut undone = Vec::from_iter(self.check_nodes().err());
        for stream in self.catalog.streams() {
            if stream.status != StreamStatus::Active {
                undone.push(format!("stream {} stays {:?}", stream.name, stream.status));
            }
            undone.extend(self.unforgotten(stream));
        }
        for group in self.groups.values() {
            let in_group = |what| format!("group {}: {what}", group.id());
            undone.extend(group.stored_shards().filter_map(|shard| self.check_shard(group, shard).err()).map(in_group));
            undone.extend(self.check_departures(group).err().map(in_group));
        }
        undone.into_iter().map(|what| Violation::new(NAME, what)).collect()
    }

    /// A child waits for its parents, so only a shard without any is certainly due.
    fn unforgotten(&self, stream: &Stream) -> Option<String> {
        stream.shards.iter().find_map(|(index, shard)| {
            let ShardState::Closed { at_ms, .. } = shard.state else { return None };
            let has_parent = shard.parents.iter().flatten().any(|parent| stream.shards.contains_key(parent));
            let is_due = at_ms + stream.retention_ms + self.forget_grace_ms < self.due_ms;
            (is_due && !has_parent).then(|| format!("the closed shard {index} of {} is not forgotten", stream.name))
        })
    }

    fn check_shard(&self, group: &Group, shard: &Shard) -> Result<(), String> {
        let id = shard.id;
        let home = self.home(id).ok_or_else(|| format!("it stores shard {id}, which no other state has"))?;
        if group.has_left(id) {
            let is_behind = shard.trimmed < home.trimmed.min(shard.next) || shard.trimmed == shard.next;
            if is_behind {
                return Err(format!("it keeps records of the departed shard {id}, which its home has trimmed"));
            }
        } else {
            let is_expired = |time_ms: u64| time_ms + shard.retention_ms < self.due_ms;
            let has_expired_extent = group.sealed_extents(id).iter().any(|extent| is_expired(extent.last_time_ms));
            if has_expired_extent || shard.trimmed < shard.next && is_expired(shard.last_time_ms) {
                return Err(format!("shard {id} has expired records from offset {}", shard.trimmed));
            }
        }
        Ok(())
    }

    /// What a group has kept for the shards' next homes goes once they have arrived.
    fn check_departures(&self, group: &Group) -> Result<(), String> {
        if let Some(moved) = group.departed().find(|moved| !moved.extents.is_empty()) {
            return Err(format!("it keeps the hand-over of the departed shard {}", moved.shard.id));
        }
        // Below feature level 15, producers only go by their age. After a shard is forgotten, they wait for a departed one's next trim.
        if self.is_upgraded || group.has_lost_shards() && group.departed().next().is_some() {
            return Ok(());
        }
        match self.catalog.streams().find(|stream| group.producer_entries(stream.id) > needed_entries(group, stream.id))
        {
            Some(stream) => Err(format!("it keeps producers' numbers for shards of {} that have left", stream.name)),
            None => Ok(()),
        }
    }

    /// The shard in the group where the catalog has it.
    fn home(&self, shard: ShardId) -> Option<&Shard> {
        let listed = self.catalog.stream_by_id(shard.stream)?.shards.get(&shard.index)?;
        self.groups.get(&listed.group)?.shard(shard)
    }

    /// Checks the oldest record of each shard in a replica's log.
    pub fn check_oldest(&self, group: &Group, index: &dyn RecordIndex) -> Option<Violation> {
        group.stored_shards().find_map(|shard| {
            let oldest = index.scan(group.id(), shard.id, Offset::ZERO, 1).ok()?.pop()?;
            // A group does not hear of a departed shard's new retention.
            let retention_ms = self.home(shard.id).unwrap_or(shard).retention_ms;
            let what = if oldest.end() <= group.first_local(shard) {
                "stays in the record index"
            } else if self.evicts() {
                // By now, every stream's local retention is 0.
                "is not evicted"
            } else if oldest.time_ms + retention_ms < self.due_ms {
                "is not trimmed"
            } else {
                return None;
            };
            Some(Violation::new(NAME, format!("group {}: {oldest:?} {what}", group.id())))
        })
    }

    /// Tiering begins only when all nodes have read the marker.
    fn evicts(&self) -> bool {
        self.catalog.is_tiered() || self.has_object_store && self.are_all_alive()
    }

    /// Checks that a node keeps nothing of the groups that have left it. `files` are all files on its disk.
    pub fn check_moved_away(&self, node: NodeId, files: &[PathBuf], index: &dyn RecordIndex) -> Option<Violation> {
        // Not by `Catalog::has_left`, on which the node's own removal rests.
        let has_left = |group| !self.catalog.groups_on(node).contains(&group) && self.catalog.move_of(group).is_none();
        let mut left = self.groups.values().filter(|group| has_left(group.id()));
        let kept = left.find(|group| {
            let dir = dir_of(group.id());
            let has_files =
                files.iter().any(|file| file.starts_with(&dir) || file.starts_with(dir.with_extension("gone")));
            let is_indexed =
                |shard: &Shard| index.scan(group.id(), shard.id, Offset::ZERO, 1).is_ok_and(|found| !found.is_empty());
            has_files || group.stored_shards().any(is_indexed)
        })?;
        Some(Violation::new(NAME, format!("node {node} keeps data of group {}, which has left it", kept.id())))
    }
}

/// The most entries that the producers of the group's own shards can take.
fn needed_entries(group: &Group, stream: StreamId) -> usize {
    let known = Vec::from_iter(group.shards_of(stream).flat_map(|shard| group.producers_of(shard.id)));
    let names = BTreeSet::from_iter(known.iter().map(|run| &run.producer));
    // Seed 841433777599: an area from before a split stays whole when one child leaves. The other child's next append
    // leaves a remnant on each of its sides.
    let children = group.shards_of(stream).filter(|shard| shard.parents.iter().any(Option::is_some)).count();
    let remnants = 2 * children * names.len();
    names.len() + known.iter().map(|run| run.areas.len()).sum::<usize>() + remnants
}

/// Checks that a group forgets silent producers and what it has lost. No run lasts long enough, so this trims a copy of it two years later.
pub fn check_ageing(group: &Group, catalog: &Catalog) -> Option<Violation> {
    let at_ms = group.last_time_ms() + 2 * RETENTION_MS_CEILING;
    let is_noticed =
        group.has_expired_producers(at_ms) || group.shards().all(|shard| group.producer_entries(shard.id.stream) == 0);
    let mut aged = group.clone();
    aged.apply_next(&GroupCommand::Trim(Trim { at_ms, through: None, shards: Vec::new() }));
    let mut shards = catalog.streams().flat_map(|stream| stream.shards.keys().map(|index| stream.shard_id(*index)));
    // A forgotten run could store its records twice.
    let admits_old_run = |shard: &Shard| {
        let known = group.producers_of(shard.id);
        known.iter().any(|run| aged.may_write(shard.id.stream, &run.producer, run.epoch).is_ok())
    };
    let what = if !is_noticed || aged.streams_with_producers() > 0 {
        "never forgets its producers"
    } else if aged.has_lost_shards() || shards.any(|id| aged.has_left(id) && aged.stored_shard(id).is_none()) {
        "never forgets the shards that it has lost"
    } else if !aged.check().is_empty() {
        "would break an invariant when it forgets"
    } else if group.shards().any(admits_old_run) {
        "would admit a run of a producer that it has forgotten"
    } else {
        return None;
    };
    Some(Violation::new(NAME, format!("group {} {what}", group.id())))
}

/// Checks that a replica's directory has no more segments and checkpoints than its log.
pub fn check_files(node: NodeId, group: GroupId, log: &Log, files: &[PathBuf]) -> Option<Violation> {
    let dir = dir_of(group);
    let own = files.iter().filter(|file| file.parent() == Some(&dir));
    let mut names: Vec<&str> = own.filter_map(|file| file.file_name()?.to_str()).collect();
    // A checkpoint that a failing disk could neither finish nor remove stays until the next start.
    names.retain(|name| !name.starts_with("checkpoint-") || !name.ends_with(".tmp"));
    let count = |prefix: &str| names.iter().filter(|name| name.starts_with(prefix)).count();
    if count("segment-") > log.segments().len() || count("checkpoint-0") > log.checkpoints().len() {
        return Some(Violation::new(NAME, format!("node {node} keeps unused files of group {group}: {names:?}")));
    }
    None
}
