//! The gateway's side of TLS, and which thing a client's certificate names.
//!
//! Invariant: the handshake proves only that the client has its certificate's key. The registry, which a handshake can't wait
//! for, then says whose certificate it is. [`Acceptor::accept`] returns no connection before both have succeeded.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::Arc;

use braid_devices::authority::{Authority, issued_to};
use braid_devices::certificate::Certificate;
use braid_devices::registry::{Registry, RegistryError};
use braid_devices::x509::X509;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio_rustls::server::TlsStream;
use tracing::info;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::Fatal;
use crate::gateway::Gateway;
use crate::principal::Credential;

/// The gateway's certificates and keys. A client gets the first that it can use.
#[derive(Clone, Debug)]
pub struct Identity(Vec<Arc<CertifiedKey>>);

impl Identity {
    pub fn parse(certificate: &str, key: &str) -> Result<Identity, Fatal> {
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls_certificate has no certificate in PEM")?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "tls_key has no private key in PEM")?;
        let pair = CertifiedKey::from_der(chain, key, &provider());
        Ok(Identity(vec![Arc::new(pair.map_err(|error| format!("tls_key does not fit tls_certificate: {error}"))?)]))
    }

    /// ECDSA comes first: it is faster, and older devices trust only that root.
    pub fn issue(authority: &Authority, hosts: &[String]) -> Result<Identity, Fatal> {
        let ecdsa = authority.certify_gateway(hosts.to_vec())?;
        let mut identity = Identity::parse(&ecdsa.certificate, &ecdsa.key)?;
        if authority.rsa_certificate.is_some() {
            let rsa = authority.certify_rsa_gateway(hosts.to_vec())?;
            identity.0.extend(Identity::parse(&rsa.certificate, &rsa.key)?.0);
        }
        Ok(identity)
    }

    /// Of the certificate that another gateway gets.
    pub fn fingerprint(&self) -> String {
        braid_devices::authority::fingerprint(&self.0[0].cert[0])
    }

    /// With `for_browsers`, it asks for certificates of the devices' CA; otherwise a browser would offer its user's own.
    pub fn acceptor(&self, authority: &Authority, for_browsers: bool) -> Result<Acceptor, Fatal> {
        let (provider, roots, mut hinted) = (Arc::new(provider()), authority.roots(), RootCertStore::empty());
        for root in roots.iter().filter(|_| for_browsers) {
            hinted.add(CertificateDer::from_pem_slice(root.to_pem().as_bytes())?)?;
        }
        let verifier =
            KeyPossession { algorithms: provider.signature_verification_algorithms, hints: hinted.subjects() };
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(self.clone()));
        // A device reconnects to any gateway, which would not know its session.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Acceptor { tls: Arc::new(config).into(), roots: roots.into() })
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has dropped the schemes that fit none of the client's cipher suites.
        let usable = self.0.iter().find(|pair| pair.key.choose_scheme(hello.signature_schemes()).is_some());
        usable.or(self.0.first()).cloned()
    }
}

#[derive(Clone)]
pub struct Acceptor {
    tls: TlsAcceptor,
    roots: Arc<[X509]>,
}

impl Acceptor {
    /// Logs why it fails. The credential is `None` if the client has shown no certificate.
    pub async fn accept(
        &self,
        gateway: &Gateway,
        socket: TcpStream,
        address: IpAddr,
    ) -> Option<(Box<TlsStream<TcpStream>>, Option<Credential>)> {
        let accepted = timeout(gateway.config.packet_timeout(), self.tls.accept(socket)).await.ok()?;
        // Health checks of load balancers end without a word, and are not worth a line.
        let is_news = |error: &std::io::Error| error.kind() == ErrorKind::InvalidData;
        let stream =
            Box::new(accepted.map_err(|error| is_news(&error).then(|| info!("no TLS with {address}: {error}"))).ok()?);
        let Some([der, ..]) = stream.get_ref().1.peer_certificates() else { return Some((stream, None)) };
        let x509 = X509::from_der(der).map_err(|why| info!("no TLS with {address}: {why}")).ok()?;
        match self.identify(&gateway.registry, &x509).await {
            Ok(credential) => return Some((stream, Some(credential))),
            Err(RegistryError::Table(error)) => info!("can't look up the certificate of {address}: {error}"),
            Err(error) => info!("no TLS with {address}: invalid peer certificate {:?}: {error}", x509.subject()),
        }
        None
    }

    async fn identify(&self, registry: &Registry, x509: &X509) -> Result<Credential, RegistryError> {
        x509.check_dates().map_err(RegistryError::Refused)?;
        let fingerprint = x509.fingerprint();
        if let Some(thing) = issued_to(x509, &self.roots) {
            return Ok(Credential::Certificate { thing, fingerprint });
        }
        let thing = match registry.table.get::<Certificate>(&fingerprint).await? {
            Some(known) => known.document.thing.ok_or(RegistryError::Refused("it is attached to no thing".into()))?,
            None => registry.register_at_connect(x509).await.inspect(|thing| info!("{thing} has registered"))?,
        };
        Ok(Credential::Registered { thing, fingerprint })
    }
}

/// Takes any certificate, or none, and checks the handshake's signature with its key.
#[derive(Debug)]
struct KeyPossession {
    algorithms: WebPkiSupportedAlgorithms,
    hints: Vec<DistinguishedName>,
}

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    /// rustls's function for this refuses certificates of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?.subject_public_key.data;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|algorithm| algorithm.verify_signature(&key, message, signed.signature()).is_ok()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?.raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfo<'_>, Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki)
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}

#[cfg(test)]
mod tests {
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::sign::SingleCertAndKey;
    use tokio_rustls::rustls::{ALL_VERSIONS, ClientConfig};

    use super::*;

    #[tokio::test]
    async fn a_certificate_needs_its_own_key() {
        let authority = Authority::generate().unwrap();
        let acceptor = Identity::issue(&authority, &["localhost".into()]).unwrap().acceptor(&authority, false).unwrap();
        let issued = ["own", "other"].map(|name| authority.certify_thing(name).unwrap());
        let [own, other] = issued.map(|files| Identity::parse(&files.certificate, &files.key).unwrap().0.remove(0));
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.certificate.as_bytes()).unwrap()).unwrap();
        for version in ALL_VERSIONS {
            for (key, is_accepted) in [(&own.key, true), (&other.key, false)] {
                let pair = SingleCertAndKey::from(CertifiedKey::new(own.cert.clone(), key.clone()));
                let config = ClientConfig::builder_with_provider(provider().into());
                let config = config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots.clone());
                let connector = TlsConnector::from(Arc::new(config.with_client_cert_resolver(Arc::new(pair))));
                let (client, server) = tokio::io::duplex(16 << 10);
                let connect = connector.connect("localhost".try_into().unwrap(), client);
                assert_eq!(tokio::join!(connect, acceptor.tls.accept(server)).1.is_ok(), is_accepted, "{version:?}");
            }
        }
    }
}
