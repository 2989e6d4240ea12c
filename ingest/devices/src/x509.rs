//! Reads certificates and signing requests that others have made.
//!
//! It takes X.509 version 1, which `openssl x509 -req` has long written and webpki refuses. It builds no chains: as on AWS,
//! the CA that counts is a certificate's direct issuer.

use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate, X509CertificationRequest, X509Name};
use x509_parser::public_key::PublicKey;

use crate::authority::{KeyType, fingerprint};

/// Twice what a certificate with an RSA key of 8,192 bits needs.
const DER_BYTES_MAX: usize = 4 << 10;
const CERTIFICATE: &str = "CERTIFICATE";
/// The attributes of a subject that policies can test, each with its name in AWS's policies and its object identifier.
pub const NAME_ATTRIBUTES: [(&str, &str); 13] = [
    ("CommonName", "2.5.4.3"),
    ("Surname", "2.5.4.4"),
    ("SerialNumber", "2.5.4.5"),
    ("Country", "2.5.4.6"),
    ("State", "2.5.4.8"),
    ("Organization", "2.5.4.10"),
    ("OrganizationalUnit", "2.5.4.11"),
    ("Title", "2.5.4.12"),
    ("GivenName", "2.5.4.42"),
    ("Initials", "2.5.4.43"),
    ("GenerationQualifier", "2.5.4.44"),
    ("DistinguishedNameQualifier", "2.5.4.46"),
    ("Pseudonym", "2.5.4.65"),
];

/// A well-formed certificate with a supported key.
#[derive(Clone)]
pub struct X509(Vec<u8>);

impl X509 {
    pub fn from_der(der: &[u8]) -> Result<X509, String> {
        check_size(der)?;
        let Ok(([], certificate)) = X509Certificate::from_der(der) else {
            return Err("the certificate is malformed".into());
        };
        key_type(certificate.public_key())?;
        Ok(X509(der.to_vec()))
    }

    /// The first certificate in the text.
    pub fn from_pem(text: &str) -> Result<X509, String> {
        X509::from_der(&first_block(text, CERTIFICATE)?)
    }

    pub fn to_pem(&self) -> String {
        pem::encode(&pem::Pem::new(CERTIFICATE, self.0.clone())).replace('\r', "")
    }

    fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.0).expect("it was parsed before").1
    }

    pub fn fingerprint(&self) -> String {
        fingerprint(&self.0)
    }

    pub fn subject(&self) -> String {
        self.parsed().subject().to_string()
    }

    pub fn common_name(&self) -> Option<String> {
        common_name(self.parsed().subject())
    }

    /// The [`NAME_ATTRIBUTES`] of its subject, in order. A value that is not text is empty, so that a test of all values fails.
    pub fn names(&self) -> Vec<(&'static str, String)> {
        let mut names = Vec::new();
        for attribute in self.parsed().subject().iter_attributes() {
            let id = attribute.attr_type().to_id_string();
            if let Some((name, _)) = NAME_ATTRIBUTES.iter().find(|(_, known)| *known == id) {
                names.push((*name, attribute.as_str().unwrap_or_default().to_owned()));
            }
        }
        names
    }

    /// The common name, if the subject has nothing else.
    pub fn bare_name(&self) -> Option<String> {
        self.common_name().filter(|_| self.parsed().subject().iter_attributes().count() == 1)
    }

    /// A root of version 1 has no way to say so.
    pub fn is_ca(&self) -> bool {
        let parsed = self.parsed();
        parsed.is_ca() || parsed.version().0 == 0 && parsed.subject() == parsed.issuer()
    }

    /// Its first and last second, in Unix time.
    pub fn validity_s(&self) -> (i64, i64) {
        let dates = self.parsed().validity().clone();
        (dates.not_before.timestamp(), dates.not_after.timestamp())
    }

    pub fn check_dates(&self) -> Result<(), String> {
        let dates = self.parsed().validity().clone();
        if dates.is_valid() {
            return Ok(());
        }
        Err(format!("the certificate is valid only from {} to {}", dates.not_before, dates.not_after))
    }

    /// Whether `ca` has signed it for a TLS client.
    pub fn is_client_of(&self, ca: &X509) -> bool {
        let (own, ca) = (self.parsed(), ca.parsed());
        own.issuer().as_raw() == ca.subject().as_raw()
            && !self.is_ca()
            && own.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth))
            && !own
                .extensions()
                .iter()
                .any(|extension| extension.critical && extension.parsed_extension().unsupported())
            && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&own.signature_algorithm.algorithm)
            && own.verify_signature(Some(ca.public_key())).is_ok()
    }
}

/// A request whose author has the private key. The extensions that it asks for are never granted.
pub struct SigningRequest {
    pub common_name: Option<String>,
    pub key_type: KeyType,
    pub(crate) key: rcgen::SubjectPublicKeyInfo,
}

impl SigningRequest {
    pub fn from_pem(text: &str) -> Result<SigningRequest, String> {
        let der = first_block(text, "CERTIFICATE REQUEST")?;
        check_size(&der)?;
        let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| "the request is malformed")?;
        let info = &request.certification_request_info;
        let key_type = key_type(&info.subject_pki)?;
        request.verify_signature().map_err(|error| format!("the request's signature is not valid: {error}"))?;
        let key = rcgen::SubjectPublicKeyInfo::from_der(info.subject_pki.raw).map_err(|error| error.to_string())?;
        Ok(SigningRequest { common_name: common_name(&info.subject), key_type, key })
    }
}

/// Windows writes `NEW CERTIFICATE REQUEST`.
fn first_block(text: &str, label: &str) -> Result<Vec<u8>, String> {
    let block = pem::parse_many(text).unwrap_or_default().into_iter().find(|block| block.tag().ends_with(label));
    block.map(pem::Pem::into_contents).ok_or_else(|| format!("expected PEM with -----BEGIN {label}-----"))
}

fn check_size(der: &[u8]) -> Result<(), String> {
    if der.len() > DER_BYTES_MAX {
        return Err(format!("a certificate or request has at most {DER_BYTES_MAX} bytes in DER, not {}", der.len()));
    }
    Ok(())
}

fn common_name(name: &X509Name) -> Option<String> {
    Some(name.iter_common_name().next()?.as_str().ok()?.to_owned())
}

/// Refuses a key with which no TLS handshake would succeed.
fn key_type(key: &SubjectPublicKeyInfo) -> Result<KeyType, String> {
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) if (256..=1_025).contains(&rsa.modulus.len()) => Ok(KeyType::Rsa),
        _ if curve.is_some_and(|curve| [OID_EC_P256, OID_NIST_EC_P384].contains(&curve)) => Ok(KeyType::Ecdsa),
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => Ok(KeyType::Ecdsa),
        _ => Err("the key must be RSA with 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519".into()),
    }
}
