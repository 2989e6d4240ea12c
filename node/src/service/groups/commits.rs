//! The leader's part in commits with metadata: proposes them, and adds the metadata to heartbeats and descriptions.
//!
//! Not here: fencing and limits, which are replicated ([`braid_stream::consumer_group::Commits`]).

use std::collections::BTreeSet;

use braid_stream::Level;
use braid_stream::catalog::ResourceKey;
use braid_stream::consumer_group::{Change, Commit};
use braid_stream::name::ConsumerName;

use super::ConsumerGroups;
use crate::call::{Described, Error, GroupCall, GroupName, GroupReply, Leases, Metadata};
use crate::replication::GroupHandle;

impl ConsumerGroups {
    /// The call that describes one group. Below level 7 there is no metadata, and the leader may not know how to ask for it.
    ///
    /// A resource's group proves that level even if this node's catalog lags. Its workers would take leases without metadata for
    /// idle, and delete the files of their batches.
    pub fn describe_group_call(&self, name: &ConsumerName) -> Result<GroupCall, Error> {
        let is_of_resource = ResourceKey::parse_consumer_group(name).is_some();
        let has_metadata = is_of_resource || self.cluster.catalog()?.state(|catalog| catalog.level()) >= Level::FENCING;
        Ok(if has_metadata { GroupCall::DescribeWithMetadata } else { GroupCall::Describe })
    }

    pub(super) async fn commit(
        &self,
        group: &GroupHandle,
        name: &GroupName,
        commit: &Commit,
    ) -> Result<GroupReply, Error> {
        self.cluster.needs_level(group, Level::FENCING).await?;
        self.change(group, name, Change::Commit(commit.clone())).await.map(|()| GroupReply::Done)
    }

    /// Reads positions and metadata in one step, so that they belong together.
    pub(super) async fn describe_with_metadata(
        &self,
        group: &GroupHandle,
        name: &GroupName,
    ) -> Result<GroupReply, Error> {
        self.cluster.confirm_leader(group).await?;
        let found = group.state(|state| {
            let found = state.consumers().get(name.stream, &name.name)?;
            let metadata =
                |shard: &u32| (*shard, state.consumers().commits().metadata(name.stream, &name.name, *shard).to_vec());
            Some((found.clone(), found.leases.keys().map(metadata).collect()))
        });
        let Some((found, metadata)) = found else { return Ok(GroupReply::Described(Vec::new())) };
        let members = self.members(group).alive(group.term(), name, &found).into_iter().collect();
        Ok(GroupReply::DescribedWithMetadata(Described { name: name.name.clone(), group: found, members }, metadata))
    }
}

/// Adds the metadata of `shards`. Skips a lease that has just ended: its metadata may be newer than its position in `leases`.
pub(super) fn with_metadata(
    group: &GroupHandle,
    name: &GroupName,
    leases: Leases,
    shards: &BTreeSet<u32>,
) -> GroupReply {
    let metadata: Metadata = group.state(|state| {
        let found = state.consumers().get(name.stream, &name.name);
        let commits = state.consumers().commits();
        let wanted = leases.held.iter().filter(|lease| shards.contains(&lease.shard));
        wanted
            .filter(|lease| found.and_then(|found| found.fencing_token(lease.shard)) == Some(lease.epoch))
            .map(|lease| (lease.shard, commits.metadata(name.stream, &name.name, lease.shard).to_vec()))
            .collect()
    });
    GroupReply::LeasesWithMetadata(leases, metadata)
}
