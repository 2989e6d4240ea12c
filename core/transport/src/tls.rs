//! TLS: certificates from PEM texts, and connections that do their handshake when first used.
//!
//! Invariant: no byte of a connection reaches the service before its handshake is done; one that takes too long is closed
//! (`accepted.rs`). A new certificate applies to connections accepted from then on.
//!
//! On the port for clients, only the server shows a certificate, for its host name. Between nodes, both ends do
//! (`node_tls.rs`).
//!
//! Not here: reading certificate files again when they change, and what a caller may do.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, RwLock};
use std::task::{Context, Poll, ready};

use braid_env::net;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{Accept, TlsAcceptor, TlsConnector, client, server};

use crate::any_host::AnyHost;
use crate::fingerprint::Fingerprint;
use crate::node_name::NodeCertificate;
use crate::node_tls::{NodeTls, OtherEnd, denied};

/// The protocols inside TLS. The server chooses from those that a client offers.
pub(crate) const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why a certificate, a key or a CA certificate is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl TlsError {
    pub(crate) fn new(why: impl Into<String>) -> TlsError {
        TlsError(why.into())
    }
}

/// A listener's certificate and key. Clones share them.
#[derive(Clone)]
pub struct ServerTls(Listens);

#[derive(Clone)]
enum Listens {
    ToClients(Arc<RwLock<Arc<ServerConfig>>>),
    ToNodes(NodeTls),
}

impl ServerTls {
    /// Creates it from PEM texts: the listener's certificate, followed by the chain to its CA; and its private key.
    pub fn new(certificates: &[u8], key: &[u8]) -> Result<ServerTls, TlsError> {
        Ok(ServerTls(Listens::ToClients(Arc::new(RwLock::new(server_config(certificates, key)?)))))
    }

    /// Uses these for all new connections. On an error, the old ones stay in use.
    pub fn replace(&self, certificates: &[u8], key: &[u8]) -> Result<(), TlsError> {
        let Listens::ToClients(config) = &self.0 else { panic!("a node's own TLS replaces its certificate") };
        let new = server_config(certificates, key)?;
        *config.write().expect("no panic while locked") = new;
        Ok(())
    }

    pub(crate) fn of_node(tls: NodeTls) -> ServerTls {
        ServerTls(Listens::ToNodes(tls))
    }

    /// The node's certificate, if the listener is for other nodes.
    pub(crate) fn node(&self) -> Option<&NodeTls> {
        match &self.0 {
            Listens::ToClients(_) => None,
            Listens::ToNodes(tls) => Some(tls),
        }
    }

    fn acceptor(&self) -> TlsAcceptor {
        match &self.0 {
            Listens::ToClients(config) => config.read().expect("no panic while locked").clone().into(),
            Listens::ToNodes(tls) => tls.server_config().into(),
        }
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerTls")
    }
}

/// The CAs that a client trusts. The server's certificate must be signed by one of them, for the host name that the
/// client dials; or, between nodes, for the node that it wants to reach.
#[derive(Clone)]
pub struct ClientTls(Calls);

#[derive(Clone)]
enum Calls {
    Host(Arc<ClientConfig>),
    /// `None`: any node of the cluster.
    Node(NodeTls, Option<u64>),
}

impl ClientTls {
    /// Creates it from a PEM text with one or more CA certificates.
    pub fn new(authorities: &[u8]) -> Result<ClientTls, TlsError> {
        let roots = roots_of(authorities)?;
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = builder.expect("the provider has them").with_root_certificates(roots).with_no_client_auth();
        Ok(ClientTls::of(config))
    }

    /// For a client that knows only the fingerprints of the cluster's CAs. The server must show the certificate of one of
    /// them after its own, which may be for any host.
    pub fn pinned(authorities: Vec<Fingerprint>) -> ClientTls {
        let checks: Arc<dyn ServerCertVerifier> = Arc::new(AnyHost::pinned(authorities));
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider has them").dangerous().with_custom_certificate_verifier(checks);
        ClientTls::of(builder.with_no_client_auth())
    }

    fn of(mut config: ClientConfig) -> ClientTls {
        // Channels use only HTTP/2.
        config.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
        ClientTls(Calls::Host(Arc::new(config)))
    }

    pub(crate) fn to_node(tls: NodeTls, node: Option<u64>) -> ClientTls {
        ClientTls(Calls::Node(tls, node))
    }

    /// What the other end learns of the caller on a simulated network: its certificate, and whom it wants to reach.
    pub(crate) fn simulated(&self) -> Option<(NodeCertificate, Option<u64>)> {
        match &self.0 {
            Calls::Host(_) => None,
            Calls::Node(tls, node) => Some((tls.certificate(), *node)),
        }
    }

    /// Does the TLS handshake with `address` (`host:port`) on `stream`.
    pub(crate) async fn connect(&self, address: &str, stream: net::Stream) -> io::Result<Wire> {
        let host = crate::host_of(address);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is no host that a certificate is for"))
        })?;
        let config = match &self.0 {
            Calls::Host(config) => config.clone(),
            Calls::Node(tls, _) => tls.client_config(),
        };
        let connected = TlsConnector::from(config).connect(name, stream).await?;
        if let Calls::Node(tls, wanted) = &self.0 {
            let found = tls.judge(connected.get_ref().1)?;
            if let Some(wanted) = wanted.filter(|wanted| *wanted != found.node) {
                return Err(denied(format!("{found} answers there, not node {wanted}")));
            }
        }
        Ok(Wire::Client(Box::new(connected)))
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// PEM as an editor saved it, or as it was pasted from an indented block.
fn normalize(pem: &[u8]) -> Result<Vec<u8>, TlsError> {
    let text = braid_env::text::normalize(pem).map_err(|e| TlsError(e.to_string()))?;
    Ok(text.split(|&byte| byte == b'\n').flat_map(|line| line.trim_ascii().iter().chain(b"\n")).copied().collect())
}

pub(crate) fn certificates_of(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_slice_iter(&normalize(pem)?).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError("there is no certificate in it, as PEM".into())),
        Err(e) => Err(TlsError(format!("it is not PEM: {e}"))),
    }
}

pub(crate) fn roots_of(authorities: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates_of(authorities)? {
        roots.add(certificate).map_err(|e| TlsError(format!("a CA's certificate is not taken: {e}")))?;
    }
    Ok(roots)
}

pub(crate) fn key_of(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(&normalize(pem)?)
        .map_err(|e| TlsError(format!("there is no private key in it, as PEM: {e}")))
}

fn server_config(certificates: &[u8], key: &[u8]) -> Result<Arc<ServerConfig>, TlsError> {
    let (certificates, key) = (certificates_of(certificates)?, key_of(key)?);
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = builder.expect("the provider has them").with_no_client_auth().with_single_cert(certificates, key);
    let mut config = config.map_err(|e| TlsError(format!("certificate and key do not go together: {e}")))?;
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(Arc::new(config))
}

/// A connection's byte stream, encrypted or not.
pub(crate) enum Wire {
    Plain(net::Stream),
    /// Accepted, but not read from or written to yet.
    Shaking(Box<Accept<net::Stream>>, Option<NodeTls>),
    /// The handshake has failed in this way. A server may still try to flush.
    Failed(io::ErrorKind),
    Server(Box<server::TlsStream<net::Stream>>),
    Client(Box<client::TlsStream<net::Stream>>),
}

impl Wire {
    /// Wraps an accepted connection.
    pub fn accept(stream: net::Stream, tls: Option<&ServerTls>) -> Wire {
        match tls {
            None => Wire::Plain(stream),
            Some(tls) => Wire::Shaking(Box::new(tls.acceptor().accept(stream)), tls.node().cloned()),
        }
    }

    /// Whether the handshake is not done yet.
    pub fn is_shaking(&self) -> bool {
        matches!(self, Wire::Shaking(..))
    }

    /// Does the handshake if needed. Ready when bytes can be transferred. Notes in `other_end` which node called.
    pub fn poll_shaken(&mut self, cx: &mut Context<'_>, other_end: &OtherEnd) -> Poll<io::Result<()>> {
        let (accept, node) = match self {
            Wire::Shaking(accept, node) => (accept, node),
            Wire::Failed(kind) => return Poll::Ready(Err(io::Error::new(*kind, "the TLS handshake has failed"))),
            Wire::Plain(_) | Wire::Server(_) | Wire::Client(_) => return Poll::Ready(Ok(())),
        };
        let shaken = ready!(Pin::new(&mut **accept).poll(cx)).and_then(|shaken| {
            if let Some(tls) = node {
                other_end.set(tls.judge(shaken.get_ref().1)?);
            }
            Ok(shaken)
        });
        let shaken = shaken.inspect_err(|error| *self = Wire::Failed(error.kind()))?;
        *self = Wire::Server(Box::new(shaken));
        Poll::Ready(Ok(()))
    }
}

/// Calls a method of the inner stream. The handshake must be done.
macro_rules! on_stream {
    ($wire:expr, $stream:ident => $call:expr) => {
        match $wire {
            Wire::Plain($stream) => $call,
            Wire::Server($stream) => {
                let $stream = &mut **$stream;
                $call
            }
            Wire::Client($stream) => {
                let $stream = &mut **$stream;
                $call
            }
            Wire::Shaking(..) | Wire::Failed(_) => unreachable!("hands were shaken before"),
        }
    };
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        on_stream!(&mut *self, stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        on_stream!(&mut *self, stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        on_stream!(&mut *self, stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Wire::Plain(stream) => stream.is_write_vectored(),
            Wire::Shaking(..) | Wire::Failed(_) | Wire::Server(_) | Wire::Client(_) => true,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_stream!(&mut *self, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A connection that is closed before its handshake has no TLS session to shut down.
        if matches!(*self, Wire::Shaking(..) | Wire::Failed(_)) {
            return Poll::Ready(Ok(()));
        }
        on_stream!(&mut *self, stream => Pin::new(stream).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_failed_handshake_fails_every_later_use() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let config = server_config(made.cert.pem().as_bytes(), made.signing_key.serialize_pem().as_bytes()).unwrap();
        let listener = net::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        drop(net::connect(&listener.local_addr().unwrap().to_string()).await.unwrap());
        let (stream, _) = listener.accept().await.unwrap();

        let mut wire = Wire::Shaking(Box::new(tokio_rustls::TlsAcceptor::from(config).accept(stream)), None);
        for _ in 0..2 {
            let error = poll_fn(|cx| wire.poll_shaken(cx, &OtherEnd::default())).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
        wire.shutdown().await.unwrap();
    }
}
