//! The directory of nodes: each node's address and incarnation, and this node's own identity.
//!
//! Invariant: once a node id is known with an incarnation, that incarnation never changes. The directory is filled from
//! the founders and kept up to date from the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};

use braid_stream::ids::NodeId;
use braid_transport::OtherEnd;
use data_encoding::HEXLOWER;

use super::dial::Dialer;
use super::health::Health;

/// This node's identity; fixed for the life of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// This node's id.
    pub node: NodeId,
    /// This data directory's incarnation.
    pub incarnation: u64,
}

/// A node as other nodes know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerEntry {
    /// The node's incarnation.
    pub incarnation: u64,
    /// Its availability zone.
    pub zone: String,
    /// host:port that peers dial.
    pub peer_address: String,
    /// host:port that clients dial.
    pub client_address: String,
}

/// Why this node ignores a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotHeard {
    /// The message is from another cluster, for another node, or from another disk than the registered one.
    Wrong(String),
    /// The sender is unknown.
    Stranger(NodeId),
}

impl fmt::Display for NotHeard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotHeard::Wrong(why) => f.write_str(why),
            NotHeard::Stranger(node) => write!(f, "message from node {node}, which is not registered in this cluster"),
        }
    }
}

/// See the module's documentation. Clones share the content.
#[derive(Clone)]
pub struct Directory {
    me: Arc<LocalIdentity>,
    dialer: Dialer,
    peers: Arc<Mutex<BTreeMap<NodeId, PeerEntry>>>,
    /// Nodes that were removed or replaced.
    departed: Arc<Mutex<BTreeSet<NodeId>>>,
    health: Arc<Health>,
}

impl Directory {
    /// A directory that knows only this node's own identity.
    pub fn new(me: LocalIdentity, dialer: Dialer) -> Directory {
        let health = Arc::new(Health::new(me.node));
        Directory { me: Arc::new(me), dialer, peers: Arc::default(), departed: Arc::default(), health }
    }

    /// How well the links to the other nodes work.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Connects to a node's peer port.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// This node's identity.
    pub fn me(&self) -> &LocalIdentity {
        &self.me
    }

    /// The entry of `node`; this node has one too.
    pub fn get(&self, node: NodeId) -> Option<PeerEntry> {
        self.peers.lock().expect("no panic while locked").get(&node).cloned()
    }

    /// Adds a node, or updates its addresses. Returns false and changes nothing if the node id is known with another
    /// incarnation.
    pub fn learn(&self, node: NodeId, entry: PeerEntry) -> bool {
        let mut peers = self.peers.lock().expect("no panic while locked");
        match peers.get(&node) {
            Some(known) if known.incarnation != entry.incarnation => false,
            _ => {
                peers.insert(node, entry);
                true
            }
        }
    }

    /// Notes which nodes have left the cluster: [`Directory::all`] leaves them out. [`Directory::get`] still finds them, because a
    /// replaced node votes until its successor does.
    pub fn note_departed(&self, nodes: BTreeSet<NodeId>) {
        *self.departed.lock().expect("no panic while locked") = nodes;
    }

    /// Whether `node` has left the cluster.
    pub fn has_departed(&self, node: NodeId) -> bool {
        self.departed.lock().expect("no panic while locked").contains(&node)
    }

    /// Every node that belongs to the cluster, as far as it is known, in order of id.
    pub fn all(&self) -> Vec<(NodeId, PeerEntry)> {
        let departed = self.departed.lock().expect("no panic while locked");
        let peers = self.peers.lock().expect("no panic while locked");
        peers.iter().filter(|(id, _)| !departed.contains(id)).map(|(id, entry)| (*id, entry.clone())).collect()
    }

    /// Checks the identities that every message between nodes carries: the cluster, the sender and the receiver. The
    /// error says which one is wrong. `other_end`: whose certificate the connection has.
    pub fn check(
        &self,
        other_end: &OtherEnd,
        cluster: &[u8],
        from: (NodeId, u64),
        to: (NodeId, u64),
    ) -> Result<(), NotHeard> {
        if let Some(name) = other_end.node().filter(|name| name.node != from.0.0) {
            return Err(NotHeard::Wrong(format!("message of node {} with the certificate of {name}", from.0)));
        }
        if cluster != self.me.cluster {
            let (theirs, mine) = (hex(cluster), hex(&self.me.cluster));
            return Err(NotHeard::Wrong(format!("message of another cluster: {theirs}, this is {mine}")));
        }
        if to != (self.me.node, self.me.incarnation) {
            return Err(NotHeard::Wrong(format!(
                "message for node {} incarnation {:016x}, this is node {} incarnation {:016x}",
                to.0, to.1, self.me.node, self.me.incarnation
            )));
        }
        match self.get(from.0) {
            Some(known) if known.incarnation == from.1 => Ok(()),
            Some(known) => Err(NotHeard::Wrong(format!(
                "message from node {} incarnation {:016x}, registered is {:016x}: a node id is never reused with \
                 another disk",
                from.0, from.1, known.incarnation
            ))),
            None => Err(NotHeard::Stranger(from.0)),
        }
    }
}

/// Lowercase hexadecimal, for messages. Only the first 16 bytes are shown, so that an overlong id is not sent back in
/// full.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(&bytes[..bytes.len().min(16)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> Directory {
        let d = Directory::new(LocalIdentity { cluster: [7; 16], node: NodeId(1), incarnation: 11 }, Dialer::default());
        let entry = |incarnation| PeerEntry {
            incarnation,
            zone: "a".into(),
            peer_address: "127.0.0.1:1".into(),
            client_address: "127.0.0.1:2".into(),
        };
        assert!(d.learn(NodeId(1), entry(11)));
        assert!(d.learn(NodeId(2), entry(22)));
        assert!(!d.learn(NodeId(2), entry(23)), "another incarnation of node 2 was accepted");
        d
    }

    #[test]
    fn only_the_registered_incarnations_are_heard() {
        let d = directory();
        let nobody = OtherEnd::default();
        assert_eq!(d.check(&nobody, &[7; 16], (NodeId(2), 22), (NodeId(1), 11)), Ok(()));
        for (cluster, from, to, word) in [
            ([8; 16], (NodeId(2), 22), (NodeId(1), 11), "another cluster"),
            ([7; 16], (NodeId(2), 23), (NodeId(1), 11), "never reused"),
            ([7; 16], (NodeId(3), 33), (NodeId(1), 11), "not registered"),
            ([7; 16], (NodeId(2), 22), (NodeId(2), 11), "for node 2"),
            ([7; 16], (NodeId(2), 22), (NodeId(1), 12), "incarnation"),
        ] {
            let e = d.check(&nobody, &cluster, from, to).unwrap_err().to_string();
            assert!(e.contains(word), "{e:?} does not say {word:?}");
        }
    }
}
