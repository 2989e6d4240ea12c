//! What a leader asks of each replica during a comparison, its own included.

use std::ops::Range;
use std::time::Duration;

use braid_log::LogIndex;
use braid_proto::peer::Kind;
use braid_stream::ids::NodeId;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Step, checksums, records, state};
use crate::peer::{Lane, LinkError, Refusal, UNKNOWN_FRAME};
use crate::replication::GroupReplica;

/// Precedes each request. Digests of different versions are never compared.
const VERSION: u8 = 1;

/// Longer than a replica waits to catch up.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for a [`state::StateDigest`] from `applied_min` or later, if possible from `preferred`.
    State { applied_min: u64, preferred: u64 },
    /// Asks for [`records::Reply`]. `digest` is that of the leader's fingerprints.
    Records { entries: Range<u64>, digest: u32 },
    /// Has the replica repair its erased records.
    Refill(Erased),
    /// Stops the replica.
    Quarantine { why: String },
    /// Asks for [`checksums::Reply`].
    Checksums { entries: Range<u64> },
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Erased {
    /// These log entries include those with erased records.
    pub entries: Range<u64>,
    pub why: String,
    /// Whether another replica has some of them. The repair then need not wait after an earlier failure.
    pub has_source: bool,
}

impl Step<'_> {
    pub(super) async fn ask<Reply: DeserializeOwned>(&self, node: NodeId, request: Request) -> Result<Reply, Refusal> {
        let body = postcard::to_vec(&(VERSION, request))?;
        if node == self.me {
            return Ok(postcard::from_bytes(&answer(self.leader, &body).await?)?);
        }
        match self.leader.links().call(node, Lane::Reads, self.leader.id().0, Kind::Compare, body.into(), TIMEOUT).await
        {
            Ok(reply) => Ok(postcard::from_bytes(&reply)?),
            Err(LinkError::Refused(why)) if why == UNKNOWN_FRAME => Err("its version is too old".into()),
            Err(LinkError::Refused(why)) => Err(why.into()),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn ask_peers<Reply: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Vec<(NodeId, Result<Reply, Refusal>)> {
        let replies = join_all(self.peers.iter().map(|node| self.ask(*node, request.clone()))).await;
        self.peers.iter().copied().zip(replies).collect()
    }
}

/// Serves a leader's request.
pub async fn answer(replica: &GroupReplica, body: &[u8]) -> Result<Bytes, Refusal> {
    let [VERSION, request @ ..] = body else { return Err("its digests have another version".into()) };
    let reply = match postcard::from_bytes(request)? {
        Request::State { applied_min, preferred } => {
            postcard::to_vec(&state::answer(replica, LogIndex(applied_min), LogIndex(preferred)).await?)?
        }
        Request::Records { entries, digest } => postcard::to_vec(&records::answer(replica, entries, digest).await?)?,
        Request::Refill(Erased { entries, why, has_source }) => {
            replica.repairs.note_erased(&why, LogIndex(entries.start)..LogIndex(entries.end), has_source);
            Vec::new()
        }
        Request::Quarantine { why } => {
            replica.quarantine.begin(&why).await?;
            Vec::new()
        }
        Request::Checksums { entries } => postcard::to_vec(&checksums::answer(replica, entries).await?)?,
    };
    Ok(reply.into())
}
