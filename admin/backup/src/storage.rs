//! Where the files of backups are. The CLI implements this for S3, so that the simulator needs no HTTP client.

use std::io;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use braid_env::disk::{self, DirLock, File, Open};
use bytes::Bytes;

use crate::BackupError;
use crate::store::{FILES, in_file};

/// A tree of files. Paths are relative to its root, whose own path is empty. A listing shows all completed changes.
#[async_trait]
pub trait Storage: Send + Sync {
    /// The directory or the URL, for messages.
    fn root(&self) -> &Path;

    /// Prepares for writing, and locks out other writers if the storage has locks.
    async fn lock(&self) -> Result<Option<DirLock>, BackupError>;

    /// The names in a directory.
    async fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    async fn read(&self, path: &str) -> io::Result<Bytes>;

    /// Writes a new file, and never changes an existing one. Its name is durable after [`Storage::sync`].
    async fn create(&self, path: &str, content: Vec<Bytes>) -> io::Result<()>;

    /// Writes a new file that appears whole or not at all, and is durable on return.
    async fn create_atomically(&self, path: &str, content: Bytes) -> io::Result<()>;

    async fn remove(&self, path: &str) -> io::Result<()>;

    /// Makes the creations and removals in a directory durable.
    async fn sync(&self, dir: &str) -> io::Result<()>;
}

pub struct Directory(pub PathBuf);

#[async_trait]
impl Storage for Directory {
    fn root(&self) -> &Path {
        &self.0
    }

    /// Creates the directory, but not its parent. If the parent's disk is not mounted, the backup would fill another one.
    async fn lock(&self) -> Result<Option<DirLock>, BackupError> {
        let parent = self.0.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent
            && !disk::exists(parent).await.map_err(in_file(parent))?
        {
            let parent = parent.display();
            let why = format!("there is no directory {parent}: mount its disk, or make it: mkdir -p {parent}");
            return Err(BackupError::Refused(why));
        }
        let files = self.locate(FILES);
        disk::create_dir_all(&files).await.map_err(in_file(&files))?;
        let path = self.locate("LOCK");
        match disk::lock_exclusive(&path).await {
            Ok(lock) => Ok(Some(lock)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(BackupError::Refused(format!("another process is writing a backup to {}", self.0.display())))
            }
            Err(error) => Err(BackupError::Io { path, error }),
        }
    }

    async fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        disk::list_dir(self.locate(dir)).await
    }

    async fn read(&self, path: &str) -> io::Result<Bytes> {
        disk::read_file(self.locate(path)).await
    }

    async fn create(&self, path: &str, content: Vec<Bytes>) -> io::Result<()> {
        let file = File::open(self.locate(path), Open::CreateNew).await?;
        file.write_at(0, content).await?;
        file.fsync().await
    }

    async fn create_atomically(&self, path: &str, content: Bytes) -> io::Result<()> {
        disk::write_file_durably(self.locate(path), content).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        disk::remove_file(self.locate(path)).await
    }

    async fn sync(&self, dir: &str) -> io::Result<()> {
        disk::fsync_dir(self.locate(dir)).await
    }
}

impl Directory {
    fn locate(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.0.clone() } else { self.0.join(path) }
    }
}
