//! What the holder of a shard's lease sees and does.

use serde::{Deserialize, Serialize};

/// Identifies a commit, and is its metadata. Ordered as commits must take effect.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct CommitId {
    pub epoch: u64,
    pub number: u64,
}

/// `next` is the offset of the first record that is not processed.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum LeaseEvent {
    Granted { epoch: u64, inherited: Option<CommitId>, next: u64 },
    Read { from: u64, next: u64, records: u64 },
    Sent { commit: CommitId, next: u64 },
    Acknowledged(CommitId),
}
