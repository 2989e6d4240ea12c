//! Where files are kept. Keys are relative to the delivery's URL, with `/` between their segments.

mod access;
mod directory;
mod s3;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use url::Url;

use crate::context::Context;
use crate::stall::Stall;

/// Calls in progress for all shards of a sink. Each holds a connection, or a thread and three file descriptors.
pub const SINK_CALLS_MAX: usize = 32;
/// Calls in progress for one batch, so that one with many files leaves room for other shards.
pub const BATCH_CALLS_MAX: usize = 16;
/// S3's limit, which includes the URL's path.
const KEY_BYTES_MAX: usize = 1_024;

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

#[derive(Copy, Clone, PartialEq, Eq)]
pub enum IfExists {
    Keep,
    Replace,
}

#[async_trait]
pub trait Store: Send + Sync {
    fn key_bytes_max(&self) -> usize;

    /// Identifies the storage behind the URL, which may differ between workers: a disk, or a server. Files are staged
    /// in a directory of this name.
    async fn volume(&self) -> Result<String, Stall>;

    async fn has_volume(&self, volume: &str) -> Result<bool, Stall>;

    /// Writes a file in a volume's directory. Not atomic.
    async fn put(&self, key: &str, data: Bytes) -> Result<(), Stall>;

    /// Writes a file in any directory: durably, and whole or not at all. Returns `false` if another file was kept.
    async fn put_atomically(&self, key: &str, data: Bytes, if_exists: IfExists) -> Result<bool, Stall>;

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Stall>;

    async fn exists(&self, key: &str) -> Result<bool, Stall>;

    /// The names in a directory that begin with `start`.
    async fn list(&self, directory: &str, start: &str) -> Result<Vec<String>, Stall>;

    /// `to` appears whole, and no later than `from` disappears. Returns `false` if there is no `from`.
    async fn rename(&self, from: &str, to: &str) -> Result<bool, Stall>;

    /// Succeeds if there is no such file.
    async fn delete(&self, key: &str) -> Result<(), Stall>;

    /// Makes these names durable after `put` or `rename`.
    async fn sync(&self, keys: &[String]) -> Result<(), Stall>;
}

pub fn open(context: &Context, location: &Location) -> Result<Arc<dyn Store>, Stall> {
    let url = Url::parse(&location.url).map_err(|error| Stall::caused_by("the URL is malformed", &error))?;
    match url.scheme() {
        "file" => Ok(Arc::new(directory::Directory::open(&context.worker.config, &url)?)),
        "s3" => Ok(Arc::new(s3::S3::open(context, &url, location)?)),
        other => Err(Stall(format!("files can't be written to {other}:// URLs"))),
    }
}

/// Makes a call for each item, until one fails. The results are in any order.
pub async fn concurrently<I, T, F>(items: impl IntoIterator<Item = I>, call: impl Fn(I) -> F) -> Result<Vec<T>, Stall>
where
    F: Future<Output = Result<T, Stall>>,
{
    stream::iter(items).map(call).buffer_unordered(BATCH_CALLS_MAX).try_collect().await
}
