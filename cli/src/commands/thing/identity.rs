//! Where a thing's credential comes from: a new key, a signing request, an existing certificate, a password or a pre-shared key.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use braid_devices::authority::KeyType;
use braid_devices::password::check_password;
use braid_devices::x509::{SigningRequest, X509};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::commands::documents::read_text;
use crate::exit::Failure;

pub enum Identity {
    NewKey(KeyType),
    Request(SigningRequest),
    Certificate(X509),
    Password(String),
    /// For LwM2M.
    Psk(Vec<u8>),
}

#[derive(clap::Args)]
#[group(id = "identity", multiple = false)]
pub struct CertificateArgs {
    /// The type of the new key [default: ecdsa]
    #[arg(long, value_name = "TYPE", value_parser = key_types())]
    key_type: Option<KeyType>,
    /// Sign this request in PEM; the key stays on the device
    #[arg(long, value_name = "FILE")]
    csr: Option<PathBuf>,
    /// Admit this certificate in PEM, from any other CA
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
}

pub fn key_types() -> impl TypedValueParser<Value = KeyType> {
    PossibleValuesParser::new(["ecdsa", "rsa"]).map(|name| if name == "rsa" { KeyType::Rsa } else { KeyType::Ecdsa })
}

impl CertificateArgs {
    pub fn read(&self) -> Result<Identity, Failure> {
        match (&self.csr, &self.certificate) {
            (Some(file), _) => parse_file(file, SigningRequest::from_pem).map(Identity::Request),
            (_, Some(file)) => parse_file(file, X509::from_pem).map(Identity::Certificate),
            _ => Ok(Identity::NewKey(self.key_type.unwrap_or(KeyType::Ecdsa))),
        }
    }
}

impl Identity {
    /// Of the certificate that the devices' CA issues for it.
    pub fn key_type(&self) -> Option<KeyType> {
        match self {
            Identity::NewKey(key_type) | Identity::Request(SigningRequest { key_type, .. }) => Some(*key_type),
            Identity::Certificate(_) | Identity::Password(_) | Identity::Psk(_) => None,
        }
    }
}

pub fn parse_file<T>(file: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Failure> {
    parse(&read_text(file)?).map_err(|why| Failure::usage(format!("{}: {why}", file.display())))
}

pub fn read_password(file: &Path) -> Result<String, Failure> {
    if file == Path::new("-") && std::io::stdin().is_terminal() {
        return Err(Failure::usage("the terminal would show the password: use a pipe or a file"));
    }
    parse_file(file, |text| {
        let password = text.trim_end_matches(['\r', '\n']);
        check_password(password).map(|()| password.to_owned())
    })
}
