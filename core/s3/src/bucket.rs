//! S3 as the object store of tiered storage. Each object is one PUT, so a crash leaves no multipart upload.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use braid_env::bucket::Bucket;
use braid_env::text;
use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::{CredentialProvider, Error, ObjectStoreExt, RetryConfig};

use crate::{Address, S3, explain};

impl S3 {
    /// A client that reads `key_file` before each request, so the key can be rotated. The error says what is invalid.
    pub async fn with_key_file(address: &Address<'_>, key_file: PathBuf) -> Result<S3, String> {
        let key_file = KeyFile(key_file);
        key_file.read().await?;
        // Few: the callers try again themselves, and have to tell operators the cause.
        let retry = RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(10), ..RetryConfig::default() };
        S3::new(address, AmazonS3Builder::new().with_retry(retry), Arc::new(key_file))
    }
}

#[async_trait]
impl Bucket for S3 {
    async fn put(&self, key: &str, content: Vec<Bytes>) -> io::Result<()> {
        self.client.put(&self.key(key)?, content.into_iter().collect()).await.map(drop).map_err(explain)
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let (key, start) = (self.key(key)?, range.start);
        let is_shorter = async { self.client.head(&key).await.is_ok_and(|object| object.size <= start) };
        match self.client.get_range(&key, range).await {
            Ok(bytes) => Ok(bytes),
            Err(Error::NotFound { .. }) => Err(ErrorKind::NotFound.into()),
            // Servers differ in how they refuse a range beyond the end.
            Err(error) => is_shorter.await.then(Bytes::new).ok_or_else(|| explain(error)),
        }
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        match self.client.delete(&self.key(key)?).await {
            Err(Error::NotFound { .. }) => Ok(()),
            result => result.map_err(explain),
        }
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{}/", self.key(folder)?);
        let offset = (!after.is_empty()).then(|| format!("{prefix}{after}"));
        let mut options = PaginatedListOptions { offset, ..PaginatedListOptions::default() };
        loop {
            let page = self.client.list_paginated(Some(&prefix), options.clone()).await.map_err(explain)?;
            let names = page.result.objects.iter().filter_map(|object| object.location.as_ref().strip_prefix(&prefix));
            let names = Vec::from_iter(names.filter(|name| *name > after).map(String::from));
            // A versioned bucket may return a page of nothing but delete markers.
            if !names.is_empty() || page.page_token.is_none() {
                return Ok(names);
            }
            options.page_token = page.page_token;
        }
    }
}

/// A file with one line, `ID:SECRET`.
#[derive(Debug)]
struct KeyFile(PathBuf);

impl KeyFile {
    async fn read(&self) -> Result<AwsCredential, String> {
        let text = text::read(&self.0).await.map_err(|error| format!("{}: {error}", self.0.display()))?;
        let is_plain = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_graphic());
        let key = text.trim().split_once(':').filter(|(id, secret)| is_plain(id) && is_plain(secret));
        let (id, secret) = key.ok_or_else(|| format!("{} must have one line, ID:SECRET", self.0.display()))?;
        Ok(AwsCredential { key_id: id.into(), secret_key: secret.into(), token: None })
    }
}

#[async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read().await.map(Arc::new).map_err(|why| Error::Generic { store: "S3", source: why.into() })
    }
}
