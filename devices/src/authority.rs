//! The devices' certificate authority. No node trusts it, and no gateway trusts the nodes' CA for a device.
//!
//! A signature alone admits nobody: a gateway also needs the certificate's fingerprint in the registry.

use braid_tables::sigv4::sha256;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use serde::{Deserialize, Serialize};

use crate::table::Document;

/// Both parts are PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct Authority {
    pub certificate: String,
    key: String,
}

impl Document for Authority {
    const KIND: &'static str = "authority";
}

/// Certificate and key are PEM.
pub struct Credentials {
    pub certificate: String,
    pub key: String,
    pub fingerprint: String,
}

/// AWS's certificate id.
pub fn fingerprint(der: &[u8]) -> String {
    sha256(der)
}

impl Authority {
    pub const NAME: &str = "devices";

    pub fn generate() -> Result<Authority, rcgen::Error> {
        let mut params = params("Braid devices", Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate()?;
        Ok(Authority { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    pub fn certify_thing(&self, name: &str) -> Result<Credentials, rcgen::Error> {
        self.issue(params(name, Vec::new())?, ExtendedKeyUsagePurpose::ClientAuth)
    }

    /// `hosts` are names or addresses.
    pub fn certify_gateway(&self, hosts: Vec<String>) -> Result<Credentials, rcgen::Error> {
        self.issue(params("Braid gateway", hosts)?, ExtendedKeyUsagePurpose::ServerAuth)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        usage: ExtendedKeyUsagePurpose,
    ) -> Result<Credentials, rcgen::Error> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![usage];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?;
        let key = KeyPair::generate()?;
        let signed = params.signed_by(&key, &issuer)?;
        Ok(Credentials { certificate: signed.pem(), key: key.serialize_pem(), fingerprint: fingerprint(signed.der()) })
    }
}

fn params(common_name: &str, hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // Devices boot without a clock and are rarely visited, so revocation replaces expiry.
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(2099, 12, 31);
    Ok(params)
}
