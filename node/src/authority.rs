//! A cluster's certificate authority (CA): signs the certificates with which nodes prove who they are.
//!
//! Invariant: whoever has its private key can make nodes of the cluster. A node that has the key renews its own
//! certificate, and can take further nodes in. Without it, the operators do both.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use braid_env::time::wall_ms;
pub use braid_transport::NodeName;
use pem::Pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::time::ASN1Time;

/// How long a CA's certificate is valid. To renew it, make a new CA, and give all nodes both certificates for a while.
const CA_VALID: Duration = Duration::from_secs(10 * 365 * 86_400);

/// How long a certificate is valid that a node has made for itself. Nobody hears of its end: the next one is made after half
/// of this time.
pub const RENEWED_VALID: Duration = Duration::from_secs(90 * 86_400);

/// New certificates are backdated by a day, because clocks differ. A machine whose hardware clock keeps local time may be hours
/// ahead after a power cut.
const CLOCKS_DIFFER: Duration = Duration::from_secs(86_400);

/// Why nothing was signed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AuthorityError(String);

impl AuthorityError {
    fn new(why: impl Into<String>) -> AuthorityError {
        AuthorityError(why.into())
    }
}

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> AuthorityError {
        AuthorityError(error.to_string())
    }
}

/// A certificate and its private key, as PEM texts. After a node's certificate comes that of the CA, so that a new node
/// that knows only the CA's fingerprint can check both.
#[derive(Clone)]
pub struct Certified {
    pub certificate: String,
    pub key: String,
}

/// See the module's documentation.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate, as a PEM text.
    certificate: String,
    /// Names that it adds to every node's certificate.
    shared_names: Vec<SanType>,
}

impl Authority {
    /// Makes the CA of a new cluster.
    pub fn create(cluster: &str) -> Result<(Authority, Certified), AuthorityError> {
        let key = KeyPair::generate()?;
        let mut params = params_of(cluster);
        valid_for(&mut params, CA_VALID);
        let made = Certified { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok((
            Authority {
                issuer: Issuer::new(params, key),
                certificate: made.certificate.clone(),
                shared_names: Vec::new(),
            },
            made,
        ))
    }

    /// Opens a CA by its private key. `certificates`: those of one or more CAs, as PEM. One of them must belong to the key.
    pub fn open(certificates: &str, key: &str) -> Result<Authority, AuthorityError> {
        let key = KeyPair::from_pem(key)?;
        let own = key.subject_public_key_info();
        let belongs = |pem: &Pem| parse(pem).is_ok_and(|it| it.public_key().raw == own);
        let found = pems(certificates)?.into_iter().find(belongs);
        let found = found.ok_or_else(|| AuthorityError::new("no CA's certificate belongs to the CA's key"))?;
        let issuer = Issuer::from_ca_cert_der(&found.contents().into(), key)?;
        Ok(Authority { issuer, certificate: pem::encode(&found), shared_names: Vec::new() })
    }

    /// Its own certificate, as a PEM text.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Makes all further certificates valid for these host names or addresses too: those of load balancers.
    pub fn with_shared_names(self, hosts: &[String]) -> Result<Authority, AuthorityError> {
        let shared_names = hosts.iter().map(|host| san_of(host)).collect::<Result<_, _>>()?;
        Ok(Authority { shared_names, ..self })
    }

    /// Makes a certificate for the node `name`. Clients can check it, too, if they reach the node at `host`, or are on its
    /// machine.
    pub fn certify(&self, name: &NodeName, host: &str, valid: Duration) -> Result<Certified, AuthorityError> {
        let mut names = vec![SanType::URI(name.to_string().try_into()?)];
        for host in BTreeSet::from([host, "localhost", "127.0.0.1"]) {
            names.push(san_of(host)?);
        }
        self.sign(&format!("node {} of {}", name.node, name.cluster), names, valid)
    }

    /// Makes a certificate for whomever the first certificate in `old` is for, and for `host`, with a new private key.
    fn renew(&self, old: &X509Certificate<'_>, host: &str, valid: Duration) -> Result<Certified, AuthorityError> {
        let mut names = names_of(old)?;
        let host = san_of(host)?;
        if !names.contains(&host) {
            names.push(host);
        }
        let subject = old.subject().iter_common_name().next().and_then(|it| it.as_str().ok()).unwrap_or_default();
        self.sign(subject, names, valid)
    }

    fn sign(&self, subject: &str, mut names: Vec<SanType>, valid: Duration) -> Result<Certified, AuthorityError> {
        for name in &self.shared_names {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(subject);
        params.subject_alt_names = names;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        valid_for(&mut params, valid);
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Certified { certificate: certificate + &self.certificate, key: key.serialize_pem() })
    }
}

/// The certificate and key that a node shows, and when to make the next ones.
pub struct Shown {
    /// `None`: those of its files.
    pub renewed: Option<Certified>,
    /// A time of [`wall_ms`].
    pub until_ms: u64,
}

impl Shown {
    /// Decides whether a node goes on with the certificate in its file, or with a new one of the CA whose key it has. It
    /// needs a new one if half of the old one's time is over, if another of the cluster's CAs has signed that, or if clients now
    /// reach the node at another `host`.
    ///
    /// A certificate that none of the cluster's `authorities` has signed is not ours to renew.
    pub fn decide(certificate: &str, authorities: &str, key: &str, host: &str) -> Result<Shown, AuthorityError> {
        Shown::decide_with_shared_names(certificate, authorities, key, host, &[])
    }

    /// As [`Shown::decide`]. The node also needs a new certificate if the old one lacks one of the `shared` names.
    pub fn decide_with_shared_names(
        certificate: &str,
        authorities: &str,
        key: &str,
        host: &str,
        shared: &[String],
    ) -> Result<Shown, AuthorityError> {
        Shown::decide_for_node(certificate, None, authorities, key, host, shared)
    }

    /// As [`Shown::decide_with_shared_names`]. It also renews the certificates of a CA that was replaced, which it recognizes by
    /// the node's `peer_certificate`. Renewed certificates are only in memory, so the files outlast their CA.
    pub(crate) fn decide_for_node(
        certificate: &str,
        peer_certificate: Option<&str>,
        authorities: &str,
        key: &str,
        host: &str,
        shared: &[String],
    ) -> Result<Shown, AuthorityError> {
        let authority = Authority::open(authorities, key)?.with_shared_names(shared)?;
        let all = pems(certificate)?;
        let old = parse(&all[0])?;
        let signers = pems(authorities)?;
        let signer = signer_key(&old, &signers);
        let is_ours =
            signer.is_some() || peer_certificate.map_or(Ok(false), |peer| is_from_replaced_ca(&old, peer, &signers))?;
        if !is_ours {
            return Ok(Shown { renewed: None, until_ms: u64::MAX });
        }
        let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or_default() * 1_000;
        let (from, to) = (ms(old.validity().not_before), ms(old.validity().not_after));
        let until_ms = from + to.saturating_sub(from) / 2;
        let is_signer = signer == Some(authority.issuer.key().subject_public_key_info());
        let names = names_of(&old)?;
        let has_names = authority.shared_names.iter().chain([&san_of(host)?]).all(|name| names.contains(name));
        if wall_ms() < until_ms && is_signer && has_names {
            return Ok(Shown { renewed: None, until_ms });
        }
        let renewed = authority.renew(&old, host, RENEWED_VALID)?;
        Ok(Shown { renewed: Some(renewed), until_ms: wall_ms() + RENEWED_VALID.as_millis() as u64 / 2 })
    }
}

/// The certificates in a PEM file, without the private key that it may also hold.
pub fn only_certificates(file: &[u8]) -> String {
    let mut blocks = pem::parse_many(file).unwrap_or_default();
    blocks.retain(|block| block.tag() == "CERTIFICATE");
    pem::encode_many(&blocks)
}

/// Whether the first certificates of two PEM files name the same issuer.
pub fn have_same_issuer(left: &[u8], right: &[u8]) -> bool {
    let issuer = |file: &[u8]| {
        let first = pem::parse(only_certificates(file)).ok()?;
        Some(parse(&first).ok()?.issuer().as_raw().to_vec())
    };
    issuer(left) == issuer(right)
}

/// Whether one of the `authorities` has signed a certificate of the `chain`. Both are PEM texts.
pub fn leads_to(chain: &str, authorities: &str) -> bool {
    let authorities = pems(authorities).unwrap_or_default();
    let links = pems(chain).unwrap_or_default();
    links.iter().any(|link| parse(link).is_ok_and(|link| signer_key(&link, &authorities).is_some()))
}

/// The public key of the CA that has signed the certificate, if it is among `authorities`.
fn signer_key(certificate: &X509Certificate<'_>, authorities: &[Pem]) -> Option<Vec<u8>> {
    authorities.iter().find_map(|pem| {
        let ca = parse(pem).ok()?;
        certificate.verify_signature(Some(ca.public_key())).is_ok().then(|| ca.public_key().raw.to_vec())
    })
}

/// The issuer of a node's peer certificate was a CA of the cluster. It was replaced if that chain leads to none of `authorities`.
fn is_from_replaced_ca(
    certificate: &X509Certificate<'_>,
    peer_certificate: &str,
    authorities: &[Pem],
) -> Result<bool, AuthorityError> {
    let peer_pems = pems(peer_certificate)?;
    let chain = peer_pems.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let is_trusted = chain.iter().any(|link| signer_key(link, authorities).is_some());
    Ok(!is_trusted && certificate.issuer().as_raw() == chain[0].issuer().as_raw())
}

fn pems(text: &str) -> Result<Vec<Pem>, AuthorityError> {
    let found = pem::parse_many(text).map_err(unreadable)?;
    if found.is_empty() { Err(AuthorityError::new("there is no certificate in it, as PEM")) } else { Ok(found) }
}

fn parse(pem: &Pem) -> Result<X509Certificate<'_>, AuthorityError> {
    X509Certificate::from_der(pem.contents()).map(|(_, certificate)| certificate).map_err(unreadable)
}

fn unreadable(why: impl fmt::Display) -> AuthorityError {
    AuthorityError::new(format!("a certificate can't be read: {why}"))
}

fn names_of(certificate: &X509Certificate<'_>) -> Result<Vec<SanType>, AuthorityError> {
    let names = certificate.subject_alternative_name().map_err(unreadable)?;
    names.iter().flat_map(|it| &it.value.general_names).map(san).collect()
}

/// A host's name or address, for a certificate.
fn san_of(host: &str) -> Result<SanType, AuthorityError> {
    Ok(match host.parse::<IpAddr>() {
        Ok(address) => SanType::IpAddress(address),
        Err(_) => SanType::DnsName(host.try_into()?),
    })
}

/// A certificate's alternative name, for another certificate.
fn san(name: &GeneralName<'_>) -> Result<SanType, AuthorityError> {
    Ok(match name {
        GeneralName::URI(uri) => SanType::URI((*uri).try_into()?),
        GeneralName::DNSName(host) => SanType::DnsName((*host).try_into()?),
        GeneralName::IPAddress(bytes) => SanType::IpAddress(match **bytes {
            [a, b, c, d] => IpAddr::from([a, b, c, d]),
            _ => IpAddr::from(<[u8; 16]>::try_from(*bytes).map_err(unreadable)?),
        }),
        other => return Err(AuthorityError::new(format!("a certificate with the name {other} can't be renewed"))),
    })
}

/// What identifies a CA in the certificates that it signs.
fn params_of(cluster: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("Braid cluster {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn valid_for(params: &mut CertificateParams, time: Duration) {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(wall_ms());
    (params.not_before, params.not_after) = (now - CLOCKS_DIFFER, now + time);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certify(authority: &Authority, valid: Duration) -> Certified {
        let name = NodeName { cluster: "c".into(), zone: "a".into(), node: 7 };
        authority.certify(&name, "::1", valid).unwrap()
    }

    fn names(pem: &str) -> String {
        let all = pems(pem).unwrap();
        let certificate = parse(&all[0]).unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap().value.general_names.clone();
        names.iter().map(|name| format!("{name:?} ")).collect()
    }

    #[test]
    fn a_certificate_is_renewed_for_the_same_names_after_half_of_its_time() {
        let year = Duration::from_secs(365 * 86_400);
        let (authority, ca) = Authority::create("c").unwrap();
        let new = certify(&authority, year);
        let decided = Shown::decide(&new.certificate, &ca.certificate, &ca.key, "::1").unwrap();
        assert!(decided.renewed.is_none() && decided.until_ms < wall_ms() + 365 * 86_400_000 / 2);
        // The node has moved. Its certificate kept the old address for ever.
        let moved = Shown::decide(&new.certificate, &ca.certificate, &ca.key, "new.example").unwrap().renewed.unwrap();
        assert_eq!(names(&moved.certificate), names(&new.certificate) + "DNSName(\"new.example\") ");

        let old = certify(&authority, CLOCKS_DIFFER / 2);
        let renewed = Shown::decide(&old.certificate, &ca.certificate, &ca.key, "::1").unwrap().renewed.unwrap();
        assert_eq!(names(&renewed.certificate), names(&old.certificate));
        let again = Shown::decide(&renewed.certificate, &ca.certificate, &ca.key, "::1").unwrap();
        assert!(again.renewed.is_none() && again.until_ms > wall_ms() + 40 * 86_400_000);
    }

    #[test]
    fn a_load_balancers_name_is_added_and_survives_renewal() {
        let (authority, ca) = Authority::create("c").unwrap();
        let shared = ["lb.example".to_string()];
        let renew = |old: &Certified, shared: &[String]| {
            Shown::decide_with_shared_names(&old.certificate, &ca.certificate, &ca.key, "::1", shared).unwrap().renewed
        };
        let without = certify(&authority, RENEWED_VALID);
        let added = renew(&without, &shared).unwrap();
        assert_eq!(names(&added.certificate), names(&without.certificate) + "DNSName(\"lb.example\") ");
        assert!(renew(&added, &shared).is_none());
        let aged = certify(&authority.with_shared_names(&shared).unwrap(), CLOCKS_DIFFER / 2);
        for configured in [&shared[..], &[]] {
            assert_eq!(names(&renew(&aged, configured).unwrap().certificate), names(&added.certificate));
        }
    }

    #[test]
    fn only_the_clusters_own_certificates_are_renewed_and_only_with_the_right_key() {
        let (authority, ca) = Authority::create("c").unwrap();
        let (next, next_ca) = Authority::create("c").unwrap();
        let bundle = format!("{}{}", ca.certificate, next_ca.certificate);
        let year = Duration::from_secs(365 * 86_400);
        // Another CA of the cluster has signed it: the CA is being replaced.
        let decided = Shown::decide(&certify(&authority, year).certificate, &bundle, &next_ca.key, "::1").unwrap();
        assert!(decided.renewed.is_some());
        // A public CA has signed it, for the client port.
        let theirs = certify(&next, CLOCKS_DIFFER / 2).certificate;
        let decided = Shown::decide(&theirs, &ca.certificate, &ca.key, "::1").unwrap();
        assert!(decided.renewed.is_none() && decided.until_ms == u64::MAX);
        let wrong = Shown::decide(&certify(&authority, year).certificate, &ca.certificate, &next_ca.key, "::1");
        assert!(wrong.err().unwrap().to_string().contains("belongs to the CA's key"));
    }
}
