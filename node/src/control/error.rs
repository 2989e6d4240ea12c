//! Why a node must not take part in a cluster, and why a step of control's work was not done.

use std::fmt;
use std::path::PathBuf;

use braid_stream::catalog::CatalogError;
use braid_stream::extent::ExtentRefused;
use braid_stream::group::{OpenRefused, SealRefused};
use braid_stream::ids::{GroupId, NodeId, ZoneError};
use bytes::Bytes;

use super::identity::IdentityError;
use crate::peer::{LinkError, TooLong, hex};
use crate::replication::ProposeError;

/// Why this node must not take part in a cluster with its data directory and its configuration. This is final.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The identity in the file `path` can't be used.
    #[error("{}: {error}", path.display())]
    Identity { path: PathBuf, error: IdentityError },
    /// Another node than the configured one answers at a contact's address.
    #[error("the configuration says that {address} is node {configured}, and node {answers} answers there")]
    WrongContact { address: String, configured: NodeId, answers: NodeId },
    /// The cluster at `address` knows this node's id with another disk. `known` and `mine` are incarnations.
    #[error(
        "the cluster at {address} knows node {node} with another disk (incarnation {known:016x}, this data \
         directory has {mine:016x}); a node id is never used again with an empty disk: give this node a new id \
         and let it replace the old one"
    )]
    IdUsed { address: String, node: NodeId, known: u64, mine: u64 },
    /// Another process answers at `address` with the identity in the file `path`.
    #[error("{}: the node with this identity runs at {address}, so this data directory is a copy, and must not be \
         used: give this node an empty directory and a new id", path.display())]
    Copied { path: PathBuf, address: String },
    /// The file `path` names cluster `mine`, and every contact belongs to cluster `theirs`.
    #[error(
        "{}: this data directory belongs to cluster {}; the nodes that the configuration names belong to {}. After a \
         restore, all nodes need the same --cluster",
        path.display(), hex(mine), hex(theirs)
    )]
    OtherCluster { path: PathBuf, mine: [u8; 16], theirs: Bytes },
    /// The node was removed from the cluster of the file `path`, or replaced there.
    #[error("{why}. Keep this node stopped. To use the machine again, start a node with an empty data_dir and a node_id \
         that was never used (this data directory: {})", path.parent().unwrap_or(path).display())]
    Departed { path: PathBuf, why: String },
    /// A setting differs from the cluster's in a way that breaks a promise to clients.
    #[error("{0}")]
    Setting(String),
}

/// This version can't apply what is in a group's log; a newer one can.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unable(pub String);

/// Why a step was not done. Every step may be repeated, so the next round tries again.
#[derive(Debug)]
pub enum StepError {
    /// A command to the group, or a change of its members, has no result.
    Propose { group: GroupId, error: ProposeError },
    /// No other node brought the command to the group's leader. `last`: the node that was asked last; `None`: there was
    /// no node to ask.
    NoLeader { group: GroupId, last: Option<(NodeId, LinkError)> },
    /// The group's leader answered with something else than the command's outcome.
    WrongAnswer { group: GroupId },
    /// The catalog refuses the command, usually because the stream was deleted in the meantime.
    Catalog(CatalogError),
    /// The group has not reached the command's feature level.
    Level { group: GroupId, needs: braid_stream::Level },
    /// The group refuses to open shards.
    Open(OpenRefused),
    /// The group refuses to seal a shard.
    Seal(SealRefused),
    /// The group refuses to export or stage producers.
    Producers(ExtentRefused),
    /// No other node accepts a command of this length.
    TooLong { group: GroupId, error: TooLong },
    /// The catalog names a node whose address is not known here yet.
    UnknownNode(NodeId),
    /// A founder's zone is malformed.
    Zone(ZoneError),
    /// The cluster has nodes in fewer zones than a group has replicas.
    TooFewZones { needed: usize },
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepError::Propose { group, error } => write!(f, "Raft group {group}: {error}"),
            StepError::NoLeader { group, last: Some((node, error)) } => {
                write!(f, "Raft group {group}: no leader took the command: node {node}: {error}")
            }
            StepError::NoLeader { group, last: None } => write!(f, "Raft group {group}: no leader is known"),
            StepError::Level { group, needs } => {
                write!(f, "Raft group {group} has not heard yet of feature level {needs}")
            }
            StepError::WrongAnswer { group } => {
                write!(f, "Raft group {group}: the leader's answer does not fit the command")
            }
            StepError::Catalog(error) => error.fmt(f),
            StepError::Open(refused) => write!(f, "shards not opened: {refused}"),
            StepError::Seal(refused) => write!(f, "shard not sealed: {refused}"),
            StepError::Producers(refused) => write!(f, "producers not handed over: {refused}"),
            StepError::TooLong { group, error } => write!(f, "the command for Raft group {group} is too long: {error}"),
            StepError::UnknownNode(node) => write!(f, "the address of node {node} is not known yet"),
            StepError::Zone(error) => error.fmt(f),
            StepError::TooFewZones { needed } => write!(f, "{needed} zones with a node each are needed"),
        }
    }
}

impl std::error::Error for StepError {}
