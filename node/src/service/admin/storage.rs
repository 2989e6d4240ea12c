//! Storage as operators see it: streams' local and tiered bytes, and the bucket's objects.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::catalog::StorageChange;
use braid_stream::tier::ObjectId;
use braid_stream::{Catalog, CatalogCommand, GroupId, Level, NodeId, StreamId, StreamName};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, join3};

use super::Admin;
use crate::call::{Call, Error, ExtentCall, ExtentReply, Freshness, GroupStorage, StorageView};
use crate::replication::CatalogHandle;
use crate::tier::loss::LossRequest;
use crate::tier::{Absence, Folder, ObjectError};

/// How long a group may take to report.
const REPORT: Duration = Duration::from_secs(2);

/// Bytes of an object in one response.
const PIECE_BYTES_MAX: u64 = 4 << 20;

impl Admin {
    /// All streams, and the faults of the object store.
    pub async fn describe_storage(&self) -> Result<StorageView, Error> {
        self.cluster.in_force(Level::TIERS).await?;
        let catalog = self.cluster.catalog()?;
        let (mut view, node_errors, claim_error) =
            join3(self.ask_storage(&catalog, None), self.node_errors(&catalog), self.claim_error(&catalog)).await;
        if node_errors.is_empty() {
            view.group_errors.extend(claim_error.map(|error| (GroupId::CATALOG, error.to_string())));
        }
        Ok(StorageView { node_errors, ..view })
    }

    /// A fenced cluster that is idle has no job that fails.
    async fn claim_error(&self, catalog: &CatalogHandle) -> Option<ObjectError> {
        if !catalog.state(Catalog::is_tiered) {
            return None;
        }
        let tiering = self.tiering.configured().ok()?;
        time::timeout(REPORT, tiering.check_claim(catalog)).await.ok()?.err()
    }

    /// Ends or resumes uploads and evictions.
    pub async fn configure_tiering(&self, call: &Call, is_enabled: bool) -> Result<(), Error> {
        self.cluster.in_force(Level::OPERATIONS).await?;
        self.cluster.at_catalog(call, CatalogCommand::ChangeStorage(StorageChange::SetDisabled(!is_enabled))).await
    }

    pub async fn set_losses(&self, call: &Call, group: GroupId, request: LossRequest) -> Result<(), Error> {
        self.cluster.in_force(Level::OPERATIONS).await?;
        let serve = |group| async move { self.tiering.set_losses(&group, request).await }.boxed();
        self.cluster.ask_group(call, group, &ExtentCall::SetLosses(request), &serve).await.map(drop)
    }

    pub async fn describe_stream_storage(&self, call: &Call, name: &StreamName) -> Result<StorageView, Error> {
        self.cluster.in_force(Level::TIERS).await?;
        let stream = self.cluster.stream(call, name, Freshness::Known).await?.stream.id;
        Ok(self.ask_storage(&self.cluster.catalog()?, Some(stream)).await)
    }

    /// Asks all groups: the catalog does not know a shard's former homes.
    async fn ask_storage(&self, catalog: &CatalogHandle, only: Option<StreamId>) -> StorageView {
        let call = &Call::of_node(Instant::now() + REPORT);
        let request = &ExtentCall::Storage(only);
        let groups = catalog.state(|c| Vec::from_iter(c.groups().keys().copied()));
        let measure = |group| async move { self.tiering.measure_storage(&group, only).await }.boxed();
        let replies =
            join_all(groups.iter().map(|group| self.cluster.ask_group(call, *group, request, &measure))).await;
        catalog.state(|c| {
            let mut view = StorageView {
                is_tiered: c.is_tiered(),
                is_disabled: c.is_tiering_disabled(),
                ..StorageView::default()
            };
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
        if catalog.state(Catalog::has_tiering_ended) {
            return BTreeMap::new();
        }
        let is_tiered = catalog.state(Catalog::is_tiered);
        let markers = self.tiering.ask_markers(catalog).await;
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

    /// The first bytes of `range` that the bucket has, unchecked.
    pub async fn read_object(
        &self,
        call: &Call,
        group: GroupId,
        id: ObjectId,
        range: Range<u64>,
    ) -> Result<Result<Bytes, Absence>, Error> {
        if range.is_empty() {
            return Err(Error::invalid("to_byte", "must be greater than from_byte"));
        }
        let bytes = (range.end - range.start).min(PIECE_BYTES_MAX);
        call.hold(&self.memory, bytes)?;
        let found = self.folder(group)?.get(id, range.start..range.start + bytes).await?;
        if found.is_err() && self.cluster.in_catalog(|c| c.level() >= Level::OPERATIONS) {
            let call = &Call::of_node(Instant::now() + REPORT);
            let serve = |_| self.tiering.suspect(group, id).boxed();
            // If this fails, the next sweep finds a missing object.
            let _ = self.cluster.ask_group(call, group, &ExtentCall::Suspect(id), &serve).await;
        }
        Ok(found)
    }

    pub async fn list_objects(&self, group: GroupId, after: ObjectId) -> Result<Vec<ObjectId>, Error> {
        Ok(self.folder(group)?.list(after).await?)
    }

    fn folder(&self, group: GroupId) -> Result<Folder, Error> {
        Ok(self.tiering.configured()?.folder(&self.cluster.catalog()?, group))
    }
}
