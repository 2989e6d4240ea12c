//! A delivery's directory or bucket. Keys are relative to the delivery's URL.
//!
//! [`Store`] adds three things to a [`Bucket`]: volumes, a limit on the calls in progress, and errors that name the place.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

pub use braid_env::bucket::IfExists;
use braid_env::bucket::{Bucket, WHOLE, folder_of, found};
use braid_env::time::timeout;
use braid_pipeline::prefix::STAGING_DIRECTORY;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use crate::stall::Stall;

/// Calls in progress for all shards of a sink. Each holds a connection, or a thread and three file descriptors.
pub const SINK_CALLS_MAX: usize = 32;
/// Calls in progress for one batch, so that one with many files leaves room for other shards.
pub const BATCH_CALLS_MAX: usize = 16;
/// A network file system can hang. This includes the wait for other calls.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(120);
/// Random digits follow this in the name of a disk's volume.
const DISK_PREFIX: &str = "disk-";

/// As in the spec. Part of a stored receipt.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Location {
    #[prost(string, tag = "1")]
    pub url: String,
    #[prost(string, tag = "2")]
    pub endpoint: String,
    #[prost(string, tag = "3")]
    pub region: String,
}

pub struct Store {
    bucket: Arc<dyn Bucket>,
    volume: Volume,
    key_bytes_max: usize,
    /// How messages name the place.
    description: String,
    calls: Semaphore,
}

/// Identifies the storage behind a URL, which may differ between workers. Files are staged in a folder of its name.
pub enum Volume {
    /// The empty folder stays between batches, and identifies the disk.
    Disk,
    /// The name follows from the endpoint.
    Server(String),
}

impl Store {
    pub fn new(bucket: Arc<dyn Bucket>, volume: Volume, key_bytes_max: usize, description: String) -> Store {
        Store { bucket, volume, key_bytes_max, description, calls: Semaphore::new(SINK_CALLS_MAX) }
    }

    pub fn key_bytes_max(&self) -> usize {
        self.key_bytes_max
    }

    /// Returns the name of the [`Volume`].
    pub async fn volume(&self) -> Result<String, Stall> {
        if let Volume::Server(name) = &self.volume {
            return Ok(name.clone());
        }
        if let Some(name) = self.first_disk().await? {
            return Ok(name);
        }
        let own = format!("{DISK_PREFIX}{:016x}", braid_env::random::u64());
        self.call("write", self.bucket.create_folder(&format!("{STAGING_DIRECTORY}/{own}"))).await?;
        // Workers that start together may each create one. They then agree on the first.
        Ok(self.first_disk().await?.unwrap_or(own))
    }

    async fn first_disk(&self) -> Result<Option<String>, Stall> {
        Ok(self.list(STAGING_DIRECTORY, DISK_PREFIX).await?.into_iter().next())
    }

    pub async fn has_volume(&self, volume: &str) -> Result<bool, Stall> {
        match &self.volume {
            Volume::Disk => self.exists(&format!("{STAGING_DIRECTORY}/{volume}")).await,
            Volume::Server(name) => Ok(name == volume),
        }
    }

    /// Writes a file in a volume's folder, not atomically. It never creates that folder, which would make another disk
    /// pass for this one.
    pub async fn put(&self, key: &str, data: Bytes) -> Result<(), Stall> {
        self.call("write", self.bucket.put(key, vec![data], IfExists::Replace)).await
    }

    /// Writes a file in any folder: durably, and whole or not at all. Returns `false` if another file was kept.
    pub async fn put_atomically(&self, key: &str, data: Bytes, if_exists: IfExists) -> Result<bool, Stall> {
        let put = async {
            match self.bucket.put_atomically(key, vec![data], if_exists).await {
                Err(error) if error.kind() == ErrorKind::AlreadyExists && if_exists == IfExists::Fail => Ok(false),
                other => other.map(|()| true),
            }
        };
        self.call("write", put).await
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Stall> {
        self.call("read", async { found(self.bucket.get(key, WHOLE).await) }).await
    }

    pub async fn exists(&self, key: &str) -> Result<bool, Stall> {
        self.call("read", self.bucket.exists(key)).await
    }

    pub async fn list(&self, folder: &str, prefix: &str) -> Result<Vec<String>, Stall> {
        self.call("list", self.bucket.list(folder, prefix)).await
    }

    /// Returns `false` if there is no `from`.
    pub async fn rename(&self, from: &str, to: &str) -> Result<bool, Stall> {
        self.call("move", self.bucket.rename(from, to)).await
    }

    pub async fn delete(&self, key: &str) -> Result<(), Stall> {
        self.call("delete", self.bucket.delete(key)).await
    }

    /// Makes these names durable after `put` or `rename`.
    pub async fn sync(&self, keys: &[String]) -> Result<(), Stall> {
        let mut folders = Vec::from_iter(keys.iter().map(|key| folder_of(key)));
        folders.sort_unstable();
        folders.dedup();
        // Each call has its own timeout, so a batch with many partitions can finish on a slow disk.
        for some in folders.chunks(BATCH_CALLS_MAX) {
            self.call("sync", self.bucket.sync(some)).await?;
        }
        Ok(())
    }

    async fn call<T>(&self, verb: &str, call: impl Future<Output = io::Result<T>>) -> Result<T, Stall> {
        let call = async {
            let _permit = self.calls.acquire().await.expect("never closed");
            call.await
        };
        let result = match self.volume {
            Volume::Disk => timeout(DIRECTORY_TIMEOUT, call).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())),
            // Each request has its own timeout, which depends on its size.
            Volume::Server(_) => call.await,
        };
        result.map_err(|error| Stall::caused_by(format!("can't {verb} files in {}", self.description), &error))
    }
}

/// Makes a call for each item, until one fails. The results are in any order.
pub async fn concurrently<I, T, F>(items: impl IntoIterator<Item = I>, call: impl Fn(I) -> F) -> Result<Vec<T>, Stall>
where
    F: Future<Output = Result<T, Stall>>,
{
    stream::iter(items).map(call).buffer_unordered(BATCH_CALLS_MAX).try_collect().await
}
