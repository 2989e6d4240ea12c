//! Two replicas vouch for an object before the local copies of its records go.
//!
//! A *witness* digests what the eviction would remove from its own log, and downloads nothing. The leader compares that with the
//! digest of the downloaded object. One follower would not be enough: as an earlier leader, it may have built the object.
//! Before feature level 15, and in a group of one replica, the leader is the only witness.

use std::time::Duration;

use braid_log::LogIndex;
use braid_probe::{Mark, reachable};
use braid_proto::peer::Kind;
use braid_stream::tier::{Object, ObjectId, Watermarks};
use braid_stream::{Group, Level, NodeId, Shard, ShardId, StreamId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backlog::Cursor;
use super::digest::{Contents, Digest};
use super::leader::{Failure, TierLeader};
use crate::peer::Lane;
use crate::replication::GroupHandle;

/// A witness may take this long, plus the time to read the records.
const TIMEOUT: Duration = Duration::from_secs(5);
const BYTES_PER_S_MIN: u64 = 2 << 20;

#[derive(Serialize, Deserialize)]
struct Request {
    stream: StreamId,
    object: ObjectId,
    /// The stream's `evicted` watermarks before and after the eviction.
    starts: Watermarks,
    ends: Watermarks,
}

#[derive(Serialize, Deserialize)]
struct Response {
    /// Where the digest begins. The witness may have trimmed some of the records.
    starts: Watermarks,
    digest: Digest,
}

impl TierLeader {
    /// Succeeds if enough witnesses have exactly the object's records. If not, it counts as lost if it differs from the leader's log.
    pub(super) async fn find_witnesses(
        &self,
        stream: StreamId,
        object: &Object,
        contents: &Contents,
    ) -> Result<(), Failure> {
        let starts = self.group.state(|state| state.tier().stream(stream).evicted.clone());
        let request = Request { stream, object: object.id, starts, ends: contents.ends.clone() };
        let replica = self.group.replica();
        let needs_follower = self.group.state(Group::level) >= Level::PROOFS && replica.voters().len() > 1;
        let followers = if needs_follower { replica.successors() } else { Vec::new() };
        let mut missing = if needs_follower { 2 } else { 1 };
        let mut differs_from_own = false;
        let mut refusals = Vec::new();
        let me = self.catalog.links().directory().me().node;
        for node in [me].into_iter().chain(followers) {
            let response = if node == me {
                digest_log(&self.group, &request).await
            } else {
                self.ask_witness(node, object, &request).await
            };
            match response {
                Ok(response) if self.agrees(object, contents, &response).await? => missing -= 1,
                Ok(_) => {
                    differs_from_own |= node == me;
                    refusals.push(format!("node {node} has other records"));
                }
                Err(error) => refusals.push(format!("node {node}: {error}")),
            }
            if missing == 0 {
                reachable!(Mark::ObjectVouched);
                return Ok(());
            }
        }
        if differs_from_own {
            return Err(self.folder.found_corrupt(object, "its records differ from the log's").into());
        }
        let key = self.folder.key(object.id);
        let why = refusals.join("; ");
        Err(format!("too few replicas vouch for object {key} ({why}): run `braid cluster verify`").into())
    }

    async fn ask_witness(&self, node: NodeId, object: &Object, request: &Request) -> Result<Response, Failure> {
        let timeout = TIMEOUT + Duration::from_secs(object.record_bytes / BYTES_PER_S_MIN);
        let body = postcard::to_vec(request)?.into();
        let reply = self.catalog.links().call(node, Lane::Reads, self.group.id().0, Kind::Vouch, body, timeout).await?;
        Ok(postcard::from_bytes(&reply)?)
    }

    async fn agrees(&self, object: &Object, whole: &Contents, response: &Response) -> Result<bool, Failure> {
        if whole.digest == response.digest {
            return Ok(true);
        }
        let _permit = self.tiering.transfers.acquire().await;
        let untrimmed = self.folder.contents(object, response.starts.clone()).await?;
        Ok(untrimmed.digest == response.digest)
    }
}

/// Serves a leader's request.
pub async fn answer(group: &GroupHandle, body: &[u8]) -> Result<Bytes, Failure> {
    let request: Request = postcard::from_bytes(body)?;
    // An object's id is the index of an entry after all of its records.
    group.replica().wait_applied(LogIndex(request.object.0)).await?;
    let response = digest_log(group, &request).await?;
    Ok(postcard::to_vec(&response)?.into())
}

async fn digest_log(group: &GroupHandle, request: &Request) -> Result<Response, Failure> {
    let (starts, shards) = group.state(|state| (request.local_starts(state), request.shards(state)));
    let mut cursor = Cursor::new(group, shards, &starts).await?;
    let mut digest = Digest::default();
    loop {
        let slices = cursor.read(u64::MAX).await?;
        if slices.is_empty() {
            break;
        }
        for (entry, slice) in slices {
            digest.push(entry.shard.index, entry.first, entry.time_ms, &slice);
        }
    }
    if group.state(|state| request.local_starts(state)) != starts {
        return Err("some of the records were trimmed meanwhile".into());
    }
    Ok(Response { starts, digest })
}

impl Request {
    /// For each shard, the first requested offset that this state has in its log.
    fn local_starts(&self, state: &Group) -> Watermarks {
        let mut starts = self.ends.clone();
        for (&index, start) in &mut starts.0 {
            if let Some(shard) = state.stored_shard(ShardId { stream: self.stream, index }) {
                *start = state.first_local(shard).max(self.starts.of(index)).min(*start);
            }
        }
        starts
    }

    /// The stream's shards as if they ended with the object.
    fn shards(&self, state: &Group) -> Vec<Shard> {
        let cut = |shard: &Shard| Shard { next: self.ends.of(shard.id.index), ..shard.clone() };
        state.stored_shards_of(self.stream).map(cut).collect()
    }
}
