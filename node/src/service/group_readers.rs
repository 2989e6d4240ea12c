//! Gives a [`GroupReader`] what it needs to find a shard's records: in the log, in objects, and in the shard's former homes.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::ids::GroupId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::cluster::{Cluster, wrong_reply};
use crate::call::{Call, Error, ExtentCall, ExtentReply, Reason};
use crate::index::RecordIndex;
use crate::memory::Memory;
use crate::read::former::{AskFormer, FormerReply, FormerRequest};
use crate::read::unreadable::Unreadable;
use crate::read::{GroupReader, ReadError};
use crate::sealing::Sealing;
use crate::tier::leader::Tiering;

/// How long a former home may take to respond: an election, and a read.
const RESPONSE: Duration = Duration::from_secs(4);

/// Makes the readers of this node's replicas.
pub struct GroupReaders {
    cluster: Arc<Cluster>,
    index: Arc<dyn RecordIndex>,
    sealing: Sealing,
    /// `None`: this node has no object store.
    tiering: Option<Arc<Tiering>>,
    memory: Memory,
    unreadable: Arc<Unreadable>,
}

impl GroupReaders {
    pub fn new(
        cluster: Arc<Cluster>,
        index: Arc<dyn RecordIndex>,
        sealing: Sealing,
        tiering: Option<Arc<Tiering>>,
        memory: Memory,
        unreadable: Arc<Unreadable>,
    ) -> GroupReaders {
        GroupReaders { cluster, index, sealing, tiering, memory, unreadable }
    }

    /// A reader of this node's replica of the group.
    pub fn reader(self: &Arc<Self>, group: GroupId) -> Result<GroupReader, Error> {
        let readers = self.clone();
        let ask_former: AskFormer = Arc::new(move |group, request| {
            let readers = readers.clone();
            async move { readers.ask_former(group, request).await }.boxed()
        });
        Ok(GroupReader {
            group: self.cluster.group(group)?,
            index: self.index.clone(),
            sealing: self.sealing.clone(),
            catalog: self.cluster.catalog()?,
            ask_former,
            tiering: self.tiering.clone(),
            unreadable: self.unreadable.clone(),
        })
    }

    async fn ask_former(self: &Arc<Self>, group: GroupId, request: FormerRequest) -> Result<FormerReply, ReadError> {
        let call = Call::of_node(Instant::now() + RESPONSE);
        let serve = |_| self.serve_former(group, &request);
        let error = match self.cluster.ask_group(&call, group, &ExtentCall::Former(request.clone()), &serve).await {
            Ok(ExtentReply::Former(reply)) => return Ok(reply),
            Ok(_) => wrong_reply(group),
            Err(error) => error,
        };
        Err(match error.reason {
            Reason::Full => ReadError::NoRoom,
            Reason::NoStreamKey => ReadError::Sealed { why: error.message },
            reason => ReadError::Former { group, why: error.message, is_corrupt: reason == Reason::Damaged },
        })
    }

    /// Runs on the confirmed leader of a shard's former home. It is boxed, because a reader may in turn ask a former home.
    pub fn serve_former<'a>(
        self: &'a Arc<Self>,
        group: GroupId,
        request: &'a FormerRequest,
    ) -> BoxFuture<'a, Result<ExtentReply, Error>> {
        Box::pin(async move {
            let reply = self.reader(group)?.serve_home(request, &self.memory.answers).await;
            reply.map(ExtentReply::Former).map_err(|error| self.read_failed(group, &error))
        })
    }

    /// Converts a failed read. If another node leads the group, the error has that node's address.
    pub fn read_failed(&self, group: GroupId, error: &ReadError) -> Error {
        let leader = match error {
            ReadError::NotLeader { leader: Some(node) } => self.cluster.router.client_address(*node),
            _ => None,
        };
        Error::of_read(group, error, leader)
    }
}
