//! The control plane of a node. It makes the node a member of a cluster and opens the replicas that the catalog gives
//! it. On the catalog's leader, it also carries out the catalog's decisions.
//!
//! Invariant: the catalog holds the wanted state, control brings it about, and every step may be repeated. A new leader
//! of the catalog therefore needs nothing but the catalog.

mod controller;
mod error;
mod forget;
mod identity;
mod inquiry;
mod levels;
mod membership;
mod moved_away;
mod past;
mod producer_copy;
mod remote;
mod replicas;
mod streams;

pub use controller::{Controller, Helpless, NewCluster};
pub use error::{JoinError, StepError, Unable};
pub use identity::{FILE as IDENTITY_FILE, Identity, IdentityError, LocalNode, Member};
pub use inquiry::{Inquiry, inquire};
pub use membership::{Contact, Membership, catalog_voters};
pub use past::{OlderCopy, Past};
pub use producer_copy::ProducerCopy;
pub(crate) use remote::on_propose;

use std::sync::Arc;

use braid_stream::catalog::Addresses;
use braid_stream::catalog_command::{CatalogCommand, PutNode};
use braid_stream::ids::{Incarnation, NodeId, Zone, ZoneError};

use crate::clock::NodeClock;
use crate::peer::{Links, PeerEntry};
use crate::replication::{CatalogHandle, Groups};

/// What the catalog's leader needs to carry out its decisions.
pub struct CatalogLeader {
    /// This node's replica of the catalog.
    pub catalog: CatalogHandle,
    /// This node's replicas of data groups.
    pub groups: Arc<Groups>,
    /// Connections to the other nodes.
    pub links: Arc<Links>,
    /// The node's clock.
    pub clock: NodeClock,
}

/// The command that registers a node. Fails if its zone is malformed.
pub(crate) fn put_node(node: NodeId, entry: &PeerEntry) -> Result<CatalogCommand, ZoneError> {
    Ok(CatalogCommand::PutNode(PutNode {
        node,
        incarnation: Incarnation(entry.incarnation),
        zone: Zone::parse(&entry.zone)?,
        addresses: Addresses { client: entry.client_address.clone(), peer: entry.peer_address.clone() },
    }))
}
