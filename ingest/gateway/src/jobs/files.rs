//! Where the files of jobs lie, and their signed URLs. `http/download.rs` serves them.
//!
//! Invariant: a gateway reads only from the location in its own configuration, whatever a stored job says.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use braid_devices::jobs::JobFile;
use braid_devices::now_s;
use braid_devices::thing_id::ThingId;
use braid_env::bucket::Bucket;
use braid_s3::{Address, Credentials, Options, S3};
use bytes::Bytes;
use ring::hmac;
use rustix::fs::OFlags;
use serde::Deserialize;
use tokio::time::timeout;

use super::Recipient;
use crate::Fatal;
use crate::gateway::Gateway;
use crate::refusal::Refusal;

/// The table `[files]` of the configuration.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Files {
    /// A directory, or `s3://BUCKET/PATH`.
    pub location: String,
    /// How devices reach `https_listen`.
    #[serde(default)]
    url: String,
    s3_endpoint: Option<String>,
    s3_region: Option<String>,
    s3_key_file: Option<PathBuf>,
    #[serde(skip)]
    bucket: Option<S3>,
    /// How many each thing has running.
    #[serde(skip)]
    pub downloads: Mutex<HashMap<String, usize>>,
}

/// Reads all of `range`, as far as it is inside the file, into memory.
pub async fn read(gateway: &Gateway, file: &JobFile, range: Range<u64>) -> Result<Bytes, Refusal> {
    let range = range.start..range.end.min(file.size);
    let read = async {
        let files =
            gateway.config.files.as_ref().ok_or_else(|| io::Error::other("its configuration has no [files]"))?;
        let bytes = match &files.bucket {
            _ if range.is_empty() => return Ok(Bytes::new()),
            Some(bucket) => bucket.get(&file.key, range.clone()).await?,
            None => {
                let (directory, key, range) = (files.location.clone(), file.key.clone(), range.clone());
                tokio::task::spawn_blocking(move || read_local(directory.as_ref(), &key, range)).await??
            }
        };
        if bytes.len() as u64 == range.end - range.start { Ok(bytes) } else { Err(io::Error::other("it is too short")) }
    };
    let result = timeout(gateway.config.packet_timeout(), read).await.unwrap_or_else(|late| Err(late.into()));
    result
        .map_err(|error| Refusal::Unavailable(format!("{} can't read the file {:?}: {error}", gateway.name, file.key)))
}

fn read_local(directory: &Path, key: &str, range: Range<u64>) -> io::Result<Bytes> {
    if key.len() != 64 || !key.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(io::Error::other("in a directory, a file's name must be its SHA-256"));
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(directory.join(key))?;
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes.into())
}

impl Files {
    /// Checks the settings, before the runtime starts. Relative paths begin at `directory`. Sends no request.
    pub fn open(&mut self, directory: &Path, host: &str, https_port: Option<u16>) -> Result<(), Fatal> {
        let port = https_port.filter(|port| *port > 0).ok_or("[files] needs https_listen, with a fixed port")?;
        self.url = match self.url.trim_end_matches('/') {
            "" if host.contains(':') => format!("https://[{host}]:{port}"),
            "" => format!("https://{host}:{port}"),
            url => url.to_owned(),
        };
        if self.url.strip_prefix("https://").is_none_or(|rest| rest.parse::<hyper::http::uri::Authority>().is_err()) {
            return Err("files.url must be https://HOST, with an optional :PORT".into());
        }
        match (self.location.strip_prefix("s3://"), &self.s3_endpoint, &self.s3_key_file, self.s3_region.as_deref()) {
            (Some(bucket_and_path), Some(endpoint), Some(key_file), region) => {
                let region = region.unwrap_or("us-east-1");
                let address = Address {
                    bucket_and_path,
                    endpoint,
                    allows_endpoint_path: false,
                    region,
                    setting_prefix: "files.s3_",
                };
                let credentials = Credentials::checked_key_file(directory.join(key_file))?;
                self.bucket = Some(S3::new(&address, Options::new(credentials))?);
                self.location = self.location.trim_end_matches('/').to_owned();
            }
            (Some(_), ..) => return Err("files.location in S3 needs s3_endpoint and s3_key_file".into()),
            (None, None, None, None) => {
                let path = directory.join(&self.location);
                if self.location.is_empty() || !path.is_dir() {
                    return Err(format!("files.location: there is no directory {:?}", self.location).into());
                }
                self.location = std::path::absolute(path)?.to_str().ok_or("files.location is not UTF-8")?.to_owned();
            }
            (None, ..) => return Err("the s3_ settings of [files] need a location s3://BUCKET/PATH".into()),
        }
        Ok(())
    }

    /// Every gateway honors its path and query.
    pub fn url(&self, job: &str, recipient: &Recipient, file: &JobFile) -> String {
        let Recipient { name, thing, credentials } = recipient;
        let expires = now_s().saturating_add(file.url_valid_s);
        let grant = Grant { expires, credentials: credentials.clone(), signature: String::new() };
        let (key, text) = grant.signing_input(file, name, thing.id());
        let signature = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, text.as_bytes()));
        format!("{}/files/{job}/{name}?expires={expires}&credentials={credentials}&signature={signature}", self.url)
    }
}

/// The query of a file's URL.
#[derive(Deserialize)]
pub struct Grant {
    pub expires: u64,
    /// See [`Recipient::credentials`].
    pub credentials: String,
    signature: String,
}

impl Grant {
    pub fn is_signed(&self, file: &JobFile, thing: &str, id: ThingId) -> bool {
        let (key, text) = self.signing_input(file, thing, id);
        BASE64_URL_SAFE_NO_PAD
            .decode(&self.signature)
            .is_ok_and(|tag| hmac::verify(&key, text.as_bytes(), &tag).is_ok())
    }

    fn signing_input(&self, file: &JobFile, thing: &str, id: ThingId) -> (hmac::Key, String) {
        let text = format!("{thing}/{}/{}/{}", self.expires, id.0, self.credentials);
        (hmac::Key::new(hmac::HMAC_SHA256, file.secret.as_bytes()), text)
    }
}
