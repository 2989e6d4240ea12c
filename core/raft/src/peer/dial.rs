//! Opening a gRPC channel to another node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use braid_stream::ids::NodeId;
use braid_transport::{Channel, ChannelOptions, ClientTls, ConnectError, Meter, NodeName, NodeTls};

/// The windows hold several AppendEntries of the largest size. A peer that takes longer than the timeout to accept a
/// connection counts as unreachable.
const OPTIONS: ChannelOptions =
    ChannelOptions { connect_timeout: Duration::from_secs(2), stream_window: 8 << 20, connection_window: 32 << 20 };

/// Calls other nodes, and shows them this node's certificate if it has one. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    tls: Option<NodeTls>,
    client_port_tls: Option<ClientTls>,
    meters: Arc<Mutex<BTreeMap<NodeId, Meter>>>,
}

impl Dialer {
    /// `tls`: `None` if nodes have no certificates.
    pub fn new(tls: Option<NodeTls>) -> Dialer {
        Dialer { tls, ..Dialer::default() }
    }

    /// Sets how to verify other nodes' client ports; `None` if they have no TLS.
    pub fn with_client_port_tls(self, client_port_tls: Option<ClientTls>) -> Dialer {
        Dialer { client_port_tls, ..self }
    }

    /// Connects to a node's client port. Only nodes at feature level 1 are called there.
    pub async fn dial_client_port(&self, address: &str) -> Result<Channel, ConnectError> {
        Channel::connect(address, OPTIONS, self.client_port_tls.clone()).await
    }

    /// When this node's certificate expires, if it has one.
    pub fn certificate_expires(&self) -> Option<SystemTime> {
        self.tls.as_ref().map(|tls| tls.certificate().expires)
    }

    /// This node, as its certificate names it.
    pub fn name(&self) -> Option<NodeName> {
        self.tls.as_ref().map(|tls| tls.certificate().name)
    }

    /// Connects to `address` (host:port), where `node` must answer; `None`: any node of the cluster.
    pub async fn dial(&self, address: &str, node: Option<NodeId>) -> Result<Channel, ConnectError> {
        let tls = self.tls.as_ref().map(|tls| tls.client(node.map(|it| it.0)));
        let meter = node.map(|node| self.meters().entry(node).or_default().clone());
        Channel::connect_metered(address, OPTIONS, tls, meter.unwrap_or_default()).await
    }

    /// The bytes sent and received on the connections that this node has opened to each other one.
    pub fn traffic(&self) -> Vec<(NodeId, u64)> {
        self.meters().iter().map(|(node, meter)| (*node, meter.bytes())).collect()
    }

    fn meters(&self) -> MutexGuard<'_, BTreeMap<NodeId, Meter>> {
        self.meters.lock().expect("no panic while locked")
    }
}
