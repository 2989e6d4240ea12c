//! An S3 bucket. Needs only plain puts, copies, gets, deletes and listings, which every S3 server has.
//! An Iceberg table without a catalog needs conditional puts too.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use http_body_util::{BodyExt, Limited};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    ClientOptions, CredentialProvider, ObjectStore, ObjectStoreExt, PutMode, RetryConfig, StaticCredentialProvider,
};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use url::Url;

use super::access::{Access, Credentials};
use super::{IfExists, KEY_BYTES_MAX, Location, SINK_CALLS_MAX, Store};
use crate::context::Context;
use crate::stall::Stall;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest upload that does not time out.
const UPLOAD_BYTES_PER_S: usize = 256 << 10;
/// Enough for a stale connection or a stray 503. The runner handles outages, and reports them.
const RETRIES: usize = 2;

pub struct S3 {
    client: AmazonS3,
    /// The URL's path: empty, or with a final slash.
    base: String,
    volume: String,
    /// For messages.
    description: String,
    calls: Semaphore,
}

impl S3 {
    pub fn open(context: &Context, url: &Url, location: &Location) -> Result<S3, Stall> {
        let bucket = url.host_str().unwrap_or_default();
        let plain = bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !plain || !bucket.starts_with(char::is_alphanumeric) {
            return Err(Stall(format!("{bucket:?} is not a bucket's name")));
        }
        let unusable = |error: &dyn Error| Stall::caused_by(format!("can't use {url}"), error);
        let base = Path::from_url_path(url.path()).map_err(|error| unusable(&error))?;
        let Access { endpoint, region, credentials, checksums } = Access::choose(context, bucket, location)?;
        let worker = &context.worker;
        let build = |builder: AmazonS3Builder| {
            let transport =
                Transport { http: worker.egress.http.clone(), body_bytes_max: worker.config.memory_bytes as usize };
            builder
                .with_bucket_name(bucket)
                .with_region(&region)
                .with_endpoint(&endpoint)
                .with_http_connector(transport)
                .with_disable_bulk_delete(true)
                .with_retry(RetryConfig { max_retries: RETRIES, retry_timeout: TIMEOUT, ..RetryConfig::default() })
                .build()
                .map_err(|error| unusable(&error))
        };
        let credentials: AwsCredentialProvider = match credentials {
            Credentials::Key { id, secret } => Arc::new(StaticCredentialProvider::new(credential(&id, &secret)?)),
            Credentials::KeyFile(file) => Arc::new(KeyFile(file)),
            // Only the credentials: the environment could also name another endpoint.
            Credentials::Ambient => build(AmazonS3Builder::from_env())?.credentials().clone(),
        };
        let builder = AmazonS3Builder::new().with_credentials(credentials);
        Ok(S3 {
            // The signature needs the same hash, so it costs nothing.
            client: build(if checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder })?,
            base: base.parts().map(|part| format!("{}/", part.as_ref())).collect(),
            volume: format!("s3-{}", HEXLOWER.encode(&Sha256::digest(&endpoint)[..4])),
            description: format!("s3://{bucket} at {endpoint}"),
            calls: Semaphore::new(SINK_CALLS_MAX),
        })
    }

    /// `Path::from` would percent-encode the key a second time.
    fn path(&self, key: &str) -> Result<Path, Stall> {
        Path::parse(format!("{}{key}", self.base)).map_err(|_| Stall("a file's key is malformed".into()))
    }

    async fn call<T>(&self, verb: &str, call: impl Future<Output = object_store::Result<T>>) -> Result<T, Stall> {
        let _permit = self.calls.acquire().await.expect("never closed");
        call.await.map_err(|error| Stall(format!("can't {verb} objects in {}: {}", self.description, explain(&error))))
    }
}

#[async_trait]
impl Store for S3 {
    fn key_bytes_max(&self) -> usize {
        KEY_BYTES_MAX.saturating_sub(self.base.len())
    }

    async fn volume(&self) -> Result<String, Stall> {
        Ok(self.volume.clone())
    }

    async fn has_volume(&self, volume: &str) -> Result<bool, Stall> {
        Ok(volume == self.volume)
    }

    async fn put(&self, key: &str, data: Bytes) -> Result<(), Stall> {
        self.call("write", self.client.put(&self.path(key)?, data.into())).await.map(drop)
    }

    async fn put_atomically(&self, key: &str, data: Bytes, if_exists: IfExists) -> Result<bool, Stall> {
        let (path, mode) =
            (self.path(key)?, if if_exists == IfExists::Keep { PutMode::Create } else { PutMode::Overwrite });
        let put = async {
            match self.client.put_opts(&path, data.into(), mode.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) if if_exists == IfExists::Keep => Ok(false),
                other => other.map(|_| true),
            }
        };
        self.call("write", put).await
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Stall> {
        let path = self.path(key)?;
        self.call("read", found(async { self.client.get(&path).await?.bytes().await })).await
    }

    async fn exists(&self, key: &str) -> Result<bool, Stall> {
        Ok(self.call("read", found(self.client.head(&self.path(key)?))).await?.is_some())
    }

    async fn list(&self, directory: &str, start: &str) -> Result<Vec<String>, Stall> {
        let prefix = format!("{}{directory}/{start}", self.base);
        let (mut names, mut page_token) = (Vec::new(), None);
        loop {
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = self.call("list", self.client.list_paginated(Some(&prefix), options)).await?;
            names.extend(page.result.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, Stall> {
        match self.call("copy", self.client.copy(&self.path(from)?, &self.path(to)?)).await {
            Ok(()) => self.delete(from).await.map(|()| true),
            // Servers differ in their error for a missing source.
            Err(_) if self.exists(from).await == Ok(false) => Ok(false),
            Err(stall) => Err(stall),
        }
    }

    async fn delete(&self, key: &str) -> Result<(), Stall> {
        self.call("delete", found(self.client.delete(&self.path(key)?))).await.map(drop)
    }

    /// S3 responds only when a write is durable.
    async fn sync(&self, _keys: &[String]) -> Result<(), Stall> {
        Ok(())
    }
}

async fn found<T>(call: impl Future<Output = object_store::Result<T>>) -> object_store::Result<Option<T>> {
    match call.await {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// The library's text has the object's key and the whole response, which may repeat a record's values or a token.
fn explain(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let cause = causes.last().expect("begins with the error").to_string();
    let code = cause.split_once("<Code>").and_then(|(_, rest)| rest.split(|next: char| !next.is_alphanumeric()).next());
    let Some(code) = code else {
        let first_line = cause.split(|character: char| character == '<' || character.is_control()).next();
        return format!("{:.300}", first_line.unwrap_or_default().trim_end_matches([':', ' ']));
    };
    let meaning = match code {
        "NoSuchBucket" => "the bucket does not exist",
        "InvalidAccessKeyId" => "the server does not know the access key",
        "SignatureDoesNotMatch" => "the secret key is wrong",
        "ExpiredToken" => "the credentials have expired",
        "AccessDenied" => "permission denied: the key must be allowed to list, put, get and delete",
        "AuthorizationHeaderMalformed" | "PermanentRedirect" => "the bucket is in another region",
        "RequestTimeTooSkewed" => "the worker's clock differs from the server's",
        "SlowDown" => "the server is throttling requests",
        "NotImplemented" | "InvalidArgument" | "InvalidRequest" => {
            "the server refuses the request; check `checksums` in the worker's configuration, which Object Lock needs \
             and some servers don't support"
        }
        _ => "the server returned an error",
    };
    format!("{meaning} ({code:.64})")
}

fn credential(id: &str, secret: &str) -> Result<AwsCredential, Stall> {
    // The library panics if the id is not valid in a header.
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Stall("the S3 access key id must be printable ASCII without spaces".into()));
    }
    Ok(AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token: None })
}

/// Read for each request, so that a rotated or corrected key applies at once.
#[derive(Clone, Debug)]
struct KeyFile(PathBuf);

impl KeyFile {
    fn read(&self) -> Result<AwsCredential, Stall> {
        let name = format!("key_file {}", self.0.display());
        let text = braid_env::text::read_blocking(&self.0).map_err(|error| Stall::caused_by(&name, &error))?;
        let (id, secret) = text.split_once(':').ok_or_else(|| Stall(format!("{name} must hold ID:SECRET")))?;
        credential(id.trim(), secret.trim())
    }
}

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let file = self.clone();
        let credential = tokio::task::spawn_blocking(move || file.read()).await?;
        credential.map(Arc::new).map_err(|stall| object_store::Error::Generic { store: "S3", source: stall.into() })
    }
}

/// The worker's HTTP client, which follows no redirect and uses no proxy, with a timeout for the whole exchange.
#[derive(Clone, Debug)]
struct Transport {
    http: reqwest::Client,
    body_bytes_max: usize,
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_copy = request.headers().contains_key("x-amz-copy-source");
        let timeout = if is_copy {
            // The request is empty, but the server copies a whole file.
            4 * TIMEOUT
        } else {
            TIMEOUT + Duration::from_secs((request.body().content_length() / UPLOAD_BYTES_PER_S) as u64)
        };
        let exchange = async {
            let (mut head, body) = self.http.call(request).await?.into_parts();
            let body = Limited::new(body, self.body_bytes_max).collect().await;
            let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?.to_bytes();
            // A copy can fail after its 200. The library notices only two error codes, and we would delete the source.
            if is_copy && head.status.is_success() && !String::from_utf8_lossy(&body).contains("CopyObjectResult") {
                head.status = http::StatusCode::INTERNAL_SERVER_ERROR;
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        };
        let late = |_| HttpError::new(HttpErrorKind::Timeout, io::Error::other(format!("no response in {timeout:?}")));
        tokio::time::timeout(timeout, exchange).await.map_err(late)?
    }
}
