//! The Braid client: streams, a batching [`Producer`], a parallel [`Consumer`], and the calls to operate a cluster.
//!
//! ```no_run
//! use braid_client::{Client, ProducerOptions, PutRecord};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::from_env().await?;
//! let producer = client.stream("events").producer(ProducerOptions::default()).await?;
//! let ack = producer.put(PutRecord::new("user-7", "hello")).await?;
//! println!("on disk in two zones: {} in {}", ack.sequence_number, ack.shard);
//! # Ok(()) }
//! ```
//!
//! `docs/use/rust.md` in the repository is the guide, and `client/examples/` has whole programs. Start with [`Client`].
//!
//! # How it is made
//!
//! The crate decides which node to ask, what to retry, and what a failed call means. Its invariant: *the client never
//! claims more than it knows*. A record is acknowledged only if a node said so. It is *refused* only if it was not
//! appended and never will be. In every other case its outcome is *unknown*, and the client does not send it again
//! unless the application chose at-least-once.
//!
//! Time, tasks, randomness and sockets come from `braid-env`, so the same client runs in the
//! simulator.
//!
//! Read in this order: `error` → `caller` (how a call is made, and what its failure means) → `admin` (streams, shards,
//! the cluster) → `stream` (the same, for one stream) → `producer` → `consumer`. Public types are the client's own; only `wire` converts them from and to
//! messages.

#![warn(missing_docs)]

mod access_key;
mod admin;
mod aggregate;
mod caller;
mod client;
mod consumer;
mod error;
mod fetch;
mod group;
mod options;
mod producer;
mod slice;
mod stream;
#[cfg(feature = "testing")]
pub mod testing;
mod wire;

pub use access_key::{AccessKey, KeyLimits};
pub use admin::access::{
    AccessExplained, AccountShare, AccountShares, AccountUsage, Quota, UnscopedUser, User, UserKey,
};
pub use admin::balancer::{BalancerStatus, BalancerStep};
pub use admin::cluster::{
    ClusterNode, ClusterStatus, FailedReplica, FeatureLevels, FoundingNode, GroupStatus, LinkFault, NewNode, NodeDebug,
    NodeDetails, NodeLevel, NodeStanding, NodeStatus, Replacement, Replica, ReplicaMove, ReplicaRemedy, StopCheck,
    TableBudget,
};
pub use admin::contents::{Reader, ReaderLag, ShardContents, StreamContents};
pub use admin::copies::{BackupStatus, CatalogCopy, LastBackup, LogCopy, LogPosition};
pub use admin::documents::{Document, Documents};
pub use admin::groups::{ConsumerGroup, ConsumerGroupShard};
pub use admin::health::{FailedCheck, HealthCheck};
pub use admin::keyed::{HomeGroup, HomeUsage};
pub use admin::procedures::{ClusterKeyUse, NodeKeys};
pub use admin::resources::{NewResource, Resource, ResourceUpdate, Resources, Secrets};
pub use admin::roles::{Issuer, Role};
pub use admin::shards::{HotKey, Shard, ShardId, ShardLoad, ShardLoads, SplitAdvice};
pub use admin::storage::{StorageStatus, StreamStorage};
pub use admin::streams::{
    AutoscaleBounds, LimitSettings, RegisteredConsumer, Scaling, ShardLimits, StreamDescription, StreamMode,
    StreamSettings, StreamStatus,
};
pub use admin::verify::{ReplicaFault, ReplicaFinding, Verification};
pub use admin::workers::{Assignment, WorkerReport};
pub use braid_stream::hash::{HashKeyError, HashRangeError};
pub use braid_stream::ids::ShardIdError;
pub use braid_stream::metadata::{Metadata, MetadataBuilder, MetadataError, MetadataRef};
pub use braid_stream::sequence::SequenceNumberError;
pub use braid_stream::{GroupId, HashKey, HashRange, NodeId, Offset, SequenceNumber};
pub use braid_transport::{Channel, ClientTls, Fingerprint, TlsError};
pub use caller::{ClientOptions, Reason};
pub use client::{Client, ClientBuilder};
pub use consumer::{Checkpoint, Consumer, ConsumerOptions, Event, Position, Record, ShardRecords};
pub use error::{Error, ErrorKind};
pub use fetch::Fetched;
pub use group::{GroupConsumer, GroupOptions, Leases, ShardLease, ShardReader};
pub use producer::{
    Ack, Import, Permit, Producer, ProducerOptions, PutAllFailed, PutAllFuture, PutFailed, PutFuture, PutRecord,
    Summary,
};
pub use slice::{RecordRef, RecordSlice};
pub use stream::StreamHandle;

/// Compiles the programs in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../docs/use/rust.md")]
pub struct Guide;
