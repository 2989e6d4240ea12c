//! Shards and their load, and the calls that list, split and merge shards.

use std::fmt;
use std::time::Duration;

use braid_proto::v1;
use braid_stream::ids::ShardIdError;
use braid_stream::{GroupId, HashKey, HashRange, NodeId, SequenceNumber, StreamId};

use super::{PAGE, all_pages};
use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// The index of a shard in its stream: 0 for the first shard that the stream ever had. Displayed and parsed as the
/// API's name, `shardId-000000000012`. Children have greater ids than their parents.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShardId(pub u32);

impl ShardId {
    /// Parses a shard's name.
    ///
    /// # Errors
    /// The name is malformed.
    pub fn parse(name: &str) -> Result<ShardId, ShardIdError> {
        // A shard's name does not contain its stream; the caller knows it.
        braid_stream::ShardId::parse(StreamId(0), name).map(|shard| ShardId(shard.index))
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&braid_stream::ShardId { stream: StreamId(0), index: self.0 }.name())
    }
}

/// A shard and its location.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Shard {
    /// Its id.
    pub id: ShardId,
    /// The hash keys that it covers, or covered until it was closed.
    pub keys: HashRange,
    /// A lower bound of its records' sequence numbers.
    pub starting_number: SequenceNumber,
    /// An upper bound of its records' sequence numbers. Only a closed shard has one.
    pub ending_number: Option<SequenceNumber>,
    /// The shards that it was split or merged from; empty for a stream's first shards.
    pub parents: Vec<ShardId>,
    /// The Raft group that serves it. An open shard may move to another.
    pub group: GroupId,
    /// The node that leads the group, as far as the answering node knows.
    pub leader: Option<NodeId>,
    /// The address at which that leader serves clients, `host:port`.
    pub leader_address: Option<String>,
}

impl Shard {
    /// Whether it accepts writes.
    pub fn is_open(&self) -> bool {
        self.ending_number.is_none()
    }
}

/// The load of a stream's shards.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ShardLoads {
    /// The shards, busiest first.
    pub shards: Vec<ShardLoad>,
    /// Shards whose leader did not answer.
    pub missing: Vec<ShardId>,
    /// The sum of `write_percent` over all requested shards, including those that did not fit into the answer.
    pub write_percent_total: f64,
}

/// The write and read load of a shard, as its leader counts it.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ShardLoad {
    /// The shard.
    pub shard: ShardId,
    /// Its hash range.
    pub keys: HashRange,
    /// The node that leads it. Without a leader, the fields below are empty.
    pub leader: Option<NodeId>,
    /// The period that the rates cover, at most a minute. Zero if the current leader has had no requests for the shard.
    pub window: Duration,
    /// Records appended per second.
    pub incoming_records_per_s: f64,
    /// Bytes appended per second, data plus partition keys.
    pub incoming_bytes_per_s: f64,
    /// Records refused per second by the shard's limits.
    pub throttled_records_per_s: f64,
    /// Records sent per second to pollers and subscribers.
    pub outgoing_records_per_s: f64,
    /// Bytes sent per second, data plus partition keys.
    pub outgoing_bytes_per_s: f64,
    /// Reads refused per second by the shard's limits.
    pub throttled_reads_per_s: f64,
    /// How far the last read was behind the tip.
    pub iterator_age: Duration,
    /// The requested writes, including refused ones, in percent of the shard's write limits. Bytes or records,
    /// whichever is higher.
    pub write_percent: f64,
    /// The hottest partition keys, at most 10, hottest first.
    pub hot_keys: Vec<HotKey>,
    /// Whether a split would help.
    pub advice: SplitAdvice,
    /// The best first hash key for the upper child, if a split can divide the load at all.
    pub split_at: Option<HashKey>,
    /// The busier child's share of the load, in percent. With `OneKey`, the key's share.
    pub larger_half_percent: f64,
}

/// A partition key with a large share of a shard's writes.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct HotKey {
    /// The partition key; if it is long, only its beginning.
    pub partition_key: String,
    /// Its hash key, or the explicit hash key given with the record.
    pub hash_key: HashKey,
    /// Its share of the writes requested from the shard, including refused ones, in percent. This is an upper estimate:
    /// the true share may be up to `error_percent` lower, but not higher.
    pub share_percent: f64,
    /// The maximum error of `share_percent`, in percentage points.
    pub error_percent: f64,
}

/// Whether a split would help a shard.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SplitAdvice {
    /// Too few writes to tell.
    Unspecified,
    /// The shard is far below its limits.
    NotNeeded,
    /// A split would divide the load.
    Split,
    /// One hash key has most of the load, so no split can divide it.
    OneKey,
}

/// Calls for shards.
impl Client {
    /// Lists all shards of a stream that still have records, in order of their ids. The client remembers the leaders
    /// named in the answer.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream.
    pub async fn list_shards(&self, stream: &str) -> Result<Vec<Shard>, Error> {
        let caller = &self.caller.bounded();
        all_pages("ListShards", |next_token| async move {
            let request = v1::ListShardsRequest {
                stream_name: stream.to_owned(),
                max_results: PAGE,
                next_token,
                shard_filter: None,
            };
            let call =
                caller.call(Repeat::Read, request, |mut node, request| async move { node.list_shards(request).await });
            let page = call.await?;
            let shards = page.shards.into_iter().map(wire::shard).collect::<Result<Vec<_>, _>>();
            let shards = shards.map_err(|e| e.in_answer_to("ListShards"))?;
            for shard in &shards {
                if let Some(address) = &shard.leader_address {
                    caller.nodes().learn_leader(shard.group, address);
                }
            }
            Ok((shards, page.next_token))
        })
        .await
    }

    /// Splits a shard in two. The upper child begins at hash key `at`, or in the middle. When this returns, the stream
    /// is UPDATING; it serves reads and writes all the time.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream or shard, the shard is closed, `at` is not inside its range, or the stream is not
    /// ACTIVE. Unknown: the shard may have been split.
    pub async fn split_shard(&self, stream: &str, shard: ShardId, at: Option<HashKey>) -> Result<(), Error> {
        let request = v1::SplitShardRequest {
            stream_name: stream.to_owned(),
            shard_to_split: shard.to_string(),
            new_starting_hash_key: at.map_or_else(String::new, |at| at.to_string()),
        };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.split_shard(request).await });
        call.await.map(drop)
    }

    /// Merges two shards with adjacent hash ranges. When this returns, the stream is UPDATING; it serves reads and
    /// writes all the time.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Same as `split_shard`.
    pub async fn merge_shards(&self, stream: &str, shard: ShardId, adjacent: ShardId) -> Result<(), Error> {
        let request = v1::MergeShardsRequest {
            stream_name: stream.to_owned(),
            shard_to_merge: shard.to_string(),
            adjacent_shard_to_merge: adjacent.to_string(),
        };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.merge_shards(request).await });
        call.await.map(drop)
    }

    /// Returns the load of a stream's open shards, or of `shard` alone: the busiest first, at most `most`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream or shard.
    pub async fn shard_loads(&self, stream: &str, shard: Option<ShardId>, most: u32) -> Result<ShardLoads, Error> {
        let request = v1::DescribeShardLoadsRequest {
            stream_name: stream.to_owned(),
            shard_id: shard.map_or_else(String::new, |shard| shard.to_string()),
            max_results: most,
        };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_shard_loads(request).await });
        wire::loads(call.await?).map_err(|e| e.in_answer_to("DescribeShardLoads"))
    }

    /// Whether a stream has this shard, or had it. A listing may be stale, so this asks for an iterator: the node then
    /// checks the current state.
    pub(crate) async fn has_shard(&self, stream: &str, shard: ShardId) -> Result<bool, Error> {
        let request = v1::GetShardIteratorRequest {
            stream_name: stream.to_owned(),
            shard_id: shard.to_string(),
            shard_iterator_type: v1::ShardIteratorType::TrimHorizon.into(),
            ..v1::GetShardIteratorRequest::default()
        };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.get_shard_iterator(request).await });
        match call.await.map_err(|error| (error.reason(), error)) {
            Ok(_) | Err((Some(Reason::ShardForgotten), _)) => Ok(true),
            Err((Some(Reason::ShardNotFound), _)) => Ok(false),
            Err((_, error)) => Err(error),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// An open shard without parents.
    pub(crate) fn shard(index: u32, keys: HashRange, group: u32) -> Shard {
        Shard {
            id: ShardId(index),
            keys,
            starting_number: SequenceNumber::beginning(1, index),
            ending_number: None,
            parents: Vec::new(),
            group: GroupId(group),
            leader: None,
            leader_address: None,
        }
    }
}
