//! Why a change of a consumer group was refused.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::ShardId;
use crate::limits::{CLUSTER_METADATA_BYTES_MAX, GROUP_METADATA_BYTES_MAX};
use crate::name::{ConsumerName, MemberName};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConsumerGroupRefused {
    NoSuchGroup {
        name: ConsumerName,
    },
    TooMany {
        most: usize,
    },
    /// The group has finished the shard, and has perhaps begun with those that continue it.
    Finished {
        shard: u32,
    },
    /// A newer process has joined under the member's name.
    Fenced {
        group: ConsumerName,
        member: MemberName,
    },
    TooManyMembers {
        most: usize,
    },
    /// The member does not hold the shard under the commit's epoch.
    LeaseLost {
        shard: u32,
    },
    /// The shard has a later commit or position.
    StaleCommit {
        shard: u32,
    },
    /// The commit would raise the metadata to these totals.
    TooMuchMetadata {
        group_bytes: usize,
        cluster_bytes: usize,
    },
}

impl fmt::Display for ConsumerGroupRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConsumerGroupRefused::NoSuchGroup { name } => write!(f, "the stream has no consumer group {name}"),
            ConsumerGroupRefused::TooMany { most } => {
                write!(
                    f,
                    "this consumer group's Raft group has {most} consumer groups already: delete some, or spread them with \
                 `braid cluster rebalance`"
                )
            }
            ConsumerGroupRefused::Fenced { group, member } => write!(
                f,
                "member {member} is fenced: a newer process has joined consumer group {group} under the same name; give \
                 each process its own member name"
            ),
            ConsumerGroupRefused::TooManyMembers { most } => write!(f, "the consumer group has {most} members already"),
            ConsumerGroupRefused::LeaseLost { shard } => write!(f, "the lease of {} is lost", ShardId::name_of(*shard)),
            ConsumerGroupRefused::StaleCommit { shard } => {
                write!(f, "{} already has a later commit or position", ShardId::name_of(*shard))
            }
            ConsumerGroupRefused::TooMuchMetadata { group_bytes, cluster_bytes } => write!(
                f,
                "too much commit metadata: the consumer group would have {group_bytes} of {GROUP_METADATA_BYTES_MAX} \
                 bytes, and its Raft group {cluster_bytes} of {CLUSTER_METADATA_BYTES_MAX}"
            ),
            ConsumerGroupRefused::Finished { shard } => {
                let name = ShardId::name_of(*shard);
                write!(
                    f,
                    "the group has finished {name}, and goes on with the shards after it: let it begin anew at a time"
                )
            }
        }
    }
}

impl std::error::Error for ConsumerGroupRefused {}
