//! A delivery's directory or bucket, within what the operator allows. Keys are relative to the delivery's URL.
//!
//! [`Store`] adds three things to a [`Bucket`]: volumes, a limit on the calls in progress, and errors that name the place.

mod access;

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use braid_env::bucket::IfExists;
use braid_env::bucket::{Bucket, Directory, WHOLE, folder_of, found};
use braid_pipeline::prefix::STAGING_DIRECTORY;
use braid_s3::{Address, Http, KEY_BYTES_MAX, Limits, Options, S3};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::{StreamExt, TryStreamExt, stream};
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use url::Url;

use self::access::Access;
use crate::config::Config;
use crate::context::Context;
use crate::stall::Stall;

/// Calls in progress for all shards of a sink. Each holds a connection, or a thread and three file descriptors.
pub const SINK_CALLS_MAX: usize = 32;
/// Calls in progress for one batch, so that one with many files leaves room for other shards.
pub const BATCH_CALLS_MAX: usize = 16;
const S3_TIMEOUT: Duration = Duration::from_secs(30);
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
    /// Does no network I/O.
    pub fn open(context: &Context, location: &Location) -> Result<Store, Stall> {
        let url = Url::parse(&location.url).map_err(|error| Stall::caused_by("the URL is malformed", &error))?;
        let store = match url.scheme() {
            "file" => open_directory(&context.worker.config, &url),
            "s3" => open_s3(context, &url, Access::choose(context, bucket_name(&url), location)?),
            other => Err(format!("files can't be written to {other}:// URLs")),
        };
        store.map_err(Stall)
    }

    pub fn new(bucket: Arc<dyn Bucket>, volume: Volume, description: String) -> Store {
        Store { bucket, volume, key_bytes_max: KEY_BYTES_MAX, description, calls: Semaphore::new(SINK_CALLS_MAX) }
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
            Volume::Disk => {
                tokio::time::timeout(DIRECTORY_TIMEOUT, call).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
            }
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

/// Links in the URL are resolved once, to compare it with the allowed directories. No later call follows one.
fn open_directory(config: &Config, url: &Url) -> Result<Store, String> {
    let path = url.to_file_path().ok().filter(|path| path.components().all(|name| name != Component::ParentDir));
    let path = resolve(&path.ok_or_else(|| format!("{url} must be an absolute path without .."))?);
    for allowed in config.directories.iter().map(|allowed| resolve(allowed)) {
        if let Ok(below) = path.strip_prefix(&allowed) {
            let directory = Directory::confined(allowed, below.to_owned());
            return Ok(Store::new(Arc::new(directory), Volume::Disk, format!("{path:?}")));
        }
    }
    Err(format!("the worker may not write to {path:?}: add it to `directories` in the worker's configuration"))
}

/// Resolves the links in the part of the path that exists.
fn resolve(path: &Path) -> PathBuf {
    let existing = |ancestor: &Path| {
        let mut resolved = ancestor.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(ancestor).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(existing).unwrap_or_else(|| path.to_owned())
}

fn open_s3(context: &Context, url: &Url, access: Access) -> Result<Store, String> {
    let bucket = bucket_name(url);
    let path = percent_decode_str(url.path()).decode_utf8().map_err(|_| format!("the path of {url} is not UTF-8"))?;
    let address = Address {
        bucket_and_path: &format!("{bucket}/{path}"),
        endpoint: &access.endpoint,
        allows_endpoint_path: true,
        region: &access.region,
        setting_prefix: "the bucket's ",
    };
    let limits = Limits {
        retry_timeout: S3_TIMEOUT,
        timeout: S3_TIMEOUT,
        response_bytes_max: context.worker.config.memory_bytes as usize,
        ..Limits::default()
    };
    let options = Options { http: Http::Shared(context.worker.egress.http.clone()), limits, ..access.options };
    let s3 = S3::new(&address, options)?;
    let key_bytes_max = s3.key_bytes_max();
    let volume = Volume::Server(format!("s3-{}", HEXLOWER.encode(&Sha256::digest(&access.endpoint)[..4])));
    let description = format!("s3://{bucket} at {}", access.endpoint);
    Ok(Store { key_bytes_max, ..Store::new(Arc::new(s3), volume, description) })
}

fn bucket_name(url: &Url) -> &str {
    url.host_str().unwrap_or_default()
}
