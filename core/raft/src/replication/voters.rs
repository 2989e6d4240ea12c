//! A group's voters as its log stores them, for tools that read a data directory.

use std::collections::BTreeSet;

use braid_log::{Entry, LogId};
use braid_stream::ids::NodeId;
use bytes::Bytes;

use super::membership::decode_membership;
use super::snapshot;

/// One set of voters, or two during a change.
pub struct Voters(Vec<BTreeSet<NodeId>>);

impl Voters {
    /// `None` if the payload is no membership.
    pub fn from_entry(entry: &Entry) -> Option<Voters> {
        Some(Voters(decode_membership(entry.payload()).ok()?.get_joint_config().clone()))
    }

    /// `None` if the bytes are no checkpoint.
    pub fn from_checkpoint(last: LogId, bytes: &Bytes) -> Option<Voters> {
        Some(Voters(snapshot::decode(last, bytes).ok()?.membership.membership().get_joint_config().clone()))
    }

    /// Whether these nodes could elect a leader.
    pub fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.0.is_empty() && self.0.iter().all(|voters| 2 * voters.intersection(nodes).count() > voters.len())
    }
}
