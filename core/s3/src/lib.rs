//! S3 as the object store of tiered storage, backups, deliveries and the files of jobs.
//!
//! Invariant: requests go only to the given endpoint: no redirect, no proxy, and no metadata service unless the user has
//! chosen [`Credentials::Ambient`].
//!
//! It needs only plain puts, copies, gets, deletes and listings, which every S3 server has, and `If-None-Match` for a
//! conditional put.

mod address;
mod ambient;
mod bucket;
mod credentials;
mod errors;
mod transport;

use std::io;
use std::time::Duration;

pub use address::Address;
pub use credentials::Credentials;
pub use errors::explain;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path as Key;
use object_store::{MultipartUpload, ObjectStoreExt, RetryConfig};
pub use transport::Http;
use transport::Transport;

/// S3's limit, which includes the address's path.
pub const KEY_BYTES_MAX: usize = 1_024;
/// KMS's limit for a key's id, alias or ARN.
const KMS_KEY_BYTES_MAX: usize = 2_048;

pub struct S3 {
    client: AmazonS3,
    /// The address's path: empty, or with a final slash.
    base: String,
}

/// How to use a bucket.
pub struct Options {
    pub credentials: Credentials,
    pub http: Http,
    /// Whether the bucket's name goes in front of the endpoint's host, instead of into the path.
    pub is_virtual_hosted: bool,
    /// Whether a put carries `x-amz-checksum-sha256`, as Object Lock requires.
    pub has_checksums: bool,
    /// The KMS key with which the server encrypts new objects. Without one, the bucket's default applies.
    pub kms_key_id: Option<String>,
    pub limits: Limits,
}

#[derive(Copy, Clone, Debug)]
pub struct Limits {
    pub retries: usize,
    /// A request is not retried after this time.
    pub retry_timeout: Duration,
    /// One attempt may take this long, plus the time to upload its bytes.
    pub timeout: Duration,
    pub response_bytes_max: usize,
}

impl Options {
    pub fn new(credentials: Credentials) -> Options {
        Options {
            credentials,
            http: Http::Own { ca_file: None },
            is_virtual_hosted: false,
            has_checksums: false,
            kms_key_id: None,
            limits: Limits::default(),
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            // This covers a stale connection or a stray 503. The callers handle outages, and tell operators the cause.
            retries: 2,
            retry_timeout: Duration::from_secs(10),
            // A file of 64 MiB arrives in this time at 1 Mbit/s.
            timeout: Duration::from_secs(600),
            response_bytes_max: usize::MAX,
        }
    }
}

impl S3 {
    /// Sends no request. The error says which setting is invalid.
    pub fn new(address: &Address<'_>, options: Options) -> Result<S3, String> {
        let base = address.base()?;
        let endpoint = address.endpoint(options.is_virtual_hosted)?;
        if matches!(options.http, Http::Own { ca_file: Some(_) }) && endpoint.starts_with("http:") {
            return Err(format!("{} applies only to an https:// endpoint", address.setting("ca_file")));
        }
        let transport = Transport::new(options.http, options.limits)?;
        let retry = RetryConfig {
            max_retries: options.limits.retries,
            retry_timeout: options.limits.retry_timeout,
            ..RetryConfig::default()
        };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(address.bucket()?)
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(options.is_virtual_hosted)
            .with_region(address.region()?)
            .with_credentials(options.credentials.into_provider(address.region, &transport)?)
            .with_http_connector(transport)
            .with_retry(retry)
            .with_disable_bulk_delete(true);
        if options.has_checksums {
            // The signature needs the same hash, so it costs nothing.
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(id) = options.kms_key_id {
            if !is_word(&id) || id.len() > KMS_KEY_BYTES_MAX {
                return Err(format!(
                    "{} must be the id, the alias or the ARN of a KMS key",
                    address.setting("kms_key_id")
                ));
            }
            builder = builder.with_sse_kms_encryption(id);
        }
        let client = builder.build().map_err(|error| format!("can't make an S3 client: {error}"))?;
        Ok(S3 { client, base })
    }

    /// The longest key that fits behind the address's path.
    pub fn key_bytes_max(&self) -> usize {
        KEY_BYTES_MAX.saturating_sub(self.base.len())
    }

    /// Begins an upload in parts, for an object that may not fit into memory. The caller must complete or abort it.
    pub async fn put_in_parts(&self, key: &str) -> io::Result<Box<dyn MultipartUpload>> {
        self.client.put_multipart(&self.key(key)?).await.map_err(explain)
    }

    /// `Key::from` would percent-encode the key a second time. The error omits the key, which may hold a record's values.
    fn key(&self, key: &str) -> io::Result<Key> {
        Key::parse(format!("{}{key}", self.base)).map_err(|_| io::Error::other("an object's key is malformed"))
    }
}

/// Whether `text` is printable ASCII without spaces, and so is valid in a header.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}
