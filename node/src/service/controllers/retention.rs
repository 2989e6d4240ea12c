//! Retention: a group's leader trims its shards, and then their former homes follow.
//!
//! ```text
//!  home: "where do this shard's young records begin?" ─▶ trims the shard
//!  former home: "how far is it trimmed?" ─▶ frees its log
//! ```
//! Invariant: a former home frees only what the home has trimmed, or what belongs to a stream or shard that is gone for good. If
//! either does not respond, records stay longer.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::catalog::StorageChange;
use braid_stream::command::{DropStream, ShardTrim};
use braid_stream::extent::ExtentCommand;
use braid_stream::ids::{GroupId, Offset, ShardId};
use braid_stream::{Catalog, CatalogCommand, GroupCommand, Level};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::call::{Call, Error, ExtentCall, ExtentReply};
use crate::maintenance::trim;
use crate::replication::{CatalogHandle, GroupHandle};
use crate::service::cluster::Cluster;
use crate::service::group_readers::GroupReaders;

/// How long another group may take to respond: an election, and a round trip.
const RESPONSE: Duration = Duration::from_secs(4);

/// Trims the records that are past retention.
pub struct Retention {
    cluster: Arc<Cluster>,
    readers: Arc<GroupReaders>,
}

impl Retention {
    pub fn new(cluster: Arc<Cluster>, readers: Arc<GroupReaders>) -> Retention {
        Retention { cluster, readers }
    }

    /// As a group's leader: trims the records that are past retention.
    pub async fn trim(&self, group: GroupId) {
        if let Ok(reader) = self.readers.reader(group) {
            trim::trim(&reader, &self.cluster.clock).await;
        }
    }

    /// Raises the cluster's ceiling to this node's setting.
    pub async fn raise_retention_ceiling(&self, catalog: &CatalogHandle, retention_ms: u64) {
        let is_lower =
            |c: &Catalog| c.cluster().is_some_and(|cluster| cluster.settings.retention_ms_max < retention_ms);
        if catalog.state(|c| c.level() >= Level::TIERS && is_lower(c)) {
            let raise = CatalogCommand::ChangeStorage(StorageChange::RaiseRetentionCeiling { retention_ms });
            if let Err(error) =
                self.cluster.at_catalog(&Call::of_node(Instant::now() + self.cluster.deadline()), raise).await
            {
                tracing::info!("the retention ceiling is not raised yet: {}", error.message);
            }
        }
    }

    /// As a group's leader: frees the records of departed shards that nobody can read any more.
    pub async fn trim_departed(&self, catalog: &CatalogHandle, group: GroupId) {
        let Ok(group) = self.cluster.group(group) else { return };
        if group.state(|state| state.level() < Level::EXTENTS) {
            return;
        }
        let trimmed = async { self.drop_deleted(catalog, &group).await.and(self.follow_homes(catalog, &group).await) };
        if let Err(error) = trimmed.await {
            tracing::info!(group = group.id().0, "sealed extents not trimmed: {}", error.message);
        }
    }

    /// The catalog tells only a stream's homes that it is deleted.
    async fn drop_deleted(&self, catalog: &CatalogHandle, group: &GroupHandle) -> Result<(), Error> {
        let mut streams: Vec<_> = group.state(|state| state.fenced_streams().collect());
        catalog.state(|c| streams.retain(|stream| c.was_dropped(*stream)));
        for stream in streams {
            let dropped =
                group.propose(GroupCommand::DropStream(DropStream { at_ms: self.cluster.now_ms(), stream })).await;
            dropped.map_err(|error| self.cluster.not_proposed(group.id(), error))?;
        }
        Ok(())
    }

    async fn follow_homes(&self, catalog: &CatalogHandle, group: &GroupHandle) -> Result<(), Error> {
        // For each shard, the least horizon that changes something. The first trim also drops the shard's hand-over.
        let awaited: BTreeMap<ShardId, Offset> = group.state(|state| {
            let least = state.departed().map(|moved| {
                let is_fresh = !moved.extents.is_empty() || moved.shard.trimmed == moved.shard.next;
                (moved.shard.id, if is_fresh { Offset::ZERO } else { moved.shard.trimmed.advance(1) })
            });
            least.collect()
        });
        let mut horizons = Vec::new();
        let mut by_home = BTreeMap::<GroupId, Vec<ShardId>>::new();
        let revision = catalog.state(|c| {
            for &shard in awaited.keys().filter(|shard| !c.shard_moves().contains_key(&shard.stream)) {
                let Some(stream) = c.stream_by_id(shard.stream) else { continue };
                if c.has_forgotten(stream, shard.index) || planted(Bug::ExtentTrimmedEarly) {
                    horizons.push(ShardTrim { shard, below: Offset(u64::MAX) });
                } else if let Some(known) = stream.shards.get(&shard.index) {
                    by_home.entry(known.group).or_default().push(shard);
                }
            }
            c.revision()
        });
        let call = &Call::of_node(Instant::now() + RESPONSE);
        let ask = |(home, shards): (GroupId, Vec<ShardId>)| async move {
            let report = |home| ready(Ok(report_horizons(&home, &shards))).boxed();
            self.cluster.ask_group(call, home, &ExtentCall::Horizons(shards.clone()), &report).await
        };
        for reply in join_all(by_home.into_iter().map(ask)).await {
            if let Ok(ExtentReply::Horizons(found)) = reply {
                horizons.extend(
                    found.into_iter().filter(|trim| awaited.get(&trim.shard).is_some_and(|least| trim.below >= *least)),
                );
            }
        }
        if horizons.is_empty() {
            return Ok(());
        }
        reachable!(Mark::SealedExtentTrimmed);
        self.cluster.change_extents(group, ExtentCommand::Trim { revision, horizons }).await.map(drop)
    }
}

/// Runs on a group's confirmed leader: how far these shards are trimmed, if the group is their home.
pub fn report_horizons(group: &GroupHandle, shards: &[ShardId]) -> ExtentReply {
    ExtentReply::Horizons(group.state(|state| {
        let horizon = |&shard| Some(ShardTrim { shard, below: state.shard(shard)?.trimmed });
        shards.iter().filter_map(horizon).collect()
    }))
}
