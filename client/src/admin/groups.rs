//! Consumer groups, for those who look after them. Members are in `group.rs`.

use std::time::SystemTime;

use braid_proto::v1;
use braid_stream::SequenceNumber;
use bytes::Bytes;

use super::shards::ShardId;
use crate::caller::Repeat;
use crate::client::Client;
use crate::consumer::Position;
use crate::error::Error;
use crate::wire;

/// A consumer group of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConsumerGroup {
    /// Its name.
    pub name: String,
    /// When its first member joined.
    pub created: SystemTime,
    /// The members that are alive.
    pub members: Vec<String>,
    /// The shards that it has begun, in order of their ids.
    pub shards: Vec<ConsumerGroupShard>,
}

/// How far a consumer group is in one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConsumerGroupShard {
    /// The shard.
    pub shard: ShardId,
    /// The member that holds it.
    pub member: Option<String>,
    /// Everything up to this record is processed.
    pub processed: Option<SequenceNumber>,
    /// The shard is closed, and processed to its end.
    pub finished: bool,
    /// The metadata of the last [commit](crate::ShardLease::commit). Empty unless the group was requested by name.
    pub metadata: Bytes,
}

impl Client {
    /// Returns a stream's consumer groups, or only the one with this name.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream, or no such group.
    pub async fn consumer_groups(&self, stream: &str, name: Option<&str>) -> Result<Vec<ConsumerGroup>, Error> {
        let group_name = name.unwrap_or_default().to_owned();
        let request = v1::DescribeConsumerGroupsRequest { stream_name: stream.to_owned(), group_name };
        let call = self.caller.call(Repeat::Read, request, |mut node, request| async move {
            node.describe_consumer_groups(request).await
        });
        let groups = call.await?.groups.into_iter().map(wire::consumer_group).collect::<Result<_, _>>();
        groups.map_err(|e: wire::Unreadable| e.in_answer_to("DescribeConsumerGroups"))
    }

    /// Makes a consumer group begin anew: at `TrimHorizon`, `Latest` or `AtTimestamp`. With `AfterSequence`, it goes on after that
    /// record in its shard, and all other places stay. `force`: also while members are alive; they lose their shards, and get them
    /// again.
    ///
    /// Not cancel-safe: if it is dropped, the group may be reset all the same.
    ///
    /// # Errors
    /// Refused: no such group, or it has members.
    pub async fn reset_consumer_group(&self, stream: &str, name: &str, to: Position, force: bool) -> Result<(), Error> {
        let (kind, sequence_number, timestamp_ms) = wire::position(to);
        let to = v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms };
        self.change_consumer_group(stream, name, false, Some(to), force).await
    }

    /// Deletes a consumer group, and what it knows about its places. `force`: also while members are alive.
    ///
    /// Not cancel-safe: if it is dropped, the group may be deleted all the same.
    ///
    /// # Errors
    /// Refused: no such group, or it has members.
    pub async fn delete_consumer_group(&self, stream: &str, name: &str, force: bool) -> Result<(), Error> {
        self.change_consumer_group(stream, name, true, None, force).await
    }

    async fn change_consumer_group(
        &self,
        stream: &str,
        name: &str,
        delete: bool,
        reset_to: Option<v1::StartingPosition>,
        force: bool,
    ) -> Result<(), Error> {
        let (stream_name, group_name) = (stream.to_owned(), name.to_owned());
        let request = v1::ChangeConsumerGroupRequest { stream_name, group_name, delete, reset_to, force };
        let call = self.caller.call(Repeat::Harmful, request, |mut node, request| async move {
            node.change_consumer_group(request).await
        });
        call.await.map(drop)
    }
}
