//! A directory as an object store.
//!
//! Invariant: it has its own threads, so a network file system that hangs delays no log.
//!
//! Why not `object_store`'s: its listings hide the temporary files that a crash leaves, so their records would never be deleted.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::{Bucket, PAGE_NAMES_MAX};
use crate::disk::threads::Pool;

const THREADS: usize = 8;
static POOL: Pool = Pool::new("braid-bucket", THREADS).with_niceness(10);

pub struct Directory {
    root: PathBuf,
    /// Without them, requests that have timed out would queue up with their content.
    permits: Arc<Semaphore>,
}

impl Directory {
    /// The first `put` creates the directory.
    pub fn new(root: PathBuf) -> Directory {
        Directory { root, permits: Arc::new(Semaphore::new(THREADS)) }
    }

    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        job: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (path, permit) = (self.root.join(key), self.permits.clone().acquire_owned().await);
        POOL.submit(move || (job(&path), permit).0).await
    }
}

#[async_trait]
impl Bucket for Directory {
    async fn put(&self, key: &str, content: Vec<Bytes>) -> io::Result<()> {
        let depth = key.split('/').count();
        let put = move |path: &Path| {
            let missing = path.ancestors().take_while(|path| !path.exists()).count();
            fs::create_dir_all(path.parent().unwrap_or(path))?;
            let mut file = File::create(path)?;
            content.iter().try_for_each(|piece| file.write_all(piece))?;
            file.sync_all()?;
            path.ancestors().skip(1).take(depth.max(missing)).try_for_each(|dir| File::open(dir)?.sync_all())
        };
        self.run(key, put).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let get = move |path: &Path| {
            let mut file = File::open(path)?;
            let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
            let mut bytes = Vec::with_capacity(length as usize);
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        };
        self.run(key, get).await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        let delete =
            |path: &Path| fs::remove_file(path).and_then(|()| File::open(path.parent().unwrap_or(path))?.sync_all());
        unless_missing(self.run(key, delete).await)
    }

    async fn list(&self, folder: &str, after: &str) -> io::Result<Vec<String>> {
        let after = after.to_owned();
        let list = move |path: &Path| {
            let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            let mut names: Vec<String> = names.collect::<io::Result<_>>()?;
            names.retain(|name| *name > after);
            names.sort_unstable();
            names.truncate(PAGE_NAMES_MAX);
            Ok(names)
        };
        unless_missing(self.run(folder, list).await)
    }
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}
