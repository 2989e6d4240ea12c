//! The accounts' shares of a Raft group's consumer groups, and of their commit metadata.

use std::collections::BTreeMap;

use braid_stream::consumer_group::{self, Change};
use braid_stream::ids::StreamId;
use braid_stream::limits::CLUSTER_METADATA_BYTES_MAX;

use super::ConsumerGroups;
use crate::call::{Error, GroupName};
use crate::replication::GroupHandle;
use crate::service::managed_groups::managing_resource;
use crate::service::shares::{SharedLimit, SharedUsage, Turn};

/// Below this, no account can be near its share. So commits need not take turns, and can share their fsyncs.
const METADATA_UNCHECKED_BYTES: usize = CLUSTER_METADATA_BYTES_MAX / 4;

impl ConsumerGroups {
    /// Fails if the change would add to a share that is used up. Keep the result until the change is applied.
    pub(super) async fn admit(
        &self,
        group: &GroupHandle,
        name: &GroupName,
        change: &Change,
    ) -> Result<Option<Turn>, Error> {
        // The share of resources bounds their groups, and a running one must not stall.
        if managing_resource(&name.name).is_some() {
            return Ok(None);
        }
        let limit = match change {
            Change::Create { .. } => group.state(|state| {
                state.consumers().get(name.stream, &name.name).is_none().then_some(SharedLimit::ConsumerGroups)
            }),
            Change::Commit(commit) => group.state(|state| {
                let commits = state.consumers().commits();
                let grows = commit.metadata.len() > commits.metadata(name.stream, &name.name, commit.shard).len();
                let is_checked = commits.total_metadata_bytes() >= METADATA_UNCHECKED_BYTES;
                (grows && is_checked).then_some(SharedLimit::CommitMetadata)
            }),
            _ => None,
        };
        let shares = &self.cluster.shares;
        let Some(limit) = limit else { return Ok(None) };
        if !shares.apply() {
            return Ok(None);
        }
        let Some(stream) = self.cluster.name_of_stream(name.stream) else { return Ok(None) };
        let account = shares.account_of(&stream);
        let turn = shares.turn(group.id(), account).await;
        let usage = self.usage(group).into_iter().find(|usage| usage.limit == limit);
        usage.map_or(Ok(()), |usage| usage.check_share(account))?;
        Ok(Some(turn))
    }

    /// What each account holds of the Raft group's consumer groups, and of their metadata.
    pub fn usage(&self, group: &GroupHandle) -> [SharedUsage; 2] {
        let mut by_stream: BTreeMap<StreamId, (usize, usize)> = BTreeMap::new();
        group.state(|state| {
            for (stream, name, _) in state.consumers().all() {
                let (count, bytes) = by_stream.entry(stream).or_default();
                *count += 1;
                *bytes += state.consumers().commits().metadata_bytes(stream, name);
            }
        });
        // The groups of a deleted stream are nobody's, and go within a second.
        let with_name = |(stream, held)| Some((self.cluster.name_of_stream(stream)?, held));
        let by_name = Vec::from_iter(by_stream.into_iter().filter_map(with_name));
        let held = || by_name.iter().map(|(name, held)| (self.cluster.shares.account_of(name), *held));
        let counts = held().map(|(account, (count, _))| (account, count));
        let sizes = held().map(|(account, (_, bytes))| (account, bytes));
        [
            SharedUsage::new(SharedLimit::ConsumerGroups, consumer_group::groups_max(), counts),
            SharedUsage::new(SharedLimit::CommitMetadata, CLUSTER_METADATA_BYTES_MAX, sizes),
        ]
    }
}
