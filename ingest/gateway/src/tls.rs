//! The gateway's side of TLS, and which thing a client's certificate names.

use std::sync::Arc;

use braid_devices::authority::{Authority, fingerprint};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, ServerConnection};

use crate::Fatal;
use crate::principal::Credential;

/// The gateway's certificate and key.
#[derive(Clone)]
pub struct Identity(Arc<CertifiedKey>);

impl Identity {
    pub fn parse(certificate: &str, key: &str) -> Result<Identity, Fatal> {
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls_certificate has no certificate in PEM")?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "tls_key has no private key in PEM")?;
        let pair = CertifiedKey::from_der(chain, key, &default_provider());
        Ok(Identity(Arc::new(pair.map_err(|error| format!("tls_key does not fit tls_certificate: {error}"))?)))
    }

    /// Trusts only the devices' CA.
    pub fn acceptor(&self, authority: &Authority, needs_certificate: bool) -> Result<TlsAcceptor, Fatal> {
        let provider = Arc::new(default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.certificate.as_bytes())?)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let verifier = if needs_certificate { verifier } else { verifier.allow_unauthenticated() };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.build()?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(self.0.clone())));
        // A device reconnects to any gateway, which would not know its session.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config).into())
    }
}

pub fn credential(connection: &ServerConnection) -> Option<Credential> {
    let der = connection.peer_certificates()?.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let thing = certificate.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
    Some(Credential::Certificate { thing, fingerprint: fingerprint(der) })
}
