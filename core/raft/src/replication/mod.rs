//! Replication with Raft, as the rest of the node sees it: groups that take commands and answer with the result of
//! applying them.
//!
//! ```text
//!  GroupHandle::append ─▶ proposer ─▶ openraft ─▶ log_store ─▶ braid_log   (here)
//!                                        │ network ─▶ peer::Links ─▶ … the other two zones
//!                                        ▼
//!                                     machine ─▶ braid_stream::Group::apply, record index
//!                                        ▼
//!                                  answer to the caller, wake-up of the shards' readers
//! ```
//!
//! Invariant: no type of openraft leaves this module.

mod amnesia;
mod awaited;
mod backlog;
mod catalog;
mod commit_lag;
pub mod compare;
mod copy_limit;
mod disk_health;
mod erased;
mod failover;
mod group;
mod groups;
mod leadership;
mod lease;
mod log_store;
mod machine;
mod membership;
mod network;
mod open;
mod pacing;
mod promise;
mod proposer;
mod quarantine;
mod raft;
pub mod receive;
mod reclaim;
mod repair;
mod replica;
mod restored;
mod runtime;
mod snapshot;
mod spare;
mod succession;
mod ticks;
mod unapplied;
mod voters;
mod waiters;
mod wire;

use bytes::Bytes;

pub use amnesia::{discover_voters, recover_promise};
pub use catalog::CatalogHandle;
pub use copy_limit::CopyLimit;
pub use disk_health::DiskProbe;
pub use erased::{Erasure, Unverified};
pub use failover::suspect_leader;
pub use group::{GroupHandle, GroupReplica, GroupStatus, ProposeError, ReplicaStatus};
pub use groups::{Failure, Groups, Remedy};
pub use leadership::Transfer;
pub use open::{GroupOptions, OpenError, open_group};
pub use promise::Promise;
pub use proposer::AppendOutcome;
pub use quarantine::keep_if_diverged;
use raft::{LogId, Vote};
pub use replica::{State, TooOld};
pub use restored::RestoredLog;
pub use snapshot::SnapshotError;
pub use voters::Voters;
pub use waiters::Waiter;

use crate::peer::Refusal;

/// The Raft of one group on this node.
type RaftHandle = openraft::Raft<raft::TypeConfig, machine::Machine>;

/// Decodes the state in a checkpoint whose last log entry is `last`; for tools that inspect checkpoints.
pub fn checkpoint_state(last: braid_log::LogId, bytes: &Bytes) -> Result<State, SnapshotError> {
    snapshot::decode(last, bytes).map(|snapshot| snapshot.state)
}

/// Installs a complete snapshot; returns this replica's vote, encoded.
async fn install_snapshot(raft: &RaftHandle, vote: Vote, last: LogId, bytes: Bytes) -> Result<Bytes, Refusal> {
    let decoded = snapshot::decode(raft::to_log_id(last), &bytes)?;
    let meta = openraft::SnapshotMeta { last_log_id: Some(last), last_membership: decoded.membership };
    let response = raft.install_full_snapshot(vote, openraft::Snapshot { meta, snapshot: bytes }).await?;
    Ok(wire::encode_vote_only(&response.vote))
}
