//! The devices' certificate authority. No node trusts it, and no gateway trusts the nodes' CA for a device.
//!
//! A signature alone admits nobody: a gateway also needs the certificate's fingerprint in the registry.
//!
//! The nodes encrypt the CA's key when it is stored. They decrypt it in a GetItem, for a caller who may write the table.

use braid_aws::sigv4::sha256;
use braid_stream::tables::devices::{AUTHORITY, AUTHORITY_NAME, ENCRYPTED_KEY};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use serde::{Deserialize, Serialize};

use crate::registry::{Registry, RegistryError};
use crate::table::{Document, TableError, Write};

/// Both parts are PEM, unless the key [is encrypted](Authority::is_encrypted).
#[derive(Clone, Serialize, Deserialize)]
pub struct Authority {
    pub certificate: String,
    key: String,
}

impl Document for Authority {
    const KIND: &'static str = AUTHORITY;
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
    pub const NAME: &str = AUTHORITY_NAME;

    pub fn generate() -> Result<Authority, rcgen::Error> {
        let mut params = params("Braid devices", Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate()?;
        Ok(Authority { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Whether the key came from the cluster encrypted. Then it can't sign.
    pub fn is_encrypted(&self) -> bool {
        self.key.starts_with(ENCRYPTED_KEY)
    }

    pub fn certify_thing(&self, name: &str) -> Result<Credentials, RegistryError> {
        self.issue(params(name, Vec::new())?, ExtendedKeyUsagePurpose::ClientAuth)
    }

    /// `hosts` are names or addresses.
    pub fn certify_gateway(&self, hosts: Vec<String>) -> Result<Credentials, RegistryError> {
        self.issue(params("Braid gateway", hosts)?, ExtendedKeyUsagePurpose::ServerAuth)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        usage: ExtendedKeyUsagePurpose,
    ) -> Result<Credentials, RegistryError> {
        self.check_decrypted()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![usage];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?;
        let key = KeyPair::generate()?;
        let signed = params.signed_by(&key, &issuer)?;
        Ok(Credentials { certificate: signed.pem(), key: key.serialize_pem(), fingerprint: fingerprint(signed.der()) })
    }

    fn check_decrypted(&self) -> Result<(), RegistryError> {
        let why = "the key of the devices' CA is encrypted: to use it, a user needs dynamodb:PutItem on the table \
                   braid-devices, and the nodes need the cluster key that encrypted it";
        if self.is_encrypted() { Err(RegistryError::Refused(why.into())) } else { Ok(()) }
    }
}

impl Registry {
    /// Whether the cluster has a CA whose key it stores unencrypted.
    pub async fn has_plain_ca_key(&self) -> Result<bool, RegistryError> {
        // A query returns the key as it is stored.
        Ok(self.list::<Authority>().await?.iter().any(|ca| ca.name == Authority::NAME && !ca.document.is_encrypted()))
    }

    /// Stores the CA again, so that the nodes encrypt its key with their newest cluster key.
    pub async fn encrypt_ca_key(&self) -> Result<(), RegistryError> {
        let stored = self.table.get::<Authority>(Authority::NAME).await?.ok_or(TableError::NoTable)?;
        stored.document.check_decrypted()?;
        self.table.write([Write::replace(&stored, &stored.document)]).await?;
        if self.has_plain_ca_key().await? {
            let why = "the key is still unencrypted: the nodes need a cluster_key and feature level 8";
            return Err(RegistryError::Refused(why.into()));
        }
        Ok(())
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
