//! Where records are stored: on the nodes' disks, or in the object store. All calls need feature level 12.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use braid_proto::v1;
use braid_stream::{GroupId, NodeId};
use bytes::Bytes;

use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::error::{Error, ErrorKind};

/// The storage of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct StorageStatus {
    /// Whether records move to an object store.
    pub is_tiered: bool,
    /// Whether an operator has turned tiering off. `is_tiered` stays true until the last object is gone.
    pub is_disabled: bool,
    /// By name.
    pub streams: Vec<StreamStorage>,
    /// The Raft groups whose leader did not respond.
    pub silent_groups: Vec<GroupId>,
    /// Why nodes can't use the object store.
    pub node_errors: BTreeMap<NodeId, String>,
    /// Why the last upload, eviction or deletion of Raft groups failed.
    pub group_errors: BTreeMap<GroupId, String>,
}

/// Where a stream's records are. Until its local retention ends, an uploaded record counts twice.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct StreamStorage {
    /// The stream's name.
    pub stream: String,
    /// The records on the disks of each zone; an estimate.
    pub local_bytes: u64,
    /// The records in the object store, before compression.
    pub tiered_bytes: u64,
    /// The size of their objects.
    pub stored_bytes: u64,
    /// The number of those objects.
    pub objects: u64,
    /// For how long uploads have been behind.
    pub upload_lag: Duration,
    /// Whether all Raft groups responded.
    pub is_complete: bool,
}

impl Client {
    /// Returns where each stream's records are, and what is wrong with the object store.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable. Refused: the feature level is too low.
    pub async fn storage(&self) -> Result<StorageStatus, Error> {
        let request = v1::DescribeStorageRequest {};
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_storage(request).await });
        let response = call.await?;
        let (nodes, groups): (Vec<_>, Vec<_>) = response.faults.into_iter().partition(|fault| fault.node != 0);
        Ok(StorageStatus {
            is_tiered: response.tiered,
            is_disabled: response.disabled,
            streams: response.streams.into_iter().map(stream_storage).collect(),
            silent_groups: response.silent_groups.into_iter().map(GroupId).collect(),
            node_errors: nodes.into_iter().map(|fault| (NodeId(fault.node), fault.message)).collect(),
            group_errors: groups.into_iter().map(|fault| (GroupId(fault.group), fault.message)).collect(),
        })
    }

    /// Returns where one stream's records are.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream, or the feature level is too low.
    pub async fn stream_storage(&self, stream: &str) -> Result<StreamStorage, Error> {
        let request = v1::DescribeStreamStorageRequest { stream_name: stream.into() };
        let call = self.caller.call(Repeat::Read, request, |mut node, request| async move {
            node.describe_stream_storage(request).await
        });
        Ok(stream_storage(call.await?.stream.unwrap_or_default()))
    }

    /// Returns an object's bytes in `range`, unchecked: as many as it has and fit into a response. `None` if it is missing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// The cluster or its object store is unavailable. [`Reason::Damaged`]: the object is archived.
    pub async fn read_object(&self, group: GroupId, object: u64, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let request = v1::ReadObjectRequest { group: group.0, object, from_byte: range.start, to_byte: range.end };
        let call =
            self.caller.call(Repeat::Read, request, |mut node, request| async move { node.read_object(request).await });
        let response = call.await?;
        if response.archived {
            let message = format!("object {object} of Raft group {group} is archived");
            return Err(Error::refused(Reason::Damaged, message));
        }
        Ok(response.data)
    }

    /// Gives up the unreadable ones among these evicted objects of a stream, so that readers skip their records. Nothing is deleted.
    /// `braid storage accept-loss` finds the ids.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// The cluster or its object store is unavailable. Refused: more than 32 objects, or a feature level below 17.
    pub async fn accept_loss(&self, group: GroupId, stream_id: u32, objects: RangeInclusive<u64>) -> Result<(), Error> {
        self.set_losses(group, stream_id, objects, false).await
    }

    /// Undoes [`accept_loss`](Client::accept_loss): readers try these objects again.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Unavailable. Refused: a feature level below 17.
    pub async fn withdraw_loss(
        &self,
        group: GroupId,
        stream_id: u32,
        objects: RangeInclusive<u64>,
    ) -> Result<(), Error> {
        self.set_losses(group, stream_id, objects, true).await
    }

    async fn set_losses(
        &self,
        group: GroupId,
        stream_id: u32,
        objects: RangeInclusive<u64>,
        withdraw: bool,
    ) -> Result<(), Error> {
        let (first_object, last_object) = objects.into_inner();
        let request = v1::AcceptLossRequest { group: group.0, stream_id, first_object, last_object, withdraw };
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.accept_loss(request).await });
        call.await.map(drop)
    }

    /// Turns tiered storage off, or on again. While it is off, nothing is uploaded or evicted. The objects stay until they expire.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Unavailable. Refused: a feature level below 17.
    pub async fn set_tiering(&self, is_enabled: bool) -> Result<(), Error> {
        let request = v1::ConfigureTieringRequest { disabled: !is_enabled };
        let call = self.caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.configure_tiering(request).await
        });
        call.await.map(drop)
    }

    /// Returns the ids of a Raft group's next objects in the bucket, ascending; none at the end.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// The cluster or its object store is unavailable.
    pub async fn list_objects(&self, group: GroupId, after: u64) -> Result<Vec<u64>, Error> {
        let request = v1::ListObjectsRequest { group: group.0, after };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.list_objects(request).await });
        Ok(call.await?.objects)
    }

    /// An older node ignores a local retention.
    pub(super) async fn check_local_retention(&self, stream: &str, asked_ms: Option<u64>) -> Result<(), Error> {
        if asked_ms.is_some() && self.describe_stream(stream).await.is_ok_and(|found| found.local_retention.is_none()) {
            let message =
                format!("stream {stream:?} has the other settings, but no local retention: upgrade the cluster");
            return Err(Error::new(ErrorKind::Refused, message).not_done(false));
        }
        Ok(())
    }
}

fn stream_storage(wire: v1::StreamStorage) -> StreamStorage {
    StreamStorage {
        stream: wire.stream_name,
        local_bytes: wire.local_bytes,
        tiered_bytes: wire.tiered_bytes,
        stored_bytes: wire.stored_bytes,
        objects: wire.objects,
        upload_lag: Duration::from_millis(wire.upload_lag_ms),
        is_complete: wire.complete,
    }
}
