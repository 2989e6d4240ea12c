//! Verifies a server's certificate except for its host name.
//!
//! Invariant: a CA that the caller trusts has signed it. Who needs more looks at the node's name ([`NodeTls`]).
//!
//! [`NodeTls`]: crate::NodeTls

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::fingerprint::Fingerprint;
use crate::tls::provider;

#[derive(Debug)]
pub(crate) struct AnyHost {
    trusted: Trusted,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
enum Trusted {
    These(Arc<RootCertStore>),
    /// CAs with these fingerprints. The server shows their certificates.
    Pinned(Vec<Fingerprint>),
}

impl AnyHost {
    pub fn trusting(roots: Arc<RootCertStore>) -> AnyHost {
        AnyHost { trusted: Trusted::These(roots), provider: provider() }
    }

    pub fn pinned(authorities: Vec<Fingerprint>) -> AnyHost {
        AnyHost { trusted: Trusted::Pinned(authorities), provider: provider() }
    }

    /// The CAs to trust if the server has shown `chain` after its own certificate.
    fn roots(&self, chain: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, Error> {
        let pinned = match &self.trusted {
            Trusted::These(roots) => return Ok(roots.clone()),
            Trusted::Pinned(pinned) => pinned,
        };
        let mut roots = RootCertStore::empty();
        for certificate in chain.iter().filter(|it| pinned.contains(&Fingerprint::of(it))) {
            roots.add(certificate.clone().into_owned())?;
        }
        if roots.is_empty() { Err(CertificateError::UnknownIssuer.into()) } else { Ok(Arc::new(roots)) }
    }
}

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = self.roots(chain)?;
        let certificate = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &roots, chain, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
