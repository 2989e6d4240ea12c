//! The real disk: blocking system calls on the I/O threads.
//!
//! Invariant: a write is complete or returns an error, and callers never see an interrupted system call.
//!
//! It does not buffer, count, or retry after a failure. The functions in `disk` document its guarantees.

use std::fs;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::direct::DirectWriter;
use super::threads::{self, Lane};
use super::{Open, Space};

/// POSIX guarantees 16 buffers per call; Linux accepts 1024.
const BUFS_PER_CALL: usize = 1024;

/// The most that a thread that reads ahead puts into the disk's queue, ahead of the next write.
pub(super) const PREFETCH_BYTES: u64 = 512 << 10;

#[derive(Clone)]
pub(super) struct RealFile {
    file: Arc<fs::File>,
    lane: Lane,
    direct: Option<Arc<Mutex<DirectWriter>>>,
}

impl RealFile {
    pub(super) async fn open(path: PathBuf, how: Open) -> io::Result<RealFile> {
        let open = move || {
            let mut options = fs::OpenOptions::new();
            options.read(true).write(how != Open::Read);
            options.create_new(how == Open::CreateNew);
            options.create(how == Open::Create);
            options.open(&path)
        };
        let file = match how {
            Open::Read | Open::ReadWrite => threads::read(open).await?,
            Open::CreateNew | Open::Create => threads::write(open).await?,
        };
        Ok(RealFile { file: Arc::new(file), lane: Lane::default(), direct: None })
    }

    pub(super) async fn with_direct_writes(&self, path: PathBuf) -> io::Result<RealFile> {
        let direct = threads::read(move || DirectWriter::open(&path)).await?;
        Ok(RealFile { direct: direct.map(|direct| Arc::new(Mutex::new(direct))), ..self.clone() })
    }

    pub(super) fn writes_directly(&self) -> bool {
        self.direct.is_some()
    }

    pub(super) async fn write_at(&self, offset: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let this = self.clone();
        self.lane.write(move || this.write_now(offset, &bufs)).await
    }

    pub(super) async fn write_at_sync(&self, offset: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        let this = self.clone();
        let write_and_sync = move || {
            this.write_now(offset, &bufs)?;
            this.file.sync_data()
        };
        self.lane.write(write_and_sync).await
    }

    fn write_now(&self, offset: u64, bufs: &[Bytes]) -> io::Result<()> {
        if let Some(direct) = &self.direct
            && direct.lock().expect("no panic while locked").write(&self.file, offset, bufs)?
        {
            return Ok(());
        }
        write_all_at(&self.file, offset, bufs)
    }

    pub(super) async fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let file = self.file.clone();
        threads::read(move || read_at(&file, offset, len)).await
    }

    pub(super) async fn read_in_background(&self, ranges: Vec<Range<u64>>, are_cold: bool) -> io::Result<Vec<Bytes>> {
        let file = self.file.clone();
        threads::read_in_background(move || {
            if are_cold {
                ranges.iter().for_each(|range| will_need(&file, range.clone()));
            }
            ranges.into_iter().map(|range| read_at(&file, range.start, (range.end - range.start) as usize)).collect()
        })
        .await
    }

    pub(super) fn prefetch(&self, range: Range<u64>) {
        let file = self.file.clone();
        threads::prefetch(move || {
            for start in range.clone().step_by(PREFETCH_BYTES as usize) {
                let end = range.end.min(start + PREFETCH_BYTES);
                will_need(&file, start..end);
                // Waits for the step. The reader that needs these bytes reports any error.
                let _ = file.read_at(&mut [0], end - 1);
            }
        });
    }

    pub(super) async fn drop_cached(&self) -> io::Result<()> {
        let file = self.file.clone();
        threads::read(move || {
            advise(&file, 0, 0, Advice::DontNeed);
            Ok(())
        })
        .await
    }

    pub(super) async fn fsync(&self) -> io::Result<()> {
        let file = self.file.clone();
        self.lane.write(move || file.sync_data()).await
    }

    pub(super) async fn allocate(&self, len: u64) -> io::Result<()> {
        let file = self.file.clone();
        self.lane.write(move || allocate(&file, len)).await
    }

    pub(super) async fn set_len(&self, len: u64) -> io::Result<()> {
        let file = self.file.clone();
        self.lane.write(move || file.set_len(len)).await
    }

    pub(super) async fn len(&self) -> io::Result<u64> {
        let file = self.file.clone();
        threads::read(move || Ok(file.metadata()?.len())).await
    }
}

fn write_all_at(file: &fs::File, mut offset: u64, bufs: &[Bytes]) -> io::Result<()> {
    if let [buf] = bufs {
        return file.write_all_at(buf, offset);
    }
    let mut slices: Vec<io::IoSlice<'_>> = bufs.iter().filter(|b| !b.is_empty()).map(|b| io::IoSlice::new(b)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match pwritev(file, offset, &rest[..rest.len().min(BUFS_PER_CALL)]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                io::IoSlice::advance_slices(&mut rest, n);
                offset += n as u64;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

fn pwritev(file: &fs::File, offset: u64, bufs: &[io::IoSlice<'_>]) -> io::Result<usize> {
    use std::os::fd::AsRawFd;
    let offset = libc::off_t::try_from(offset)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("offset {offset}")))?;
    // SAFETY: the descriptor is open as long as `file` is borrowed; `IoSlice` has the layout of `iovec`
    // by its documentation; the pointer and the count describe `bufs`, whose memory outlives the call
    // and is only read; the count fits, being at most `BUFS_PER_CALL`.
    let n = unsafe {
        libc::pwritev(file.as_raw_fd(), bufs.as_ptr().cast::<libc::iovec>(), bufs.len() as libc::c_int, offset)
    };
    usize::try_from(n).map_err(|_| io::Error::last_os_error())
}

/// The buffer is not zeroed first: jemalloc zeroes a large one by unmapping it, and every page then faults.
fn read_at(file: &fs::File, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut buf = Vec::with_capacity(len);
    while buf.len() < len {
        let at = offset + buf.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut buf), at) {
            Ok(0) => break,
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    buf.truncate(len);
    Ok(Bytes::from(buf))
}

/// Starts to read these bytes into the page cache.
fn will_need(file: &fs::File, range: Range<u64>) {
    /// Linux cuts a longer hint to the device's read-ahead, which is at least this by default.
    const STEP: u64 = 128 << 10;
    for start in range.clone().step_by(STEP as usize) {
        advise(file, start, STEP.min(range.end - start), Advice::WillNeed);
    }
}

#[derive(Clone, Copy)]
enum Advice {
    WillNeed,
    DontNeed,
}

/// A `len` of 0 reaches to the end. Only a hint, so a failure does not matter.
#[cfg(target_os = "linux")]
fn advise(file: &fs::File, offset: u64, len: u64, advice: Advice) {
    use std::os::fd::AsRawFd;
    let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else { return };
    let advice = match advice {
        Advice::WillNeed => libc::POSIX_FADV_WILLNEED,
        Advice::DontNeed => libc::POSIX_FADV_DONTNEED,
    };
    // SAFETY: the descriptor is open as long as `file` is borrowed; no memory is passed.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, len, advice) };
}

#[cfg(not(target_os = "linux"))]
fn advise(_: &fs::File, _: u64, _: u64, _: Advice) {}

fn allocate(file: &fs::File, len: u64) -> io::Result<()> {
    let is = file.metadata()?.len();
    if is > len {
        return Err(super::longer_than_asked(is, len));
    }
    if len == 0 {
        return Ok(());
    }
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd;
        let asked = libc::off_t::try_from(len)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("length {len}")))?;
        loop {
            // SAFETY: the descriptor is open as long as `file` is borrowed; no memory is passed.
            if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, asked) } == 0 {
                return Ok(());
            }
            let e = io::Error::last_os_error();
            match e.raw_os_error() {
                Some(libc::EINTR) => {}
                // The file system, or a sandbox's kernel, doesn't support it.
                Some(libc::EOPNOTSUPP | libc::ENOSYS) => break,
                _ => return Err(e),
            }
        }
    }
    file.set_len(len)
}

pub(super) async fn rename(from: PathBuf, to: PathBuf) -> io::Result<()> {
    threads::write(move || fs::rename(from, to)).await
}

pub(super) async fn fsync_dir(path: PathBuf) -> io::Result<()> {
    threads::write(move || fs::File::open(path)?.sync_all()).await
}

pub(super) async fn remove_file(path: PathBuf) -> io::Result<()> {
    threads::write(move || fs::remove_file(path)).await
}

pub(super) async fn remove_dir_all(path: PathBuf) -> io::Result<()> {
    threads::write(move || fs::remove_dir_all(path)).await
}

pub(super) async fn create_dir(path: PathBuf) -> io::Result<()> {
    threads::write(move || fs::create_dir(path)).await
}

pub(super) async fn is_dir(path: PathBuf) -> io::Result<bool> {
    threads::read(move || match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.is_dir()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(e),
    })
    .await
}

pub(super) async fn space(path: PathBuf) -> io::Result<Space> {
    let ask = move || {
        let answer = rustix::fs::statvfs(path)?;
        // As `df` computes its percentage: what is reserved for root is neither used nor free.
        let usable = answer.f_blocks - answer.f_bfree + answer.f_bavail;
        Ok(Space { total: usable * answer.f_frsize, free: answer.f_bavail * answer.f_frsize })
    };
    threads::read(ask).await
}

pub(super) async fn list_dir(path: PathBuf) -> io::Result<Vec<String>> {
    let list = move || {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name().into_string();
            names.push(name.map_err(|name| {
                io::Error::new(io::ErrorKind::InvalidData, format!("file name {name:?} is not UTF-8"))
            })?);
        }
        names.sort_unstable();
        Ok(names)
    };
    threads::read(list).await
}

pub(super) async fn exists(path: PathBuf) -> io::Result<bool> {
    threads::read(move || fs::exists(path)).await
}

pub(super) async fn read_prefix(path: PathBuf, limit: u64) -> io::Result<Bytes> {
    threads::read(move || {
        let file = fs::File::open(path)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(file.metadata()?.len().min(limit) as usize)?;
        file.take(limit).read_to_end(&mut bytes)?;
        Ok(Bytes::from(bytes))
    })
    .await
}

pub(super) async fn lock_exclusive(path: PathBuf) -> io::Result<fs::File> {
    threads::write(move || lock_now(&path)).await
}

pub(super) async fn lock_shared(path: PathBuf) -> io::Result<fs::File> {
    let lock = move || {
        let file = fs::File::open(path)?;
        file.try_lock_shared()?;
        Ok(file)
    };
    threads::write(lock).await
}

fn lock_now(path: &Path) -> io::Result<fs::File> {
    let file = if path.is_dir() {
        fs::File::open(path)?
    } else {
        fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?
    };
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(super::locked_elsewhere(path)),
        Err(fs::TryLockError::Error(e)) => Err(e),
    }
}
