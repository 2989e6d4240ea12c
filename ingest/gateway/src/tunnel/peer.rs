//! Connects to another gateway. Its certificate names the load balancer, and may come from any CA. So it is pinned: it must
//! be the one that the gateway has stored in the registry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use braid_devices::authority::fingerprint;
use braid_devices::tunnel::LineLocation;
use braid_remote::dial::{Dialer, Stream};
use tokio::time::timeout;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// If that gateway's host is dead, the device soon has a line elsewhere.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn connect(location: &LineLocation) -> io::Result<Stream> {
    let (provider, address) = (crate::tls::provider(), location.address.parse().map_err(io::Error::other)?);
    let pin = Pin { fingerprint: location.fingerprint.clone(), algorithms: provider.signature_verification_algorithms };
    let config = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let config = config.expect("ring has them").dangerous().with_custom_certificate_verifier(Arc::new(pin));
    timeout(CONNECT_TIMEOUT, Dialer::from(config.with_no_client_auth()).connect(&address)).await?
}

#[derive(Debug)]
struct Pin {
    fingerprint: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pin {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned = fingerprint(certificate) == self.fingerprint;
        is_pinned
            .then(ServerCertVerified::assertion)
            .ok_or_else(|| Error::General("another server answers there".into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
