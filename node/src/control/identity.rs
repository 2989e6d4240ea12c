//! This node's identity: the file `identity.json` in its data directory.
//!
//! Invariant: an identity is durable, its file name included, before any other node learns of it. Node id, zone and
//! incarnation never change. The incarnation is drawn when the file is created, so a new disk has a new one.

use std::io;
use std::path::Path;

use braid_env::{disk, random};
use braid_probe::{Bug, planted};
use braid_proto::peer::NodeIdentity;
use braid_stream::Level;
use braid_stream::ids::NodeId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::config::AlikeValues;
use crate::peer::{Dialer, PeerEntry, hex};

/// The file's name.
pub const FILE: &str = "identity.json";

const VERSION: u32 = 1;

/// This node as its configuration describes it.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// Node id, 1 or greater.
    pub node: NodeId,
    /// Availability zone.
    pub zone: String,
    /// host:port that peers dial.
    pub peer_address: String,
    /// host:port that clients dial.
    pub client_address: String,
    /// The highest feature level that this node knows.
    pub level: Level,
    /// Its values of the settings that should be the same on every node.
    pub settings: AlikeValues,
    /// Connects to the other nodes.
    pub dialer: Dialer,
}

/// A node of the cluster, as stored in an identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub incarnation: u64,
    pub zone: String,
    pub peer_address: String,
    pub client_address: String,
    /// The highest feature level that the node knew when it was recorded here; 0: unknown.
    #[serde(default)]
    pub feature_level: u32,
}

impl Member {
    /// From an entry of the peer directory.
    pub fn of_entry(node: NodeId, entry: PeerEntry) -> Member {
        let PeerEntry { incarnation, zone, peer_address, client_address } = entry;
        Member { node, incarnation, zone, peer_address, client_address, feature_level: 0 }
    }

    /// From a peer's message.
    pub fn of_wire(it: NodeIdentity) -> Member {
        let NodeIdentity { node, incarnation, zone, peer_address, client_address, feature_level, .. } = it;
        Member { node: NodeId(node), incarnation, zone, peer_address, client_address, feature_level }
    }

    /// As an entry of the peer directory.
    pub fn into_entry(self) -> PeerEntry {
        let Member { node: _, incarnation, zone, peer_address, client_address, feature_level: _ } = self;
        PeerEntry { incarnation, zone, peer_address, client_address }
    }

    /// As a message to a peer. `cluster`: the cluster's id (16 bytes); none if the node belongs to no cluster, or if
    /// the peer knows the id.
    pub fn into_wire(self, cluster: Option<[u8; 16]>) -> NodeIdentity {
        let Member { node, incarnation, zone, peer_address, client_address, feature_level } = self;
        let cluster_id = cluster.map(|id| Bytes::copy_from_slice(&id)).unwrap_or_default();
        let node = node.0;
        NodeIdentity { node, incarnation, zone, peer_address, client_address, cluster_id, feature_level, process: 0 }
    }
}

/// The content of `identity.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    version: u32,
    pub node: NodeId,
    pub zone: String,
    pub incarnation: u64,
    /// 32 hexadecimal digits once the node belongs to a cluster.
    cluster: Option<String>,
    /// The nodes that made the cluster; empty for a node that joined later.
    pub founders: Vec<Member>,
    /// The nodes that existed when this one joined, or that came to vote in a cluster founded by one node. After a restart it
    /// must know whose messages to accept, even before its catalog has named any node.
    #[serde(default)]
    pub peers: Vec<Member>,
}

/// Why the identity in a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file can't be read or written.
    #[error("{0}")]
    Io(io::Error),
    /// The file contains something else.
    #[error("not a node's identity: {0}")]
    Malformed(serde_json::Error),
    /// There is no such file, and yet the directory holds a node's data.
    #[error(
        "missing, though the directory holds a node's data; restore the file, or give this node an empty \
         directory and a new id"
    )]
    Missing,
    /// The file has another format version.
    #[error("written in format version {0}; this build reads version {VERSION}")]
    Version(u32),
    /// The directory belongs to another node than the configured one.
    #[error("this data directory belongs to node {stored}; the configuration says node_id = {configured}")]
    Node { stored: NodeId, configured: NodeId },
    /// The node was placed in another zone than the configured one.
    #[error(
        "node {node} was placed in zone {stored:?} and its Raft groups' replicas rely on it; the configuration says \
         zone = {configured:?}"
    )]
    Zone { node: NodeId, stored: String, configured: String },
}

impl From<io::Error> for IdentityError {
    fn from(error: io::Error) -> IdentityError {
        IdentityError::Io(error)
    }
}

impl Identity {
    /// Loads the identity from `data_dir`, or creates one and stores it there.
    pub async fn open(data_dir: &Path, local: &LocalNode) -> Result<Identity, IdentityError> {
        let path = data_dir.join(FILE);
        if let Some(identity) = Identity::read(data_dir).await? {
            // The last process may have been killed before it had synced the directory. A power cut would then remove
            // the file, and with it the incarnation that this node is about to tell others.
            if !planted(Bug::IdentityNameUnsynced) {
                disk::fsync_dir(data_dir).await?;
            }
            identity.check(local.node, &local.zone)?;
            return Ok(identity);
        }
        let identity = Identity {
            version: VERSION,
            node: local.node,
            zone: local.zone.clone(),
            incarnation: random::u64().max(1),
            cluster: None,
            founders: Vec::new(),
            peers: Vec::new(),
        };
        identity.store(&path).await?;
        Ok(identity)
    }

    /// Reads the identity in `data_dir`, and changes nothing. `None` if no node has used the directory.
    pub async fn read(data_dir: &Path) -> Result<Option<Identity>, IdentityError> {
        let path = data_dir.join(FILE);
        if disk::exists(&path).await? {
            let bytes = disk::read_file(&path).await?;
            return serde_json::from_slice(&bytes).map(Some).map_err(IdentityError::Malformed);
        }
        if disk::exists(data_dir.join("groups")).await? { Err(IdentityError::Missing) } else { Ok(None) }
    }

    /// The identity of `node`, one of the founders of `cluster`, when it is restored from a backup. `None` if it is none
    /// of them.
    pub fn of_founder(node: NodeId, cluster: [u8; 16], founders: Vec<Member>) -> Option<Identity> {
        let me = founders.iter().find(|it| it.node == node)?;
        let (zone, incarnation) = (me.zone.clone(), me.incarnation);
        let cluster = Some(hex(&cluster));
        Some(Identity { version: VERSION, node, zone, incarnation, cluster, founders, peers: Vec::new() })
    }

    /// Stores the identity at `path`; durable on return.
    pub async fn store(&self, path: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec_pretty(self).expect("encoding into memory cannot fail");
        disk::write_file_durably(path, Bytes::from(bytes)).await
    }

    /// The id of the cluster that the node belongs to, if any.
    pub fn cluster(&self) -> Option<[u8; 16]> {
        let text = self.cluster.as_deref().filter(|text| text.len() == 32)?;
        u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes)
    }

    /// This identity as a member of `cluster`. A founder gives `founders`, a node that joined gives `peers`.
    pub fn of_cluster(&self, cluster: [u8; 16], founders: Vec<Member>, peers: Vec<Member>) -> Identity {
        Identity { cluster: Some(hex(&cluster)), founders, peers, ..self.clone() }
    }

    /// Whether a node with this id and zone may use the data directory.
    pub fn check(&self, node: NodeId, zone: &str) -> Result<(), IdentityError> {
        if self.version != VERSION {
            return Err(IdentityError::Version(self.version));
        }
        if self.node != node {
            return Err(IdentityError::Node { stored: self.node, configured: node });
        }
        if self.zone != zone {
            let (stored, configured) = (self.zone.clone(), zone.to_string());
            return Err(IdentityError::Zone { node: self.node, stored, configured });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use braid_env::disk::sim::{SimDisk, Survive, enter};

    use super::*;

    /// Found by the simulator: a node was killed between the rename and the directory's sync, restarted, and
    /// registered. Then the power was cut. It came back with a new incarnation, and the cluster refused it.
    #[tokio::test]
    async fn an_identity_that_was_read_survives_a_power_cut() {
        let sim = SimDisk::new(1);
        let _here = enter(&sim);
        let local = LocalNode {
            node: NodeId(1),
            zone: "zone-a".into(),
            peer_address: "127.0.0.1:4".into(),
            client_address: "127.0.0.1:5".into(),
            level: Level::NEWEST,
            settings: AlikeValues::default(),
            dialer: Dialer::default(),
        };
        let open = || Identity::open(Path::new("/data"), &local);
        disk::create_dir_all("/data").await.unwrap();
        sim.fail_next_fsync_dir();
        assert!(open().await.is_err(), "renamed, and the directory not synced");
        let read = open().await.unwrap();
        sim.power_cut();
        sim.restart(Survive::Nothing);
        assert_eq!(open().await.unwrap(), read);
    }

    #[test]
    fn a_cluster_is_kept_as_text_and_given_as_bytes() {
        let fresh = Identity {
            version: VERSION,
            node: NodeId(1),
            zone: "a".into(),
            incarnation: 7,
            cluster: None,
            founders: Vec::new(),
            peers: Vec::new(),
        };
        assert_eq!(fresh.cluster(), None);
        let mut id = [0; 16];
        id[15] = 0xab;
        let member = fresh.of_cluster(id, Vec::new(), Vec::new());
        assert_eq!((member.cluster(), member.cluster.as_deref()), (Some(id), Some("000000000000000000000000000000ab")));
    }
}
