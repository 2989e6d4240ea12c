//! Mutual TLS between the nodes of a cluster: each end shows a certificate that names a node.
//!
//! ```text
//!   caller ── CA, cluster and, if known, the node's id are right? ──▶ request
//!   server ── CA and cluster are right? ──▶ the request carries the caller's name (`OtherEnd`)
//! ```
//! Invariant: no byte of a request leaves or reaches a node before both ends have proven who they are. Addresses prove
//! nothing here: nodes move, and certificates don't name hosts.
//!
//! A simulated network has no cryptography. There, certificates are values, and the same rules decide.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, RwLock};

use braid_env::time::{from_unix_ms, wall_ms};
use braid_probe::{Bug, planted};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, CommonState, Error, ServerConfig};

use crate::any_host::AnyHost;
use crate::node_name::{NodeCertificate, NodeName};
use crate::tls::{ClientTls, PROTOCOLS, ServerTls, TlsError, certificates_of, key_of, provider, roots_of};

/// A node's certificate and key, and the CAs that must have signed the other nodes' certificates. Clones share them.
#[derive(Clone)]
pub struct NodeTls(Arc<RwLock<Arc<Shown>>>);

struct Shown {
    certificate: NodeCertificate,
    /// `None` on a simulated network.
    configs: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
}

impl NodeTls {
    /// Creates it from PEM texts: the node's certificate, followed by the chain to its CA; its private key; the CAs'
    /// certificates.
    pub fn new(certificates: &[u8], key: &[u8], authorities: &[u8]) -> Result<NodeTls, TlsError> {
        Ok(NodeTls(Arc::new(RwLock::new(Arc::new(Shown::new(certificates, key, authorities)?)))))
    }

    /// For a simulated network.
    pub fn simulated(certificate: NodeCertificate) -> NodeTls {
        NodeTls(Arc::new(RwLock::new(Arc::new(Shown { certificate, configs: None }))))
    }

    /// Uses these for all new connections. On an error, the old ones stay in use.
    pub fn replace(&self, certificates: &[u8], key: &[u8], authorities: &[u8]) -> Result<(), TlsError> {
        let new = Shown::new(certificates, key, authorities)?;
        let name = self.certificate().name;
        if new.certificate.name != name {
            return Err(TlsError::new(format!("it is for {}, and this node is {name}", new.certificate.name)));
        }
        *self.0.write().expect("no panic while locked") = Arc::new(new);
        Ok(())
    }

    /// The certificate that other nodes see.
    pub fn certificate(&self) -> NodeCertificate {
        self.shown().certificate.clone()
    }

    /// For the port where other nodes call this one.
    pub fn server(&self) -> ServerTls {
        ServerTls::of_node(self.clone())
    }

    /// For calls to the node with the id `node`, or to any node of the cluster.
    pub fn client(&self, node: Option<u64>) -> ClientTls {
        ClientTls::to_node(self.clone(), node)
    }

    fn shown(&self) -> Arc<Shown> {
        self.0.read().expect("no panic while locked").clone()
    }

    pub(crate) fn server_config(&self) -> Arc<ServerConfig> {
        self.shown().configs.as_ref().expect("a simulated certificate is not used on real sockets").0.clone()
    }

    pub(crate) fn client_config(&self) -> Arc<ClientConfig> {
        self.shown().configs.as_ref().expect("a simulated certificate is not used on real sockets").1.clone()
    }

    /// The name that the other end of a connection has proven, after the handshake.
    pub(crate) fn judge(&self, connection: &CommonState) -> io::Result<NodeName> {
        let shown = connection.peer_certificates().and_then(<[_]>::first);
        let theirs = shown.ok_or_else(|| denied("the other end showed no certificate"))?;
        let theirs = NodeCertificate::read(theirs).map_err(denied)?;
        self.admit(&theirs)
    }

    /// Checks what TLS does not: whether the certificate is that of a node of this cluster.
    pub(crate) fn admit(&self, theirs: &NodeCertificate) -> io::Result<NodeName> {
        let mine = self.certificate().name;
        if theirs.name.cluster != mine.cluster && !planted(Bug::StrangersAdmitted) {
            return Err(denied(format!("{} is of another cluster than {mine}", theirs.name)));
        }
        Ok(theirs.name.clone())
    }

    /// Like [`NodeTls::judge`], on a simulated network.
    pub(crate) fn judge_simulated(&self, theirs: Option<&NodeCertificate>) -> io::Result<NodeName> {
        let theirs = theirs.ok_or_else(|| denied("the other end showed no certificate"))?;
        if theirs.expires <= from_unix_ms(wall_ms()) {
            return Err(denied(format!("the certificate of {} has expired", theirs.name)));
        }
        self.admit(theirs)
    }
}

impl fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeTls({})", self.certificate().name)
    }
}

/// The other end of a connection. Requests that arrive at a listener carry this as an extension.
#[derive(Clone, Debug, Default)]
pub struct OtherEnd {
    address: Option<IpAddr>,
    node: Arc<OnceLock<NodeName>>,
}

impl OtherEnd {
    pub(crate) fn at(address: IpAddr) -> OtherEnd {
        OtherEnd { address: Some(address.to_canonical()), node: Arc::default() }
    }

    /// Its address. `None` on a simulated network.
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// The node that it is, as its certificate proves. `None` if the listener asks for no certificates.
    pub fn node(&self) -> Option<&NodeName> {
        self.node.get()
    }

    pub(crate) fn set(&self, name: NodeName) {
        let _ = self.node.set(name);
    }
}

pub(crate) fn denied(why: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

impl Shown {
    fn new(certificates: &[u8], key: &[u8], authorities: &[u8]) -> Result<Shown, TlsError> {
        let chain = certificates_of(certificates)?;
        let certificate = NodeCertificate::read(&chain[0])?;
        let roots = Arc::new(roots_of(authorities)?);
        let apart = |e: Error| TlsError::new(format!("certificate and key do not go together: {e}"));

        let asks = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let asks = asks.map_err(|e| TlsError::new(format!("a CA's certificate is not taken: {e}")))?;
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let builder = builder.expect("the provider has it").with_client_cert_verifier(asks);
        let mut server = builder.with_single_cert(chain.clone(), key_of(key)?).map_err(apart)?;
        server.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
        // A resumed session would not look at certificates again.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let checks = Arc::new(AnyHost::trusting(roots));
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let builder = builder.expect("the provider has it").dangerous().with_custom_certificate_verifier(checks);
        let mut client = builder.with_client_auth_cert(chain, key_of(key)?).map_err(apart)?;
        client.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
        client.resumption = Resumption::disabled();
        Ok(Shown { certificate, configs: Some((Arc::new(server), Arc::new(client))) })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_valid_certificates_of_the_same_cluster_are_admitted() {
        let year = Duration::from_secs(365 * 86_400);
        let certificate = |name: &str, valid: bool| {
            let now = from_unix_ms(wall_ms());
            NodeCertificate { name: name.parse().unwrap(), expires: if valid { now + year } else { now - year } }
        };
        let mine = NodeTls::simulated(certificate("spiffe://ours/zone/a/node/1", true));
        let judge = |name, valid| mine.judge_simulated(Some(&certificate(name, valid))).map_err(|e| e.to_string());
        assert_eq!(judge("spiffe://ours/zone/b/node/2", true).unwrap().node, 2);
        assert!(judge("spiffe://ours/zone/b/node/2", false).unwrap_err().contains("expired"));
        assert!(judge("spiffe://theirs/zone/b/node/2", true).unwrap_err().contains("another cluster"));
        assert!(mine.judge_simulated(None).is_err());
    }
}
