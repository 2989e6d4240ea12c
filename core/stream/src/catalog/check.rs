//! Invariants over the catalog's complete state, for the simulator, tests and start-up.
//!
//! Invariant: every rule here holds after every command. A violation means a bug or a damaged checkpoint.
//!
//! Not here: whether the catalog agrees with the groups. Only code that sees both can check that.

use std::collections::BTreeSet;
use std::fmt;

use super::Catalog;
use super::attributes::Attributes;
use super::change::{Change, Step};
use super::documents::DocumentKey;
use super::moving::Standing;
use super::resources::ResourceKey;
use super::stream::{Stream, StreamShard, StreamStatus};
use crate::hash::{HashKey, HashRange};
use crate::ids::{GroupId, NodeId, ShardId, StreamId, Zone};
use crate::limits::{CONSUMERS_MAX, SHARD_COUNT_CALLS, TAGS_MAX, TIME_MS_MAX};
use crate::moves::Move;
use crate::name::StreamName;
use crate::sequence::SECOND_MAX;
use crate::shard::ShardState;

/// A broken rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// There are nodes, groups or streams, but the cluster is not initialised.
    NotInitialised,
    /// A name and its stream do not refer to each other.
    NameMismatch {
        name: StreamName,
    },
    WrongStreamKey {
        key: StreamId,
        id: StreamId,
    },
    /// The id is not below the next free one, so it could be assigned again.
    StreamIdNotBelowNext {
        stream: StreamId,
        next: u32,
    },
    GroupIdNotBelowNext {
        group: GroupId,
        next: u32,
    },
    /// Group 0 is the catalog's own group.
    CatalogAsDataGroup,
    WrongReplicaCount {
        group: GroupId,
        replicas: usize,
        wanted: usize,
    },
    UnknownReplica {
        group: GroupId,
        node: NodeId,
    },
    /// Two replicas are in one zone, so both would be lost with it.
    SharedZone {
        group: GroupId,
        zone: Zone,
    },
    /// A hash key has no open shard, or two.
    NotTiled {
        stream: StreamId,
        at: HashKey,
    },
    ShardIndexNotBelowNext {
        shard: ShardId,
        next: u32,
    },
    UnknownGroup {
        shard: ShardId,
        group: GroupId,
    },
    /// A child's sequence numbers would not sort after its parent's.
    NotAfterParent {
        shard: ShardId,
        parent: ShardId,
    },
    WrongChildren {
        shard: ShardId,
        children: Vec<u32>,
    },
    TimeAhead {
        stream: Option<StreamId>,
        time_ms: u64,
        most_ms: u64,
    },
    CreatedBeyondMax {
        shard: ShardId,
        created_s: u64,
    },
    /// A stream is UPDATING without a change in progress, or a change belongs to a stream that is neither UPDATING nor
    /// DELETING.
    ChangeMismatch {
        stream: StreamId,
    },
    /// A stream is being scaled, but no step is in progress. Or there are invalid shard-count calls or autoscaling
    /// bounds.
    ScalingMismatch {
        stream: StreamId,
    },
    /// A forgotten shard still exists, or its stream or group does not.
    ForgettingMismatch {
        stream: StreamId,
    },
    /// A move is in progress, but the group's replicas do not match it.
    MoveMismatch(Move),
    /// A node that left the cluster still has replicas, a standing or a vote names an unregistered node, or two of the
    /// catalog's voters are in one zone.
    NodeMismatch {
        node: NodeId,
    },
    /// The attributes belong to no stream, or exceed a limit.
    WrongAttributes {
        stream: StreamId,
    },
    /// The children of a step do not cover exactly its parents' range.
    WrongStep {
        stream: StreamId,
        parents: Vec<u32>,
    },
    /// The stream has keys and does not exist, or lacks its current one.
    WrongStreamKeys {
        stream: StreamId,
    },
    /// An access key belongs to no user, or users or roles exceed their limits.
    WrongAccess,
    /// A stream that this resource uses is deleted.
    ResourceWithoutStream(ResourceKey),
    /// Its versions are out of order, or its stream is gone.
    WrongDocument(DocumentKey),
    /// A moving shard is not open in its source, or its target does not exist.
    WrongShardMoves {
        stream: StreamId,
    },
    /// A slot has no home or several, or a migration does not begin at its home.
    WrongHomes,
    /// The account has more than its quota, and than it had when that was set.
    OverQuota {
        namespace: String,
    },
}

impl Catalog {
    /// All broken rules; empty if all is well. Goes through the complete state.
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        let empty = self.members.nodes.is_empty() && self.replicas.groups.is_empty() && self.streams.by_id.is_empty();
        if self.members.cluster.is_none() && !empty {
            found.push(Violation::NotInitialised);
        }
        if self.head.last_time_ms > TIME_MS_MAX {
            found.push(Violation::TimeAhead { stream: None, time_ms: self.head.last_time_ms, most_ms: TIME_MS_MAX });
        }
        self.check_groups(&mut found);
        self.check_names(&mut found);
        for (&key, stream) in &self.streams.by_id {
            if key != stream.id {
                found.push(Violation::WrongStreamKey { key, id: stream.id });
            }
            self.check_stream(stream, &mut found);
            check_lineage(stream, &mut found);
        }
        self.check_changes(&mut found);
        self.check_scalings(&mut found);
        self.check_forgetting(&mut found);
        self.check_moves(&mut found);
        self.check_shard_moves(&mut found);
        self.check_homes(&mut found);
        self.check_replication(&mut found);
        for (&stream, it) in &self.attributes.streams {
            let within = it.consumers.len() <= CONSUMERS_MAX && it.tags.len() <= TAGS_MAX;
            if !self.streams.by_id.contains_key(&stream) || !within || *it == Attributes::default() {
                found.push(Violation::WrongAttributes { stream });
            }
        }
        let gone = self.only_producers.streams().filter(|stream| !self.streams.by_id.contains_key(stream));
        found.extend(gone.map(|stream| Violation::WrongAttributes { stream }));
        self.check_access(&mut found);
        self.check_safeguards(&mut found);
        self.check_write_modes(&mut found);
        self.check_quotas(&mut found);
        self.check_stream_keys(&mut found);
        self.check_warm_streams(&mut found);
        self.check_resources(&mut found);
        self.check_documents(&mut found);
        self.check_mirrors(&mut found);
        found
    }

    fn check_groups(&self, found: &mut Vec<Violation>) {
        for (&group, replicas) in &self.replicas.groups {
            if group == GroupId::CATALOG {
                found.push(Violation::CatalogAsDataGroup);
            }
            if group.0 >= self.replicas.next_group {
                found.push(Violation::GroupIdNotBelowNext { group, next: self.replicas.next_group });
            }
            if let Some(cluster) = &self.members.cluster
                && replicas.len() != usize::from(cluster.settings.replicas)
            {
                found.push(Violation::WrongReplicaCount {
                    group,
                    replicas: replicas.len(),
                    wanted: usize::from(cluster.settings.replicas),
                });
            }
            let mut zones = BTreeSet::new();
            for &node in replicas {
                match self.members.nodes.get(&node) {
                    None => found.push(Violation::UnknownReplica { group, node }),
                    Some(known) if !zones.insert(&known.zone) => {
                        found.push(Violation::SharedZone { group, zone: known.zone.clone() });
                    }
                    Some(_) => {}
                }
            }
        }
    }

    fn check_moves(&self, found: &mut Vec<Violation>) {
        for it in self.replica_moves() {
            let placement = self.placement();
            let replicas = placement.get(&it.group);
            if !replicas.is_some_and(|nodes| nodes.contains(&it.to) && !nodes.contains(&it.from)) {
                found.push(Violation::MoveMismatch(it));
            }
        }
        let removed = self.members.standing.iter().filter(|(_, standing)| **standing == Standing::Removed);
        for (&node, _) in removed.filter(|(node, _)| !self.groups_on(**node).is_empty()) {
            found.push(Violation::NodeMismatch { node });
        }
        for &node in self
            .members
            .standing
            .keys()
            .chain(&self.replicas.voters)
            .filter(|node| !self.members.nodes.contains_key(node))
        {
            found.push(Violation::NodeMismatch { node });
        }
        let zones: BTreeSet<&Zone> =
            self.replicas.voters.iter().filter_map(|it| self.members.nodes.get(it)).map(|it| &it.zone).collect();
        let known = self.replicas.voters.iter().filter(|it| self.members.nodes.contains_key(it));
        if zones.len() < known.clone().count() {
            found.extend(known.map(|&node| Violation::NodeMismatch { node }));
        }
    }

    fn check_names(&self, found: &mut Vec<Violation>) {
        for (name, id) in &self.streams.by_name {
            if self.streams.by_id.get(id).is_none_or(|it| it.name != *name) {
                found.push(Violation::NameMismatch { name: name.clone() });
            }
        }
        for (id, stream) in &self.streams.by_id {
            if self.streams.by_name.get(&stream.name) != Some(id) {
                found.push(Violation::NameMismatch { name: stream.name.clone() });
            }
        }
    }

    fn check_stream(&self, stream: &Stream, found: &mut Vec<Violation>) {
        if stream.id.0 >= self.streams.next {
            found.push(Violation::StreamIdNotBelowNext { stream: stream.id, next: self.streams.next });
        }
        if stream.created_ms > self.head.last_time_ms {
            found.push(Violation::TimeAhead {
                stream: Some(stream.id),
                time_ms: stream.created_ms,
                most_ms: self.head.last_time_ms,
            });
        }
        if let Err(error) = stream.shard_map() {
            found.push(Violation::NotTiled { stream: stream.id, at: error.at });
        }
        for (&index, shard) in &stream.shards {
            let id = stream.shard_id(index);
            if index >= stream.next_shard {
                found.push(Violation::ShardIndexNotBelowNext { shard: id, next: stream.next_shard });
            }
            if !self.replicas.groups.contains_key(&shard.group) {
                found.push(Violation::UnknownGroup { shard: id, group: shard.group });
            }
            if shard.created_s > SECOND_MAX {
                found.push(Violation::CreatedBeyondMax { shard: id, created_s: shard.created_s });
            }
        }
    }
}

impl Catalog {
    fn check_changes(&self, found: &mut Vec<Violation>) {
        let updating = self.streams.by_id.values().filter(|stream| stream.status == StreamStatus::Updating);
        let ids: BTreeSet<StreamId> =
            updating.map(|stream| stream.id).chain(self.changes.under_way.keys().copied()).collect();
        for id in ids {
            let status = self.streams.by_id.get(&id).map(|stream| stream.status);
            match (self.changes.under_way.get(&id), status) {
                (Some(Change::Settings { .. }), Some(StreamStatus::Updating | StreamStatus::Deleting)) => {}
                (Some(Change::Reshard(steps)), Some(StreamStatus::Updating | StreamStatus::Deleting))
                    if !steps.is_empty() =>
                {
                    let stream = &self.streams.by_id[&id];
                    let mut used = BTreeSet::new();
                    let broken = steps.iter().filter(|step| !self.is_sound(stream, step, &mut used));
                    found.extend(broken.map(|it| Violation::WrongStep { stream: id, parents: it.parents.clone() }));
                }
                _ => found.push(Violation::ChangeMismatch { stream: id }),
            }
        }
    }

    fn check_scalings(&self, found: &mut Vec<Violation>) {
        for &id in self.changes.scalings.keys() {
            let updating = self.streams.by_id.get(&id).is_some_and(|stream| stream.status == StreamStatus::Updating);
            if !updating || !matches!(self.changes.under_way.get(&id), Some(Change::Reshard(_))) {
                found.push(Violation::ScalingMismatch { stream: id });
            }
        }
        for (&id, bounds) in &self.changes.autoscale {
            if !self.streams.by_id.contains_key(&id) || bounds.check().is_err() {
                found.push(Violation::ScalingMismatch { stream: id });
            }
        }
        for (&id, calls) in &self.changes.shard_count_calls {
            let known = self.streams.by_id.contains_key(&id);
            if !known || calls.len() > SHARD_COUNT_CALLS || calls.iter().any(|at_ms| *at_ms > self.head.last_time_ms) {
                found.push(Violation::ScalingMismatch { stream: id });
            }
        }
    }

    fn check_forgetting(&self, found: &mut Vec<Violation>) {
        for (&id, shards) in &self.changes.forgetting {
            let gone = |stream: &Stream| {
                shards.iter().all(|(index, group)| {
                    self.has_forgotten(stream, *index) && self.replicas.groups.contains_key(group)
                })
            };
            if shards.is_empty() || !self.streams.by_id.get(&id).is_some_and(gone) {
                found.push(Violation::ForgettingMismatch { stream: id });
            }
        }
    }

    /// Whether a step could be committed. `used` contains the shards of the steps checked before.
    fn is_sound(&self, stream: &Stream, step: &Step, used: &mut BTreeSet<u32>) -> bool {
        let mut parents: Vec<_> = step.parents.iter().filter_map(|it| stream.shards.get(it)).collect();
        let known = parents.len() == step.parents.len() && parents.iter().all(|it| it.is_open());
        parents.sort_by_key(|it| it.range);
        let fresh = step.parents.iter().chain(step.children.keys()).all(|index| used.insert(*index));
        let newest = parents.iter().map(|it| it.created_s).max();
        let child_fits = |(&index, child): (&u32, &StreamShard)| {
            let named: Vec<u32> = child.parents.into_iter().flatten().collect();
            let is_new = index < stream.next_shard && !stream.shards.contains_key(&index);
            is_new
                && named == step.parents
                && Some(child.created_s) > newest
                && self.replicas.groups.contains_key(&child.group)
        };
        let shape = matches!((step.parents.len(), step.children.len()), (1, 2) | (2, 1));
        let ranges = |shards: &mut dyn Iterator<Item = HashRange>| {
            let all: Vec<HashRange> = shards.collect();
            let joined = all.windows(2).all(|pair| pair[0].end() < pair[1].start() && pair[0].adjacent(&pair[1]));
            joined.then(|| Some((all.first()?.start(), all.last()?.end()))).flatten()
        };
        let before = ranges(&mut parents.iter().map(|it| it.range));
        let after = ranges(&mut step.children.values().map(|it| it.range));
        shape && known && fresh && before.is_some() && before == after && step.children.iter().all(child_fits)
    }
}

fn check_lineage(stream: &Stream, found: &mut Vec<Violation>) {
    for (&index, shard) in &stream.shards {
        let id = stream.shard_id(index);
        for parent in shard.parents.into_iter().flatten() {
            // A parent may be forgotten once none of its records is readable.
            let older = match stream.shards.get(&parent) {
                Some(it) => it.created_s < shard.created_s,
                None => true,
            };
            if !older || parent >= index {
                found.push(Violation::NotAfterParent { shard: id, parent: stream.shard_id(parent) });
            }
        }
        if let ShardState::Closed { children, .. } = &shard.state {
            let known = |&child: &u32| child > index && stream.shards.contains_key(&child);
            if !(1..=2).contains(&children.len()) || !children.iter().all(known) {
                found.push(Violation::WrongChildren { shard: id, children: children.clone() });
            }
        }
    }
}

impl fmt::Display for Violation {
    #[allow(clippy::too_many_lines)] // a table
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::NotInitialised => write!(f, "the catalog has content but no cluster"),
            Violation::NameMismatch { name } => write!(f, "name {name} and its stream do not agree"),
            Violation::WrongStreamKey { key, id } => write!(f, "stream {id} is filed under {key}"),
            Violation::StreamIdNotBelowNext { stream, next } => {
                write!(f, "stream id {stream} exists but {next} is the next one")
            }
            Violation::GroupIdNotBelowNext { group, next } => {
                write!(f, "Raft group id {group} exists but {next} is the next one")
            }
            Violation::CatalogAsDataGroup => write!(f, "Raft group 0 is among the data groups"),
            Violation::WrongReplicaCount { group, replicas, wanted } => {
                write!(f, "Raft group {group} has {replicas} replicas instead of {wanted}")
            }
            Violation::UnknownReplica { group, node } => {
                write!(f, "Raft group {group} has a replica on node {node}, which is not registered")
            }
            Violation::SharedZone { group, zone } => {
                write!(f, "Raft group {group} has two replicas in zone {zone}")
            }
            Violation::NotTiled { stream, at } => {
                write!(f, "stream {stream}'s open ranges do not tile: trouble at hash key {at}")
            }
            Violation::ShardIndexNotBelowNext { shard, next } => {
                write!(f, "shard {shard} exists but index {next} is the next one")
            }
            Violation::UnknownGroup { shard, group } => {
                write!(f, "shard {shard} is placed on Raft group {group}, which does not exist")
            }
            Violation::NotAfterParent { shard, parent } => {
                write!(f, "shard {shard} was not created after its parent {parent}")
            }
            Violation::WrongChildren { shard, children } => {
                write!(f, "closed shard {shard} has children {children:?}")
            }
            Violation::TimeAhead { stream, time_ms, most_ms } => match stream {
                Some(stream) => write!(f, "stream {stream}'s time {time_ms} is after {most_ms}"),
                None => write!(f, "the catalog's time {time_ms} is after {most_ms}"),
            },
            Violation::CreatedBeyondMax { shard, created_s } => {
                write!(f, "shard {shard}'s creation second {created_s} is more than {SECOND_MAX}")
            }
            Violation::ChangeMismatch { stream } => {
                write!(f, "stream {stream}'s status does not fit what is being changed about it")
            }
            Violation::ScalingMismatch { stream } => {
                write!(f, "stream {stream} is on its way to a number of shards without a step, or has odd calls")
            }
            Violation::ForgettingMismatch { stream } => {
                write!(f, "stream {stream} has shards that are forgotten, or none, or they were in no Raft group")
            }
            Violation::MoveMismatch(moving) => write!(f, "a replica is moving ({moving}), unknown to its Raft group"),
            Violation::NodeMismatch { node } => {
                write!(f, "node {node} is drained, removed or a voter in a way that does not fit the rest")
            }
            Violation::WrongAttributes { stream } => {
                write!(f, "stream {stream} has attributes and is not there, or has empty ones or too many")
            }
            Violation::WrongStreamKeys { stream } => {
                write!(f, "stream {stream} has keys and is not there, or lacks the key for new records")
            }
            Violation::ResourceWithoutStream(key) => write!(f, "{key} uses a stream that is deleted"),
            Violation::WrongShardMoves { stream } => write!(f, "stream {stream} has moves that don't fit its shards"),
            Violation::WrongDocument(key) => write!(f, "{key} lacks its stream, or its versions are out of order"),
            Violation::WrongHomes => f.write_str("the homes and migrations of keyed state don't fit together"),
            Violation::WrongAccess => {
                write!(f, "an access key belongs to nobody, or users or roles exceed their limits")
            }
            Violation::OverQuota { namespace } => write!(f, "the account {namespace:?} has more than its quota"),
            Violation::WrongStep { stream, parents } => {
                write!(f, "stream {stream}'s shards {parents:?} would not be replaced by what is planned")
            }
        }
    }
}
