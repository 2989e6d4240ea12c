//! The object store of tiered storage, backups and deliveries: a directory, its simulated twin, or S3 (`braid-s3`).
//!
//! Invariant: a request that failed or was dropped may still take effect, in part or later.
//!
//! S3 has no folders, and responds only when a change is atomic and durable. A directory needs further steps for that,
//! which do nothing in S3:
//!
//! ```text
//!  create_folder ─▶ put, rename, delete ─▶ sync
//! ```
//! All three implementations pass one suite, `core/s3/tests/it/conformance.rs`. Timeouts are left to the callers.

mod directory;
pub mod sim;

use std::io;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
pub use directory::Directory;

/// The range that covers any object.
pub const WHOLE: Range<u64> = 0..u64::MAX;

/// The kind of error for an object that the store has moved to an archive. Only its operator can bring it back.
pub const ARCHIVED: io::ErrorKind = io::ErrorKind::NotSeekable;

/// What a put does if its key is taken.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum IfExists {
    Replace,
    /// The put is conditional: it fails with `AlreadyExists`, and changes nothing.
    Fail,
}

/// Objects by key. A key is a relative path, and a folder is a key's beginning up to a slash. The root folder is `""`.
#[async_trait]
pub trait Bucket: Send + Sync {
    /// Writes an object into an existing folder. Its content is durable on return, and its name after [`Bucket::sync`].
    /// Until then, a reader may see a part of it, and a crash may leave one.
    async fn put(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()>;

    /// Writes an object that appears whole or not at all, and is durable on return. Creates its folder if necessary.
    async fn put_atomically(&self, key: &str, content: Vec<Bytes>, if_exists: IfExists) -> io::Result<()> {
        self.put(key, content, if_exists).await
    }

    /// Returns the part of `range` that the object has. Fails with `NotFound` if there is no such object, or with [`ARCHIVED`].
    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes>;

    async fn exists(&self, key: &str) -> io::Result<bool>;

    /// Returns, in order, the names of all objects directly in `folder` that begin with `prefix`. A directory also
    /// lists its folders. A missing folder is empty.
    async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<String>>;

    /// Like [`Bucket::list`], but returns only some of the next names after `after`, and none at the end.
    async fn list_page(&self, folder: &str, after: &str) -> io::Result<Vec<String>>;

    /// Returns, in order, the names of the folders directly in `folder`. S3 has a folder only while it has an object.
    async fn list_folders(&self, folder: &str) -> io::Result<Vec<String>>;

    /// Moves an object, and creates its new folder if necessary. `to` appears whole, and no later than `from` disappears.
    /// Returns `false` if there is no `from`.
    async fn rename(&self, from: &str, to: &str) -> io::Result<bool>;

    /// Succeeds also if there is no such object.
    async fn delete(&self, key: &str) -> io::Result<()>;

    /// Creates a folder and its missing parents, durably.
    async fn create_folder(&self, _folder: &str) -> io::Result<()> {
        Ok(())
    }

    /// Makes the completed puts, renames and deletions in these folders durable.
    async fn sync(&self, _folders: &[&str]) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the folder that contains `key`.
pub fn folder_of(key: &str) -> &str {
    key.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Turns `NotFound` into `None`.
pub fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The bucket that replaces any configured one on this thread.
pub fn simulated() -> Option<sim::SimBucket> {
    crate::seam::bucket()
}
