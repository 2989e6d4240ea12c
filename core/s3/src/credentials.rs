//! Where the key that signs requests comes from.
//!
//! Invariant: only [`Credentials::Ambient`] reads the environment, or asks another service. No error holds a secret.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use braid_env::text;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};

use crate::ambient::Ambient;
use crate::is_word;
use crate::transport::Transport;

#[derive(PartialEq)]
pub enum Credentials {
    Key {
        id: String,
        secret: String,
    },
    /// A file with one line, `ID:SECRET`. It is read before each request, so a rotated or corrected key applies at once.
    KeyFile(PathBuf),
    /// The first of these: `AWS_ACCESS_KEY_ID`, the role of a web identity, of a container, or of the EC2 instance.
    Ambient,
}

impl Credentials {
    /// Like [`Credentials::KeyFile`], but fails unless the file has a key now.
    pub fn checked_key_file(file: PathBuf) -> Result<Credentials, String> {
        parse_key_file(&file, text::read_blocking(&file))?;
        Ok(Credentials::KeyFile(file))
    }

    pub(crate) fn into_provider(self, region: &str, transport: &Transport) -> Result<AwsCredentialProvider, String> {
        Ok(match self {
            Credentials::Key { id, secret } => Arc::new(StaticCredentialProvider::new(credential(&id, &secret)?)),
            Credentials::KeyFile(file) => Arc::new(KeyFile(file)),
            Credentials::Ambient => Arc::new(Ambient::new(region, transport)?),
        })
    }
}

#[derive(Debug)]
struct KeyFile(PathBuf);

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        parse_key_file(&self.0, text::read(&self.0).await).map(Arc::new).map_err(unavailable)
    }
}

fn parse_key_file(file: &Path, text: io::Result<String>) -> Result<AwsCredential, String> {
    let name = format!("the key file {}", file.display());
    let text = text.map_err(|error| format!("{name}: {error}"))?;
    let line = text.trim();
    match line.split_once(':') {
        Some((id, secret)) if !secret.is_empty() && !line.contains('\n') => credential(id.trim(), secret.trim()),
        _ => Err(format!("{name} must hold ID:SECRET, on one line")),
    }
}

fn credential(id: &str, secret: &str) -> Result<AwsCredential, String> {
    check_id(id)?;
    Ok(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token: None })
}

/// The library panics if the id is not valid in a header.
pub(crate) fn check_id(id: &str) -> Result<(), String> {
    if is_word(id) { Ok(()) } else { Err("the S3 access key id must be printable ASCII without spaces".into()) }
}

pub(crate) fn unavailable(why: String) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: why.into() }
}
