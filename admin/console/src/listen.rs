//! The console's port: who may reach it, TLS, and HTTP/1.1 connections.
//!
//! Invariant: beyond loopback there is TLS, and the cluster asks for keys, unless the operator said `insecure`.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::{Router, middleware};
use braid_client::ClientOptions;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tower::ServiceExt;

use crate::guard::{self, Guard};
use crate::sessions::Sessions;
use crate::{api, assets};

/// A browser opens up to six. Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 512;

/// For a TLS handshake, and for a request's head. It also ends idle connections.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);

const HEAD_BYTES_MAX: usize = 64 << 10;

/// Out of file descriptors, `accept` fails at once until a connection ends.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How to serve the console, and for which cluster.
#[derive(Clone)]
pub struct Options {
    /// Port 0 picks a free one.
    pub listen: SocketAddr,
    /// Required beyond loopback.
    pub tls: Option<Tls>,
    /// The DNS names that browsers may use, besides `localhost`.
    pub hosts: Vec<String>,
    /// Serve other machines without TLS, or for a cluster that asks for no keys.
    pub insecure: bool,
    /// The nodes' client addresses.
    pub endpoints: Vec<String>,
    /// The options of each user's client. The console replaces `key`.
    pub client: ClientOptions,
    /// The arguments that a `braid` command needs to reach the same cluster.
    pub command_flags: Vec<String>,
}

/// The console's certificate and key.
#[derive(Clone)]
pub struct Tls(TlsAcceptor);

/// Why the console does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address is beyond loopback, and there is no certificate.
    #[error("other machines can reach {0}, and access keys and records would travel in clear text")]
    TlsRequired(SocketAddr),
    /// The certificate or its key can't be used.
    #[error("{0}")]
    Certificate(String),
    /// One of `hosts` is malformed.
    #[error("{0:?} is not a DNS name such as console.example.com, without scheme and port")]
    Host(String),
    /// The address is in use, or not this machine's.
    #[error("can't listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
}

/// A console that has its port, and does not answer yet.
pub struct Console {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Tls>,
    router: Router,
    url_host: Option<String>,
}

impl Console {
    /// Opens the port. It makes no call, so the console also starts while the cluster is down.
    pub async fn bind(options: Options) -> Result<Console, StartError> {
        let Options { listen, tls, hosts, insecure, endpoints, client, command_flags } = options;
        let is_loopback = listen.ip().is_loopback();
        if !is_loopback && tls.is_none() && !insecure {
            return Err(StartError::TlsRequired(listen));
        }
        // A name on a loopback port means that a proxy is in front of it.
        let requires_keys = !(insecure || is_loopback && hosts.is_empty());
        let url_host = hosts.first().cloned();
        let guard = Arc::new(Guard::new(hosts, tls.is_some()).map_err(StartError::Host)?);

        let failed = |error| StartError::Listen(listen, error);
        let listener = TcpListener::bind(listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let sessions = Sessions::new(endpoints, client, requires_keys, address.port());
        let router = Router::new()
            .nest("/api", api::router(sessions, command_flags))
            .fallback(axum::routing::get(assets::serve))
            .layer(middleware::from_fn_with_state(guard, guard::protect));
        Ok(Console { listener, address, tls, router, url_host })
    }

    /// Where a browser finds it.
    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let port = self.address.port();
        match &self.url_host {
            Some(host) => format!("{scheme}://{host}:{port}"),
            None if self.address.ip().is_unspecified() => format!("{scheme}://localhost:{port}"),
            None => format!("{scheme}://{}", self.address),
        }
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) -> Infallible {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = permits.clone().acquire_owned().await.expect("never closed");
            let Ok((socket, _)) = self.listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let _ = socket.set_nodelay(true); // only latency depends on it
            let (router, tls) = (self.router.clone(), self.tls.clone());
            tokio::spawn(async move {
                let _permit = permit;
                let Some(Tls(acceptor)) = tls else { return serve_connection(socket, router).await };
                if let Ok(Ok(socket)) = timeout(HEAD_TIMEOUT, acceptor.accept(socket)).await {
                    serve_connection(socket, router).await;
                }
            });
        }
    }
}

async fn serve_connection(socket: impl AsyncRead + AsyncWrite + Unpin, router: Router) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(socket), service_fn(move |request| router.clone().oneshot(request)));
    let _ = connection.await; // browsers drop connections all the time
}

impl Tls {
    /// Takes PEM: the certificate followed by its chain, and its private key.
    pub fn new(certificates: &[u8], key: &[u8]) -> Result<Tls, StartError> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(certificates)
            .collect::<Result<_, _>>()
            .map_err(|error| StartError::Certificate(format!("the certificate is not PEM: {error}")))?;
        if chain.is_empty() {
            return Err(StartError::Certificate("the certificate's file has no PEM certificate".into()));
        }
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|error| StartError::Certificate(format!("the key's file has no PEM private key: {error}")))?;
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports them")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .map_err(|error| StartError::Certificate(format!("the key does not fit the certificate: {error}")))?;
        Ok(Tls(Arc::new(config).into()))
    }
}
