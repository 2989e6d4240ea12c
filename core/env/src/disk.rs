//! Files and directories.
//!
//! Invariant: no call returns before its operation is done, and nothing is durable before it was synced:
//!
//! | after                                    | survives a power cut once                        |
//! |------------------------------------------|--------------------------------------------------|
//! | `write_at`, `allocate`, `set_len`        | [`File::fsync`] of that file returned            |
//! | creating, renaming or removing a name    | [`fsync_dir`] of the directory it is in returned |
//! | `write_at_sync`, `write_file_durably`, `create_dir_all` | it returned                       |
//!
//!
//! Every reader sees a write at once, synced or not. After a failed fsync, the unsynced data may be lost, even if a
//! later read or fsync succeeds: stop, don't retry.
//!
//! Every call is queued at its first poll. Dropping the future after that does not cancel the operation: it may or may
//! not happen. Errors are the operating system's, unchanged.
//!
//! This module does not cache, checksum or lay out anything. The real disk is in `real`, on the threads of `threads`;
//! the simulated one is [`sim`].

mod direct;
mod huge_page;
mod real;
pub mod sim;
pub(crate) mod threads;
mod uncached;

use std::fmt;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::seam;

/// How to open a file.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Open {
    /// An existing file, read only.
    Read,
    /// A new file, to read and write. `AlreadyExists` if there is one.
    CreateNew,
    /// An existing file, to read and write.
    ReadWrite,
    /// A file to read and write, created if missing. Existing content is kept.
    Create,
}

/// An open file. Clones share it, and the writes of all clones run in the order of the calls. If a path is opened
/// twice, there is no order between the writes of the two handles.
#[derive(Clone)]
pub struct File(Backend);

#[derive(Clone)]
enum Backend {
    Real(real::RealFile),
    Sim(sim::SimFile),
}

impl File {
    /// # Errors
    ///
    /// `NotFound`, `AlreadyExists` (only with [`Open::CreateNew`]), `PermissionDenied`, …
    pub async fn open(path: impl AsRef<Path>, how: Open) -> io::Result<File> {
        let path = path.as_ref().to_owned();
        OPENS.fetch_add(1, Ordering::Relaxed);
        Ok(File(match seam::disk() {
            None => Backend::Real(real::RealFile::open(path, how).await?),
            Some(sim) => Backend::Sim(sim::SimFile::open(sim, path, how).await?),
        }))
    }

    /// A handle of this file, whose name is `path`, for filling it from front to back: each write must be followed only by
    /// zeroes, and no other handle may write meanwhile. Its writes bypass the page cache if the file system allows that. They
    /// take far less CPU time, and the first read of their bytes comes from the disk. They still need an fsync.
    pub async fn with_direct_writes(&self, path: impl AsRef<Path>) -> io::Result<File> {
        match &self.0 {
            Backend::Real(file) => Ok(File(Backend::Real(file.with_direct_writes(path.as_ref().to_owned()).await?))),
            Backend::Sim(_) => Ok(self.clone()),
        }
    }

    /// For a handle from [`File::with_direct_writes`]: whether the file system allowed them. A simulated disk does.
    pub fn writes_directly(&self) -> bool {
        match &self.0 {
            Backend::Real(file) => file.writes_directly(),
            Backend::Sim(_) => true,
        }
    }

    /// Writes `bufs`, one after the other, starting at byte `offset`. The file grows as needed.
    ///
    /// # Errors
    ///
    /// After an error, any part of the data may be written. `StorageFull` if the disk is full.
    pub async fn write_at(&self, offset: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let bytes = bytes_in(&bufs);
        match &self.0 {
            Backend::Real(file) => file.write_at(offset, bufs).await?,
            Backend::Sim(file) => file.write_at(offset, bufs).await?,
        }
        count_write(bytes);
        Ok(())
    }

    /// [`File::write_at`] and [`File::fsync`] as one job for the I/O thread.
    ///
    /// # Errors
    ///
    /// Those of both. After any of them, the replica must stop.
    pub async fn write_at_sync(&self, offset: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let bytes = bytes_in(&bufs);
        match &self.0 {
            Backend::Real(file) => file.write_at_sync(offset, bufs).await?,
            Backend::Sim(file) => file.write_at_sync(offset, bufs).await?,
        }
        count_write(bytes);
        FSYNCS.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reads `len` bytes starting at byte `offset`; fewer, or none, only at the end of the file. Allocates `len` bytes
    /// first, so check a length that comes from an untrusted source.
    pub async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let bytes = match &self.0 {
            Backend::Real(file) => file.read_at(offset, len).await?,
            Backend::Sim(file) => file.read_at(offset, len).await?,
        };
        count_read(bytes.len());
        Ok(bytes)
    }

    /// [`File::read_at`] for each of `ranges`, in one job that gets the CPU only after other work. With `are_cold`, it first
    /// announces them to the kernel, which then fetches them all at once.
    pub async fn read_in_background(&self, ranges: Vec<Range<u64>>, are_cold: bool) -> io::Result<Vec<Bytes>> {
        let read = match &self.0 {
            Backend::Real(file) => file.read_in_background(ranges, are_cold).await?,
            Backend::Sim(file) => {
                let mut read = Vec::new();
                for range in ranges {
                    read.push(file.read_at(range.start, (range.end - range.start) as usize).await?);
                }
                read
            }
        };
        read.iter().for_each(|bytes| count_read(bytes.len()));
        Ok(read)
    }

    /// Brings these bytes into the page cache later, in small steps, so that no fsync waits long behind them. Only a hint: it is
    /// dropped if many others wait.
    pub fn prefetch(&self, range: Range<u64>) {
        if let Backend::Real(file) = &self.0 {
            file.prefetch(range);
        }
    }

    /// Drops the file's clean pages from the page cache, so that the next reads come from the disk. A hint, and only on Linux.
    pub async fn drop_cached(&self) {
        if let Backend::Real(file) = &self.0 {
            let _ = file.drop_cached().await;
        }
    }

    /// Makes every write, `allocate` and `set_len` that returned before this call durable (fdatasync: data and length).
    ///
    /// # Errors
    ///
    /// The unsynced data may or may not be lost, and a second fsync would wrongly succeed. The replica must stop.
    pub async fn fsync(&self) -> io::Result<()> {
        match &self.0 {
            Backend::Real(file) => file.fsync().await?,
            Backend::Sim(file) => file.fsync().await?,
        }
        FSYNCS.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Grows the file to `len` bytes. The new bytes are zero and their space is reserved, so later writes to them need
    /// no space and don't change the length. If the file system can't reserve space, the file only grows.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the file is longer than `len`; `StorageFull`.
    pub async fn allocate(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Backend::Real(file) => file.allocate(len).await,
            Backend::Sim(file) => file.allocate(len).await,
        }
    }

    /// Cuts the file to `len` bytes, or extends it with zeroes.
    pub async fn set_len(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Backend::Real(file) => file.set_len(len).await,
            Backend::Sim(file) => file.set_len(len).await,
        }
    }

    /// The file's length in bytes.
    #[allow(clippy::len_without_is_empty)] // This is not a container.
    pub async fn len(&self) -> io::Result<u64> {
        match &self.0 {
            Backend::Real(file) => file.len().await,
            Backend::Sim(file) => file.len().await,
        }
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Backend::Real(_) => "File(real)",
            Backend::Sim(_) => "File(simulated)",
        })
    }
}

/// The unit of [`read_uncached`].
pub const UNCACHED_BLOCK_BYTES: u64 = huge_page::BYTES as u64;

/// Reads a file's block with this number past the page cache. It is shorter at the end of the file, but takes as much memory.
///
/// # Errors
///
/// `InvalidInput` or `Unsupported` if the file system has no direct I/O.
pub async fn read_uncached(path: impl AsRef<Path>, number: u64) -> io::Result<Bytes> {
    let (path, offset) = (path.as_ref().to_owned(), number * UNCACHED_BLOCK_BYTES);
    if seam::disk().is_some() {
        return File::open(path, Open::Read).await?.read_at(offset, huge_page::BYTES).await;
    }
    let read = threads::UNCACHED_READERS.submit(move || uncached::read_block(&path, offset));
    read.await.inspect(|bytes| count_read(bytes.len()))
}

/// Renames the file or directory `from` to `to`, atomically for all readers. Replaces an existing file `to`. Durable
/// after [`fsync_dir`] of the directory (of both, if they differ).
pub async fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let (from, to) = (from.as_ref().to_owned(), to.as_ref().to_owned());
    match seam::disk() {
        None => real::rename(from, to).await,
        Some(sim) => sim.rename(&from, &to).await,
    }
}

/// Makes all creations, renames and removals directly in the directory `path` durable, but not the contents of its
/// files.
///
/// # Errors
///
/// As serious as those of [`File::fsync`].
pub async fn fsync_dir(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::fsync_dir(path).await?,
        Some(sim) => sim.fsync_dir(&path).await?,
    }
    FSYNCS.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Removes a file's name. Open handles continue to work.
pub async fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::remove_file(path).await,
        Some(sim) => sim.remove_file(&path).await,
    }
}

/// Removes a directory and everything in it. After a crash, any part of it may be left.
pub async fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::remove_dir_all(path).await,
        Some(sim) => sim.remove_dir_all(&path).await,
    }
}

/// Creates the directory `path` and its missing parents. They are durable on return, without any `fsync_dir`. If the
/// directory exists, this only syncs.
pub async fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    let mut missing = Vec::new();
    let mut found = None;
    for dir in path.ancestors() {
        if dir.as_os_str().is_empty() {
            break;
        }
        if is_dir(dir).await? {
            found = Some(dir);
            break;
        }
        missing.push(dir);
    }
    for dir in missing.iter().rev() {
        match create_dir(dir).await {
            // Another process created it in the meantime. If it were a file, creating the next directory would fail.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && is_dir(dir).await? => {}
            other => other?,
        }
        fsync_dir(parent_of(dir)).await?;
    }
    if let Some(found) = found {
        // Sync an existing directory's name too:
        // 1. a process creates the directory, or the first of several, and is killed before it syncs the parent;
        // 2. it starts again, finds the directory, and stores files in it;
        // 3. power cut: the directory is lost, with everything in it.
        // But we may not be allowed to open the parent of a mount point.
        match fsync_dir(parent_of(found)).await {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {}
            other => other?,
        }
    }
    Ok(())
}

/// The names in a directory, without the path, sorted.
///
/// # Errors
///
/// `NotFound`; `NotADirectory`; `InvalidData` if a name is not UTF-8.
pub async fn list_dir(path: impl AsRef<Path>) -> io::Result<Vec<String>> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::list_dir(path).await,
        Some(sim) => sim.list_dir(&path).await,
    }
}

/// The space of a file system, in bytes.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Space {
    /// Used or free, without what is reserved for root.
    pub total: u64,
    /// What an unprivileged process may still write.
    pub free: u64,
}

/// The space of the file system that contains `path`.
pub async fn space(path: impl AsRef<Path>) -> io::Result<Space> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::space(path).await,
        Some(sim) => Ok(sim.space()),
    }
}

/// Whether a file or directory with this name exists.
pub async fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    let path = path.as_ref().to_owned();
    match seam::disk() {
        None => real::exists(path).await,
        Some(sim) => sim.exists(&path).await,
    }
}

/// Reads a whole file. For small files.
pub async fn read_file(path: impl AsRef<Path>) -> io::Result<Bytes> {
    read_prefix(path, u64::MAX).await
}

/// Reads a file, but no more than its first `limit` bytes.
pub(crate) async fn read_prefix(path: impl AsRef<Path>, limit: u64) -> io::Result<Bytes> {
    let path = path.as_ref().to_owned();
    OPENS.fetch_add(1, Ordering::Relaxed);
    let mut bytes = match seam::disk() {
        None => real::read_prefix(path, limit).await?,
        Some(sim) => sim.read_file(&path).await?,
    };
    bytes.truncate(limit as usize);
    count_read(bytes.len());
    Ok(bytes)
}

/// Replaces the content of the file `path` with `bytes`, atomically: after a power cut, the file has either all of the
/// old bytes or all of the new ones, and always the new ones once this has returned. Writes to `<path>.tmp` first. A
/// crash may leave that file behind; the next call replaces it. So make one call at a time per path.
pub async fn write_file_durably(path: impl AsRef<Path>, bytes: Bytes) -> io::Result<()> {
    let path = path.as_ref();
    let mut tmp = path.as_os_str().to_owned();
    tmp.push(".tmp");
    let tmp = PathBuf::from(tmp);
    let file = File::open(&tmp, Open::Create).await?;
    file.set_len(0).await?;
    file.write_at_sync(0, vec![bytes]).await?;
    rename(&tmp, path).await?;
    fsync_dir(parent_of(path)).await
}

/// Locks `path` against all other processes and all other locks in this process (flock). `path` is a directory, or a
/// file, which is created if missing. The lock is released when its holder is dropped or dies.
///
/// # Errors
///
/// `WouldBlock` if another holder has the lock; this never waits.
pub async fn lock_exclusive(path: impl AsRef<Path>) -> io::Result<DirLock> {
    let path = path.as_ref().to_owned();
    Ok(DirLock {
        _held: match seam::disk() {
            None => Held::Real(real::lock_exclusive(path).await?),
            Some(sim) => Held::Sim(sim::SimLock::take(sim, path).await?),
        },
    })
}

/// Keeps [`lock_exclusive`] off an existing file. Needs no write access. On a simulated disk, the lock is exclusive.
///
/// # Errors
///
/// `WouldBlock` if the file is locked exclusively; this never waits.
pub async fn lock_shared(path: impl AsRef<Path>) -> io::Result<DirLock> {
    match seam::disk() {
        None => Ok(DirLock { _held: Held::Real(real::lock_shared(path.as_ref().to_owned()).await?) }),
        Some(_) => lock_exclusive(path).await,
    }
}

/// A lock, held until it is dropped.
#[must_use = "the lock is held until this is dropped"]
pub struct DirLock {
    _held: Held,
}

#[allow(dead_code)] // Only held until dropped.
enum Held {
    Real(fs::File),
    Sim(sim::SimLock),
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// This process's disk operations since it started, real and simulated together. One `write_at` counts as one write,
/// however many buffers it has; `fsyncs` includes those of directories.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskCounters {
    pub writes: u64,
    pub bytes_written: u64,
    pub fsyncs: u64,
    pub reads: u64,
    pub bytes_read: u64,
    /// Attempts to open a file; `read_file` makes one.
    pub opens: u64,
}

static WRITES: AtomicU64 = AtomicU64::new(0);
static BYTES_WRITTEN: AtomicU64 = AtomicU64::new(0);
static FSYNCS: AtomicU64 = AtomicU64::new(0);
static READS: AtomicU64 = AtomicU64::new(0);
static BYTES_READ: AtomicU64 = AtomicU64::new(0);
static OPENS: AtomicU64 = AtomicU64::new(0);

/// The current counters. They only grow. Each is exact, but they are not read at the same moment.
pub fn counters() -> DiskCounters {
    DiskCounters {
        writes: WRITES.load(Ordering::Relaxed),
        bytes_written: BYTES_WRITTEN.load(Ordering::Relaxed),
        fsyncs: FSYNCS.load(Ordering::Relaxed),
        reads: READS.load(Ordering::Relaxed),
        bytes_read: BYTES_READ.load(Ordering::Relaxed),
        opens: OPENS.load(Ordering::Relaxed),
    }
}

fn count_write(bytes: u64) {
    WRITES.fetch_add(1, Ordering::Relaxed);
    BYTES_WRITTEN.fetch_add(bytes, Ordering::Relaxed);
}

fn count_read(bytes: usize) {
    READS.fetch_add(1, Ordering::Relaxed);
    BYTES_READ.fetch_add(bytes as u64, Ordering::Relaxed);
}

fn bytes_in(bufs: &[Bytes]) -> u64 {
    bufs.iter().map(|b| b.len() as u64).sum()
}

async fn create_dir(path: &Path) -> io::Result<()> {
    let path = path.to_owned();
    match seam::disk() {
        None => real::create_dir(path).await,
        Some(sim) => sim.create_dir(&path).await,
    }
}

async fn is_dir(path: &Path) -> io::Result<bool> {
    let path = path.to_owned();
    match seam::disk() {
        None => real::is_dir(path).await,
        Some(sim) => sim.is_dir(&path).await,
    }
}

/// The directory that contains `path`.
fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        None => path, // The root is its own parent.
        Some(dir) if dir.as_os_str().is_empty() => Path::new("."),
        Some(dir) => dir,
    }
}

fn longer_than_asked(is: u64, asked: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("the file has {is} bytes, more than the {asked} to allocate"))
}

fn locked_elsewhere(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::WouldBlock, format!("{} is locked by another process", path.display()))
}
