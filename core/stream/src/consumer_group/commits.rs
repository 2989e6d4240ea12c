//! Commits: a lease's holder stores its position and some metadata in one step.
//!
//! Invariant: a shard's metadata is that of the last commit made under a lease that was held. The holder numbers its commits, so a
//! retry changes nothing, and a delayed commit never overwrites a later one.

use std::collections::BTreeMap;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::{ConsumerGroup, ConsumerGroupRefused, Place, Progress};
use crate::ids::StreamId;
use crate::limits::{CLUSTER_METADATA_BYTES_MAX, GROUP_METADATA_BYTES_MAX};
use crate::maps::extract;
use crate::name::{ConsumerName, MemberName};

/// A holder's new position and metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Commit {
    pub member: MemberName,
    pub shard: u32,
    /// As the member knows it: [`ConsumerGroup::fencing_token`].
    pub epoch: u64,
    /// Grows with each commit under this epoch.
    pub number: u64,
    /// `None` keeps the position.
    pub place: Option<Place>,
    pub metadata: Vec<u8>,
}

/// The last commit of each shard, by consumer group: a section of the data group's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Commits {
    groups: BTreeMap<(StreamId, ConsumerName), GroupCommits>,
    metadata_bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct GroupCommits {
    shards: BTreeMap<u32, LastCommit>,
    metadata_bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct LastCommit {
    epoch: u64,
    number: u64,
    metadata: Vec<u8>,
}

impl ConsumerGroup {
    /// The epoch that the shard's holder is told. It includes the group's creation time, so that it also fences the members of a
    /// deleted group of the same name.
    pub fn fencing_token(&self, shard: u32) -> Option<u64> {
        self.leases.get(&shard).map(|lease| self.created_ms.saturating_add(lease.epoch))
    }
}

impl Commits {
    /// The shard's metadata; empty if it has none.
    pub fn metadata(&self, stream: StreamId, group: &ConsumerName, shard: u32) -> &[u8] {
        let last = self.groups.get(&(stream, group.clone())).and_then(|group| group.shards.get(&shard));
        last.map_or(&[], |last| &last.metadata)
    }

    pub(super) fn apply(
        &mut self,
        stream: StreamId,
        name: &ConsumerName,
        group: &mut ConsumerGroup,
        commit: &Commit,
    ) -> Result<(), ConsumerGroupRefused> {
        let &Commit { ref member, shard, epoch, number, place, ref metadata } = commit;
        let key = (stream, name.clone());
        let stored = self.groups.get(&key);
        let last = stored.and_then(|stored| stored.shards.get(&shard));
        let last_number = last.filter(|last| last.epoch == epoch).map(|last| last.number);
        // A retry succeeds even if the lease has ended since: the commit that finishes a shard ends it.
        if last_number == Some(number) && last.is_some_and(|last| last.metadata == *metadata) {
            return Ok(());
        }
        let is_current = group.fencing_token(shard) == Some(epoch);
        let lease = group.leases.get(&shard);
        let lease = lease
            .filter(|lease| (is_current && lease.holder.as_ref() == Some(member)) || planted(Bug::CommitNotFenced));
        let lease = lease.ok_or(ConsumerGroupRefused::LeaseLost { shard })?;
        let progress = Progress { shard, epoch: lease.epoch, place: place.unwrap_or(lease.place) };
        if last_number >= Some(number) || lease.place.is_beyond(progress.place) {
            return Err(ConsumerGroupRefused::StaleCommit { shard });
        }
        let replaced = last.map_or(0, |last| last.metadata.len());
        let group_bytes = stored.map_or(0, |stored| stored.metadata_bytes) - replaced + metadata.len();
        let cluster_bytes = self.metadata_bytes - replaced + metadata.len();
        // A migration may have overfilled the data group. Commits that add nothing must still succeed.
        let grows = metadata.len() > replaced;
        if grows && (group_bytes > GROUP_METADATA_BYTES_MAX || cluster_bytes > CLUSTER_METADATA_BYTES_MAX) {
            return Err(ConsumerGroupRefused::TooMuchMetadata { group_bytes, cluster_bytes });
        }
        let stored = self.groups.entry(key).or_default();
        stored.shards.insert(shard, LastCommit { epoch, number, metadata: metadata.clone() });
        (stored.metadata_bytes, self.metadata_bytes) = (group_bytes, cluster_bytes);
        group.advance(member, &progress);
        Ok(())
    }

    /// The metadata of all shards of a consumer group.
    pub fn metadata_bytes(&self, stream: StreamId, name: &ConsumerName) -> usize {
        self.groups.get(&(stream, name.clone())).map_or(0, |group| group.metadata_bytes)
    }

    /// The metadata of all consumer groups.
    pub fn total_metadata_bytes(&self) -> usize {
        self.metadata_bytes
    }

    pub(super) fn split_off(&mut self, leaves: impl Fn(StreamId, &ConsumerName) -> bool) -> Commits {
        let groups = extract(&mut self.groups, |(stream, name)| leaves(*stream, name));
        let metadata_bytes = groups.values().map(|group| group.metadata_bytes).sum();
        self.metadata_bytes -= metadata_bytes;
        Commits { groups, metadata_bytes }
    }

    pub(super) fn absorb(&mut self, other: Commits) {
        self.groups.extend(other.groups);
        self.metadata_bytes += other.metadata_bytes;
    }

    pub(super) fn remove_group(&mut self, stream: StreamId, name: &ConsumerName) {
        self.metadata_bytes -= self.groups.remove(&(stream, name.clone())).map_or(0, |group| group.metadata_bytes);
    }

    pub(super) fn remove_shards(&mut self, stream: StreamId, name: &ConsumerName, shards: &[u32]) {
        let Some(group) = self.groups.get_mut(&(stream, name.clone())) else { return };
        for last in shards.iter().filter_map(|shard| group.shards.remove(shard)) {
            group.metadata_bytes -= last.metadata.len();
            self.metadata_bytes -= last.metadata.len();
        }
    }

    /// All broken rules; empty if all is well.
    pub(super) fn check(&self, groups: &super::ConsumerGroups) -> Vec<String> {
        let mut found = Vec::new();
        for ((stream, name), stored) in &self.groups {
            let group = groups.get(*stream, name);
            let leased = |group: &ConsumerGroup| {
                stored.shards.iter().all(|(shard, last)| group.fencing_token(*shard) >= Some(last.epoch))
            };
            if !group.is_some_and(leased) {
                found.push(format!("consumer group {name} of stream {stream} has a commit without a lease"));
            }
            if stored.metadata_bytes != stored.shards.values().map(|last| last.metadata.len()).sum::<usize>() {
                found.push(format!("consumer group {name} of stream {stream} has miscounted its metadata"));
            }
        }
        if self.metadata_bytes != self.groups.values().map(|group| group.metadata_bytes).sum::<usize>() {
            found.push("the total of the consumer groups' metadata is wrong".to_owned());
        }
        found
    }
}
