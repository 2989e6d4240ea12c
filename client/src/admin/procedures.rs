//! The calls behind an operator's procedures: replicating a cluster, and replacing its key or its CA.

use braid_proto::v1;
use braid_stream::NodeId;

use super::cluster::ReplicaMove;
use crate::caller::{Purpose, Repeat};
use crate::client::Client;
use crate::error::Error;
use crate::wire;

/// The keys and certificates that a node uses now. A certificate is PEM, and empty if the node has none.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NodeKeys {
    /// The node that answered.
    pub node: NodeId,
    /// Its cluster keys, in the order of its file.
    pub cluster_keys: Vec<ClusterKeyUse>,
    /// The certificate that it presents to other nodes, with its chain.
    pub peer_certificate: String,
    /// The certificate that it presents to clients, with its chain.
    pub client_certificate: String,
    /// The CAs whose certificates it accepts from other nodes.
    pub authorities: String,
    /// Whether it has a CA's key, and so makes its own certificates.
    pub has_ca_key: bool,
}

/// One of a node's cluster keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClusterKeyUse {
    /// Eight hexadecimal digits that tell it from other keys.
    pub name: String,
    /// Whether the catalog names it as the key for new keys and secrets.
    pub active: bool,
    /// What needs this key, in words, as far as this node's replicas show.
    pub needed_by: Option<String>,
}

impl Client {
    /// Gives each Raft group of a cluster that keeps one copy replicas in three zones. Returns the new replicas of the groups that
    /// don't have three voters yet. The cluster copies them by itself, and `cluster_status` lists those that are left.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: feature level 17 is not in force, the nodes are in fewer than three zones, a replica is moving, or a node does not
    /// respond or lacks disk space, a cluster key or the object store.
    pub async fn replicate(&self) -> Result<Vec<ReplicaMove>, Error> {
        self.replication(v1::ReplicateRequest { dry_run: false }).await
    }

    /// Makes the checks of `replicate`, and returns the replicas that it would add. Changes nothing.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Same as `replicate`.
    pub async fn plan_replication(&self) -> Result<Vec<ReplicaMove>, Error> {
        self.replication(v1::ReplicateRequest { dry_run: true }).await
    }

    async fn replication(&self, request: v1::ReplicateRequest) -> Result<Vec<ReplicaMove>, Error> {
        let call = self
            .caller
            .call(Repeat::Idempotent, request, |mut node, request| async move { node.replicate(request).await });
        call.await.map(|begun| begun.copies.into_iter().map(wire::replica_move).collect())
    }

    /// Returns the keys and certificates that the node at `address` uses, without any secret. Asks only that node, and only once.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable, Unknown: the node was not reached or did not answer, or the catalog has no leader.
    pub async fn node_keys(&self, address: &str) -> Result<NodeKeys, Error> {
        let request = v1::DescribeNodeKeysRequest {};
        let asked =
            self.caller.ask(address, Purpose::Calls, |mut node| async move { node.describe_node_keys(request).await });
        let response = asked.await?;
        let key =
            |key: v1::ClusterKeyUse| ClusterKeyUse { name: key.name, active: key.active, needed_by: key.needed_by };
        Ok(NodeKeys {
            node: NodeId(response.node_id),
            cluster_keys: response.cluster_keys.into_iter().map(key).collect(),
            peer_certificate: response.peer_certificate,
            client_certificate: response.client_certificate,
            authorities: response.authorities,
            has_ca_key: response.has_ca_key,
        })
    }
}
