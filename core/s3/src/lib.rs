//! The S3 client of tiered storage and backups.
//!
//! Invariant: requests go only to the given endpoint, with the given key: no redirect, no proxy, no metadata service.

mod bucket;

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path as Key;
use reqwest::Url;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a file of 64 MiB at 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// A key has at most 1,024 bytes, and a file's own name needs some.
const PATH_BYTES_MAX: usize = 900;

/// A path in a bucket, as the user gave it.
pub struct Address<'a> {
    pub bucket_and_path: &'a str,
    pub endpoint: &'a str,
    pub region: &'a str,
    /// How the names of the endpoint's and the region's settings begin, such as `--s3-`.
    pub setting_prefix: &'a str,
}

pub struct S3 {
    pub client: AmazonS3,
    prefix: Key,
}

impl S3 {
    /// Sends no request. `options` has the retries and checksums. The error says what is invalid.
    pub fn new(address: &Address<'_>, options: AmazonS3Builder, key: AwsCredentialProvider) -> Result<S3, String> {
        let &Address { bucket_and_path, endpoint, region, setting_prefix } = address;
        let (bucket, path) = bucket_and_path.split_once('/').unwrap_or((bucket_and_path, ""));
        check_name("the bucket's name", bucket)?;
        check_name(&format!("{setting_prefix}region"), region)?;
        let prefix = Key::parse(path).ok().filter(|_| path.len() <= PATH_BYTES_MAX).ok_or_else(|| {
            let rule = "no control character, and no part that is empty, . or ..";
            format!("the path in the bucket must have at most {PATH_BYTES_MAX} bytes, {rule}")
        })?;
        let unusable = |error: &dyn Error| format!("can't make an S3 client: {error}");
        let client = options
            .with_bucket_name(bucket)
            .with_endpoint(origin(&format!("{setting_prefix}endpoint"), endpoint)?)
            .with_region(region)
            .with_credentials(key)
            .with_http_connector(Connector::new().map_err(|error| unusable(&error))?)
            .with_disable_bulk_delete(true)
            .build()
            .map_err(|error| unusable(&error))?;
        Ok(S3 { client, prefix })
    }

    /// The key of `path` below the address.
    pub fn key(&self, path: &str) -> io::Result<Key> {
        Key::parse(format!("{}/{path}", self.prefix)).map_err(io::Error::other)
    }
}

fn check_name(what: &str, name: &str) -> Result<(), String> {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if plain && name.len() <= 255 && name.starts_with(char::is_alphanumeric) {
        return Ok(());
    }
    Err(format!("{what} must be at most 255 of [A-Za-z0-9._-], and begin with a letter or a digit"))
}

fn origin(setting: &str, endpoint: &str) -> Result<String, String> {
    let malformed = || format!("{setting} must be https://HOST or http://HOST, with an optional :PORT");
    let url = Url::parse(endpoint).map_err(|_| malformed())?;
    url.domain().map(|host| check_name(&format!("the host of {setting}"), host)).transpose()?;
    let origin = url.origin().ascii_serialization();
    let bare = matches!(url.scheme(), "https" | "http") && url.as_str() == format!("{origin}/");
    bare.then_some(origin).ok_or_else(malformed)
}

/// The root cause on one line. Of an XML response, only the code and the message: the rest repeats the signed request.
pub fn explain(error: object_store::Error) -> io::Error {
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
