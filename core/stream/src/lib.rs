//! The stream store's rules, as pure functions: streams, shards, records and limits, and how each command changes the
//! replicated state.
//!
//! Invariant: nothing here reads a clock, a random number, a file or a socket, and every map in replicated state is
//! ordered. So the same commands in the same order give the same state on every replica, byte for byte (`encode`
//! compares equal).
//!
//! Not here: Raft, disks, wire types, tasks. The caller decides when to propose a command and where to store the bytes.

pub mod access_key;
pub mod autoscale;
pub mod balance;
pub mod batch;
pub mod catalog;
pub mod catalog_command;
pub mod command;
pub mod compression;
pub mod consumer_group;
pub mod device_store;
pub mod extent;
#[cfg(test)]
mod golden;
pub mod group;
pub mod hash;
pub mod healing;
mod hot_keys;
pub mod ids;
pub mod iterator;
pub mod level;
pub mod limits;
pub mod listing;
pub mod load;
mod maps;
pub mod md5_lanes;
pub mod metadata;
pub mod migration;
pub mod mirror;
pub mod moves;
pub mod name;
pub mod outage;
pub mod placement;
pub mod prefetch;
pub mod producer;
pub mod record;
pub mod scale;
mod sections;
pub mod sequence;
pub mod shard;
pub mod shard_map;
pub mod shared_settings;
pub mod slice;
pub mod slot;
pub mod tables;
pub mod throttle;
pub mod tier;
pub mod transit;
pub mod versioned;

pub use batch::{BatchBuilder, BatchView, Terms};
pub use catalog::{Catalog, Stream, StreamMode, StreamStatus};
pub use catalog_command::CatalogCommand;
pub use command::GroupCommand;
pub use group::{Applied, Group, Refused};
pub use hash::{HashKey, HashRange};
pub use ids::{ClusterId, GroupId, Incarnation, NodeId, Offset, ShardId, StreamId, Zone};
pub use iterator::{IteratorKind, IteratorToken, Position};
pub use level::Level;
pub use limits::{LimitOverrides, Limits};
pub use name::{ConsumerName, MemberName, PartitionKey, ProducerName, StreamName};
pub use producer::{Epoch, Numbered};
pub use record::Record;
pub use sequence::SequenceNumber;
pub use shard::{Shard, ShardSpec, ShardState};
pub use shard_map::{Route, ShardMap};
pub use throttle::{ShardThrottle, Throttled};
