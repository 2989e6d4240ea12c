//! TLS connections to a gateway.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::wire::PING_EVERY;

pub type Stream = tokio_rustls::client::TlsStream<TcpStream>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const KEEPALIVE_RETRY: Duration = Duration::from_secs(10);

/// `HOST:PORT`.
#[derive(Clone)]
pub struct Address {
    host: ServerName<'static>,
    port: u16,
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        let parse = || {
            let (host, port) = text.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']).to_owned().try_into().ok()?;
            Some(Address { host, port: port.parse().ok().filter(|port| *port > 0)? })
        };
        parse().ok_or("expected HOST:PORT")
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Address, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, port) = (self.host.to_str(), self.port);
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl Address {
    pub async fn connect(&self) -> io::Result<TcpStream> {
        timeout(CONNECT_TIMEOUT, TcpStream::connect((&*self.host.to_str(), self.port))).await?
    }
}

#[derive(Clone)]
pub struct Dialer(TlsConnector);

impl From<ClientConfig> for Dialer {
    fn from(config: ClientConfig) -> Dialer {
        Dialer(Arc::new(config).into())
    }
}

impl Dialer {
    /// All are PEM. `identity` is a certificate and its key.
    pub fn new(ca: &str, identity: Option<(&str, &str)>) -> Result<Dialer, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(ca).ok_or("the CA's file has no certificate in PEM")?);
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let config = ClientConfig::builder_with_provider(ring::default_provider().into());
        let config = config.with_safe_default_protocol_versions().expect("ring has them").with_root_certificates(roots);
        let Some((certificate, key)) = identity else { return Ok(config.with_no_client_auth().into()) };
        let chain = certificates(certificate).ok_or("the certificate's file has no certificate in PEM")?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "the key's file has no key in PEM")?;
        let config = config.with_client_auth_cert(chain, key);
        Ok(config.map_err(|error| format!("can't use the certificate with this key: {error}"))?.into())
    }

    pub async fn connect(&self, address: &Address) -> io::Result<Stream> {
        let socket = address.connect().await?;
        socket.set_nodelay(true)?;
        keep_alive(&socket)?;
        timeout(CONNECT_TIMEOUT, self.0.connect(address.host.clone(), socket)).await?
    }
}

/// Keeps a NAT's mapping while a connection is idle, and notices a peer that has vanished.
pub fn keep_alive(socket: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(PING_EVERY + KEEPALIVE_RETRY).with_interval(KEEPALIVE_RETRY);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

fn certificates(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok().filter(|all| !all.is_empty())
}
