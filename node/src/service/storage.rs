//! Storage as operators see and set it: streams' local and tiered bytes, the bucket's objects, and retentions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::StorageChange;
use braid_stream::tier::ObjectId;
use braid_stream::{Catalog, CatalogCommand, GroupId, Level, NodeId, StreamId, StreamName};
use bytes::Bytes;
use futures_util::future::{join, join_all};

use super::{Freshness, Service};
use crate::call::{Call, Error, ExtentCall, ExtentReply, GroupStorage, Reason, StorageView};
use crate::read::ReadError;
use crate::replication::{CatalogHandle, GroupHandle};
use crate::tier::{self, Folder, ObjectError, StreamUsage};

/// How long a group may take to report.
const REPORT: Duration = Duration::from_secs(2);

/// Bytes of an object in one response.
const PIECE_BYTES_MAX: u64 = 4 << 20;

impl Service {
    /// All streams, and the faults of the object store.
    pub async fn describe_storage(&self) -> Result<StorageView, Error> {
        self.in_force(Level::TIERS).await?;
        let catalog = self.router.catalog()?;
        let (view, node_errors) = join(self.ask_storage(&catalog, None), self.node_errors(&catalog)).await;
        Ok(StorageView { node_errors, ..view })
    }

    pub async fn describe_stream_storage(&self, call: &Call, name: &StreamName) -> Result<StorageView, Error> {
        self.in_force(Level::TIERS).await?;
        let stream = self.stream(call, name, Freshness::Known).await?.stream.id;
        Ok(self.ask_storage(&self.router.catalog()?, Some(stream)).await)
    }

    /// Asks all groups: the catalog does not know a shard's former homes.
    async fn ask_storage(&self, catalog: &CatalogHandle, only: Option<StreamId>) -> StorageView {
        let (call, request) = (&Call::of_node(Instant::now() + REPORT), &ExtentCall::Storage(only));
        let groups = catalog.state(|c| Vec::from_iter(c.groups().keys().copied()));
        let replies = join_all(groups.iter().map(|group| self.ask_group(call, *group, request))).await;
        catalog.state(|c| {
            let mut view = StorageView { is_tiered: c.is_tiered(), ..StorageView::default() };
            for (group, reply) in groups.into_iter().zip(replies) {
                let Ok(ExtentReply::Storage(GroupStorage { streams, errors })) = reply else {
                    view.silent_groups.push(group);
                    continue;
                };
                view.group_errors.extend(errors.last().map(|error| (group, error.clone())));
                for (stream, usage) in streams.into_iter().filter_map(|(id, usage)| Some((c.stream_by_id(id)?, usage)))
                {
                    *view.streams.entry(stream.name.clone()).or_default() += usage;
                }
            }
            view
        })
    }

    async fn node_errors(&self, catalog: &CatalogHandle) -> BTreeMap<NodeId, String> {
        let (markers, is_tiered) = (self.ask_markers(catalog).await, catalog.state(Catalog::is_tiered));
        let not_configured = Err(ObjectError::not_configured().to_string());
        if !is_tiered && markers.values().flatten().all(|marker| *marker == not_configured) {
            return BTreeMap::new();
        }
        let written = markers.values().flatten().flatten().max();
        let errors = markers.iter().filter_map(|(&node, marker)| match marker {
            Some(Err(error)) => Some((node, error.clone())),
            _ if is_tiered => None,
            Some(Ok(marker)) => {
                (Some(marker) != written).then(|| (node, "its object store is not the other nodes'".into()))
            }
            None => Some((node, "it does not respond".into())),
        });
        errors.collect()
    }

    /// As the group's leader.
    pub(super) async fn measure_storage(
        &self,
        group: &GroupHandle,
        only: Option<StreamId>,
    ) -> Result<GroupStorage, ReadError> {
        let (lags, errors) =
            self.tier_leader(group.id()).map(|leader| (leader.lags(), leader.errors())).unwrap_or_default();
        let all = || group.state(|state| state.stored_shards().map(|shard| shard.id.stream).collect());
        let mut streams = BTreeMap::new();
        for stream in only.map_or_else(all, |stream| BTreeSet::from([stream])) {
            let upload_lag = lags.get(&stream).copied().unwrap_or_default();
            streams.insert(stream, StreamUsage { upload_lag, ..tier::usage(group, stream).await? });
        }
        Ok(GroupStorage { streams, errors })
    }

    /// The first bytes of `range` that the bucket has, unchecked. `None` if the object is missing.
    pub async fn read_object(
        &self,
        call: &Call,
        group: GroupId,
        id: ObjectId,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        if range.is_empty() {
            return Err(Error::invalid("to_byte", "must be greater than from_byte"));
        }
        let bytes = (range.end - range.start).min(PIECE_BYTES_MAX);
        self.hold(&call.unread, bytes)?;
        Ok(self.folder(group)?.get(id, range.start..range.start + bytes).await?)
    }

    pub async fn list_objects(&self, group: GroupId, after: ObjectId) -> Result<Vec<ObjectId>, Error> {
        Ok(self.folder(group)?.list(after).await?)
    }

    fn folder(&self, group: GroupId) -> Result<Folder, Error> {
        Ok(self.tiering()?.folder(&self.router.catalog()?, group))
    }

    /// `None` if this node has no object store.
    pub fn local_retention_ms(&self, stream: StreamId) -> Option<u64> {
        let default_ms = self.tiering().ok()?.default_local_retention_ms;
        self.router.catalog().ok()?.state(|c| {
            Some(c.local_retention_ms(stream).unwrap_or(default_ms).min(c.stream_by_id(stream)?.retention_ms))
        })
    }

    /// Creates or updates a stream with a local retention.
    pub(super) async fn set_local_retention(&self, call: &Call, change: StorageChange) -> Result<(), Error> {
        if self.tiering.is_none() {
            let why = "a local retention needs the nodes' setting object_store";
            return Err(Error::new(Reason::NotPossible, why).of_field("local_retention_ms"));
        }
        self.in_force(Level::TIERS).await?;
        self.at_catalog(call, CatalogCommand::ChangeStorage(change)).await
    }

    /// Raises the cluster's ceiling to this node's setting.
    pub async fn raise_retention_ceiling(&self, catalog: &CatalogHandle, retention_ms: u64) {
        let is_lower =
            |c: &Catalog| c.cluster().is_some_and(|cluster| cluster.settings.retention_ms_max < retention_ms);
        if catalog.state(|c| c.level() >= Level::TIERS && is_lower(c)) {
            let raise = CatalogCommand::ChangeStorage(StorageChange::RaiseRetentionCeiling { retention_ms });
            if let Err(error) = self.at_catalog(&Call::of_node(Instant::now() + self.deadline), raise).await {
                tracing::info!("the retention ceiling is not raised yet: {}", error.message);
            }
        }
    }
}
