//! How to connect. `sslmode` means what it means to libpq: only `verify-full` checks the server's certificate.

use std::sync::Arc;
use std::time::Duration;

use braid_pipeline::secret;
use braid_runner::context::Secrets;
use percent_encoding::percent_decode_str;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::context::Worker;
use crate::egress::CONNECT_TIMEOUT;
use crate::stall::Stall;

/// Short enough to keep an idle connection in a NAT gateway's table.
const KEEPALIVE: Duration = Duration::from_secs(30);

pub struct Config {
    /// `HOST:PORT`, for messages.
    pub address: String,
    pub client: tokio_postgres::Config,
    pub tls: MakeRustlsConnect,
}

impl Config {
    /// The driver gets the URL's parts, never the URL: its parser could find other hosts than the allowed one.
    pub fn new(worker: &Worker, url: &str, secrets: &Secrets) -> Result<Config, Stall> {
        let url = worker.egress.allow(url)?;
        let (host, port) = (url.host_str().unwrap_or_default(), url.port().unwrap_or(5432));
        let mode = url.query_pairs().filter(|(key, _)| key == "sslmode").last().map(|(_, mode)| mode);
        let (mode, verify) = match mode.as_deref() {
            Some("disable") => (SslMode::Disable, false),
            Some("prefer") | None => (SslMode::Prefer, false),
            Some("require") => (SslMode::Require, false),
            Some("verify-full") => (SslMode::Require, true),
            Some(other) => return Err(Stall(format!("sslmode {other:?} is not supported"))),
        };
        let mut client = tokio_postgres::Config::new();
        client
            .host(host.trim_matches(['[', ']']))
            .port(port)
            .user(percent_decode_str(url.username()).decode_utf8_lossy())
            .dbname(percent_decode_str(url.path().trim_start_matches('/')).decode_utf8_lossy())
            .ssl_mode(mode)
            .application_name("braid")
            .connect_timeout(CONNECT_TIMEOUT)
            .keepalives_idle(KEEPALIVE);
        if let Some(password) = secrets.get(secret::PASSWORD) {
            client.password(password);
        }
        let mut tls = worker.egress.tls.clone();
        if !verify {
            let algorithms = tls.crypto_provider().signature_verification_algorithms;
            tls.dangerous().set_certificate_verifier(Arc::new(AnyCertificate(algorithms)));
        }
        Ok(Config { address: format!("{host}:{port}"), client, tls: MakeRustlsConnect::new(tls) })
    }
}

/// Still checks that the server has the certificate's key, which SCRAM's channel binding relies on.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
