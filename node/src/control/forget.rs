//! Forgets closed shards whose records are all past retention: first in the catalog, then in the groups that held them.
//!
//! Invariant: a group forgets a shard only after the catalog has. So a shard that is in the catalog is also in its
//! group.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_stream::catalog_command::{CatalogCommand, ForgetShards, ShardsForgotten};
use braid_stream::command::{self, GroupCommand};
use braid_stream::ids::{GroupId, ShardId, StreamId};
use futures_util::future::join_all;

use super::{CatalogLeader, StepError};

/// Shards of one stream to forget in one round: a command of a few kilobytes.
const AT_ONCE: usize = 1_000;

impl CatalogLeader {
    /// Forgets shards that are due. Each call looks at every shard. `grace`: how long to wait after the last record's
    /// retention has ended, so that a reader with an open iterator can finish.
    pub async fn forget_shards(&self, grace: Duration) {
        self.forget(grace).await;
        self.tell_groups().await;
    }

    /// If a command fails, the next round tries again.
    async fn forget(&self, grace: Duration) {
        let at_ms = self.clock.deletion_ms();
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        for (stream, shards) in self.catalog.state(|c| c.forgettable(at_ms, grace_ms, AT_ONCE)) {
            tracing::info!(stream = stream.0, "{} closed shards are past retention: forgotten", shards.len());
            let command = CatalogCommand::ForgetShards(ForgetShards { at_ms, stream, shards });
            if let Err(e) = self.catalog.propose(command).await {
                tracing::info!(stream = stream.0, "shards not forgotten: {e}");
                return;
            }
        }
    }

    async fn tell_groups(&self) {
        let mut parts: BTreeMap<(StreamId, GroupId), Vec<u32>> = BTreeMap::new();
        self.catalog.state(|c| {
            for (stream, shards) in c.forgetting() {
                for (index, group) in shards {
                    parts.entry((*stream, *group)).or_default().push(*index);
                }
            }
        });
        let told =
            join_all(parts.into_iter().map(|((stream, group), shards)| self.have_forgotten(stream, group, shards)))
                .await;
        for refused in told.into_iter().filter_map(Result::err) {
            tracing::info!("closed shards are not forgotten by their Raft group yet: {refused}");
        }
    }

    async fn have_forgotten(&self, stream: StreamId, group: GroupId, shards: Vec<u32>) -> Result<(), StepError> {
        let named = shards.iter().map(|&index| ShardId { stream, index }).collect();
        let command = command::ForgetShards { at_ms: self.clock.deletion_ms(), shards: named };
        let command = GroupCommand::ForgetShards(command);
        self.tell(group, command).await?;
        let done = CatalogCommand::ShardsForgotten(ShardsForgotten { stream, shards });
        match self.decide(done).await {
            // The stream was deleted in the meantime; nothing is left to do.
            Err(StepError::Catalog(_)) => Ok(()),
            done => done,
        }
    }
}
