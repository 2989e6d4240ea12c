//! The devices' certificate authority. No node trusts it, and no gateway trusts the nodes' CA for a device.
//!
//! A signature alone admits nobody: a gateway also needs the certificate's fingerprint in the registry.
//!
//! It has two roots, because some TLS stacks know only ECDSA, and others only RSA.
//!
//! The nodes encrypt the CA's key when it is stored. They decrypt it in a GetItem, for a caller who may write the table.

use braid_aws::sigv4::sha256;
use braid_stream::tables::devices::{AUTHORITY, AUTHORITY_NAME, ENCRYPTED_KEY};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, date_time_ymd,
};
use serde::{Deserialize, Serialize};

use crate::registry::{Registry, RegistryError};
use crate::table::{Document, TableError, Write};
use crate::topic::check_name;
use crate::x509::{SigningRequest, X509};

/// All parts are PEM, unless the key [is encrypted](Authority::is_encrypted).
#[derive(Clone, Serialize, Deserialize)]
pub struct Authority {
    /// What devices trust. It never changes: the ECDSA root, then the RSA root if the CA had one from its start.
    pub certificate: String,
    /// One block for each [`StoredKey`], because the nodes encrypt only this field. The release 0c94f23 reads the first.
    key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rsa_certificate: Option<String>,
}

enum StoredKey {
    EcdsaRoot,
    RsaRoot,
    /// All gateways share it, for devices that pin the server's key.
    RsaGateway,
}

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum KeyType {
    Ecdsa,
    Rsa,
}

impl KeyType {
    /// An RSA key blocks the thread for some tenths of a second.
    fn generate(self) -> Result<KeyPair, rcgen::Error> {
        match self {
            KeyType::Ecdsa => KeyPair::generate(),
            KeyType::Rsa => crate::rsa::generate(),
        }
    }
}

/// Whom a client's certificate names.
#[derive(Copy, Clone)]
pub enum Holder<'a> {
    Thing(&'a str),
    /// Any common name. The certificate's item names its thing.
    Registered(&'a str),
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

impl Credentials {
    fn new(signed: &X509, key: &KeyPair) -> Credentials {
        Credentials { certificate: signed.to_pem(), key: key.serialize_pem(), fingerprint: signed.fingerprint() }
    }

    /// In PEM.
    pub fn public_key(&self) -> Result<String, RegistryError> {
        Ok(KeyPair::from_pem(&self.key)?.public_key_pem())
    }
}

/// The thing in whose name one of these [roots](Authority::roots) has issued the certificate.
pub fn issued_to(x509: &X509, roots: &[X509]) -> Option<String> {
    x509.bare_name().filter(|name| check_name(name).is_ok() && roots.iter().any(|root| x509.is_client_of(root)))
}

/// AWS's certificate id.
pub fn fingerprint(der: &[u8]) -> String {
    sha256(der)
}

impl Authority {
    pub const NAME: &str = AUTHORITY_NAME;

    pub fn generate() -> Result<Authority, rcgen::Error> {
        let key = KeyPair::generate()?;
        let ecdsa =
            Authority { certificate: root("Braid devices", &key)?, key: key.serialize_pem(), rsa_certificate: None };
        let mut both = ecdsa.with_rsa()?;
        both.certificate.extend(both.rsa_certificate.clone());
        Ok(both)
    }

    fn with_rsa(self) -> Result<Authority, rcgen::Error> {
        let (root_key, gateway_key) = (KeyType::Rsa.generate()?, KeyType::Rsa.generate()?);
        let key = [self.key, root_key.serialize_pem(), gateway_key.serialize_pem()].concat();
        Ok(Authority { key, rsa_certificate: Some(root("Braid devices RSA", &root_key)?), ..self })
    }

    pub fn roots(&self) -> Vec<X509> {
        [&self.certificate]
            .into_iter()
            .chain(&self.rsa_certificate)
            .filter_map(|pem| X509::from_pem(pem).ok())
            .collect()
    }

    /// Whether a certificate can be [registered](crate::certificate).
    pub fn check_registrable(&self, x509: &X509) -> Result<(), String> {
        match issued_to(x509, &self.roots()) {
            Some(thing) => Err(format!("this cluster issued the certificate to {thing}; it can't be registered again")),
            None => x509.check_dates(),
        }
    }

    /// Whether the key came from the cluster encrypted. Then it can't sign.
    pub fn is_encrypted(&self) -> bool {
        self.key.starts_with(ENCRYPTED_KEY)
    }

    pub fn certify_thing(&self, name: &str) -> Result<Credentials, RegistryError> {
        self.certify(Holder::Thing(name), KeyType::Ecdsa)
    }

    pub fn certify(&self, holder: Holder, key_type: KeyType) -> Result<Credentials, RegistryError> {
        let key = key_type.generate()?;
        Ok(Credentials::new(&self.issue(client_params(holder)?, &key, key_type)?, &key))
    }

    pub fn sign(&self, holder: Holder, request: &SigningRequest) -> Result<X509, RegistryError> {
        self.issue(client_params(holder)?, &request.key, request.key_type)
    }

    /// `hosts` are names or addresses.
    pub fn certify_gateway(&self, hosts: Vec<String>) -> Result<Credentials, RegistryError> {
        let key = KeyPair::generate()?;
        Ok(Credentials::new(&self.issue(server_params(hosts)?, &key, KeyType::Ecdsa)?, &key))
    }

    pub fn certify_rsa_gateway(&self, hosts: Vec<String>) -> Result<Credentials, RegistryError> {
        let key = self.key(StoredKey::RsaGateway)?;
        Ok(Credentials::new(&self.issue(server_params(hosts)?, &key, KeyType::Rsa)?, &key))
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        key_type: KeyType,
    ) -> Result<X509, RegistryError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        // RSA signs the same request in the same way, which would bring a revoked certificate back.
        params.serial_number = Some(braid_env::random::u64().into());
        let (root, root_key) = match key_type {
            KeyType::Ecdsa => (self.certificate.as_str(), StoredKey::EcdsaRoot),
            KeyType::Rsa => (self.rsa_certificate.as_deref().unwrap_or_default(), StoredKey::RsaRoot),
        };
        let issuer = Issuer::from_ca_cert_pem(root, self.key(root_key)?)?;
        X509::from_der(params.signed_by(key, &issuer)?.der()).map_err(RegistryError::Invalid)
    }

    fn key(&self, which: StoredKey) -> Result<KeyPair, RegistryError> {
        self.check_decrypted()?;
        let block = pem::parse_many(&self.key).unwrap_or_default().into_iter().nth(which as usize);
        Ok(KeyPair::try_from(block.ok_or(rcgen::Error::CouldNotParseKeyPair)?.into_contents())?)
    }

    /// The ECDSA root's key, which never changes. Other keys are derived from it.
    pub(crate) fn secret(&self) -> Result<Vec<u8>, RegistryError> {
        self.check_decrypted()?;
        Ok(KeyPair::from_pem(&self.key)?.serialize_der())
    }

    fn check_decrypted(&self) -> Result<(), RegistryError> {
        let why = if self.is_encrypted() {
            "the key of the devices' CA is encrypted: to use it, a user needs dynamodb:PutItem on the table braid-devices, \
             and the nodes need the cluster key that encrypted it"
        } else if self.key.is_empty() {
            "to use the key of the devices' CA, a user needs dynamodb:PutItem on the table braid-devices"
        } else {
            return Ok(());
        };
        Err(RegistryError::Refused(why.into()))
    }
}

impl Registry {
    /// Gives a CA of the release 0c94f23 its RSA root. Returns any other as it is.
    pub async fn add_rsa_root(&self, authority: Authority) -> Result<Authority, RegistryError> {
        if authority.rsa_certificate.is_some() {
            return Ok(authority);
        }
        authority.check_decrypted()?;
        let new = tokio::task::spawn_blocking(|| authority.with_rsa()).await.expect("it does not panic")?;
        let keep_first = |old: Option<Authority>| match old {
            Some(old) if old.rsa_certificate.is_none() && old.certificate == new.certificate => {
                (Some(new.clone()), Some(new.clone()))
            }
            old => (None, old),
        };
        Ok(self.table.update(Authority::NAME, keep_first).await?.ok_or(TableError::NoTable)?)
    }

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

fn root(name: &str, key: &KeyPair) -> Result<String, rcgen::Error> {
    let mut params = params(name, Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params.self_signed(key)?.pem())
}

fn client_params(holder: Holder) -> Result<CertificateParams, rcgen::Error> {
    let (Holder::Thing(name) | Holder::Registered(name)) = holder;
    let mut params = params(name, Vec::new())?;
    if matches!(holder, Holder::Registered(_)) {
        // Tells `issued_to` that the common name is no thing's.
        params.distinguished_name.push(DnType::OrganizationName, "Braid");
    }
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn server_params(hosts: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params("Braid gateway", hosts)?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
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
