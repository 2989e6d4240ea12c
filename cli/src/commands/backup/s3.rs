//! Backups in an S3 bucket. Requests go only to the given endpoint, with the given key: no redirect, no proxy.
//!
//! Each file is one PUT, so an interrupted backup leaves no multipart upload that is billed but not listed.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_backup::{BackupError, Storage};
use braid_env::disk::DirLock;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path as Key;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, PutMode, StaticCredentialProvider};
use reqwest::Url;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use crate::exit::Failure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a file of 64 MiB at 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// A key has at most 1,024 bytes, and a file's own name needs some.
const PATH_BYTES_MAX: usize = 900;

pub struct Bucket {
    client: AmazonS3,
    prefix: Key,
    url: PathBuf,
}

impl Bucket {
    /// `checksums`: whether a PUT carries `x-amz-checksum-sha256`, as Object Lock requires.
    pub fn new(
        bucket_and_path: &str,
        endpoint: &str,
        region: &str,
        key: AwsCredential,
        checksums: bool,
    ) -> Result<Bucket, Failure> {
        let (bucket, path) = bucket_and_path.split_once('/').unwrap_or((bucket_and_path, ""));
        check_name("the bucket's name", bucket)?;
        check_name("--s3-region", region)?;
        let prefix = Key::parse(path).ok().filter(|_| path.len() <= PATH_BYTES_MAX).ok_or_else(|| {
            let rule = "no control character, and no part that is empty, . or ..";
            Failure::usage(format!("the path in the bucket must have at most {PATH_BYTES_MAX} bytes, {rule}"))
        })?;
        if !key.key_id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Failure::usage("the S3 access key's id must be ASCII without spaces"));
        }
        let unusable = |error: &dyn Error| Failure::failed(format!("can't make an S3 client: {error}"));
        let builder = AmazonS3Builder::new();
        let builder = if checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder };
        let client = builder
            .with_bucket_name(bucket)
            .with_endpoint(origin(endpoint)?)
            .with_region(region)
            .with_credentials(Arc::new(StaticCredentialProvider::new(key)))
            .with_http_connector(Connector::new().map_err(|error| unusable(&error))?)
            .with_disable_bulk_delete(true)
            .build()
            .map_err(|error| unusable(&error))?;
        Ok(Bucket { client, prefix, url: format!("s3://{bucket_and_path}").into() })
    }

    fn key(&self, path: &str) -> io::Result<Key> {
        Key::parse(format!("{}/{path}", self.prefix)).map_err(io::Error::other)
    }
}

#[async_trait]
impl Storage for Bucket {
    fn root(&self) -> &Path {
        &self.url
    }

    async fn lock(&self) -> Result<Option<DirLock>, BackupError> {
        Ok(None)
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let listing = self.client.list_with_delimiter(Some(&self.key(dir)?)).await.map_err(explain)?;
        Ok(listing.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    async fn read(&self, path: &str) -> io::Result<Bytes> {
        self.client.get(&self.key(path)?).await.map_err(explain)?.bytes().await.map_err(explain)
    }

    async fn create(&self, path: &str, content: Vec<Bytes>) -> io::Result<()> {
        match self.client.put_opts(&self.key(path)?, content.iter().cloned().collect(), PutMode::Create.into()).await {
            // A retry finds the object of an attempt whose response was lost.
            Err(object_store::Error::AlreadyExists { .. }) if self.read(path).await? == content.concat() => Ok(()),
            result => result.map(drop).map_err(explain),
        }
    }

    async fn create_atomically(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.create(path, vec![content]).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        self.client.delete(&self.key(path)?).await.map_err(explain)
    }

    /// S3 responds only when a change is durable.
    async fn sync(&self, _dir: &str) -> io::Result<()> {
        Ok(())
    }
}

fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if plain && name.len() <= 255 && name.starts_with(char::is_alphanumeric) {
        return Ok(());
    }
    Err(Failure::usage(format!("{what} must be at most 255 of [A-Za-z0-9._-], and begin with a letter or a digit")))
}

fn origin(endpoint: &str) -> Result<String, Failure> {
    let malformed = || Failure::usage("--s3-endpoint must be https://HOST or http://HOST, with an optional :PORT");
    let url = Url::parse(endpoint).map_err(|_| malformed())?;
    url.domain().map(|host| check_name("the host of --s3-endpoint", host)).transpose()?;
    let origin = url.origin().ascii_serialization();
    let bare = matches!(url.scheme(), "https" | "http") && url.as_str() == format!("{origin}/");
    bare.then_some(origin).ok_or_else(malformed)
}

/// The root cause on one line. Of an XML response, only the code and the message: the rest repeats the signed request.
fn explain(error: object_store::Error) -> io::Error {
    let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
    let cause = causes.last().expect("begins with the error").to_string();
    let element = |tag| cause.split_once(tag).and_then(|(_, rest)| rest.split('<').next());
    let summary = element("<Code>").zip(element("<Message>")).map(|(code, message)| format!("{code}: {message}"));
    io::Error::other(format!("{:.300}", summary.unwrap_or(cause).replace(char::is_control, " ")))
}

/// The library's own client follows redirects.
#[derive(Debug)]
struct Connector(reqwest::Client);

impl Connector {
    fn new() -> reqwest::Result<Connector> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let tls = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()
            .map(Connector)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}
