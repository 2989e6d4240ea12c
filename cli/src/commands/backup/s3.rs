//! Backups in an S3 bucket.
//!
//! Each file is one PUT, so an interrupted backup leaves no multipart upload that is billed but not listed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use braid_backup::{BackupError, Storage};
use braid_env::disk::DirLock;
use braid_s3::{Address, S3, explain};
use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AwsCredential, Checksum};
use object_store::{ObjectStore, ObjectStoreExt, PutMode, StaticCredentialProvider};

use crate::exit::Failure;

pub struct Bucket {
    s3: S3,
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
        if !key.key_id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Failure::usage("the S3 access key's id must be ASCII without spaces"));
        }
        let builder = AmazonS3Builder::new();
        let builder = if checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder };
        let address = Address { bucket_and_path, endpoint, region, setting_prefix: "--s3-" };
        let s3 = S3::new(&address, builder, Arc::new(StaticCredentialProvider::new(key))).map_err(Failure::usage)?;
        Ok(Bucket { s3, url: format!("s3://{bucket_and_path}").into() })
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
        let listing = self.s3.client.list_with_delimiter(Some(&self.s3.key(dir)?)).await.map_err(explain)?;
        Ok(listing.objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    async fn read(&self, path: &str) -> io::Result<Bytes> {
        self.s3.client.get(&self.s3.key(path)?).await.map_err(explain)?.bytes().await.map_err(explain)
    }

    async fn create(&self, path: &str, content: Vec<Bytes>) -> io::Result<()> {
        match self
            .s3
            .client
            .put_opts(&self.s3.key(path)?, content.iter().cloned().collect(), PutMode::Create.into())
            .await
        {
            // A retry finds the object of an attempt whose response was lost.
            Err(object_store::Error::AlreadyExists { .. }) if self.read(path).await? == content.concat() => Ok(()),
            result => result.map(drop).map_err(explain),
        }
    }

    async fn create_atomically(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.create(path, vec![content]).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        self.s3.client.delete(&self.s3.key(path)?).await.map_err(explain)
    }

    /// S3 responds only when a change is durable.
    async fn sync(&self, _dir: &str) -> io::Result<()> {
        Ok(())
    }
}
