//! The object store: a directory, its simulated twin, or S3 (`braid-s3`).
//!
//! Invariant: a request that failed or was dropped may still take effect, in part or later.
//!
//! Not here: timeouts and checksums.

mod directory;
pub mod sim;

use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
pub use directory::Directory;

/// The most names in one page of a listing.
pub const PAGE_NAMES_MAX: usize = 10_000;

/// Objects by key. A key is a relative path.
#[async_trait]
pub trait Bucket: Send + Sync {
    /// The object is durable on return.
    async fn put(&self, key: &str, content: Vec<Bytes>) -> io::Result<()>;

    /// The part of `range` that the object has. Fails with `NotFound` if there is no such object.
    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes>;

    /// Succeeds also if there is no such object.
    async fn delete(&self, key: &str) -> io::Result<()>;

    /// The next names in `folder` after `after`, in order; none at the end.
    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<String>>;
}

/// The bucket that replaces any configured one on this thread.
pub fn simulated() -> Option<sim::SimBucket> {
    crate::seam::bucket()
}
